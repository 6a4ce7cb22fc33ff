"""Reads a sheet of an .xlsx workbook with openpyxl, which is imported only for such files. Does I/O: it reads the
file, and keeps the sheet's cells in a temporary one, because parsing a workbook is slow.

Invariant: a cell gives its stored value, not the rounded one that is displayed. Whatever else may differ from what the
user sees is refused, or named in a note.
"""

from __future__ import annotations

import json
import re
import tempfile
import warnings
import weakref
import zipfile
from collections.abc import Iterable, Iterator
from typing import IO, Any, NamedTuple
from xml.parsers import expat

import openpyxl
from openpyxl.utils import range_boundaries

from nodedb_node.tabular.cell_formats import LOCAL_FORMATS, DateOutOfRange, cell_text
from nodedb_node.tabular.header import Record
from nodedb_node.tabular.rows import FileError, quote_value
from nodedb_node.tabular.source_file import SourceFile

_WORKBOOK = "xl/workbook.xml"
_RECALCULATED = re.compile(rb"""fullCalcOnLoad\s*=\s*["'](1|true)""")
_OTHER_ARCHIVES = {  # error messages for other ZIP formats, keyed by a file that identifies the format
    "xl/workbook.bin": "it is a binary .xlsb workbook: save it as .xlsx or CSV",
    "content.xml": "it is an OpenDocument file, such as .ods: save it as .xlsx or CSV",
    "Index/Document.iwa": "it is a document of Apple Numbers: export it as .xlsx or CSV",
    "word/document.xml": "it is a Word document, not a workbook",
}
_RECALCULATE = "recalculate the workbook in a spreadsheet program and save it"


class MergedRange(NamedTuple):
    """A range of merged cells. Rows and columns count from 1."""

    top: int
    bottom: int
    left: int
    right: int
    name: str


class Sheet:
    """The cells of one sheet, as text in the standard spelling."""

    unit = "row"
    point_is_usual = True

    def __init__(self, file: SourceFile, name: str | None, decimal_comma: bool, stored_results: bool) -> None:
        """With `decimal_comma`, stored numbers get one too, so that 1.234 is not read as 1234. With
        `stored_results`, a formula's result is taken even if it may be a placeholder."""
        self._point = "," if decimal_comma else "."
        self._stored_results = stored_results
        self.notes: list[str] = []
        self._noted: set[str] = set()
        self._width = 0
        self._spool = tempfile.TemporaryFile()  # noqa: SIM115 - it lives as long as this object
        weakref.finalize(self, self._spool.close)
        with file.open_binary() as binary, warnings.catch_warnings(action="ignore"):  # hides style warnings
            try:
                self._spool_sheet(binary, name)
            except FileError:
                raise
            except Exception as error:  # noqa: BLE001 - openpyxl passes on whatever its parsers raise
                raise FileError(f"it is a ZIP archive, but no readable .xlsx workbook ({error})") from None

    def _add_note(self, what: str, where: str) -> None:
        if what not in self._noted:
            self._noted.add(what)
            self.notes.append(f"{what}, first {where}")

    def _spool_sheet(self, binary: IO[bytes], name: str | None) -> None:
        is_stale = bool(_RECALCULATED.search(_read_workbook_xml(binary))) and not self._stored_results
        book = openpyxl.load_workbook(binary, read_only=True, data_only=True)
        book._date_formats = set()  # openpyxl misses some date formats, and turns dates out of range into #VALUE!
        sheet = _select_sheet(book, name)
        formulas = openpyxl.load_workbook(binary, read_only=True)[sheet.title]
        self.dialect = f"workbook, sheet {quote_value(sheet.title)}"
        coming, merged = sorted(_read_merged_ranges(sheet), reverse=True), dict[MergedRange, str]()
        for number, (cells, written) in enumerate(zip(_iter_rows(sheet), _iter_rows(formulas), strict=True), 1):
            for cell, formula in zip(cells, written, strict=True):
                if formula.data_type == "f":
                    self._check_formula_result(cell, formula.coordinate, is_stale)
            texts = [self._cell_text(cell, book) for cell in cells]
            merged = {area: text for area, text in merged.items() if area.bottom >= number}
            while coming and coming[-1].top <= number:
                area = coming.pop()
                merged[area] = "".join(texts[area.left - 1 : area.left])
            if merged:
                self._fill_merged_cells(number, texts, merged)
            while texts and not texts[-1]:
                texts.pop()
            if any(map(str.strip, texts)):
                self._width = max(self._width, len(texts))
                self._spool.write(json.dumps([number, texts]).encode() + b"\n")

    def _check_formula_result(self, cell: Any, where: str, is_stale: bool) -> None:
        """Rejects a formula that was never computed. Programs that write formulas without computing them store nothing
        or 0, and ask for a recalculation."""
        if cell.value is None and cell.data_type == "n":
            raise FileError(f"the formula in cell {where} has no stored result: {_RECALCULATE}")
        if is_stale and cell.value == 0 and cell.data_type == "n":
            raise FileError(
                f"the formula in cell {where} seems never to have been computed, and its result 0 to be a placeholder: "
                f"{_RECALCULATE}, or import the results as they are with --stored-results"
            )
        if is_stale:
            self._add_note("the workbook asks for a recalculation, so the results of formulas may be outdated", where)

    def _cell_text(self, cell: Any, book: Any) -> str:
        if cell.value is None:
            return ""
        code = LOCAL_FORMATS.get(cell.style_array.numFmtId) or cell.number_format
        try:
            return cell_text(cell.value, code, book.epoch, self._point)
        except DateOutOfRange:
            self._add_note(
                "numbers that have the format of a date, but are none, were read as numbers", cell.coordinate
            )
            return cell_text(cell.value, "General", book.epoch, self._point)

    def _fill_merged_cells(self, number: int, texts: list[str], merged: dict[MergedRange, str]) -> None:
        """Gives a row the values of the ranges that cover it, unless it has nothing else, as below a tall title."""
        for area in merged:
            covered = range(area.left - (number > area.top), min(area.right, len(texts)))
            texts[covered.start : covered.stop] = [""] * len(covered)  # covered cells may hold hidden values
        filled = sum(map(bool, texts))
        for area, text in merged.items():
            if text and filled and number > area.top:
                texts += [""] * (area.left - len(texts))
                texts[area.left - 1] = text
                self._add_note("cells that are merged over several rows give their value to each row", area.name)
            if text and filled > 1 and area.right > area.left:
                self._add_note("cells that are merged over several columns give their value to the left one", area.name)

    def records(self, first: int, with_empty: bool = False) -> Iterator[Record]:
        """Yields the rows from `first` on. Only one iterator may be in use at a time."""
        self._spool.seek(0)
        expected = max(first, 1)
        for number, texts in map(json.loads, self._spool):
            if number >= first:
                if with_empty:
                    yield from ((empty, []) for empty in range(expected, number))
                expected = number + 1
                yield number, texts + [""] * (self._width - len(texts))


def _read_workbook_xml(binary: IO[bytes]) -> bytes:
    """The XML that describes the workbook, if it has the usual name. Refuses other kinds of archives."""
    with zipfile.ZipFile(binary) as archive:
        names = set(archive.namelist())
        part = archive.read(_WORKBOOK) if _WORKBOOK in names else b""
    if not part and (why := next((why for name, why in _OTHER_ARCHIVES.items() if name in names), "")):
        raise FileError(why)
    if "[Content_Types].xml" not in names:
        raise FileError("it is a ZIP archive, but no workbook: unpack it, and import the files in it")
    if b"purl.oclc.org/ooxml/spreadsheetml" in part:
        raise FileError('it is a Strict Open XML workbook: save it as "Excel Workbook (.xlsx)" or as CSV')
    return part


def _read_merged_ranges(sheet: Any) -> list[MergedRange]:
    """Returns the ranges of merged cells. A sheet lists them after its cells, and openpyxl ignores them unless it keeps
    all cells in memory."""
    found = list[MergedRange]()

    def on_start_element(tag: str, attributes: dict[str, str]) -> None:
        if tag.endswith("mergeCell"):
            left, top, right, bottom = range_boundaries(attributes["ref"])
            found.append(MergedRange(top, bottom, left, right, attributes["ref"]))

    parser = expat.ParserCreate()
    parser.StartElementHandler = on_start_element
    with sheet._get_source() as source:
        parser.ParseFile(source)
    return found


def _iter_rows(sheet: Any) -> Iterator[tuple[Any, ...]]:
    sheet.reset_dimensions()  # some programs declare too few rows
    rows: Iterable[tuple[Any, ...]] = sheet.iter_rows()
    return iter(rows)


def _select_sheet(book: Any, name: str | None) -> Any:
    sheets = {sheet.title: sheet for sheet in book.worksheets}
    if name is not None:
        if name not in sheets:
            raise FileError(
                f"--sheet: there is no sheet {quote_value(name)}; the sheets are {', '.join(map(quote_value, sheets))}"
            )
        return sheets[name]
    used = [
        title for title, sheet in sheets.items() if any(c.value is not None for row in _iter_rows(sheet) for c in row)
    ]
    if len(used) > 1:
        raise FileError(f"the sheets {', '.join(map(quote_value, used))} have values: choose one with --sheet")
    return sheets[used[0]] if used else book.worksheets[0]
