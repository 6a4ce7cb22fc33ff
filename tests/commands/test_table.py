"""The command table against its promises: ids for ever, flags as C has them, documents that follow from the rows."""

from pathlib import Path

from nodedb_node._native import ffi, lib
from nodedb_node.membership import levels
from tools.docs import commands
from tools.support.released import RELEASED_C_COMMANDS, RELEASED_LEVEL
from workers.commands import table
from workers.commands.events import EVENTS, EventClass, Trigger
from workers.commands.row import Flag
from workers.frontend import command_syntax
from workers.frontend.handlers import (
    acl,
    admin,
    arrays,
    auth,
    clients,
    connection,
    flush,
    functions,
    graphs,
    keyspace,
    profiles,
    scripts,
    search,
    search_config,
    series,
    server,
    sql,
    sync,
    tracking,
)

REPO = Path(__file__).resolve().parents[2]


def test_ids_and_levels_are_never_changed_or_used_again() -> None:
    """A log written by any earlier version is read with today's table: lines may only be added to the file."""
    golden = (REPO / "tests/golden/command_ids.txt").read_text().splitlines()
    assert sorted(f"{row.id} {row.name} {row.level}" for row in table.ROWS) == sorted(golden)


def test_flags_are_those_of_c() -> None:
    in_c = {flag.name: getattr(lib, f"ND_CMD_{flag.name}") for flag in Flag}
    assert {flag.name: int(flag) for flag in Flag} == in_c


def test_events_are_those_of_c_and_of_writes() -> None:
    """Every write that a client may send on a key tells of it, but for XACK and XNACK, as in Redis."""
    assert {one.name: int(one) for one in EventClass} == {
        one.name: getattr(lib, f"ND_NOTIFY_{one.name}") for one in EventClass
    }
    assert {one.name: int(one) for one in Trigger} == {one.name: getattr(lib, f"ND_TELL_{one.name}") for one in Trigger}
    writes = {row.name for row in table.ROWS if Flag.WRITE in row.flags and Flag.INTERNAL not in row.flags}
    assert set(EVENTS) - {"nd.hexpire", "nd.evict", "nd.popped", "nd.sql.restore"} == writes - {"once", "xack", "xnack"}


def test_every_row_is_accepted_by_c() -> None:
    assert table.build_cmdtab() != ffi.NULL


def test_who_runs_a_command() -> None:
    """A C function, a Python handler or the engine itself; containers that only have subcommands have none."""
    handlers = {**connection.HANDLERS, **server.HANDLERS, **keyspace.HANDLERS, **flush.HANDLERS}
    handlers |= {**acl.HANDLERS, **acl.ASYNC_HANDLERS, **auth.HANDLERS, **clients.HANDLERS, **admin.HANDLERS}
    handlers |= scripts.HANDLERS | functions.HANDLERS | search.HANDLERS | series.HANDLERS | tracking.HANDLERS
    handlers |= graphs.HANDLERS | sql.HANDLERS | search_config.HANDLERS | sync.HANDLERS
    handlers |= arrays.HANDLERS | profiles.HANDLERS
    for row in table.ROWS:
        runs_in_python = row.name in handlers
        by_engine = bool(row.flags & (Flag.SESSION | Flag.TXN | Flag.PUBSUB | Flag.SCRIPT)) or row.name == "nd.ask"
        by_engine = by_engine and not row.function  # of transactions what the log carries has a function too
        only_container = bool(table.subcommands(row)) and row.arity == -2
        assert (bool(row.function), runs_in_python, by_engine).count(True) == (0 if only_container else 1), row.name
    assert set(handlers) <= set(table.BY_NAME)


def test_writes_name_their_keys() -> None:
    for row in table.ROWS:
        if Flag.WRITE in row.flags and Flag.TXN not in row.flags:
            keyless = row.flags & (Flag.GROUP_ALL | Flag.ONCE) or row.name in (
                *("nd.free", "nd.repair", "nd.resume", "nd.state.set", "nd.dropdb", "nd.time", "nd.split"),
                *("nd.mirror.rows", "nd.purge", "nd.stage", "nd.dropkeys"),
            )
            assert row.specs or keyless, row.name


def test_a_write_says_which_of_its_keys_it_changes() -> None:
    writes = [row for row in table.ROWS if Flag.WRITE in row.flags and Flag.INTERNAL not in row.flags and row.specs]
    assert [row.name for row in writes if not any(row.keys_written)] == []
    written = {row.name: row.keys_written for row in table.ROWS}
    assert written["copy"] == (False, True) and written["sunionstore"] == (True, False)
    assert written["pfcount"] == (False, False)


def test_documentation_is_made_from_the_rows() -> None:
    """Write it again with python -m tools.docs."""
    assert (REPO / "docs/commands.md").read_text() == commands.document()
    assert {row.family for row in table.ROWS} == {*commands.FAMILIES, "internal"}


def test_commands_of_later_versions_wait_for_all_nodes() -> None:
    """A new C command must not inherit its family's level, because released versions claim to know that level."""
    released = [row for row in table.ROWS if row.function and row.level <= RELEASED_LEVEL]
    assert len(released) == RELEASED_C_COMMANDS, f"give each new C command level={RELEASED_LEVEL + 1}"
    assert levels.OWN in (RELEASED_LEVEL, RELEASED_LEVEL + 1), "a release raises the level by one at most"
    assert all(1 <= row.level <= levels.OWN for row in table.ROWS)


def test_the_syntax_of_every_command_can_be_read() -> None:
    """redis-cli asks for all of them when it starts."""
    found = {row.name: command_syntax.arguments(row.name) for row in table.ROWS}
    assert [argument.get("token") for argument in found["graph.query"]] == [
        None,
        None,
        "--compact",
        "TIMEOUT",
        "VERSION",
    ]
