"""Writes rows to a node as hashes or JSON documents, and declares their table. World file: it talks to the node.

Invariant: a key appears whole, and one that already holds its row is left alone. A batch or a whole import can
therefore be repeated after any interruption.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

from nodedb_node.client import AGAIN, PATIENCE_S, Connection, ErrorReply, Refused
from nodedb_node.tabular.rows import Row, as_document, as_fields, shown

BATCH_ROWS = 1000
BATCH_BYTES = 1 << 20
PAUSE_S = 0.1
NAME_BYTES_MAX = 63  # of a table's column


@dataclass(frozen=True, slots=True)
class Target:
    """Where rows go."""

    prefix: str
    kind: str  # "hash" or "json"
    replace: bool


class _Write(NamedTuple):
    line: int
    key: bytes
    command: tuple[bytes, ...]


class _Busy(Exception):
    """The node cannot answer just now."""


class Loader:
    """Counts the rows that it wrote, and those that were there already."""

    def __init__(self, connection: Connection, target: Target, unit: str) -> None:
        self._connection, self._target, self._unit = connection, target, unit
        self.written = self.present = 0
        self.last_key = ""

    def load(self, rows: Iterable[tuple[str, Row]]) -> None:
        for batch in self._batches(rows):
            deadline = time.monotonic() + PATIENCE_S
            while True:
                try:
                    self._write(batch)
                    break
                except _Busy as busy:
                    if time.monotonic() > deadline:
                        raise Refused(str(busy)) from None
                    time.sleep(PAUSE_S)

    def _batches(self, rows: Iterable[tuple[str, Row]]) -> Iterator[list[_Write]]:
        batch, size = list[_Write](), 0
        for name, row in rows:
            self.last_key = self._target.prefix + name
            key = self.last_key.encode()
            if self._target.kind == "json":
                command: tuple[bytes, ...] = (b"JSON.SET", key, b"$", as_document(row.cells))
            else:
                command = (b"HSET", key, *(word for pair in as_fields(row.cells).items() for word in pair))
            batch.append(_Write(row.line, key, command))
            size += sum(map(len, command))
            if len(batch) == BATCH_ROWS or size > BATCH_BYTES:
                yield batch
                batch, size = [], 0
        if batch:
            yield batch

    def _write(self, batch: list[_Write]) -> None:
        found = self._run([(write, (b"EXISTS", write.key)) for write in batch])
        existing = [write for write, exists in zip(batch, found, strict=True) if exists]
        commands = [(write, write.command) for write, exists in zip(batch, found, strict=True) if not exists]
        if self._target.replace:
            for write in existing:
                commands += [(write, one) for one in ((b"MULTI",), (b"DEL", write.key), write.command, (b"EXEC",))]
        else:
            self._compare(existing)
        self._run(commands)
        present = 0 if self._target.replace else len(existing)
        self.present += present
        self.written += len(batch) - present

    def _compare(self, existing: list[_Write]) -> None:
        read = b"JSON.GET" if self._target.kind == "json" else b"HGETALL"
        for write, stored in zip(existing, self._run([(one, (read, one.key)) for one in existing]), strict=True):
            if read == b"JSON.GET":
                same = stored is not None and json.loads(stored) == json.loads(write.command[3])
            else:
                same = _pairs(stored) == _pairs(write.command[2:])
            if not same:
                raise self._taken(write)

    def _run(self, commands: list[tuple[_Write, tuple[bytes, ...]]]) -> list[Any]:
        replies = self._connection.values([command for _, command in commands])
        for (write, command), reply in zip(commands, replies, strict=True):
            for part in reply if command[0] == b"EXEC" and isinstance(reply, list) else [reply]:
                if not isinstance(part, ErrorReply):
                    continue
                if part.line.startswith(AGAIN):
                    raise _Busy(str(part))
                if part.line.startswith(b"-WRONGTYPE") or b"wrong Redis type" in part.line:
                    raise self._taken(write)
                raise Refused(f"{self._unit} {write.line}: {part}")
        return replies

    def _taken(self, write: _Write) -> Refused:
        key = shown(write.key.decode())
        return Refused(f"{self._unit} {write.line}: the key {key} exists with other contents; --replace overwrites it")

    def declare(self, table: str, columns: dict[str, str]) -> bool:
        """Returns False if a table of that name exists."""
        (reply,) = self._connection.values([(b"SQL", create_table(table, columns, self._target).encode())])
        if isinstance(reply, ErrorReply) and b"already exists" not in reply.line:
            raise Refused(f"the table was not created: {reply}")
        return not isinstance(reply, ErrorReply)

    def shows_rows(self, table: str) -> bool:
        """Whether a table that existed before covers the imported keys."""
        query = f"SELECT count(*) FROM {_quoted(table.lower())} WHERE key = {_string(self.last_key)}"
        return not self.last_key or self._connection.values([(b"SQL", query.encode())])[0] != [[b"count"], [0]]


def _pairs(words: Any) -> dict[bytes, bytes]:
    return dict(zip(words[::2], words[1::2], strict=True))


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _string(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def column_names(fields: Iterable[str]) -> dict[str, str]:
    """The table's name for each field: in lower case, with underscores, unique, and not `key`."""
    names, taken = dict[str, str](), {"key"}
    for field in fields:
        name = re.sub(r"\W+", "_", field.lower()).strip("_") or "column"
        stem = name = name.encode()[: NAME_BYTES_MAX - 6].decode(errors="ignore")
        number = 1
        while name in taken:
            number += 1
            name = f"{stem}_{number}"
        taken.add(name)
        names[field] = name
    return names


def create_table(table: str, columns: dict[str, str], target: Target) -> str:
    parts = []
    for field, name in column_names(columns).items():
        path = f"$[{json.dumps(field, ensure_ascii=False)}]" if target.kind == "json" else field
        parts.append(f"{_quoted(name)} {columns[field]} PATH {_string(path)}")
    options = f"prefix = {_string(target.prefix)}, type = '{target.kind}'"
    return f"CREATE TABLE {_quoted(table.lower())} ({', '.join(parts)}) WITH ({options})"
