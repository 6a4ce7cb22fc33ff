"""Finds the header among the first rows of a CSV file or a sheet. Pure.

Invariant: a row is left out as a title only if an empty row or the types of the values confirm the header below it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from nodedb_node.tabular.rows import FileError
from nodedb_node.tabular.spellings import is_typed

SAMPLE_ROWS = 100
TITLE_CELLS_MAX = 2

Record = tuple[int, list[str]]  # the first line of a row, and its cells


def count_title_rows(sample: Sequence[Record]) -> int:
    """The number of rows at the top that have too few cells to be the header."""
    widths = Counter(len(cells) for _, cells in sample if len(cells) > 1)
    _, usual = max(((count, width) for width, count in widths.items()), default=(0, 1))
    used = {at for _, cells in sample if len(cells) == usual for at, cell in enumerate(cells) if cell.strip()}
    margin = min(used, default=0)
    return next((at for at, (_, cells) in enumerate(sample) if not _is_title(cells, len(used), margin)), 0)


def _is_title(cells: list[str], width: int, margin: int) -> bool:
    """Whether a row looks like a title. Spreadsheets pad a title with empty cells. A header may lack only a few names.
    `margin` columns are empty."""
    filled = sum(1 for cell in cells if cell.strip())
    is_short = len(cells) < width or (2 * filled <= width and any(map(str.strip, cells[: margin + 1])))
    return filled < width and filled <= TITLE_CELLS_MAX and is_short


def looks_like_data(cells: list[str]) -> bool:
    return any(cell.isdecimal() or is_typed(cell) for cell in cells)


def find_header(sample: Sequence[Record], unit: str) -> int:
    """Returns the header's position in the sample, which is not empty. Raises FileError if it is in doubt."""
    at = count_title_rows(sample)
    (line, cells), body = sample[at], sample[at + 1 :]
    if looks_like_data(cells):
        raise FileError(
            f"{unit} {line} looks like data, not like a header: name the columns with --columns A,B,C, "
            f"or give the header's {unit} with --header"
        )
    if at and not _has_blank_line_between(sample[at - 1], sample[at]) and not _has_typed_column(body):
        raise _ambiguous_header_error(sample[0][0], line, unit)
    is_apart = (
        len(body) > 1 and _has_blank_line_between(sample[at], body[0]) and not _has_blank_line_between(body[0], body[1])
    )
    if is_apart and len(cells) > 1 and all(map(str.strip, body[0][1])) and not looks_like_data(body[0][1]):
        raise _ambiguous_header_error(line, body[0][0], unit)
    if later := _find_later_header(cells, body):
        raise _ambiguous_header_error(line, later, unit)
    return at


def _find_later_header(header: list[str], body: Sequence[Record]) -> int:
    """The line of a row of names between the first empty row and typed values, as in a bank statement; or 0."""
    at = next((at for at in range(1, len(body) - 1) if _has_blank_line_between(body[at - 1], body[at])), 0)
    if not at or len(header) < 2 or _has_blank_line_between(body[at], body[at + 1]):
        return 0
    line, cells = body[at]
    is_names = cells != header and len(cells) >= len(header) and all(map(str.strip, cells))
    return line if is_names and not looks_like_data(cells) and _has_typed_column(body[at + 1 :]) else 0


def _has_blank_line_between(upper: Record, lower: Record) -> bool:
    return lower[0] > upper[0] + 1 + sum(cell.count("\n") for cell in upper[1])


def _has_typed_column(body: Sequence[Record]) -> bool:
    typed = Counter(at for _, cells in body for at, cell in enumerate(cells) if is_typed(cell))
    return 2 * max(typed.values(), default=0) > len(body)


def _ambiguous_header_error(upper: int, lower: int, unit: str) -> FileError:
    return FileError(f"{unit} {upper} may be the header or a title: add --header {upper} or --header {lower}")
