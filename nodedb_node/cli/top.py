"""nodedb-node top: shows what a node's clients wait for, and its busiest commands, clients and keys. Does I/O.

It logs in as a user, because the admin token gives no access to the names of keys.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence

import click
import msgspec

from nodedb_node.admin.activity import BlockingSession, Consumer, TopReport, WorkerActivity, format_us
from nodedb_node.cli.connect import with_login_options
from nodedb_node.cli.format import format_bytes, format_rate, format_table, replace_control_characters
from nodedb_node.cli.status import watch_status
from nodedb_node.client import Connection, Refused
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.pinplan import format_core_list

PAUSE_S = 0.2
QUERY_CHARS = 60
SESSION_COLUMNS = ("blocking SQL session", "node", "waiters", "transaction", "")
WORKER_COLUMNS = ("worker", "core", "load", "no core", "cmd/s", "latency", "p99", "log sync")


@click.command("top")
@click.option("--seconds", type=click.FloatRange(0.1, 20), default=2.0, help="How long each sample lasts (default 2).")
@click.option("--rows", type=click.IntRange(1, 10), default=4, help="The length of each list (default 4).")
@click.option("--once", is_flag=True, help="Print one sample, as without a terminal.")
@click.option("--json", "as_json", is_flag=True, help="Print one sample as JSON.")
@with_login_options("--node", "A user who may run LATENCY TOP. Only keys that it may read are shown.")
def command(seconds: float, rows: int, once: bool, as_json: bool, to_node: Callable[[], Connection]) -> int:
    """Show what clients wait for, and the busiest commands, clients and keys."""

    def sample() -> list[str]:
        try:
            with to_node() as connection:
                raw = connection.call(b"LATENCY", b"TOP", b"%d" % round(seconds * 1000))
            report = msgspec.json.decode(raw, type=TopReport)
        except (OSError, Refused, msgspec.DecodeError) as error:
            raise StartError(ExitCode.UNAVAILABLE, f"LATENCY TOP failed ({error}); try nodedb-node status") from error
        return [raw.decode()] if as_json else [*map(replace_control_characters, format_report(report, rows))]

    lines = sample()
    if sys.stdout.isatty() and not (once or as_json):
        watch_status(sample, lines, screen=True, pause_s=PAUSE_S)
    click.echo("\n".join(lines))
    return ExitCode.OK.value


def format_report(report: TopReport, rows: int) -> Iterator[str]:
    yield f"limited by: {report.limited_by.name}"
    if report.limited_by.name != "none":
        yield from (f"  {part}" for part in report.limited_by.detail.split("; "))
    yield from (f"note: {note}" for note in report.notes)
    yield from _table([*WORKER_COLUMNS, "waiting clients"], [*map(_worker_row, report.workers)])
    yield from _table(SESSION_COLUMNS, [*map(_session_row, report.blocking_sessions[:rows])])
    commands = [(*_consumer_row(one), _time_per_call(one), "") for one in report.commands[:rows]]
    yield from _table(["command", "time", "calls/s", "per call", ""], commands)
    for title, consumers in (("client", report.clients), ("key", report.keys)):
        cells = [(*_consumer_row(one), format_bytes(round(one.bytes_per_second or 0)), one.detail) for one in consumers]
        yield from _table([title, "time", "calls/s", "bytes/s", ""], cells[:rows])


def _table(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> Iterator[str]:
    """Yields a table after an empty line, unless it has no rows. Its last column is free text."""
    if rows:
        yield ""
        aligned = format_table(columns[:-1], (row[:-1] for row in rows))
        yield from (f"{line}  {row[-1]}".rstrip() for line, row in zip(aligned, [columns, *rows], strict=True))


def _worker_row(one: WorkerActivity) -> list[str]:
    times = [format_us(us) if us else "-" for us in (one.latency_us_mean, one.latency_us_p99, one.sync_us_mean)]
    waiting = ", ".join(f"{reason} {mean:g}" for reason, mean in one.waiting.items()) or "-"
    load = f"{one.load:.0%}", f"{one.run_queue:.0%}", format_rate(one.commands_per_second)
    return [str(one.worker), format_core_list(one.cores) or "-", *load, *times, waiting]


def _session_row(session: BlockingSession) -> list[str]:
    age = f"{session.transaction_seconds:.1f} s" if session.transaction_seconds else "-"
    query = " ".join(session.query.split())
    name = f" name={session.application}" if session.application else ""
    detail = f"{session.state}, {session.address} user={session.user}{name}: "
    detail += query[:QUERY_CHARS] + "…" * (len(query) > QUERY_CHARS)
    return [f"pid {session.pid}", str(session.node), str(session.waiters), age, detail]


def _consumer_row(one: Consumer) -> tuple[str, ...]:
    return one.name, f"{one.time:.1%}", f"{one.calls_per_second:.{int(one.calls_per_second < 10)}f}"


def _time_per_call(one: Consumer) -> str:
    us = 1e6 * one.time / one.calls_per_second if one.calls_per_second else 0
    return format_us(us) if us >= 10 else f"{us:.1f} us" if us else "-"
