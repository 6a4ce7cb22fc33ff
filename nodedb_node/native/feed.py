"""csrc/groups/engines/feed.h: which rows have changed, for an index process. Does I/O: it reads the engine's rows."""

from typing import Any

from nodedb_node._native import ffi, lib
from nodedb_node.native.engine import Engine
from nodedb_node.native.shm import SharedMemory

CURRENT: int = lib.ND_REPLICAS_CURRENT
ASKING: int = lib.ND_REPLICAS_ASKING
UNUSABLE: int = lib.ND_REPLICAS_UNUSABLE


def start_pacing(engine: Engine, shm: SharedMemory) -> None:
    """Lets the engine hold back clients that write faster than the sidecars follow: csrc/groups/engines/pacing.h."""
    lib.nd_engine_start_pacing(engine.handle, shm.handle)


def resume_paced_clients(engine: Engine) -> bool:
    """Returns True if any clients were held back. They then need a turn."""
    return bool(lib.nd_engine_resume_paced_clients(engine.handle))


class ChangeFeed:
    """The engine's functions for one change feed."""

    def __init__(self, engine: Engine, of: int) -> None:
        """`of` is the feed's number, below ND_FEEDS."""
        self._engine, self.number = engine, of
        self._bytes, self._len = ffi.new("const uint8_t **"), ffi.new("uint64_t *")

    @property
    def _handle(self) -> Any:
        return self._engine.handle

    def open(self, place: int, followed: bytes) -> bool:
        """Declares which rows the index in this place follows, and starts its backfill. An empty declaration removes
        the index. Returns False if it has an invalid path."""
        return bool(lib.nd_engine_feed_open(self._handle, self.number, place, followed, len(followed)) == 0)

    def unsent(self) -> int:
        """The number of queued changes of all indexes."""
        return int(lib.nd_engine_feed_unsent(self._handle, self.number))

    def queue_expired_fields(self, now_ms: int) -> None:
        lib.nd_engine_feed_queue_expired_fields(self._handle, self.number, now_ms)

    def noted(self, place: int) -> int:
        """The number of changes that were ever queued for this place."""
        return int(lib.nd_engine_feed_noted(self._handle, self.number, place))

    def taken(self, place: int) -> int:
        """How many of them have left the queue."""
        return int(lib.nd_engine_feed_taken(self._handle, self.number, place))

    def check_replicas(self, vshards: bytes, since_us: int = 0) -> int:
        """Whether the feed has all writes to the vShards in the 1024-bit map that were acknowledged before `since_us`.
        With 0, only a leader's has. Returns ND_REPLICAS_*."""
        return int(lib.nd_engine_check_replicas(self._handle, vshards, since_us))

    def signal_leader_replies(self, eventfd: int) -> None:
        """Has the descriptor signalled when a leader that `check_replicas` has asked replies."""
        lib.nd_engine_set_replicas_eventfd(self._handle, eventfd)

    def left(self, place: int) -> int:
        """VShards still to be scanned for the index."""
        return int(lib.nd_engine_feed_vshards_left(self._handle, self.number, place))

    def unscanned_vshards(self) -> int:
        """VShards still to be scanned for any index."""
        return int(lib.nd_engine_feed_unscanned_count(self._handle, self.number))

    def start_copy(self) -> None:
        """Sends the scanned rows again, for a second process. Their vShards still count as scanned."""
        lib.nd_engine_feed_start_copy(self._handle, self.number)

    def awaits_disk(self) -> bool:
        """Whether the scan has paused until its next rows arrive from disk."""
        return bool(lib.nd_engine_feed_awaits_disk(self._handle, self.number))

    def is_copying(self) -> bool:
        return bool(lib.nd_engine_feed_is_copying(self._handle, self.number))

    @staticmethod
    def is_valid(followed: bytes) -> bool:
        """Whether `open` would take this declaration."""
        return bool(lib.nd_feed_is_valid(followed, len(followed)))

    def is_backfilled(self, place: int, vshards: bytes) -> bool:
        """Whether all of these vShards, as 1024 bits, have been scanned for the index."""
        return bool(lib.nd_engine_feed_is_backfilled(self._handle, self.number, place, vshards))

    def lagging_indexes(self, now_ms: int) -> int:
        """The indexes with a long backlog, for `lagging` in nd_feed_row."""
        return int(lib.nd_engine_feed_lagging_indexes(self._handle, self.number, now_ms))

    def documents(self, keys: bytes, names: bytes, since_us: int = 0) -> bytes:
        """The contents of documents (csrc/groups/vshard/search_documents.h), as many as fit into one answer."""
        lib.nd_engine_read_documents(self._handle, keys, len(keys), names, len(names), since_us, self._bytes, self._len)
        return bytes(ffi.buffer(self._bytes[0], self._len[0]))

    def changed_records(self, place: int, keys: bytes, fingerprints: list[float]) -> bytes:
        """The current records of those of the first keys whose indexed fields no longer have these fingerprints."""
        lib.nd_engine_feed_changed_records(
            self._handle, self.number, place, keys, fingerprints, len(fingerprints), self._bytes, self._len
        )
        return bytes(ffi.buffer(self._bytes[0], self._len[0])) if self._len[0] else b""

    def take(self, rows: int, now_ms: int) -> bytes:
        """Returns the records of about `rows` more rows. They are empty if no change is pending."""
        lib.nd_engine_feed_next_records(self._handle, self.number, rows, now_ms, self._bytes, self._len)
        return bytes(ffi.buffer(self._bytes[0], self._len[0])) if self._len[0] else b""
