"""csrc/groups/engines/cold_fetch.h: parts of time series in object storage, and the commands that wait for them.
Does I/O: it reads the engine's rows."""

from typing import Any, NamedTuple

from nodedb_node._native import ffi, lib
from nodedb_node.native.engine import Engine


class NeededParts(NamedTuple):
    """The archived parts that waiting commands need. `number` identifies the waiters, and is 0 if there are none."""

    number: int
    data: bytes


class ScanResult(NamedTuple):
    """The result of one scan step. `cursor` is 0 after the last row; `again` means that the same rows have more
    results."""

    cursor: int
    data: bytes
    again: bool = False


class ColdStorageEngine:
    """The engine's functions for cold storage."""

    def __init__(self, engine: Engine, bytes_max: int, used: bool) -> None:
        """bytes_max: memory limit for fetched parts; used: whether series may have parts in object storage."""
        self._engine = engine
        self._bytes, self._len = ffi.new("const uint8_t **"), ffi.new("uint64_t *")
        self._cursor = ffi.new("uint64_t *")
        lib.nd_engine_cold_set_cache_size(engine.handle, bytes_max, used)

    @property
    def _handle(self) -> Any:
        return self._engine.handle

    def _result_bytes(self) -> bytes:
        return bytes(ffi.buffer(self._bytes[0], self._len[0])) if self._len[0] else b""

    def needed_parts(self) -> NeededParts:
        number = int(lib.nd_engine_cold_fetch_requests(self._handle, self._bytes, self._len))
        return NeededParts(number, self._result_bytes() if number else b"")

    def cache_part(self, part: bytes, mark: int) -> bool:
        """Caches a fetched part in memory. Returns False if it does not match the hash `mark`."""
        return bool(lib.nd_engine_cold_fetched(self._handle, part, len(part), mark))

    def resume_commands(self, number: int, error: str) -> None:
        """Resumes the waiting commands, or fails them with `error`."""
        lib.nd_engine_cold_resume(self._handle, number, error.encode())

    def scan_due_parts(self, vshard: int, cursor: int, after_ms: int) -> ScanResult:
        """Scans for parts that are due to move to object storage."""
        self._cursor[0] = cursor
        again = lib.nd_engine_cold_parts_to_archive(
            self._handle, vshard, self._cursor, after_ms, self._bytes, self._len
        )
        return ScanResult(int(self._cursor[0]), self._result_bytes(), again > 0)

    def scan_object_names(self, vshard: int, cursor: int) -> ScanResult | None:
        """Scans for the names of the objects that series refer to. Returns None if the vShard is not led here."""
        self._cursor[0] = cursor
        if lib.nd_engine_cold_list_objects(self._handle, vshard, self._cursor, self._bytes, self._len) < 0:
            return None
        return ScanResult(int(self._cursor[0]), self._result_bytes())
