"""nodedb-node import FILE --prefix: the rows of a file become keys. World file: the file, the node, the terminal."""

from __future__ import annotations

import codecs
import re
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from importlib.util import find_spec
from itertools import islice
from typing import Any

import click

from nodedb_node.cli.progress import bar
from nodedb_node.cli.status import printable
from nodedb_node.client import Connection, Refused
from nodedb_node.errors import Exit, StartError
from nodedb_node.host import extras
from nodedb_node.tabular.checking import CheckedFile
from nodedb_node.tabular.csv_source import CsvSource, Hints
from nodedb_node.tabular.json_source import JsonSource
from nodedb_node.tabular.loading import Loader, Target, column_names
from nodedb_node.tabular.rows import FileError, Source
from nodedb_node.tabular.source_file import WINDOWS, SourceFile

BAD_ROWS_SHOWN = 10
AGAIN = "run the same command again to go on"


@dataclass(frozen=True, slots=True)
class Request:
    """The options of one import."""

    path: str
    target: Target
    key_column: str | None
    table: str | None
    encoding: str | None
    hints: Hints
    skip_bad_rows: bool


def request_of(path: str, replace: bool, given: dict[str, Any]) -> Request:
    """`given` has the command line's options for rows."""
    separator = (given["separator"] or "").replace("\\t", "\t")
    if len(separator) > 1 or separator in ('"', "\r", "\n"):
        raise click.UsageError("--separator must be one character, or \\t")
    if given["header"] and given["columns"]:
        raise click.UsageError("--columns is for a file without a header, so it excludes --header")
    columns = tuple(name.strip() for name in given["columns"].split(",")) if given["columns"] else ()
    decisions = tuple(f"--{name} {given[name]}" for name in ("decimal", "dates") if given[name])
    hints = Hints(separator, given["header"] or 0, columns, given["text"], given["null"], decisions)
    target = Target(given["prefix"], given["kind"] or "hash", replace)
    return Request(path, target, given["key"], given["table"], given["encoding"], hints, given["skip_bad_rows"])


def import_rows(request: Request, connect: Callable[[], Connection]) -> None:
    """Checks the whole file, and then writes its rows."""
    began, stage = time.monotonic(), f"nothing was imported from {request.path}"
    try:
        file = SourceFile(request.path)
    except OSError as error:
        raise StartError(Exit.NO_INPUT, f"{request.path}: cannot be read: {error.strerror}") from error
    except FileError as error:
        raise StartError(Exit.DATA, f"{stage}: {error}") from error
    connection = connect()
    try:
        with bar("reading") as file.progress:
            source = open_source(file, request)
        with bar("checking") as file.progress:
            checked = CheckedFile(source, request.key_column)
        with closing(checked):
            _report(source, checked, request.skip_bad_rows)
            loader = Loader(connection, request.target, source.unit)
            is_old = bool(request.table and not loader.declare(request.table, checked.columns))
            stage = "the import stopped, and earlier rows were imported"
            with bar("importing") as file.progress:
                loader.load(checked.keyed_rows())
        if request.table and is_old and not loader.shows_rows(request.table):
            line = f"the rows were imported, but the table {request.table} existed before and covers other keys"
            raise StartError(Exit.DATA, f"{line}: drop it or choose another name, and {AGAIN}")
    except FileError as error:
        raise StartError(Exit.DATA, f"{stage}: {error}") from error
    except Refused as error:
        raise StartError(Exit.UNAVAILABLE, printable(f"{stage}: {error}")) from error
    except OSError as error:
        raise StartError(Exit.UNAVAILABLE, f"{stage}: {error.strerror or error}; {AGAIN}") from error
    names = column_names(checked.columns) if request.table and not is_old else {}
    _say("columns: " + ", ".join(f"{names.get(name, name)} {kind}" for name, kind in checked.columns.items()))
    parts = [f"{loader.written} rows in {time.monotonic() - began:.1f} s"]
    parts += [f"{loader.present} were there already"] * bool(loader.present)
    parts += [f"{checked.bad} bad rows were skipped"] * bool(checked.bad)
    parts += [f"the table {request.table} existed and keeps its columns"] * is_old
    _say("; ".join(parts))


def _say(line: str) -> None:
    click.echo(printable(line), err=True)


def open_source(file: SourceFile, request: Request) -> Source:
    """The contents tell the format, whatever the file is called."""
    if file.head.startswith((b"PK\x03\x04", b"\xd0\xcf\x11\xe0")):
        raise FileError("it is a workbook or a ZIP archive: save or unpack it as CSV")
    if file.head.startswith((b"REDIS0", b"VALKEY0")):
        raise FileError("it is a Redis dump, which has its own keys: leave --prefix out")
    if file.head.startswith(b"PAR1"):
        _refuse_options("Parquet", request.hints, request.encoding)
        if not find_spec("pyarrow"):
            raise FileError(f"Parquet needs the package pyarrow: {extras.SQL.advice}")
        from nodedb_node.tabular.parquet import ParquetSource

        return ParquetSource(file)
    encoding = request.encoding or file.encoding()
    try:
        codecs.lookup(encoding)
    except LookupError:
        raise click.UsageError(f"--encoding: {encoding!r} is unknown") from None
    lines = partial(file.lines, encoding)
    first = next((line.lstrip() for line in lines() if line.strip()), "")
    source: Source
    if re.match(r"\[\s*(\{|$)", first):
        raise FileError("it is a JSON array, not one object on each line: jq -c '.[]' converts it")
    if first.startswith("{") or request.path.lower().removesuffix(".gz").endswith((".json", ".jsonl", ".ndjson")):
        _refuse_options("JSON Lines", request.hints)
        source = JsonSource(lines)
    else:
        source = CsvSource(lines, request.hints)
    if encoding == WINDOWS and not request.encoding:
        source.notes.append("the file is not UTF-8 and was read as Windows-1252; --encoding names another encoding")
    return source


def _refuse_options(kind: str, hints: Hints, encoding: str | None = None) -> None:
    if hints != Hints() or encoding:
        raise click.UsageError(f"the file is {kind}, to which the options for CSV do not apply")


def _report(source: Source, checked: CheckedFile, skip_bad_rows: bool) -> None:
    for note in source.notes:
        _say(note)
    for row in islice(checked.bad_rows(), None if skip_bad_rows else BAD_ROWS_SHOWN):
        _say(f"{source.unit} {row.line}: {row.why}")
    if checked.bad and not skip_bad_rows:
        total = checked.good + checked.bad
        raise FileError(f"{checked.bad} of {total} rows are bad; --skip-bad-rows lists them all and imports the rest")
    if not checked.columns:
        raise FileError("it has no rows")
