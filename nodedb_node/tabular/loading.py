"""Writes rows to a node as hashes or JSON documents, and declares their table. Does I/O: it talks to the node.

Invariant: a key appears whole, and one that already holds its row is left alone. A batch or a whole import can
therefore be repeated after any interruption.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from itertools import chain, repeat
from typing import Any

from nodedb_node.client import Busy, Connection, ErrorReply, Refused, command, retry_while_busy
from nodedb_node.tabular.rows import Row, quote_value

BATCH_ROWS = 1000
BATCH_CHARACTERS = 1 << 20
NAME_BYTES_MAX = 63  # the longest name of a table's column
_EXISTS = b"*2\r\n$6\r\nEXISTS\r\n$%d\r\n%b\r\n"
_MULTI, _EXEC = command(b"MULTI"), command(b"EXEC")


@dataclass(frozen=True, slots=True)
class ImportTarget:
    """The key prefix and value type under which rows are stored."""

    prefix: str
    kind: str  # "hash" or "json"
    replace: bool


@dataclass(frozen=True, slots=True)
class _Batch:
    keys: list[bytes]
    rows: list[Row]

    def select_rows(self, positions: list[int]) -> _Batch:
        return _Batch([self.keys[at] for at in positions], [self.rows[at] for at in positions])


class RowLoader:
    """Writes rows to a node, and counts those written and those already present."""

    def __init__(self, connection: Connection, target: ImportTarget, unit: str) -> None:
        self._connection, self._target, self._unit = connection, target, unit
        self.written = self.present = 0
        self.last_key = ""
        self.has_sent = False  # a write was sent, and may have been applied

    def load(self, rows: Iterable[tuple[str, Row]]) -> None:
        self._connection.use_slot_order()
        for batch in self._batches(rows):
            self.last_key = batch.keys[-1].decode()
            retry_while_busy(partial(self._write_batch, batch))

    def _batches(self, keyed: Iterable[tuple[str, Row]]) -> Iterator[_Batch]:
        keys, rows, size, prefix = list[bytes](), list[Row](), 0, self._target.prefix
        for name, row in keyed:
            keys.append((prefix + name).encode())
            rows.append(row)
            size += len("".join(filter(None, row.texts)))
            if len(rows) == BATCH_ROWS or size > BATCH_CHARACTERS:
                yield _Batch(keys, rows)
                keys, rows, size = [], [], 0
        if rows:
            yield _Batch(keys, rows)

    def _write_batch(self, batch: _Batch) -> None:
        count, replace = len(batch.keys), self._target.replace
        found = self._connection.replies(b"".join([_EXISTS % (len(key), key) for key in batch.keys]), count)
        self._check_replies(batch, found)
        existing = batch.select_rows([at for at, exists in enumerate(found) if exists])
        new = batch.select_rows([at for at, exists in enumerate(found) if not exists]) if existing.keys else batch
        if not replace:
            self._verify_existing_rows(existing)
        self.has_sent = self.has_sent or bool(new.keys) or replace
        self._check_replies(new, self._connection.replies(b"".join(self._encode_writes(new)), len(new.keys)))
        if replace:
            self._overwrite(existing)
        present = 0 if replace else len(existing.keys)
        self.present += present
        self.written += count - present

    def _encode_writes(self, batch: _Batch) -> list[bytes]:
        """The encoded write of each row."""
        pairs = zip(batch.keys, batch.rows, strict=True)
        if self._target.kind == "json":
            return [command(b"JSON.SET", key, b"$", row.as_json()) for key, row in pairs]
        names = [row.names for row in batch.rows]
        if names and names.count(names[0]) == len(names):
            return _encode_hsets(batch.keys, names[0], [row.texts for row in batch.rows])
        return [command(b"HSET", key, *chain.from_iterable(row.as_hash_fields().items())) for key, row in pairs]

    def _overwrite(self, batch: _Batch) -> None:
        writes = zip(batch.keys, self._encode_writes(batch), strict=True)
        transactions = b"".join(_MULTI + command(b"DEL", key) + write + _EXEC for key, write in writes)
        for number, reply in enumerate(self._connection.replies(transactions, 4 * len(batch.keys))):
            for part in reply if isinstance(reply, list) else [reply]:
                self._check_reply(batch, number // 4, part)

    def _verify_existing_rows(self, batch: _Batch) -> None:
        read = b"JSON.GET" if self._target.kind == "json" else b"HGETALL"
        for at, stored in enumerate(self._connection.values([(read, key) for key in batch.keys])):
            self._check_reply(batch, at, stored)
            if read == b"JSON.GET":
                same = stored is not None and json.loads(stored) == json.loads(batch.rows[at].as_json())
            else:
                same = dict(zip(stored[::2], stored[1::2], strict=True)) == batch.rows[at].as_hash_fields()
            if not same:
                raise self._key_exists_error(batch, at)

    def _check_replies(self, batch: _Batch, replies: list[Any]) -> None:
        if ErrorReply in map(type, replies):
            for at, reply in enumerate(replies):
                self._check_reply(batch, at, reply)

    def _check_reply(self, batch: _Batch, at: int, reply: Any) -> None:
        if not isinstance(reply, ErrorReply):
            return
        if reply.not_applied or reply.unknown:
            raise Busy(str(reply))
        if reply.line.startswith(b"-WRONGTYPE") or b"wrong Redis type" in reply.line:
            raise self._key_exists_error(batch, at)
        raise Refused(f"{self._unit} {batch.rows[at].line}: {reply}")

    def _key_exists_error(self, batch: _Batch, at: int) -> Refused:
        place, key = f"{self._unit} {batch.rows[at].line}", quote_value(batch.keys[at].decode())
        return Refused(f"{place}: the key {key} exists with other contents; --replace overwrites it")

    def declare_table(self, table: str, columns: dict[str, str]) -> bool:
        """Creates the table over the imported keys. Returns False if a table of that name exists."""
        try:
            retry_while_busy(partial(run_sql, self._connection, create_table_statement(table, columns, self._target)))
        except Refused as error:
            if "already exists" not in str(error):
                raise Refused(f"the table was not created: {error}") from None
            return False
        return True

    def table_covers_rows(self, table: str) -> bool:
        """Whether a table that existed before covers the imported keys."""
        query = f"SELECT count(*) FROM {_quote_identifier(table.lower())} WHERE key = {_quote_string(self.last_key)}"
        return not self.last_key or self._connection.values([(b"SQL", query.encode())])[0] != [[b"count"], [0]]


def run_sql(connection: Connection, statement: str) -> Any:
    """Runs an SQL statement. Raises Busy for transient errors, as while the SQL process starts, and Refused for
    others."""
    reply = connection.call_without_timeout(b"SQL", statement.encode())
    if isinstance(reply, ErrorReply):
        raise Busy(str(reply)) if reply.not_applied else Refused(str(reply))
    return reply


def _encode_hsets(keys: list[bytes], names: Sequence[str], rows: list[Sequence[str | None]]) -> list[bytes]:
    """The encoded HSET of each row. Working column by column takes a fraction of the time of `command`."""
    counts = [2 + 2 * (len(names) - texts.count(None)) for texts in rows]
    parts: list[Iterable[bytes]] = [map(_hset_resp_prefix, counts), map(_resp_bulk_string_header, map(len, keys)), keys]
    for name, texts in zip(map(str.encode, names), zip(*rows, strict=True), strict=True):
        field = _resp_bulk_string_header(len(name)) + name
        if None in texts:
            encoded = (None if text is None else text.encode() for text in texts)
            parts.append(
                [b"" if value is None else field + _resp_bulk_string_header(len(value)) + value for value in encoded]
            )
        else:
            values = list(map(str.encode, texts))
            parts += [repeat(field, len(keys)), map(_resp_bulk_string_header, map(len, values)), values]
    return list(map(b"".join, zip(*parts, repeat(b"\r\n", len(keys)), strict=True)))


@lru_cache(1024)
def _hset_resp_prefix(count: int) -> bytes:
    return b"*%d\r\n$4\r\nHSET" % count


@lru_cache(1024)
def _resp_bulk_string_header(size: int) -> bytes:
    """Returns the RESP bytes that end one argument and begin the next, which has `size` bytes."""
    return b"\r\n$%d\r\n" % size


def _quote_identifier(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _quote_string(text: str) -> str:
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


def create_table_statement(table: str, columns: dict[str, str], target: ImportTarget) -> str:
    parts = []
    for field, name in column_names(columns).items():
        path = f"$[{json.dumps(field, ensure_ascii=False)}]" if target.kind == "json" else field
        parts.append(f"{_quote_identifier(name)} {columns[field]} PATH {_quote_string(path)}")
    options = f"prefix = {_quote_string(target.prefix)}, type = '{target.kind}'"
    return f"CREATE TABLE {_quote_identifier(table.lower())} ({', '.join(parts)}) WITH ({options})"
