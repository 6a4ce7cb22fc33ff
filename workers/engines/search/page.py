"""The result of FT.SEARCH and its reply. Pure.

A worker that leads all keys reads the documents of a small page and encodes it, which saves the index process a round
trip. So this module imports nothing of the index.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from workers import resp

Value = float | bytes | None
Document = list[bytes | None] | None  # its fields and values, or the values of named fields; None: it has gone
BULK = b"$%d\r\n%b\r\n"


class Row(Struct, array_like=True):
    """A document of the result."""

    key: bytes
    score: float
    order: Value  # what it was sorted by
    fields: list[bytes]  # names and values


class Stored(Struct, frozen=True, array_like=True):
    """The fields to read from each document."""

    names: list[bytes] | None  # None: all
    labels: list[bytes]  # what the named ones are called in the reply


class Shown(Struct, frozen=True, array_like=True):
    """The parts of each row that the reply has."""

    scores: bool
    payloads: bool
    sortkeys: bool
    fields: bool


class Page(Struct, array_like=True):
    """The number of matches, and the rows that were asked for."""

    total: int
    rows: list[Row]
    shown: Shown
    unread: Stored | None = None  # what the rows still lack

    @property
    def keys(self) -> list[bytes]:
        return [row.key for row in self.rows]

    def fill(self, documents: Sequence[Document]) -> None:
        """Adds what was unread. The rows of documents that have gone are dropped."""
        assert self.unread is not None
        stored, rows = self.unread, list[Row]()
        for row, values in zip(self.rows, documents, strict=True):
            if values is None:
                continue
            if stored.names is None:
                row.fields += [value for value in values if value is not None]
            else:
                for label, value in zip(stored.labels, values, strict=True):
                    if value is not None:
                        row.fields += (label, value)
            rows.append(row)
        self.rows, self.unread = rows, None

    def reply(self, version: int) -> bytes:
        """As RESP2 or RESP3 has it."""
        assert self.unread is None
        return _reply3(self) if version == 3 else _reply2(self)


def short(value: float) -> bytes:
    """As few digits as tell it apart: 12 of them, like the distances and numbers of other servers."""
    return b"%d" % int(value) if value.is_integer() and abs(value) < 1e15 else b"%.12g" % value


def sort_key(order: Value) -> bytes | None:
    if order is None:
        return None
    return b"$" + order if isinstance(order, bytes) else b"#" + short(order)


def _reply2(page: Page) -> bytes:
    shown = page.shown
    width = 1 + shown.scores + shown.payloads + shown.sortkeys + shown.fields
    parts = [resp.array_head(1 + len(page.rows) * width), b":%d\r\n" % page.total]
    for row in page.rows:
        parts.append(BULK % (len(row.key), row.key))
        if shown.scores:
            parts.append(resp.double(row.score, 2))
        if shown.payloads:
            parts.append(resp.encode(None, 2))  # no index keeps any
        if shown.sortkeys:
            parts.append(resp.encode(sort_key(row.order), 2))
        if shown.fields:
            parts.append(resp.array_head(len(row.fields)))
            for value in row.fields:
                parts.append(BULK % (len(value), value))
    return b"".join(parts)


def _reply3(page: Page) -> bytes:
    shown = page.shown
    row_head = resp.map_head(2 + shown.scores + shown.payloads + shown.sortkeys + shown.fields, 3) + b"$2\r\nid\r\n"
    parts = [b"%%5\r\n$10\r\nattributes\r\n*0\r\n$13\r\ntotal_results\r\n:%d\r\n" % page.total]
    parts.append(b"$7\r\nresults\r\n" + resp.array_head(len(page.rows)))
    for row in page.rows:
        parts += (row_head, BULK % (len(row.key), row.key))
        if shown.scores:
            parts += (b"$5\r\nscore\r\n", resp.double(row.score, 3))
        if shown.payloads:
            parts += (b"$7\r\npayload\r\n", resp.encode(None, 3))
        if shown.sortkeys:
            parts += (b"$7\r\nsortkey\r\n", resp.encode(sort_key(row.order), 3))
        if shown.fields:
            fields = dict(zip(row.fields[::2], row.fields[1::2], strict=True))
            parts.append(b"$16\r\nextra_attributes\r\n%%%d\r\n" % len(fields))
            for name, value in fields.items():
                parts += (BULK % (len(name), name), BULK % (len(value), value))
        parts.append(b"$6\r\nvalues\r\n*0\r\n")
    parts.append(b"$6\r\nformat\r\n$6\r\nSTRING\r\n$7\r\nwarning\r\n*0\r\n")
    return b"".join(parts)
