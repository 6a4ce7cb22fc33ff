"""Reads the rows of a table over a prefix from their keys. Pure: it makes commands, and takes their replies.

Invariant: a row has the texts that the table's copy in memory is made of. Otherwise UnsupportedByPlan is raised.
"""

from __future__ import annotations

import functools
import json
import re
from typing import Any

from workers.engines.sql.errors import SqlError
from workers.engines.sql.plan.index_choice import KEYS_MAX
from workers.engines.sql.schema.table import Command, Table
from workers.engines.sql.values import documents
from workers.engines.sql.values.scalars import UnsupportedByPlan
from workers.engines.sql.values.storing import Texts

# The size of the commands that read rows: they must fit into the socket, or large replies block them.
READ_BYTES_MAX = 1 << 16
POSITIONS = re.compile(r"\[[0-9]{1,9}\]")


def build_read_commands(table: Table, keys: list[str]) -> list[Command]:
    """Returns the commands that read these rows. `rows_from_replies` parses their replies."""
    paths = _encode_paths(table.kind, tuple(table.field_paths))
    size = sum(len(paths) * len(key.encode()) + sum(map(len, paths)) + 40 * len(paths) for key in keys)
    if len(keys) > KEYS_MAX or size > READ_BYTES_MAX:
        raise UnsupportedByPlan
    if table.kind == "hash":
        return [(b"HMGET", key.encode(), *paths) for key in keys]
    return [(b"JSON.GET", key.encode(), path) for key in keys for path in paths]


@functools.lru_cache(256)
def _encode_paths(kind: str, paths: tuple[str, ...]) -> list[bytes]:
    try:
        return [path.encode() if kind == "hash" else _single_match_json_path(path) for path in paths]
    except SqlError:
        raise UnsupportedByPlan from None


def _single_match_json_path(path: str) -> bytes:
    """Raises SqlError unless the path leads through members and positions in arrays alone."""
    if not path.startswith("$"):
        return documents.member_path(path)
    documents.member_path(POSITIONS.sub(".item", path))
    return path.encode()


def rows_from_replies(table: Table, keys: list[str], replies: list[Any]) -> dict[str, Texts | None]:
    """The texts as the change feed gives them (csrc/groups/engines/feed.c), or None for a key that is no row. The reply
    for a key of another type is None."""
    if table.kind == "json":
        width = len(table.field_paths)
        replies = [[*map(_unwrap_json_match, replies[at : at + width])] for at in range(0, len(replies), width)]
    return {key: _decode_row(table, values or []) for key, values in zip(keys, replies, strict=True)}


def _unwrap_json_match(matches: bytes | None) -> bytes | None:
    """Unwraps a reply of JSON.GET. A string loses its quotes, and other values stay JSON."""
    if matches is None or matches in (b"[]", b"[null]"):
        return None
    return str(json.loads(matches)[0]).encode() if matches.startswith(b'["') else matches[1:-1]


def _decode_row(table: Table, values: list[bytes | None]) -> Texts | None:
    if all(value is None for value in values):
        return None
    try:
        texts = [None if value is None else value.decode() for value in values]
    except UnicodeDecodeError:
        raise UnsupportedByPlan from None
    typed = iter(texts[len(table.columns) :])
    first = [next(typed) if column.typed_path else None for column in table.columns]
    return [text if preferred is None else preferred for preferred, text in zip(first, texts, strict=False)]
