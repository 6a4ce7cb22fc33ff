"""The result of FT.SEARCH and its reply. Pure.

A worker that leads all keys reads the documents of a small page and encodes it, which saves the index process a round
trip. So this module imports nothing of the index.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from workers import resp

Value = float | bytes | None
Document = list[bytes | None] | None  # a document's fields and values, or the named fields' values; None if deleted
BULK = b"$%d\r\n%b\r\n"


class Row(Struct, array_like=True):
    """A document of the result."""

    key: bytes
    score: float
    order: Value  # the document's sort value
    fields: list[bytes]  # alternating field names and values
    fingerprint: float = 0.0  # of its indexed fields when it matched


class FieldsToRead(Struct, frozen=True, array_like=True):
    """The fields to read from each document."""

    names: list[bytes] | None  # None selects all fields
    labels: list[bytes]  # the fields' names in the reply


class ReplyOptions(Struct, frozen=True, array_like=True):
    """Selects which parts of each row the reply includes."""

    scores: bool
    payloads: bool
    sortkeys: bool
    fields: bool
    is_sorted: bool  # without SORTBY, the sort keys are null


class Page(Struct, array_like=True):
    """The number of matches, and the rows that were asked for."""

    total: int
    rows: list[Row]
    shown: ReplyOptions
    unread: FieldsToRead | None = None  # the fields that must still be read from the documents
    top_score: float = 0.0  # the best score of all matches, before it is scaled

    @property
    def keys(self) -> list[bytes]:
        return [row.key for row in self.rows]

    @property
    def fingerprints(self) -> list[float]:
        return [row.fingerprint for row in self.rows]

    def add_documents(self, documents: Sequence[Document]) -> None:
        """Adds the documents' fields to the rows, and drops the rows of deleted documents."""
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
        self.total -= len(self.rows) - len(rows)
        self.rows, self.unread = rows, None

    def encode_reply(self, version: int) -> bytes:
        """Encodes the page as a RESP2 or RESP3 reply."""
        assert self.unread is None
        return _encode_resp3(self) if version == 3 else _encode_resp2(self)


def format_number(value: float) -> bytes:
    """Formats a number with at most 12 significant digits, as other servers do, or as an integer."""
    return b"%d" % int(value) if value.is_integer() and abs(value) < 1e15 else b"%.12g" % value


def sort_key(order: Value) -> bytes | None:
    if order is None:
        return None
    return b"$" + order if isinstance(order, bytes) else b"#" + format_number(order)


def _encode_resp2(page: Page) -> bytes:
    shown = page.shown
    width = 1 + shown.scores + shown.payloads + shown.sortkeys + shown.fields
    parts = [resp.encode_array_header(1 + len(page.rows) * width), b":%d\r\n" % page.total]
    for row in page.rows:
        parts.append(BULK % (len(row.key), row.key))
        if shown.scores:
            parts.append(resp.double(row.score, 2))
        if shown.payloads:
            parts.append(resp.encode(None, 2))  # indexes store no payloads
        if shown.sortkeys:
            parts.append(resp.encode(sort_key(row.order) if shown.is_sorted else None, 2))
        if shown.fields:
            parts.append(resp.encode_array_header(len(row.fields)))
            for value in row.fields:
                parts.append(BULK % (len(value), value))
    return b"".join(parts)


def _encode_resp3(page: Page) -> bytes:
    shown = page.shown
    row_head = (
        resp.encode_map_header(2 + shown.scores + shown.payloads + shown.sortkeys + shown.fields, 3) + b"$2\r\nid\r\n"
    )
    parts = [b"%%5\r\n$10\r\nattributes\r\n*0\r\n$13\r\ntotal_results\r\n:%d\r\n" % page.total]
    parts.append(b"$7\r\nresults\r\n" + resp.encode_array_header(len(page.rows)))
    for row in page.rows:
        parts += (row_head, BULK % (len(row.key), row.key))
        if shown.scores:
            parts += (b"$5\r\nscore\r\n", resp.double(row.score, 3))
        if shown.payloads:
            parts += (b"$7\r\npayload\r\n", resp.encode(None, 3))
        if shown.sortkeys:
            parts += (b"$7\r\nsortkey\r\n", resp.encode(sort_key(row.order) if shown.is_sorted else None, 3))
        if shown.fields:
            fields = dict(zip(row.fields[::2], row.fields[1::2], strict=True))
            parts.append(b"$16\r\nextra_attributes\r\n%%%d\r\n" % len(fields))
            for name, value in fields.items():
                parts += (BULK % (len(name), name), BULK % (len(value), value))
        parts.append(b"$6\r\nvalues\r\n*0\r\n")
    parts.append(b"$6\r\nformat\r\n$6\r\nSTRING\r\n$7\r\nwarning\r\n*0\r\n")
    return b"".join(parts)
