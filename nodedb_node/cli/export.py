"""nodedb-node export QUERY --out FILE: the result of a query as a file. Does I/O: the file, the node, the terminal.

Invariant: the file appears complete or not at all.
"""

from __future__ import annotations

import gzip
import os
import shutil
import ssl
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from importlib.util import find_spec
from pathlib import Path
from typing import IO, cast

import click

from nodedb_node.cli.connect import with_login_options
from nodedb_node.cli.format import replace_control_characters
from nodedb_node.client import Connection, Refused
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host import extras
from nodedb_node.tabular.exporting import QueryResult, write_csv, write_json_lines
from nodedb_node.tabular.rows import ENDINGS, FileError, pluralize

SEPARATORS = {".csv": ",", ".tsv": "\t"}


@click.command("export")
@click.argument("query", metavar='["SELECT ..."]', required=False)
@click.option("--out", metavar="FILE", help=f"Ends with {', '.join(ENDINGS)}, and perhaps .gz.")
@click.option("--follow", metavar="URL", help="Instead, copy all keys and changes to redis://HOST:PORT until Ctrl-C.")
@click.option("--discard", is_flag=True, help="With --follow: delete the keys and functions that Redis has.")
@with_login_options("--from", "A user who may read the tables, or with --follow all keys.")
@click.option("--raw", is_flag=True, help="In CSV and TSV, put no apostrophe before text that looks like a formula.")
def command(
    query: str | None, out: str | None, follow: str | None, discard: bool, to_node: Callable[[], Connection], raw: bool
) -> int:
    """Write the result of an SQL query as CSV, TSV, JSON Lines or Parquet, or move all data to a running Redis."""
    if follow is not None:
        from nodedb_node.cli.export_follow import RedisExporter
        from nodedb_node.cli.import_follow import parse_redis_url

        if query is not None or out is not None or raw:
            raise click.UsageError("--follow copies all keys: it takes no query, --out or --raw")
        RedisExporter(parse_redis_url(follow), to_node).run(discard)
    elif query is None or out is None:
        raise click.UsageError("give a query and --out FILE, or a Redis with --follow")
    elif discard:
        raise click.UsageError("--discard applies to --follow")
    else:
        _export_query(query, out, to_node, raw)
    return ExitCode.OK.value


def _export_query(query: str, out: str, to_node: Callable[[], Connection], raw: bool) -> None:
    ending, guarded = Path(out.lower().removesuffix(".gz")).suffix, 0
    if ending not in ENDINGS:
        raise click.UsageError(f"--out must end with {', '.join(ENDINGS)}, and perhaps .gz")
    if raw and ending not in SEPARATORS:
        raise click.UsageError("--raw applies only to CSV and TSV")
    if ending == ".parquet" and not find_spec("pyarrow"):
        raise StartError(ExitCode.UNAVAILABLE, f"Parquet needs the package pyarrow: {extras.SQL.advice}")
    connection = to_node()
    try:
        with _create_atomically(Path(out)) as file, closing(QueryResult(connection, query)) as result:
            if ending in SEPARATORS:
                guarded = write_csv(file, result.columns, result.rows(), SEPARATORS[ending], raw)
            elif ending == ".parquet":
                from nodedb_node.tabular import parquet

                parquet.write(file, result.columns, result.rows())
            else:
                write_json_lines(file, result.columns, result.rows())
    except (FileError, Refused) as error:
        raise StartError(ExitCode.DATA, replace_control_characters(f"nothing was exported: {error}")) from error
    except (ConnectionError, TimeoutError, ssl.SSLError) as error:
        raise StartError(ExitCode.UNAVAILABLE, f"nothing was exported: {error.strerror or error}") from error
    except OSError as error:
        raise StartError(ExitCode.CANT_CREATE, f"{out}: cannot be written: {error.strerror or error}") from error
    note = f"; {guarded} cells that look like formulas have an apostrophe (see --raw)" if guarded else ""
    click.echo(f"{pluralize(result.count, 'row')} in {out}{note}", err=True)


@contextmanager
def _create_atomically(path: Path) -> Iterator[IO[bytes]]:
    partial = path.with_name(f".{path.name}.{os.getpid()}")
    try:
        with open(partial, "wb") as file:
            if path.suffix.lower() == ".gz":
                with gzip.GzipFile(path.name, "wb", 6, file) as zipped:
                    yield cast(IO[bytes], zipped)
            else:
                yield file
        with suppress(FileNotFoundError):
            shutil.copymode(path, partial)
        partial.replace(path)
    finally:
        partial.unlink(missing_ok=True)
