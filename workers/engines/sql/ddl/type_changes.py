"""What a change of a column's type, or of an enum's labels, does to the values. Pure."""

from __future__ import annotations

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.owned_ddl import ChangeLabels, ChangeType
from workers.engines.sql.parse.scanner import quote_identifier
from workers.engines.sql.schema.column_types import CHAR
from workers.engines.sql.schema.table import INTEGERS, NAME_BYTES_MAX, Column

LABELS_MAX = 1_000
TIMES = ("DATE", "TIMESTAMP")
# Groups of types that convert without USING.
CONVERTIBLE = ((*INTEGERS, "DECIMAL", "FLOAT", "DOUBLE"), TIMES, ("JSON",))


def conversion_expression(old: Column, new: Column, change: ChangeType) -> str:
    """The expression for the new values, or nothing if their stored texts stay. Raises SqlError."""
    may_cut = 0 < new.chars_max < (old.chars_max or new.chars_max + 1)
    if change.using and not change.is_cast:
        return change.using
    name, is_text = quote_identifier(old.name), new.type in ("VARCHAR", CHAR) and not new.enum
    if old.is_array and new.is_array:
        converts = conversion_expression(old.element, new.element, change) or may_cut
        return change.using or name if converts else ""
    if new.precision not in (None, 6, old.precision) and old.type == new.type:
        return name
    if change.is_cast and may_cut and not new.is_array:
        return f"left(CAST({name} AS text), {new.chars_max})"
    widens = {old.type, new.type} <= {*INTEGERS} and INTEGERS.index(old.type) < INTEGERS.index(new.type)
    if widens or (old.type == new.type and new.enum in ("", old.enum)):
        return ""
    is_related = any(old.type.startswith(one) and new.type.startswith(one) for one in CONVERTIBLE)
    if not (is_text or change.is_cast or (is_related and old.is_array == new.is_array)):
        message = f'column "{old.name}" cannot be cast automatically to type {new.enum or new.type.lower()}'
        raise SqlError("42804", message, "add USING with a cast")
    if new.type in INTEGERS or (old.type != "VARCHAR" and new.type.startswith((*TIMES, "BOOLEAN", "DOUBLE"))):
        return f"CAST({name} AS {new.type})"
    # The assignment converts the text.
    return f"CAST({name} AS text)" if old.type.startswith(("DECIMAL", "INET")) and not old.is_array else name


def check_enum_labels(labels: tuple[str, ...]) -> None:
    """Raises SqlError."""
    if len(labels) > LABELS_MAX:
        raise SqlError("54000", f"an enum can have at most {LABELS_MAX} labels")
    for label in labels:
        if len(label.encode()) > NAME_BYTES_MAX:
            raise SqlError("42602", f"a label can have at most {NAME_BYTES_MAX} bytes")
        if labels.count(label) > 1:
            raise SqlError("42710", f'enum label "{label}" already exists')


def changed_enum_labels(labels: tuple[str, ...], change: ChangeLabels) -> tuple[str, ...]:
    """Raises SqlError."""
    if change.unless_there and change.new in labels:
        return labels
    if change.how != "LAST" and change.other not in labels:
        raise SqlError("22023", f'"{change.other[:64]}" is not an existing enum label')
    place = len(labels) if change.how == "LAST" else labels.index(change.other) + (change.how == "AFTER")
    check_enum_labels(found := (*labels[:place], change.new, *labels[place + (change.how == "RENAME") :]))
    return found
