"""Finds the header among the first rows of a CSV file or a sheet. Pure.

Invariant: a row is left out as a title only if an empty row or the types of the values confirm the header below it.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Sequence

from nodedb_node.tabular.rows import FileError
from nodedb_node.tabular.spellings import is_number, is_typed

SAMPLE_ROWS = 100
TITLE_CELLS_MAX = 2
HEADER_ROWS_MAX = 5
_YEAR = re.compile(r"(19|20)\d\d")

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


def further_header_rows(sample: Sequence[Record], nulls: Collection[str]) -> Sequence[Record]:
    """The rows after the first that belong to the header of a pivot table. Such a table has labels on the left and
    numbers on the right. Its header has a row for each level of the columns, and pandas adds one that names the labels:

               ,sales,sales
        product,tea  ,rice
        region ,     ,
        north  ,1    ,2
    """
    rows = [["" if cell.strip() in nulls else cell.strip() for cell in cells] for _, cells in sample]
    if len({*map(len, rows)}) == 1:
        for height in range(min(HEADER_ROWS_MAX, len(rows) - 1), 1, -1):
            if _is_pivot_header(rows[:height], rows[height:], follows_title=sample[0][0] > 1):
                return sample[1:height]
    return []


def _is_pivot_header(head: list[list[str]], body: list[list[str]], follows_title: bool) -> bool:
    used = [at for row in body for at, cell in enumerate(row) if cell]
    end, last = max(used, default=0) + 1, head[-1]
    names_labels = not last[end - 1]
    texts = (at + 1 for row in body for at, cell in enumerate(row) if cell and not is_number(cell))
    start = last.index("") if names_labels else max(texts, default=1)  # the first column of numbers
    numbers = [cell for row in body for cell in row[start:end] if cell]
    if not (start and numbers and all(map(is_number, numbers))):
        return False
    top, levels = head[0][start:end], [[*filter(None, row[start:end])] for row in head[1 : len(head) - names_labels]]
    has_groups = "" in top or len({*top}) < len(top)  # a name spans several columns
    has_years = all(map(_YEAR.fullmatch, numbers))
    are_names = all(not is_number(cell) or (_YEAR.fullmatch(cell) and not has_years) for row in levels for cell in row)
    if not names_labels:
        return has_groups and are_names and all(levels)
    if any(last[start:]) or looks_like_data(last) or not all(levels):
        return False
    if levels:  # in a single column, a word or a year above a missing value is ordinary data
        return has_groups or (are_names and (len(top) > 1 or not head[0][0]))
    return (follows_title or "" in head[0][1:start]) and all(any(row[start:]) for row in body)


def join_header_rows(header: Sequence[Record]) -> list[str]:
    """Names each column of a pivot table by its levels. A name spans the empty cells to its right."""
    rows = [[cell.strip() for cell in cells] for _, cells in header]
    end = max(at + 1 for row in rows for at, cell in enumerate(row) if cell)
    labels = [] if rows[-1][end - 1] else [*filter(None, rows.pop())]
    for upper in rows[:-1]:
        for at in range(max(len(labels), 1) + 1, end):
            upper[at] = upper[at] or upper[at - 1]
    return labels + [" ".join(filter(None, parts)) for parts in zip(*rows, strict=True)][len(labels) :]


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
