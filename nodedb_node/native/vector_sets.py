"""csrc/groups/engines/vector_sets.h and csrc/commands/vset/copies.h: the two ends of the stream between a worker and
its vector process. Does I/O: it reads the engine's rows."""

from typing import Any, NamedTuple

from nodedb_node._native import ffi, lib
from nodedb_node.native.engine import Engine


class VectorSetsEngine:
    """The worker's end of the stream to the vector process."""

    def __init__(self, engine: Engine, members_min: int) -> None:
        """members_min: the size from which a set is copied to the vector process; 0 disables copying."""
        self._engine = engine
        self._bytes, self._len = ffi.new("const uint8_t **"), ffi.new("uint64_t *")
        lib.nd_engine_vsets_set_min_members(engine.handle, members_min)

    def follow(self, key: bytes) -> bool:
        """Starts copying the set to the vector process, as VSIM would. Returns False if it is no large vector set."""
        return bool(lib.nd_engine_vsets_start_copy(self._engine.handle, key, len(key)))

    def has_new_messages(self) -> bool:
        """Whether messages for the vector process were queued since the last call."""
        return bool(lib.nd_engine_vsets_has_output(self._engine.handle))

    def take_messages(self) -> tuple[bytes, bool]:
        """The next messages for the process, and whether there are more."""
        more = lib.nd_engine_vsets_next_messages(self._engine.handle, self._bytes, self._len)
        return ffi.buffer(self._bytes[0], self._len[0])[:] if self._len[0] else b"", more

    def deliver_replies(self, messages: bytes, now_us: int) -> None:
        """Delivers the replies in the process's messages."""
        lib.nd_engine_vsets_handle_replies(self._engine.handle, messages, len(messages), now_us)

    def on_process_exit(self, now_us: int) -> None:
        """Reports that the vector process has exited."""
        lib.nd_engine_vsets_process_died(self._engine.handle, now_us)

    def followed_count(self) -> int:
        return int(lib.nd_engine_vsets_tracked_count(self._engine.handle))

    def waiting(self) -> bool:
        """Whether a request is waiting for the vector process's reply."""
        return bool(lib.nd_engine_vsets_has_pending_queries(self._engine.handle))


class SetGraph(NamedTuple):
    """The hnsw.GraphOwner for the copy of a vector set."""

    copies: Any
    number: int

    def graph(self) -> Any:
        return lib.nd_vset_copies_graph(self.copies, self.number)

    def adopt(self, graph: Any) -> bool:
        return bool(lib.nd_vset_copies_adopt_graph(self.copies, self.number, graph))

    def settle(self) -> None:
        """Does nothing: a copy settles its own graph once it has all members."""


class VectorSetCopies:
    """The vector process's copies of large vector sets. It owns an nd_vset_copies."""

    def __init__(self, bytes_max: int) -> None:
        self._handle: Any = ffi.gc(lib.nd_vset_copies_new(bytes_max), lib.nd_vset_copies_free)
        self._bytes = ffi.new("const uint8_t **")

    def set_limit(self, bytes_max: int) -> None:
        lib.nd_vset_copies_set_limit(self._handle, bytes_max)

    def apply_messages(self, messages: bytes, at: int) -> int:
        """Processes messages from offset `at` up to the first query. Returns the offset of the next message."""
        return int(lib.nd_vset_copies_process_messages(self._handle, messages, len(messages), at))

    def take_replies(self) -> bytes:
        """The messages for the worker since the last call."""
        size = lib.nd_vset_copies_output(self._handle, self._bytes)
        return ffi.buffer(self._bytes[0], size)[:] if size else b""

    def maintain_graphs(self) -> bool:
        """Does one step of background work on the HNSW graphs. Returns False if there is none."""
        return bool(lib.nd_vset_copies_build_step(self._handle))

    def size(self) -> int:
        """The memory of all copies and their graphs."""
        return int(lib.nd_vset_copies_bytes(self._handle))

    def linked_members(self) -> int:
        """How many members are in graphs."""
        return int(lib.nd_vset_copies_indexed_count(self._handle))

    def version(self) -> int:
        """Returns a counter that rises whenever a copy is opened or closed."""
        return int(lib.nd_vset_copies_version(self._handle))

    def graphs(self) -> dict[bytes, SetGraph]:
        """Returns the graph of each vector set, by key."""
        found, length = dict[bytes, SetGraph](), ffi.new("uint32_t *")
        while number := lib.nd_vset_copies_list(self._handle, len(found), self._bytes, length):
            found[ffi.buffer(self._bytes[0], length[0])[:]] = SetGraph(self._handle, number)
        return found
