"""csrc/channels/tracking.h: key tracking and invalidation messages for client-side caching."""

from collections.abc import Sequence
from enum import IntFlag
from typing import NamedTuple

from nodedb_node._native import ffi, lib
from nodedb_node.native.engine import Engine


class TrackingMode(IntFlag):
    """How a connection tracks keys; 0 = it does not."""

    ON = lib.ND_TRACK_ON
    BCAST = lib.ND_TRACK_BCAST
    OPTIN = lib.ND_TRACK_OPTIN
    OPTOUT = lib.ND_TRACK_OPTOUT
    NOLOOP = lib.ND_TRACK_NOLOOP
    CACHING = lib.ND_TRACK_CACHING
    BROKEN = lib.ND_TRACK_BROKEN


class InvalidationReceiver(NamedTuple):
    """The connection to which invalidations are redirected; gen 0 means no redirection."""

    worker: int = 0
    conn: int = 0
    gen: int = 0


class ClientTracking:
    """The engine's side of CLIENT TRACKING."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    def track(self, conn: int, gen: int, how: TrackingMode, to: InvalidationReceiver, prefixes: list[bytes]) -> None:
        """Sets the connection's tracking mode, and adds `prefixes` to its existing ones."""
        lib.nd_engine_set_tracking(self._engine.handle, conn, gen, how, ffi.new("nd_track_to *", tuple(to)))
        for prefix in prefixes:
            lib.nd_engine_track_prefix(self._engine.handle, conn, gen, prefix, len(prefix))

    def connection_tracking_mode(self, conn: int, gen: int) -> TrackingMode:
        return TrackingMode(lib.nd_engine_tracking_flags(self._engine.handle, conn, gen))

    def cache_next(self, conn: int, gen: int) -> None:
        """Applies CLIENT CACHING, which overrides OPTIN or OPTOUT for the next command."""
        lib.nd_engine_set_client_caching(self._engine.handle, conn, gen)

    def set_max_keys(self, keys: int) -> None:
        """Limits the number of keys tracked on the node; 0 = no limit."""
        lib.nd_engine_set_tracked_keys_max(self._engine.handle, -(-keys // self._engine.config.workers))

    @property
    def has_clients(self) -> bool:
        """Whether any worker of this node has tracking clients."""
        return bool(lib.nd_engine_has_trackers(self._engine.handle))

    def subscribe(self, replicated: Sequence[int], now_us: int) -> None:
        """Asks the leaders of all groups but these for their changed keys: csrc/channels/remote_changes.h."""
        lib.nd_engine_subscribe_changes(self._engine.handle, list(replicated), len(replicated), now_us)
