"""csrc/groups/coordinator/coordinator.h: controls distributed transactions. Does I/O: it changes the engine's state."""

from collections.abc import Callable

from nodedb_node._native import ffi, lib
from nodedb_node.native.engine import Engine


def set_paged_copy_threshold(engine: Engine, bytes_max: int) -> None:
    """Sets the size above which a collection is copied page by page."""
    lib.nd_engine_set_partial_copy_threshold(engine.handle, bytes_max)


def set_staging_threshold(engine: Engine, size: int) -> None:
    """Sets the size above which a result is sent to its vShard in chunks."""
    lib.nd_engine_set_staging_threshold(engine.handle, size)


class SequencerEngine:
    """The sequencer of one worker. A position is empty if the worker does not lead group 0."""

    def __init__(self, engine: Engine, flush: Callable[[], None]) -> None:
        """flush sends what the engine has queued."""
        self._engine, self._flush = engine, flush
        self._position = ffi.new("nd_position *")

    def pause(self, token: int, duration_ms: int) -> bytes | None:
        """Begins or continues a pause. Returns the position, or None while transactions are still under way."""
        state = lib.nd_engine_pause_transactions(self._engine.handle, token, duration_ms, self._position)
        if state == 0:
            return None
        return bytes(ffi.buffer(self._position)) if state > 0 else b""

    def moved_ms(self) -> int:
        """Returns when a transaction last made progress, on the engine's clock."""
        return int(lib.nd_engine_transactions_moved_ms(self._engine.handle))

    def resume(self, token: int) -> bytes:
        """Ends a pause, and returns the position at its end."""
        state = lib.nd_engine_resume_transactions(self._engine.handle, token, self._position)
        position = bytes(ffi.buffer(self._position)) if state > 0 else b""
        self._flush()
        return position

    def position(self) -> bytes:
        """Empty unless this worker is sure that it is the coordinator."""
        state = lib.nd_engine_position(self._engine.handle, self._position)
        return bytes(ffi.buffer(self._position)) if state > 0 else b""
