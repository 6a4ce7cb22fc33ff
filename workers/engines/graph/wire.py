"""Messages between a worker and its graph process, and between workers about graphs. Data only.

Tags and the order of fields travel between nodes, and must not change.
"""

from __future__ import annotations

import enum

from msgspec import Struct

from workers.engines.graph.storage.receipts import Receipt
from workers.sidecar.wire import Share


class Message(Struct, frozen=True, array_like=True, tag=True):
    """The base of all messages. Each is tagged with the name of its class."""


# ---- to the process ----


class Configure(Message, frozen=True):
    """Gives the graph process its settings, as the first request. Reply: null."""

    timeout_ms: int
    rows_max: int
    cache_bytes_max: int
    reply_bytes_max: int


class Conditions(Message, frozen=True):
    """Updates the settings that change at run time. It is first sent before any query. Reply: null."""

    journal_bytes_max: int  # The size limit of each graph's journal.


class Mode(enum.IntEnum):
    QUERY = 0
    READ_ONLY = 1
    EXPLAIN = 2
    PROFILE = 3


class RunQuery(Message, frozen=True):
    """Runs a Cypher query. Like the next six requests, it returns the encoded reply for the client."""

    name: bytes
    text: bytes
    mode: Mode
    compact: bool
    protocol: int  # The RESP version: 2 or 3.
    timeout_ms: int  # 0 selects the configured timeout.
    names_version: int | None = None  # The query runs only if the schema has this version.


class ChangeConstraint(Message, frozen=True):
    name: bytes
    create: bool  # False drops the constraint.
    kind: str
    entity: str
    label: str
    keys: tuple[str, ...]


class Load(Message, frozen=True):
    """One GRAPH.BULK command."""

    name: bytes
    begins: bool
    nodes: int
    edges: int
    node_tables: list[bytes]
    edge_tables: list[bytes]


class Delete(Message, frozen=True):
    name: bytes


class Copy(Message, frozen=True):
    name: bytes
    destination: bytes


class CopyPartitioned(Message, frozen=True):
    name: bytes
    destination: bytes


class MeasureMemory(Message, frozen=True):
    name: bytes


Write = RunQuery | ChangeConstraint | Load | Delete


class ForwardedWrite(Message, frozen=True):
    """Runs another node's write, and commits its receipt with it. Reply: that of `work`."""

    work: Write
    receipt: Receipt


class MovableWrite(Message, frozen=True):
    """Runs a write of this node, but gives up after a few conflicts. Reply: that of `work`, or the error CONTENDED."""

    work: Write


class ListQueries(Message, frozen=True):
    """Lists the running and waiting queries. Reply: a list of QueryState, as MessagePack."""


class QueryState(Struct, frozen=True, array_like=True):
    name: bytes
    text: bytes  # The beginning of the query's text.
    received_ms: int  # Unix time
    running: bool
    milliseconds: float  # How long the query has been running, or waiting if it has not started.


class Step(Message, frozen=True):
    """Runs a superstep for another graph process, at the anchor's visible version. Reply: "+" and the result."""

    name: bytes
    anchor: bytes
    timeout_ms: int
    request: bytes


class Sweep(Message, frozen=True):
    """Deletes the remaining rows of a deleted graph. Reply: null."""

    name: bytes
    uid: bytes


class TakeBack(Message, frozen=True):
    """Rolls back a large write whose process has died. Reply: empty bytes, or an error reply."""

    name: bytes


class RunDeferred(Message, frozen=True):
    """Starts to fill a graph's unfinished indexes and to sweep its ghosts. Reply: null, at once."""

    name: bytes


class Measure(Message, frozen=True):
    """Requests the metrics of the graph process."""


class ProcessMetrics(Struct, frozen=True, array_like=True):
    """The metrics of a graph process. Commits and conflicts are counted since the previous request."""

    commits: int
    conflicts: int
    cache_bytes: int
    write_ns: dict[int, int] = {}  # The CPU time of writes since that request, by the graph's home vShard.


Work = Write | Copy | CopyPartitioned | MeasureMemory | Step
_Upkeep = Configure | Conditions | ListQueries | Sweep | TakeBack | RunDeferred | Measure
ToProcess = Work | ForwardedWrite | MovableWrite | _Upkeep


# ---- to the worker ----


class FindLeaders(Message, frozen=True):
    """Requests the current leaders. Reply: the Share of each worker that leads vShards."""


class Exchange(Message, frozen=True):
    """Forwards a Step to another worker's graph process, and returns that process's reply."""

    node: int
    worker: int
    step: Step


ToWorker = FindLeaders | Exchange


# ---- between workers ----


class Phase(enum.IntEnum):
    UPLOAD = 0  # More pieces of the request follow.
    RUN = 1  # This is the request's last piece, so execution starts.
    COLLECT = 2


class AskGraphs(Struct, frozen=True, tag=True):
    """Forwards a request to another worker's graph process. Reply: Piece.

    Requests between workers are limited in size and time, but Work and its reply are not. So both travel in pieces,
    under a ticket that the sender chooses, and the sender keeps asking while the Work runs.
    """

    ticket: bytes
    phase: Phase
    piece: bytes
    share: Share


class Piece(Struct, frozen=True, array_like=True):
    data: bytes = b""
    last: bool = False
    unavailable: bool = False  # The process could not start, so nothing was done.
