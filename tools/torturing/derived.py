"""Search indexes and SQL tables over all keys of database 0, compared with what the witnesses have in these keys."""

import json
from collections.abc import Iterable, Mapping

from tools.support.raw import ARRAY, ERROR, elements, text, texts
from tools.torturing import keys, owned_table
from tools.torturing.audit import fetch_key_types
from tools.torturing.bulk import COLOURS
from tools.torturing.client import Client
from tools.torturing.events import Command, Finding
from tools.torturing.witness import ReferenceServers

INDEXES = {
    b"hashes": b"ON HASH PREFIX 1 %s SCHEMA colour TAG price NUMERIC",
    b"documents": b"ON JSON PREFIX 1 %s SCHEMA $.colour AS colour TAG $.price AS price NUMERIC",
}
TABLES = {
    b"hashes": b"(colour text, price bigint) WITH (prefix = '%s')",
    b"documents": b"(colour text, price bigint) WITH (prefix = '%s', type = 'json')",
    b"samples": b"(room text) WITH (prefix = '%s', type = 'series')",
}
LOOKED_UP = 10  # keys in one statement

Row = tuple[bytes | None, ...]
Rows = dict[bytes, Row]  # by key


def create_indexes_or_tables(client: Client, tables: bool) -> None:
    for name, rest in (TABLES if tables else INDEXES).items():
        index = (b"FT.CREATE", name, *(rest % keys.PREFIX).split())
        _call_expecting_success(
            client, (b"SQL", b"CREATE TABLE IF NOT EXISTS %s %s" % (name, rest % keys.PREFIX)) if tables else index
        )


def declaration_probe_commands(indexes: bool, tables: bool) -> list[Command]:
    """Commands that fail where the last of the declarations is not known."""
    search, select = (b"FT.SEARCH", [*INDEXES][-1], b"*", b"NOCONTENT"), (b"SQL", b"DESCRIBE " + [*TABLES][-1])
    return [*[search] * indexes, *[select] * tables]


def drop_indexes_and_tables(client: Client) -> None:
    for name in texts(client.call(b"FT._LIST")):
        _call_expecting_success(client, (b"FT.DROPINDEX", name))
    _call_expecting_success(
        client, (b"SQL", b"DROP TABLE IF EXISTS " + b", ".join([*TABLES, owned_table.NAME.encode()]) + b" CASCADE")
    )


def _call_expecting_success(client: Client, command: Command) -> bytes:
    reply = client.call(*command)
    if reply[0] == ERROR:
        raise Finding("unexpected reply", f"{command} got {reply!r}")
    return reply


def find_differences(
    client: Client, witnesses: ReferenceServers, mark: bytes, indexes: bool, tables: bool
) -> Finding | None:
    try:
        _audit_indexes_and_tables(client, witnesses, mark, indexes, tables)
    except Finding as finding:
        return finding
    return None


def _audit_indexes_and_tables(
    client: Client, witnesses: ReferenceServers, mark: bytes, indexes: bool, tables: bool
) -> None:
    types = _fetch_key_types(witnesses)
    expected = {b"hashes": _expected_hash_rows(witnesses, types), b"documents": _expected_json_rows(witnesses, types)}
    for name, rows in expected.items():
        if indexes:
            _check_search_results(client, name, rows, mark)
        if tables:
            filled, select = _without_empty_rows(rows), b"SELECT key, colour, price FROM " + name
            _run_sql_select(client, select, filled, mark)
            for some in filter(None, (sorted(rows)[:1], sorted(rows)[-LOOKED_UP:])):
                found = {key: filled[key] for key in some if key in filled}
                _run_sql_select(client, b"%s WHERE key IN (%s)" % (select, sql_string_list(some)), found, mark)
    if tables:
        statement = b"SELECT key, room, count(*) FROM samples WHERE room IS NOT NULL GROUP BY key, room"
        _run_sql_select(client, statement, _expected_sample_rows(witnesses), mark)


def sql_string_list(names: Iterable[bytes]) -> bytes:
    """As SQL strings."""
    return b", ".join(b"'%s'" % name.replace(b"'", b"''") for name in names)


def expected_table_rows(witnesses: ReferenceServers, table: bytes) -> Rows:
    """Those that the table of hashes or of documents should have."""
    return _without_empty_rows(
        (_expected_hash_rows if table == b"hashes" else _expected_json_rows)(witnesses, _fetch_key_types(witnesses))
    )


def _without_empty_rows(rows: Rows) -> Rows:
    """A key with none of the columns is no row."""
    return {key: row for key, row in rows.items() if any(row)}


def _fetch_key_types(witnesses: ReferenceServers) -> dict[bytes, bytes]:
    return {key: kind for key, kind in fetch_key_types(witnesses, 0).items() if key.startswith(keys.PREFIX)}


def _expected_hash_rows(witnesses: ReferenceServers, types: Mapping[bytes, bytes]) -> Rows:
    names = [key for key, kind in types.items() if kind == b"hash"]
    replies = witnesses.ask([(b"HMGET", key, b"colour", b"price") for key in names], 0)
    return {key: tuple(map(text, elements(reply))) for key, reply in zip(names, replies, strict=True)}


def _expected_json_rows(witnesses: ReferenceServers, types: Mapping[bytes, bytes]) -> Rows:
    names = [key for key, kind in types.items() if kind == b"ReJSON-RL"]
    replies = witnesses.ask([(b"JSON.GET", key, b"$.colour", b"$.price") for key in names], 0)
    rows = {}
    for key, reply in zip(names, replies, strict=True):
        found = json.loads(text(reply) or b"")
        rows[key] = tuple(str(found[path][0]).encode() if found[path] else None for path in ("$.colour", "$.price"))
    return rows


def _expected_sample_rows(witnesses: ReferenceServers) -> Rows:
    query = (b"TS.MRANGE", b"-", b"+", b"SELECTED_LABELS", b"room", b"FILTER", b"room=(hall,attic,cellar)")
    rows: Rows = {}
    for key, labels, samples in map(elements, elements(witnesses.ask([query], 0)[0])):
        if not samples.startswith(b"*0\r"):
            rows[text(key) or b""] = (texts(elements(labels)[0])[1], samples[1 : samples.index(b"\r")])
    return rows


def _check_search_results(client: Client, index: bytes, rows: Rows, mark: bytes) -> None:
    queries = {b"*": set(rows)}
    queries |= {b"@colour:{%s}" % one: {key for key, row in rows.items() if row[0] == one} for one in COLOURS}
    queries[b"@price:[0 499]"] = {key for key, row in rows.items() if row[1] and int(row[1]) < 500}
    for query, expected in queries.items():
        reply = _call_expecting_success(client, (b"FT.SEARCH", index, query, b"NOCONTENT", b"LIMIT", b"0", b"1000"))
        found = {key: () for key in texts(reply)[1:] if mark in key}
        _compare_rows(f"index {index.decode()}, {query.decode()}", found, dict.fromkeys(expected, ()))


def _run_sql_select(client: Client, statement: bytes, rows: Rows, mark: bytes) -> None:
    reply = _call_expecting_success(client, (b"SQL", statement))
    lines = [tuple(map(text, elements(line))) for line in elements(reply)[1:] if line[0] == ARRAY]
    _compare_rows(statement.decode(), {key: tuple(row) for key, *row in lines if key and mark in key}, rows)


def _compare_rows(what: str, found: Mapping[bytes, Row], expected: Mapping[bytes, Row]) -> None:
    for key in sorted(found.keys() | expected.keys()):
        if found.get(key) != expected.get(key):
            ours, theirs = ("no row" if key not in rows else f"row {rows[key]}" for rows in (found, expected))
            raise Finding("derived data differs", f"{what} has {ours} for {key!r}; expected {theirs}", (b"TYPE", key))
