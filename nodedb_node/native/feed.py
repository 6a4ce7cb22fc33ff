"""csrc/groups/engines/feed.h: which rows have changed, for an index process. Does I/O: it reads the engine's rows."""

from typing import Any, NamedTuple

from nodedb_node._native import ffi, lib
from nodedb_node.native.engine import Engine


class ChangedRows(NamedTuple):
    """Encoded changed rows. All changes up to number `taken` have now been delivered."""

    taken: int
    data: bytes


class ChangeFeed:
    """The engine's functions for one change feed."""

    def __init__(self, engine: Engine, of: int) -> None:
        """`of` is the feed's number, below ND_FEEDS."""
        self._engine, self._of = engine, of
        self._bytes, self._len = ffi.new("const uint8_t **"), ffi.new("uint64_t *")

    @property
    def _handle(self) -> Any:
        return self._engine.handle

    def open(self, place: int, followed: bytes) -> bool:
        """Declares which rows the index in this place follows, and starts its backfill. An empty declaration removes
        the index. Returns False if it has an invalid path."""
        return bool(lib.nd_engine_feed_open(self._handle, self._of, place, followed, len(followed)) == 0)

    def latest_change_number(self) -> int:
        return int(lib.nd_engine_feed_change_count(self._handle, self._of))

    def leads(self, vshards: bytes) -> bool:
        """Whether this worker leads all vShards in the 1024-bit map, so that its feed has every acknowledged write."""
        return bool(lib.nd_engine_feed_leads_vshards(self._handle, vshards))

    def left(self, place: int) -> int:
        """VShards still to be scanned for the index."""
        return int(lib.nd_engine_feed_vshards_left(self._handle, self._of, place))

    def unscanned_vshards(self) -> int:
        """VShards still to be scanned for any index."""
        return int(lib.nd_engine_feed_unscanned_count(self._handle, self._of))

    @staticmethod
    def is_valid(followed: bytes) -> bool:
        """Whether `open` would take this declaration."""
        return bool(lib.nd_feed_is_valid(followed, len(followed)))

    def is_backfilled(self, place: int, vshards: bytes) -> bool:
        """Whether all of these vShards, as 1024 bits, have been scanned for the index."""
        return bool(lib.nd_engine_feed_is_backfilled(self._handle, self._of, place, vshards))

    def pause_writes(self, held: bool) -> None:
        """Pauses or resumes writes."""
        lib.nd_engine_feed_pause_writes(self._handle, self._of, held)

    def documents(self, keys: bytes, names: bytes) -> bytes:
        """The contents of documents (csrc/groups/engines/search_documents.h), as many as fit into one answer."""
        lib.nd_engine_read_documents(self._handle, keys, len(keys), names, len(names), self._bytes, self._len)
        return bytes(ffi.buffer(self._bytes[0], self._len[0]))

    def changed_records(self, place: int, keys: bytes, fingerprints: list[float]) -> bytes:
        """The current records of those of the first keys whose indexed fields no longer have these fingerprints."""
        lib.nd_engine_feed_changed_records(
            self._handle, self._of, place, keys, fingerprints, len(fingerprints), self._bytes, self._len
        )
        return bytes(ffi.buffer(self._bytes[0], self._len[0])) if self._len[0] else b""

    def take(self, rows: int, now_ms: int) -> ChangedRows:
        """Returns the records of about `rows` more rows. They are empty if no change is pending."""
        taken = lib.nd_engine_feed_next_records(self._handle, self._of, rows, now_ms, self._bytes, self._len)
        return ChangedRows(int(taken), bytes(ffi.buffer(self._bytes[0], self._len[0])) if self._len[0] else b"")
