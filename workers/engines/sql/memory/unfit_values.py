"""Marks the stored values of a table over a prefix that do not fit their columns, and refuses to read them. Pure.

Such a value is held as NULL, and a hidden column of its row names it. Invariant: no scan gives or tests that NULL.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from workers.engines.sql.memory.filters import filter_terms, used_columns
from workers.engines.sql.schema.table import KEY, Table
from workers.engines.sql.values.storing import Texts, to_arrow
from workers.sidecar.link import Refused

UNFIT = "the columns that do not fit".ljust(64, "_")  # too long for a user's column
ADVICE = "correct the value, or declare the column as text"


def with_unfit_marks(rows: pa.Table, masks: Mapping[str, Any]) -> pa.Table:
    """Adds the hidden column. `masks` has a NumPy mask for each column with unfit values."""
    if not masks:
        return rows.append_column(UNFIT, pa.nulls(rows.num_rows, pa.string()))
    marks: list[str | None] = [None] * rows.num_rows
    for name, mask in masks.items():
        for place in np.flatnonzero(mask).tolist():
            marks[place] = (marks[place] or "") + _mark(name)
    return rows.append_column(UNFIT, pa.array(marks, pa.string()))


def to_marked_arrow(table: Table, rows: dict[str, Texts]) -> pa.Table:
    """Rows of stored texts by key, as a scan takes them. All values of an owned table fit."""
    typed = to_arrow(table, rows)
    if table.is_owned:
        return typed
    masks = dict[str, Any]()
    for place, column in enumerate(table.columns):
        is_stored = np.array([row[place] is not None for row in rows.values()], np.bool_)
        if (values := typed[column.name]).null_count > np.count_nonzero(~is_stored):
            masks[column.name] = values.is_null().to_numpy() & is_stored
    return with_unfit_marks(typed, masks)


def check_values_fit(rows: pa.Table, alive: Any, columns: list[str] | None, condition: Any) -> None:
    """Takes the arguments of a scan. Raises Refused if it needs an unfit value."""
    if rows.column_names[-1] != UNFIT or rows[UNFIT].null_count == rows.num_rows:
        return
    rows = rows.filter(rows[UNFIT].is_valid() if alive is None else pc.and_(rows[UNFIT].is_valid(), alive))
    if condition is not None:
        # A condition that is false for NULL is false for any value, unless it calls is_null, is_valid or is_in.
        undecided = rows if "is_" in str(condition) else rows.filter(condition | condition.is_null())
        _check_columns(undecided, sorted(used_columns(filter_terms(condition))))
        rows = rows.filter(condition)
    _check_columns(rows, rows.column_names if columns is None else columns)


def _check_columns(rows: pa.Table, columns: list[str]) -> None:
    for name in columns:
        if keys := rows[KEY].filter(pc.match_substring(rows[UNFIT], _mark(name))):
            key = json.dumps((keys[0].as_py() or "")[:128], ensure_ascii=False)
            raise Refused(f"UNFIT the value of {key} does not fit its column {_mark(name)}: {ADVICE}")


def _mark(column: str) -> str:
    return json.dumps(column, ensure_ascii=False)
