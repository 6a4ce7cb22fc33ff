"""Receipts, by which the sender of a forwarded graph write learns its outcome after a failure. Pure.

The write names a hash in the graph's home vShard. Its last commit stores the reply there. A sender that gets no reply
closes the hash, and then reads it. Invariant: every commit watches the hash and finds it open, so a write that has no
receipt when it is closed is never applied.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from workers.engines.graph.storage.layout import Command
from workers.engines.graph.storage.store import Store

VALID_MS = 540_000  # A write can commit, and its missing receipt proves something, for so long after it was sent.
KEPT_MS = 600_000  # The lifetime of the hash. It is longer, because clocks differ and commits take time.
REPLY_BYTES_MAX = 64 << 10
WITHDRAWN = "TRYAGAIN the sender has withdrawn this write"
_REPLY, _CLOSED = b"reply", b"closed"


class Receipt(Struct, frozen=True, array_like=True):
    """Where the receipt of one write is stored. A sender uses the key again once it has the write's reply."""

    key: bytes
    write_id: bytes  # Tells this write from the earlier ones with the same key. All have the same length.
    sent_ms: int  # Unix time

    def has_expired(self, now_ms: int) -> bool:
        return now_ms - self.sent_ms > VALID_MS

    def store_commands(self, reply: bytes) -> list[Command]:
        """The commands that the write's last commit must include."""
        return self._set_field(_REPLY, self.write_id + (reply if len(reply) <= REPLY_BYTES_MAX else b""))

    def close_commands(self) -> list[Command]:
        """The commands that withdraw the write, in their order. The last one's result is for `reply_in`."""
        return [*self._set_field(_CLOSED, b""), (b"hget", self.key, _REPLY)]

    def reply_in(self, stored: bytes | None) -> bytes | None:
        """Returns the write's reply, which is empty if it was too long, or None if the write was not applied."""
        return stored[len(self.write_id) :] if stored and stored.startswith(self.write_id) else None

    def _set_field(self, field: bytes, value: bytes) -> list[Command]:
        """These commands work above maxmemory, as GRAPH.DELETE must."""
        return [(b"nd.graph.hset", self.key, field, value), (b"pexpire", self.key, b"%d" % KEPT_MS)]


def watch_receipts(store: Store, receipts: Sequence[Receipt], now_ms: int) -> set[Receipt]:
    """Adds the receipts to the connection's watch. Returns those whose writes must not commit."""
    if not receipts:
        return set()
    keys = [receipt.key for receipt in receipts]
    _, *marks = store.execute([(b"WATCH", *keys), *((b"HGET", key, _CLOSED) for key in keys)])
    return {one for one, mark in zip(receipts, marks, strict=True) if mark is not None or one.has_expired(now_ms)}
