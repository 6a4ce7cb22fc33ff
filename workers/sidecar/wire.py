"""Message types that all engines use. Data only."""

from __future__ import annotations

from typing import Protocol

from msgspec import Struct

HIDDEN = b"\0once\0\x40"  # The keys of the hidden database begin with this: csrc/base/database.h.


class DataPool(Struct, frozen=True):
    """The memory for data that the node's sidecars of one kind share (workers/sidecar/allowance.py)."""

    ledger_fd: int
    kind: str
    total_bytes: int
    share_bytes: int  # one worker's part of it


class Begin(Struct, frozen=True):
    """The configuration that a sidecar process receives when it starts."""

    name: str
    node: int
    worker: int
    deadline_ms: int  # the deadline of a client's command
    log_level: str
    log_format: str
    bytes_max: int  # the memory limit for everything that the process holds
    cores: list[int]
    door: int = -1  # the descriptor over which the process sends sockets to its worker: workers/sidecar/client.py
    directory: str = ""  # the worker's directory
    floor_bytes: int = 0  # free disk space below which the node refuses writes
    families: tuple[str, ...] = ()  # the node's table of key families
    shared: int = -1  # the descriptor of memory that it shares with its worker, or of the listener of sharing.py
    pool: DataPool | None = None  # None: `bytes_max` does not depend on other processes
    vshards: tuple[int, int] = (0, 0)  # the start and stop of the worker's range

    @property
    def share_bytes(self) -> int:
        """The part of `bytes_max` that the process may use whatever the others hold."""
        return min(self.bytes_max, self.pool.share_bytes) if self.pool else self.bytes_max


class Share(Struct, frozen=True, array_like=True):
    """The vShards that one worker leads, as 1024 bits. On any other node, a worker whose vShards overlap its
    own can relay a request to it."""

    node: int
    worker: int
    vshards: bytes


class Routed(Protocol):
    """An engine's request to the worker that leads a share: a Struct whose tag is unique among workers' requests."""

    @property
    def share(self) -> Share: ...


class PauseTransactions(Struct, frozen=True, tag="sql-pause"):
    """Ask vShard 0's leader to pause distributed transactions. Reply: the sequencer's position."""

    token: int
    duration_ms: int  # 0 ends the pause
    share: Share
