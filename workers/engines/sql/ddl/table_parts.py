"""Finds and checks the columns and indexes of one definition. Pure. Functions raise SqlError."""

from __future__ import annotations

from collections.abc import Iterable

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.owned_ddl import TuneStorage, unsupported_error
from workers.engines.sql.parse.stored_expressions import referenced_columns
from workers.engines.sql.schema.column_types import CHAR
from workers.engines.sql.schema.names import name_taken_error, spelling_hint
from workers.engines.sql.schema.table import INDEX, INTEGERS, Column, Index, RecordedIndex, Table

INDEX_COLUMNS_MAX = 32
EXPRESSION_CHARS_MAX = 8_192
UNINDEXED_TYPES = ("JSON", "JSONB", "FLOAT[]", "DOUBLE[]", "INTERVAL[]")  # equal values may have different texts


def find_column(table: Table, name: str) -> Column | None:
    return next((column for column in table.columns if column.name == name), None)


def require_column(table: Table, name: str) -> Column:
    if (column := find_column(table, name)) is None:
        hint = spelling_hint(name, table.spelled_names)
        raise SqlError("42703", f'column "{name}" of relation "{table.name}" does not exist', hint)
    return column


def check_columns_exist(table: Table, names: Iterable[str]) -> None:
    """Takes the names of an expression, which are in lower case."""
    for name in names:
        if name not in table.column_names:
            require_column(table, name)


def check_column_name_unused(table: Table, name: str, columns: list[Column]) -> None:
    for column in columns:
        if column.name == name:
            raise SqlError("42701", f'column "{name}" of relation "{table.name}" already exists')
        if column.name.lower() == name.lower():
            raise name_taken_error("42701", "column", name, column.name)


def find_index(table: Table, name: str) -> Index | None:
    return next((index for index in table.indexes if index.name == name), None)


def find_recorded_index(table: Table, name: str) -> RecordedIndex | None:
    return next((index for index in table.recorded_indexes if index.name == name), None)


def check_tuned_parts(table: Table, action: TuneStorage) -> None:
    if action.column:
        require_column(table, action.column)
    if action.index and not (find_index(table, action.index) or find_recorded_index(table, action.index)):
        raise SqlError("42704", f'index "{action.index}" for table "{table.name}" does not exist')


def used_columns(index: RecordedIndex) -> set[str]:
    return {name for expression in index.expressions for name in referenced_columns(expression)}


def type_family(column: Column) -> str:
    """Returns the column's type family, within which equal values have equal index keys."""
    if column.is_array:
        return column.type
    if column.type == CHAR:  # it is stored without its padding
        return "VARCHAR"
    return "DECIMAL" if column.type in INTEGERS else column.type.partition("(")[0] + column.enum


def check_indexable(columns: list[Column], purpose: str) -> None:
    if len(columns) > INDEX_COLUMNS_MAX:
        raise SqlError("54011", f"cannot use more than {INDEX_COLUMNS_MAX} columns in an index")
    for column in columns:
        if columns.count(column) > 1 and purpose != INDEX:
            raise SqlError("42701", f'column "{column.name}" appears twice in a constraint')
        if column.type in UNINDEXED_TYPES:
            raise unsupported_error(f"an index or a key on a column of {column.type}")


def check_expression_length(expression: str) -> None:
    if len(expression) > EXPRESSION_CHARS_MAX:
        raise SqlError("54000", f"an expression or a comment can have at most {EXPRESSION_CHARS_MAX} characters")
