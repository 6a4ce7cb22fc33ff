"""nodedb-node import FILE: a Redis dump or a file of rows into a running node. Does I/O: the file, the terminal."""

from __future__ import annotations

import mmap
import os
import sys
import time
from collections.abc import Callable
from typing import Any

import click

from nodedb_node.backup.dumpfile import DumpError, DumpSummary, UnsupportedKey, is_from_cluster, validate_dump
from nodedb_node.backup.importing import DumpImporter, ImportProgress
from nodedb_node.cli.connect import warn_unless_standalone, with_login_options
from nodedb_node.cli.import_rows import import_rows, parse_options
from nodedb_node.client import Connection, Refused
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.native.rdb import RdbReader
from nodedb_node.tabular.rows import ENDINGS

PROGRESS_S = 0.5


@click.command("import")
@click.argument("path", metavar="[FILE]", required=False)
@click.option("--follow", metavar="URL", help="Instead of a file, follow the Redis at redis://HOST:PORT until Ctrl-C.")
@with_login_options("--to", "A user who may write all keys.")
@click.option("--replace", is_flag=True, help="Overwrite keys that already exist.")
@click.option("--discard", is_flag=True, help="With --follow: delete the node's keys and functions, and copy anew.")
@click.option("--no-compare", is_flag=True, help="With --follow: do not compare the node with Redis at the end.")
@click.option("--finish", is_flag=True, help="With --follow: only restore the expiry times, because Redis is gone.")
@click.option("--without-streams", is_flag=True, help="Dump: skip streams.")
@click.option("--skip-unsupported", is_flag=True, help="Dump: list the keys that cannot be imported, import the rest.")
@click.option("--prefix", metavar="TEXT", help="Rows: the beginning of each key, such as user:.")
@click.option("--key", metavar="COLUMN", help="Rows: the column that completes the key (default: the row's number).")
@click.option("--as", "kind", type=click.Choice(["hash", "json"]), help="Rows: the type of the keys (default: hash).")
@click.option("--table", metavar="NAME", help="Rows: also declare an SQL table with the inferred types.")
@click.option("--skip-bad-rows", is_flag=True, help="Rows: list those that cannot be imported, import the rest.")
@click.option("--dry-run", is_flag=True, help="Rows: show the format, the types and the first rows; write nothing.")
@click.option("--sheet", metavar="NAME", help="Workbook: the sheet, if several have values.")
@click.option("--stored-results", is_flag=True, help="Workbook: accept results of formulas that may be placeholders.")
@click.option("--rows-in", metavar="PATH", help="JSON: the array with the rows inside an object, such as data.items.")
@click.option("--binary", type=click.Choice(["hex", "base64"]), help="Parquet: how to store binary values as text.")
@click.option("--encoding", metavar="NAME", help="CSV, JSON: such as windows-1252 (default: Unicode).")
@click.option("--separator", metavar="CHAR", help="CSV: the character between cells (default: detected).")
@click.option("--quotes", type=click.Choice(["yes", "no"]), help="CSV: whether double quotes enclose cells.")
@click.option("--header", metavar="LINE", type=click.IntRange(1, 10_000), help="CSV: the header's line.")
@click.option("--columns", metavar="A,B,C", help="CSV: the names of the columns, if the file has no header.")
@click.option("--decimal", type=click.Choice(["point", "comma"]), help="CSV: how to read numbers such as 1,234.")
@click.option("--dates", type=click.Choice(["dmy", "mdy"]), help="CSV: how to read dates such as 01/02/2026.")
@click.option("--text", metavar="COLUMN", multiple=True, help="CSV: keep this column as it is written.")
@click.option("--null", metavar="TEXT", multiple=True, help="CSV: a value that means none, such as n/a.")
@click.option("--all-rows", is_flag=True, help="CSV: take no row for units, totals or a further header.")
def command(
    path: str | None,
    follow: str | None,
    to_node: Callable[[], Connection],
    replace: bool,
    discard: bool,
    no_compare: bool,
    finish: bool,
    without_streams: bool,
    skip_unsupported: bool,
    **for_rows: Any,
) -> int:
    """Import a Redis dump, a running Redis, or the rows of a CSV, TSV, JSON, Parquet or .xlsx file.

    A dump is an RDB file from Redis (up to 8.10) or Valkey (up to 9), with all databases, expiry times and functions.
    Rows need --prefix; each becomes a hash or a JSON document, and the file may be gzipped.

    The whole file is checked first. The node keeps serving meanwhile, and each key appears atomically."""
    if follow is not None:
        if path is not None or without_streams or skip_unsupported or any(for_rows.values()):
            raise click.UsageError("--follow copies all keys: it takes neither a file nor the options for files")
        _replicate_from_redis(follow, to_node, replace, discard, not no_compare, finish)
    elif path is None:
        raise click.UsageError("name a FILE, or a Redis with --follow")
    elif discard or no_compare or finish:
        raise click.UsageError("--discard applies to --follow, and so do --no-compare and --finish")
    elif for_rows["prefix"] is not None or for_rows["dry_run"]:
        if without_streams or skip_unsupported:
            raise click.UsageError("--without-streams and --skip-unsupported apply to dumps, and --prefix to rows")
        import_rows(parse_options(path, replace, for_rows), to_node)
    elif any(for_rows.values()) or path.lower().removesuffix(".gz").endswith((*ENDINGS, ".json", ".xlsx")):
        raise click.UsageError("rows need --prefix, the beginning of their keys, such as --prefix user:")
    else:
        _import_dump(path, to_node, replace, without_streams, skip_unsupported)
    return ExitCode.OK.value


def _replicate_from_redis(
    url: str, to_node: Callable[[], Connection], replace: bool, discard: bool, compare: bool, finish: bool
) -> None:
    from nodedb_node.cli.import_follow import FollowOptions, RedisFollower, parse_redis_url

    if finish and discard:
        raise click.UsageError("--finish keeps the node's keys, and --discard deletes them: give one of the two")
    RedisFollower(parse_redis_url(url), to_node, FollowOptions(replace, discard, compare, finish)).run()


def _import_dump(
    dump: str, to_node: Callable[[], Connection], replace: bool, without_streams: bool, skip_unsupported: bool
) -> None:
    data = map_dump_file(dump)
    skipped = 0

    def report_skipped(key: UnsupportedKey) -> None:
        nonlocal skipped
        skipped += 1
        click.echo(f"skipped {key}", err=True)

    try:
        contents = validate_dump(data)
        if contents.unsupported and not skip_unsupported:
            raise DumpError(
                f"{contents.unsupported} keys cannot be imported, first {contents.first_unsupported}; "
                "--skip-unsupported lists them all and imports the rest"
            )
        began = time.monotonic()
        connection = to_node()
        tell = _progress_printer(contents)
        done = DumpImporter(
            data, connection, replace, not without_streams, tell, report_skipped if skip_unsupported else None
        ).run()
    except DumpError as error:
        raise StartError(ExitCode.DATA, f"nothing was imported from {dump}: {error}") from error
    except Refused as error:
        raise StartError(ExitCode.UNAVAILABLE, f"the import stopped: {error}; earlier keys were imported") from error
    except OSError as error:
        line = f"the connection ended: {error.strerror or error}; run it again with --replace"
        raise StartError(ExitCode.UNAVAILABLE, line) from error
    finally:
        if sys.stderr.isatty():
            click.echo("\r\x1b[K", err=True, nl=False)
    left_out = [f"{done.expired} had expired"] * bool(done.expired)
    left_out += [f"{contents.streams} streams were left out"] * bool(contents.streams and without_streams)
    left_out += [f"{skipped} keys were skipped"] * bool(skipped)
    if contents.modules:
        modules = ", ".join(contents.modules)
        left_out.append(f"data outside of keys was left out ({modules}): create any search indexes again")
    libraries = f" and {contents.libraries} function libraries" if contents.libraries else ""
    click.echo("; ".join([f"{done.keys} keys{libraries} in {time.monotonic() - began:.1f} s", *left_out]), err=True)
    if not is_from_cluster(data):
        warn_unless_standalone(connection)


def map_dump_file(path: str) -> RdbReader:
    """Maps the dump file into memory."""
    try:
        with open(path, "rb") as file:
            if os.fstat(file.fileno()).st_size == 0:
                raise StartError(ExitCode.DATA, f"{path} is empty")
            return RdbReader(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
    except OSError as error:
        raise StartError(ExitCode.NO_INPUT, f"{path}: cannot be read: {error.strerror}") from error


def _progress_printer(contents: DumpSummary) -> Callable[[ImportProgress], None]:
    """Returns a callback that periodically prints the progress on a terminal."""
    told = time.monotonic()

    def print_progress(progress: ImportProgress) -> None:
        nonlocal told
        if sys.stderr.isatty() and time.monotonic() - told > PROGRESS_S:
            told = time.monotonic()
            click.echo(f"\r\x1b[K{progress.keys} of {contents.keys} keys", err=True, nl=False)

    return print_progress
