"""The rules for generated columns, and for unique indexes with WHERE or lower(). Pure."""

from __future__ import annotations

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.stored_expressions import referenced_columns, referenced_types_and_sequences
from workers.engines.sql.plan.index_keys import key_builder
from workers.engines.sql.schema.table import CASCADE, Column, Table


def generated_from(table: Table, column: Column) -> list[Column]:
    """The generated columns that read this one."""
    return [
        one for one in table.columns if one.expression and column.name.lower() in referenced_columns(one.expression)
    ]


def check_computed_parts(table: Table) -> None:
    """Raises SqlError unless they can be maintained under this definition."""
    for index in (one for one in table.indexes if one.is_computed):
        key_builder(table, index)
    for column in (one for one in table.columns if one.expression):
        if generated_from(table, column):
            raise SqlError("42P17", f'cannot use generated column "{column.name}" in column generation expression')
        if column.default or column.has_sequence:
            raise SqlError("42601", f'column "{column.name}" of relation "{table.name}" is a generated column')
        for key in table.foreign_keys:
            if column.name in key.columns and (key.on_update or key.on_delete not in ("", CASCADE)):
                raise SqlError("42601", "invalid action for a foreign key constraint containing a generated column")


def check_unused_by_expressions(table: Table, name: str) -> None:
    """Raises SqlError if a generated column has a value of this enum, which is about to be dropped or relabelled."""
    for column in table.columns:
        if name.lower() in referenced_types_and_sequences(column.expression) or (
            column.enum == name and (column.expression or generated_from(table, column))
        ):
            raise SqlError("2BP01", f"a generated column of table {table.name} depends on {name}")
