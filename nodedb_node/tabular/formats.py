"""Chooses the reader of a file. The contents tell the format, whatever the file is called. Does I/O: it reads."""

from __future__ import annotations

import json
import re
from dataclasses import replace
from functools import partial
from importlib.util import find_spec
from itertools import islice

from nodedb_node.host import extras
from nodedb_node.tabular.csv_source import CsvFile
from nodedb_node.tabular.grid import GridSource, ParseHints
from nodedb_node.tabular.json_source import JsonSource, array_elements, find_rows_path, numbered_lines
from nodedb_node.tabular.rows import FileError, RowSource, quote_value
from nodedb_node.tabular.source_file import SourceFile
from nodedb_node.tabular.spellings import COMMA

JSON_ENDINGS = (".json", ".jsonl", ".ndjson")


class WrongOption(Exception):
    """An option does not apply to the file's format."""


def open_source(
    file: SourceFile, hints: ParseHints, encoding: str | None = None, sheet: str | None = None
) -> RowSource:
    if hints.binary and not file.head.startswith(b"PAR1"):
        raise WrongOption("--binary applies only to Parquet")
    if file.head.startswith(b"PK\x03\x04"):
        return _open_workbook(file, hints, encoding, sheet)
    if file.head.startswith(b"\xd0\xcf\x11\xe0"):
        raise FileError("it is an .xls workbook, or one with a password: save it as .xlsx or CSV, without a password")
    if file.head.startswith((b"REDIS0", b"VALKEY0")):
        raise FileError("it is a Redis dump, which has its own keys: leave --prefix and --dry-run out")
    if sheet is not None or hints.stored_results:
        raise WrongOption(f"{'--stored-results' if sheet is None else '--sheet'} applies only to .xlsx workbooks")
    if file.head.startswith(b"PAR1"):
        _reject_csv_options("Parquet", replace(hints, binary=""), encoding)
        if not find_spec("pyarrow"):
            raise FileError(f"Parquet needs the package pyarrow: {extras.SQL.advice}")
        from nodedb_node.tabular.parquet import ParquetSource

        return ParquetSource(file, hints.binary)
    used = encoding or json.detect_encoding(file.head)
    source = _open_text_source(file, hints, used)
    source.dialect += f", encoding {used}"
    return source


def _open_workbook(file: SourceFile, hints: ParseHints, encoding: str | None, sheet: str | None) -> RowSource:
    if encoding or hints != replace(hints, separator="", quotes=None):
        raise WrongOption("the file is a workbook, to which --encoding, --separator and --quotes do not apply")
    if hints.rows_in is not None:
        raise WrongOption("--rows-in applies only to JSON")
    if not find_spec("openpyxl"):
        raise FileError(f"a workbook needs the package openpyxl: {extras.XLSX.advice}")
    from nodedb_node.tabular.workbook import Sheet

    return GridSource(Sheet(file, sheet, COMMA in hints.options, hints.stored_results), hints)


def _open_text_source(file: SourceFile, hints: ParseHints, encoding: str) -> RowSource:
    name, lines = file.path.lower().removesuffix(".gz"), partial(file.lines, encoding)
    start = ""
    for chunk in file.chunks(encoding, "replace"):
        if len((start := (start + chunk).lstrip()).rstrip()) > 1:
            break
    is_json = name.endswith(JSON_ENDINGS)
    if hints.rows_in is not None or re.match(r"\[\s*[{\]]", start) or (is_json and start.startswith("[")):
        _reject_csv_options("a JSON array", replace(hints, rows_in=None))
        return JsonSource(lambda: array_elements(file.chunks(encoding), hints.rows_in), "JSON array", "element")
    if is_json or re.match(r'\{\s*["}]', start):
        _reject_csv_options("JSON Lines", hints)
        return _open_json_lines(file, encoding)
    source = GridSource(CsvFile(lines, hints, name.endswith(".tsv")), hints)
    source.dialect = f"CSV, {source.dialect}"
    return source


def _open_json_lines(file: SourceFile, encoding: str) -> RowSource:
    """Opens JSON Lines. Detects an indented object, or an API response that wraps the rows, and gives advice."""
    source = JsonSource(lambda: numbered_lines(file.lines(encoding)), "JSON Lines", "line")
    path = find_rows_path(file.chunks(encoding, "replace"))
    advice = (
        f"its rows seem to be in the array {quote_value(path or '')}: "
        f"import them with --rows-in {quote_value(path or '')}"
    )
    try:
        first = [line.rstrip() for _, line in islice(numbered_lines(file.lines(encoding)), 2)]
    except FileError as error:
        raise FileError(f"{error}; {advice}" if path else str(error)) from None
    if (
        len(first) == 2
        and first[0].lstrip().startswith("{")
        and first[0].endswith(("{", "[", ","))
        and first[1][0] != "{"
    ):
        other = "an object spans several lines: put each on one line, as jq -c does, or all into one array"
        raise FileError(advice if path else other)
    if path and len(first) == 1:
        source.notes.append(f"the file is one object and was read as one row, but {advice}")
    return source


def _reject_csv_options(kind: str, hints: ParseHints, encoding: str | None = None) -> None:
    if hints.rows_in is not None:
        raise WrongOption("--rows-in applies only to JSON")
    if hints != ParseHints() or encoding:
        raise WrongOption(f"the file is {kind}, to which the options for CSV do not apply")
