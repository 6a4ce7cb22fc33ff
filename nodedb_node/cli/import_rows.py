"""nodedb-node import FILE --prefix: the rows of a file become keys. Does I/O: the file, the node, the terminal."""

from __future__ import annotations

import gc
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from itertools import islice
from typing import Any

import click

from nodedb_node.cli.format import replace_control_characters
from nodedb_node.cli.progress import progress_bar
from nodedb_node.client import Connection, Refused
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.tabular.checking import CheckedFile
from nodedb_node.tabular.formats import WrongOption, open_source
from nodedb_node.tabular.grid import ParseHints
from nodedb_node.tabular.loading import ImportTarget, RowLoader, column_names
from nodedb_node.tabular.rows import FileError, RowSource, pluralize
from nodedb_node.tabular.source_file import SourceFile

FIRST_ROWS, FIRST_ROW_CHARACTERS = 5, 1000  # how much --dry-run shows
YOUNG_OBJECTS = 50_000  # a GC threshold above the objects in a batch, so that not every batch is scanned
BAD_ROWS_SHOWN = 10
AGAIN = "run the same command again to go on"


@dataclass(frozen=True, slots=True)
class ImportOptions:
    """The options of one import."""

    path: str
    target: ImportTarget
    key_column: str | None
    table: str | None
    encoding: str | None
    hints: ParseHints
    skip_bad_rows: bool
    sheet: str | None
    dry_run: bool


def parse_options(path: str, replace: bool, given: dict[str, Any]) -> ImportOptions:
    """Validates the command line's options for importing rows."""
    separator = (given["separator"] or "").replace("\\t", "\t")
    if len(separator) > 1 or separator in ('"', "\r", "\n"):
        raise click.UsageError("--separator must be one character, or \\t")
    if given["header"] and given["columns"]:
        raise click.UsageError("--columns is for a file without a header, so it excludes --header")
    columns = tuple(name.strip() for name in given["columns"].split(",")) if given["columns"] else ()
    decisions = tuple(f"--{name} {given[name]}" for name in ("decimal", "dates") if given[name])
    quotes = None if given["quotes"] is None else given["quotes"] == "yes"
    header, all_rows = given["header"] or 0, given["all_rows"]
    not_for_csv = given["stored_results"], given["rows_in"], given["binary"] or ""
    hints = ParseHints(
        separator, header, columns, given["text"], given["null"], decisions, quotes, all_rows, *not_for_csv
    )
    try:
        "".encode(given["encoding"] or "utf-8")
    except LookupError:
        raise click.UsageError(f"--encoding: {given['encoding']!r} is unknown") from None
    target = ImportTarget(given["prefix"] or "", given["kind"] or "hash", replace)
    others = (given[name] for name in ("skip_bad_rows", "sheet", "dry_run"))
    return ImportOptions(path, target, given["key"], given["table"], given["encoding"], hints, *others)


def import_rows(request: ImportOptions, connect: Callable[[], Connection]) -> None:
    """Checks the whole file, and then writes its rows."""
    began, loader = time.monotonic(), None
    gc.set_threshold(YOUNG_OBJECTS)

    def failure_message(why: object) -> str:
        if loader is not None and loader.has_sent:
            return replace_control_characters(f"the import stopped, and earlier rows were imported: {why}")
        return replace_control_characters(f"nothing was imported from {request.path}: {why}")

    try:
        file = _open_file(request.path)
        connection = None if request.dry_run else connect()
        with progress_bar("reading") as file.progress:
            source = open_source(file, request.hints, request.encoding, request.sheet)
        with progress_bar("checking") as file.progress:
            checked = CheckedFile(source, request.key_column)
        with closing(checked):
            if connection is None:
                file.progress = lambda share: None
                _print_preview(request, source, checked)
                return
            _report_problems(source, checked, request.skip_bad_rows)
            loader = RowLoader(connection, request.target, source.unit)
            is_old = bool(request.table and not loader.declare_table(request.table, checked.columns))
            with progress_bar("importing") as file.progress:
                loader.load(checked.keyed_rows())
        if request.table and is_old and not loader.table_covers_rows(request.table):
            line = f"the rows were imported, but the table {request.table} existed before and covers other keys"
            raise StartError(ExitCode.DATA, f"{line}: drop it or choose another name, and {AGAIN}")
    except WrongOption as error:
        raise click.UsageError(str(error)) from None
    except FileError as error:
        raise StartError(ExitCode.DATA, failure_message(error)) from error
    except Refused as error:
        raise StartError(ExitCode.UNAVAILABLE, failure_message(error)) from error
    except OSError as error:
        raise StartError(ExitCode.UNAVAILABLE, failure_message(f"{error.strerror or error}; {AGAIN}")) from error
    _print_message(_format_columns(checked, bool(request.table) and not is_old))
    parts = [f"{pluralize(loader.written, 'row')} in {time.monotonic() - began:.1f} s"]
    parts += [f"{loader.present} {'was' if loader.present == 1 else 'were'} there already"] * bool(loader.present)
    parts += [f"{pluralize(checked.bad, 'bad row')} {'was' if checked.bad == 1 else 'were'} skipped"] * bool(
        checked.bad
    )
    parts += [f"the table {request.table} existed and keeps its columns"] * is_old
    _print_message("; ".join(parts))


def _open_file(path: str) -> SourceFile:
    try:
        return SourceFile(path)
    except OSError as error:
        raise StartError(ExitCode.NO_INPUT, f"{path}: cannot be read: {error.strerror}") from error


def _print_message(line: str) -> None:
    click.echo(replace_control_characters(line), err=True)


def _format_columns(checked: CheckedFile, as_table: bool) -> str:
    names = column_names(checked.columns) if as_table else {}
    return "columns: " + ", ".join(f"{names.get(name, name)} {kind}" for name, kind in checked.columns.items())


def _print_preview(request: ImportOptions, source: RowSource, checked: CheckedFile) -> None:
    """Shows how the file is read, and then fails if the import would."""
    lines = [f"format: {source.dialect}", _format_columns(checked, bool(request.table))]
    for key, row in islice(checked.keyed_rows(), FIRST_ROWS):
        document = row.as_json().decode()
        cut = "..." * (len(document) > FIRST_ROW_CHARACTERS)
        lines.append(f"{request.target.prefix}{key} {document[:FIRST_ROW_CHARACTERS]}{cut}")
    click.echo("\n".join(map(replace_control_characters, lines)))
    _report_problems(source, checked, request.skip_bad_rows)
    click.echo(f"{pluralize(checked.good, 'row')} would be imported")


def _report_problems(source: RowSource, checked: CheckedFile, skip_bad_rows: bool) -> None:
    for note in source.notes:
        _print_message(note)
    for row in islice(checked.bad_rows(), None if skip_bad_rows else BAD_ROWS_SHOWN):
        _print_message(f"{source.unit} {row.line}: {row.why}")
    if checked.bad and not skip_bad_rows:
        total = checked.good + checked.bad
        raise FileError(f"{checked.bad} of {total} rows are bad; --skip-bad-rows lists them all and imports the rest")
    if not checked.columns:
        raise FileError("it has no rows")
