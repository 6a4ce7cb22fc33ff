"""Turns the values of a row into the commands that write them to a JSON document. Pure.

Invariant: an update changes only the members that it names, and creates their missing parents. The caller has checked
that no parent of a new value is anything but an object.
"""

from __future__ import annotations

import json
import re
from decimal import Decimal
from typing import Any

from nodedb_node.tabular import rows as tabular
from workers.engines.sql.errors import SqlError
from workers.engines.sql.json_depth import check_json_depth
from workers.engines.sql.schema.column_types import reject_json_constant
from workers.engines.sql.schema.table import INTEGERS, Column, Command

Value = tuple[Column, str, str | None]  # a column, the path to which it is written, and its text

DEPTH_MAX = 128  # as in csrc/json/json.h
_MEMBER = re.compile(r"""\.([^\W\d]\w*)|\[("(?:[^"\\]|\\.)*")\]|\['([^'\\]*)'\]""")


def _leading_members(path: str) -> tuple[list[str], bool]:
    """The members of objects with which a path begins, and whether it has nothing else."""
    names, at = list[str](), int(path.startswith("$"))
    while member := _MEMBER.match(path, at):
        names.append(json.loads(member[2]) if member[2] else member[1] or member[3])
        at = member.end()
    return names, bool(names) and at == len(path)


def _path_members(column: Column, path: str) -> list[str]:
    names, is_whole = _leading_members(path)
    if not is_whole:
        raise SqlError("0A000", f'column "{column.name}" cannot be written: its PATH must name members of objects')
    return names


def _format_path(names: list[str]) -> bytes:
    return ("$" + "".join(f"[{json.dumps(name, ensure_ascii=False)}]" for name in names)).encode()


def member_path(path: str) -> bytes:
    """The same path in the form for which JSON.GET gives an array. Raises SqlError unless it names one member."""
    return _format_path(_path_members(Column("", "", path), path))


def parent_paths(column: Column, path: str) -> list[bytes]:
    """The paths of the values that hold a member, from the document down. Raises SqlError."""
    names = _path_members(column, path)
    return [_format_path(names[:count]) for count in range(len(names))]


def paths_overlap(one: Column, other: Column) -> bool:
    """Whether the value of one column may be part of the other's."""
    return all(a == b for a, b in zip(_leading_members(one.path)[0], _leading_members(other.path)[0], strict=False))


def build_insert_commands(key: str, values: list[Value]) -> list[Command]:
    return [(b"JSON.SET", key.encode(), b"$", _build_document([one for one in values if one[2] is not None]))]


def build_update_commands(key: str, values: list[Value]) -> list[Command]:
    """Returns the commands that update a document. JSON.MERGE creates parents. It would also merge an object with the
    old one, so JSON.SET replaces those."""
    _build_document(values)  # refuses columns that overlap
    given = [one for one in values if one[2] is not None]
    found: list[Command] = [(b"JSON.MERGE", key.encode(), b"$", _build_document(given))] if given else []
    for column, path, text in values:
        if text is None:
            found.append((b"JSON.DEL", key.encode(), _format_path(_path_members(column, path))))
        elif column.is_json and text.startswith("{"):
            found.append((b"JSON.SET", key.encode(), _format_path(_path_members(column, path)), text.encode()))
    return found


def _build_document(values: list[Value]) -> bytes:
    tree: dict[str, Any] = {}
    for column, path, text in values:
        *above, last = _path_members(column, path)
        branch: Any = tree
        for name in above:
            branch = branch.setdefault(name, {}) if isinstance(branch, dict) else branch
        if not isinstance(branch, dict) or last in branch:
            raise SqlError("0A000", f'column "{column.name}" overlaps another column: write one of them')
        branch[last] = (tabular.NULL, "null") if text is None else (_json_type(column, text), text)
    return _format_object(tree).encode()


def _format_object(tree: dict[str, Any]) -> str:
    members = {
        name: (tabular.NESTED, _format_object(one)) if isinstance(one, dict) else one for name, one in tree.items()
    }
    return tabular.row_to_json_document(members).decode()


def _json_type(column: Column, text: str) -> str:
    if column.is_json:  # a column shows a string without its quotes, and null as NULL, so these two stay text
        return tabular.TEXT if text.startswith(('"', "null")) else tabular.NESTED
    if column.type in INTEGERS:
        return tabular.INTEGER
    if column.unit or column.type.startswith("DECIMAL"):
        return "numeric"
    return {"BOOLEAN": tabular.BOOLEAN, "DOUBLE": tabular.FLOAT, "FLOAT": tabular.FLOAT}.get(column.type, tabular.TEXT)


# ---- columns of the type json ----


def checked_json(text: str, column: Column, in_document: bool) -> str:
    """The text to store. A hash keeps it as it is; a document must be able to hold it exactly. Raises SqlError."""
    try:
        check_json_depth(text)
        if not in_document:
            json.loads(text, parse_int=str, parse_float=str, parse_constant=reject_json_constant)
            return text
        value = json.loads(
            text, parse_int=_parse_integer, parse_float=_parse_float, parse_constant=reject_json_constant
        )
        if _nesting_depth(value) + len(_path_members(column, column.path)) > DEPTH_MAX:
            raise RecursionError
        return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode().decode()
    except RecursionError:
        raise SqlError("54001", f'the value of column "{column.name}" is nested too deeply') from None
    except ValueError, ArithmeticError:
        raise SqlError("22P02", f'invalid input syntax for type json in column "{column.name}"') from None


def _inexact_number_error(text: str) -> SqlError:
    return SqlError("22003", f"a document cannot hold the number {text[:64]} exactly", "write it as a string")


def _parse_integer(text: str) -> int:
    if len(text) > 20 or not -(1 << 63) <= int(text) < 1 << 63:
        raise _inexact_number_error(text)
    return int(text)


def _parse_float(text: str) -> float:
    if Decimal(repr(float(text))) != Decimal(text):
        raise _inexact_number_error(text)
    return float(text)


def _nesting_depth(value: Any) -> int:
    if not isinstance(value, dict | list):
        return 0
    return 1 + max(map(_nesting_depth, value.values() if isinstance(value, dict) else value), default=0)
