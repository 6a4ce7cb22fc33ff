"""The messages between a worker and its array process, and between workers. Data only."""

from __future__ import annotations

from msgspec import Struct

from workers.sidecar.wire import Share

# ---- to the process ----


class Hello(Struct, frozen=True, tag="hello"):
    """Checks that the process has started. Reply: null."""


class Command(Struct, frozen=True, tag="command"):
    """A client's command, whose permissions have been checked. Reply: the RESP bytes."""

    argv: list[bytes]
    protocol: int
    writes: bool


class TileSelection(Struct, frozen=True, array_like=True):
    """The selected cells of one stored tile. `row` is the result's row for the first of them."""

    key: str
    blob: bytes
    starts: list[int]
    stops: list[int]
    row: int


class Reduce(Struct, frozen=True, tag="reduce"):
    """Reduces tiles of one array. Reply: PartialMoments."""

    dataset: str
    version: int
    birth: bytes
    metadata: bytes  # zarr.json without its attributes
    pieces: list[TileSelection]
    by: int | None
    rows: int
    reducers: list[str]


class PartialMoments(Struct, frozen=True, array_like=True):
    """The packed statistics of the non-empty rows. Integer sums are decimal strings, since they can exceed 64 bits."""

    rows: bytes
    count: bytes
    total: bytes | list[str]
    low: bytes
    high: bytes
    squares: bytes


class Prune(Struct, frozen=True, tag="prune"):
    """Prunes all datasets. Reply: null."""


ToProcess = Hello | Command | Reduce | Prune

# ---- to the worker ----


class GetLeaders(Struct, frozen=True, tag="leaders"):
    """Requests the workers whose array processes can reduce tiles, each with its vShards."""


class ForwardReduce(Struct, frozen=True, tag="arrays"):
    """Forwards a Reduce to another worker's array process on any node. Reply: PartialMoments."""

    request: Reduce
    share: Share


class WorkCounts(Struct, tag="counts"):
    """The work done since the last such message. Reply: null."""

    tiles_read: int = 0
    tiles_written: int = 0
    pruned_bytes: int = 0
    prune_errors: int = 0


ToWorker = GetLeaders | ForwardReduce | WorkCounts
