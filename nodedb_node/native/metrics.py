"""csrc/base/metrics.h: the layout of a process's counter block, and its decoding from bytes.

Invariant: the layout comes from the compiler, so a counter added to the header appears here automatically. Pure: it
decodes the bytes that it is given; shm.py locates them in shared memory.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Mapping
from enum import IntEnum
from itertools import takewhile
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from nodedb_node._native import ffi, lib

_BLOCK = ffi.typeof("nd_metrics")
_HISTOGRAM = ffi.typeof("nd_hist")
_WORD = ffi.typeof("uint64_t")
_GROUP = ffi.typeof("nd_group_row")
_MEMBER = ffi.typeof("nd_member_row")
_HALT = ffi.typeof("nd_halt_row")

BLOCK_BYTES: int = ffi.sizeof(_BLOCK)
WORDS: Mapping[str, int] = {name: field.offset for name, field in _BLOCK.fields if field.type is _WORD}
HISTOGRAMS: Mapping[str, int] = {name: field.offset for name, field in _BLOCK.fields if field.type is _HISTOGRAM}
_COMMANDS_AT: int = next(field.offset for name, field in _BLOCK.fields if name == "by_command")
_COMMAND_WORDS = struct.Struct("=4Q32s")
_INDEXES_AT: int = next(field.offset for name, field in _BLOCK.fields if name == "indexes")
_BLOCK_WORDS = struct.Struct(f"={_INDEXES_AT // 8}Q")
_HALT_WORDS = struct.Struct("=2Q")
_HISTOGRAM_WORDS: int = ffi.sizeof(_HISTOGRAM) // 8
_GROUPS_AT: int = next(field.offset for name, field in _BLOCK.fields if name == "groups") // 8
_ROUTING_AT = [ffi.offsetof("nd_group_row", name) // 8 for name in ("held", "start", "term", "leader")]
_GROUP_WORDS: int = ffi.sizeof(_GROUP) // 8
_MEMBERS_AT: int = next(field.offset for name, field in _BLOCK.fields if name == "members") // 8
_MEMBER_WORDS: int = ffi.sizeof(_MEMBER) // 8
_MEMBERS_MAX: int = lib.ND_MEMBERS_MAX
_HALTS_AT: int = next(field.offset for name, field in _BLOCK.fields if name == "halts")
_HALT_BYTES: int = ffi.sizeof(_HALT)
_WHY_AT: int = next(field.offset for name, field in _HALT.fields if name == "why")
_HALTS_MAX: int = lib.ND_HALTS_MAX
_TABLES_AT: int = next(field.offset for name, field in _BLOCK.fields if name == "tables")
_PROBLEMS_AT: int = ffi.offsetof("nd_metrics", "sidecar_problems")
_INDEX_WORDS = struct.Struct("=6Q64s160s")
_INDEXES_MAX: int = lib.ND_INDEX_ROWS
_GRAPHS_AT: int = next(field.offset for name, field in _BLOCK.fields if name == "largest_graphs")
_WAITING_AT: int = ffi.offsetof("nd_metrics", "waits", "connections") // 8
_WAITED_AT: int = ffi.offsetof("nd_metrics", "waits", "waited_us") // 8
_GRAPH_WORDS = struct.Struct("=3Q64s")
_GRAPHS_MAX: int = lib.ND_GRAPH_ROWS


STEPS = 4  # buckets per power of two


def bucket_lower_bound(bucket: int) -> int:
    """The smallest value that nd_hist_add counts in this bucket or a later one."""
    octave, step = divmod(bucket, STEPS)
    return bucket if octave == 0 else (STEPS + step) << (octave - 1)


def histogram_bucket_index(value: int) -> int:
    """Returns the bucket in which nd_hist_add counts the value, ignoring the limit on the number of buckets."""
    octave = max(0, value.bit_length() - 2)
    return value if octave == 0 else STEPS * octave + (value >> (octave - 1)) - STEPS


class Histogram(Struct, frozen=True):
    """Counts by size: buckets[i] holds v with bucket_lower_bound(i) <= v < bucket_lower_bound(i + 1); the last is
    open."""

    count: int
    sum: int
    buckets: tuple[int, ...]

    def minus(self, earlier: Histogram) -> Histogram:
        """The part that was added since `earlier`; everything, when the process was restarted in between."""
        if earlier.count > self.count:
            return self
        buckets = tuple(now - before for now, before in zip(self.buckets, earlier.buckets, strict=True))
        return Histogram(self.count - earlier.count, self.sum - earlier.sum, buckets)

    def quantile(self, share: float) -> int:
        """An upper bound of the value below which `share` of the values lie; 0 when there are none."""
        assert 0.0 <= share <= 1.0
        total = sum(self.buckets)
        seen = 0
        for bucket, count in enumerate(self.buckets):
            seen += count
            if total and seen >= share * total:
                return bucket_lower_bound(bucket + 1) - 1
        return 0


class GroupRow(Struct, frozen=True):
    """The metrics of one replica of a Raft group.

    role, reason: codes from multiraft.messages. why: the explanation for a halted group, if the block had space for it.
    commands: the number that this process has run on the group's keys.
    """

    role: int
    term: int
    leader: int
    commit: int
    applied: int
    last: int
    reason: int
    commands: int = 0
    spare: int = 0  # 1 + how many more members may fail; 0 = it is not led here
    start: int = 0  # the group's first vShard, if a split created it
    state: int = 0  # multiraft.replica.State
    why: str = ""


class MemberRow(Struct, frozen=True):
    """A follower of groups that this process leads: the number of those groups, and its largest lag in entries."""

    member: int
    groups: int
    behind: int


class IndexState(IntEnum):
    """The state of a search index or a table at one worker, from best to worst."""

    READY = 1
    FILLING = 2
    FULL = 3  # the index has no memory left
    DOWN = 4  # the index's process does not reply


class EngineState(IntEnum):
    """Whether a worker's search indexes and SQL tables can answer. Of several states, the highest counts."""

    WARM = 0
    FILLING = 1  # a new index or table, or rows that have arrived, are being scanned
    FAILED = 2  # a process cannot start or keeps dying, which waiting does not cure
    COLD = 3  # a process is rebuilding all its data after a start, or does not answer


class WaitReason(IntEnum):
    """What clients wait for. The names, in lower case, are stable."""

    CPU = lib.ND_WAIT_CPU
    LOG = lib.ND_WAIT_LOG
    CHECKPOINT = lib.ND_WAIT_CHECKPOINT
    DISK_READS = lib.ND_WAIT_DISK_READS
    LOCKS = lib.ND_WAIT_LOCKS
    REPLICAS = lib.ND_WAIT_REPLICAS
    ENGINE = lib.ND_WAIT_ENGINE
    MEMORY = lib.ND_WAIT_MEMORY

    @property
    def label(self) -> str:
        return self.name.lower()


class WaitRow(Struct, frozen=True):
    """How many connections wait for one reason now, and the total time that clients have waited for it."""

    connections: int = 0
    waited_us: int = 0


class IndexRow(Struct, frozen=True):
    """The metrics of a search index or a table at one worker: its documents or rows, including replicas, and how many
    of its `parts` (vShards) remain to be scanned. `why` is the reason if it is down."""

    name: str
    state: IndexState
    held: int = 0
    refused: int = 0
    bytes: int = 0
    left: int = 0
    parts: int = 0
    why: str = ""

    @property
    def scanned_percent(self) -> float:
        return 100 * (1 - self.left / self.parts) if self.parts else 0.0

    @property
    def ready(self) -> bool:
        """Whether the index is ready. The metric index_ready reads this property by name."""
        return self.state is IndexState.READY


class GraphRow(Struct, frozen=True):
    """The size of a graph whose home vShard this worker leads."""

    name: str
    nodes: int
    edges: int


class CommandRow(Struct, frozen=True):
    """One command's counters in a process. `timed` of its runs were measured, and took `timed_ns` in total."""

    calls: int
    runs: int
    timed: int
    timed_ns: int

    @property
    def seconds(self) -> float:
        """The time that all its runs took, estimated from those that were timed."""
        return self.runs * self.timed_ns / max(1, self.timed) / 1e9

    def since(self, earlier: CommandRow | None) -> CommandRow:
        """Returns the counts since `earlier`. If no run was timed since, the earlier timings give the estimate."""
        if earlier is None:
            return self
        timed, timed_ns = self.timed - earlier.timed, self.timed_ns - earlier.timed_ns
        sample = (timed, timed_ns) if timed else (self.timed, self.timed_ns)
        return CommandRow(self.calls - earlier.calls, self.runs - earlier.runs, *sample)


class ProcessCounters(Struct, frozen=True):
    """One process's counters, named as in the header. Each is read atomically, but together they are no snapshot."""

    values: Mapping[str, int]
    histograms: Mapping[str, Histogram]
    groups: Mapping[int, GroupRow] = {}
    members: tuple[MemberRow, ...] = ()
    indexes: tuple[IndexRow, ...] = ()
    tables: tuple[IndexRow, ...] = ()
    graphs: tuple[GraphRow, ...] = ()  # only the largest graphs
    sidecar_problems: tuple[IndexRow, ...] = ()  # the names of processes that cannot serve, and why
    waits: tuple[WaitRow, ...] = (WaitRow(),) * len(WaitReason)  # by WaitReason


def decode(raw: bytes | memoryview) -> ProcessCounters:
    """Decodes the counter block at the start of `raw`."""
    words = _BLOCK_WORDS.unpack_from(raw)
    values = {name: words[offset // 8] for name, offset in WORDS.items()}
    histograms = {}
    for name, offset in HISTOGRAMS.items():
        count, total, *buckets = words[offset // 8 : offset // 8 + _HISTOGRAM_WORDS]
        histograms[name] = Histogram(count, total, tuple(buckets))
    held = words[_GROUPS_AT::_GROUP_WORDS]
    groups = {}
    for group, here in enumerate(held):
        if here:
            at = _GROUPS_AT + group * _GROUP_WORDS
            groups[group] = GroupRow(*words[at + 1 : at + _GROUP_WORDS])
    for group, why in _decode_halts(raw):
        if group in groups:
            groups[group] = replace(groups[group], why=why)
    starts = range(_MEMBERS_AT, _MEMBERS_AT + _MEMBERS_MAX * _MEMBER_WORDS, _MEMBER_WORDS)
    members = tuple(MemberRow(*words[at : at + _MEMBER_WORDS]) for at in takewhile(words.__getitem__, starts))
    followed = tuple(_decode_index_rows(raw, _INDEXES_AT)), tuple(_decode_index_rows(raw, _TABLES_AT))
    problems = tuple(_decode_index_rows(raw, _PROBLEMS_AT))
    waits = tuple(WaitRow(words[_WAITING_AT + reason], words[_WAITED_AT + reason]) for reason in WaitReason)
    return ProcessCounters(
        values, histograms, groups, members, *followed, tuple(_decode_graph_rows(raw)), problems, waits
    )


def read_command_counters(metrics: Any) -> dict[str, CommandRow]:
    """Returns the counters of the commands that a process has received or run, by name, from its nd_metrics."""
    return decode_commands(ffi.buffer(metrics, BLOCK_BYTES)[:])


def read_counters(metrics: Any) -> ProcessCounters:
    return decode(memoryview(ffi.buffer(metrics, BLOCK_BYTES)))


def read_error_counts(metrics: Any) -> dict[str, int]:
    """Returns how many errors a worker's clients have got, by code."""
    return {ffi.string(row.code).decode(): row.count for row in takewhile(lambda row: row.count, metrics.info.errors)}


def decode_commands(raw: bytes | memoryview) -> dict[str, CommandRow]:
    """Returns the counters of the commands that a process has received or run, by name, from its block's bytes."""
    rows = _COMMAND_WORDS.iter_unpack(raw[_COMMANDS_AT:])
    return {row[4].partition(b"\0")[0].decode(): CommandRow(*row[:4]) for row in rows if row[4][0]}


def _decode_index_rows(raw: bytes | memoryview, first: int) -> Iterator[IndexRow]:
    for at in range(first, first + _INDEXES_MAX * _INDEX_WORDS.size, _INDEX_WORDS.size):
        *figures, name, why = _INDEX_WORDS.unpack_from(raw, at)
        state, held, refused, size, left, parts = figures
        if not state:
            return
        yield IndexRow(
            _decode_c_string(name), IndexState(state), held, refused, size, left, parts, _decode_c_string(why)
        )


def _decode_graph_rows(raw: bytes | memoryview) -> Iterator[GraphRow]:
    end = _GRAPHS_AT + _GRAPHS_MAX * _GRAPH_WORDS.size
    for held, nodes, edges, name in _GRAPH_WORDS.iter_unpack(raw[_GRAPHS_AT:end]):
        if not held:
            return
        yield GraphRow(_decode_c_string(name), nodes, edges)


def publish_graph_metrics(metrics: Any, graphs: Iterable[GraphRow]) -> None:
    """Replaces the graph rows in an nd_metrics. Graphs beyond its capacity are left out."""
    rows = [_GRAPH_WORDS.pack(1, graph.nodes, graph.edges, graph.name.encode()) for graph in graphs]
    data = b"".join([*rows, bytes(_GRAPH_WORDS.size)][:_GRAPHS_MAX])
    ffi.buffer(metrics, BLOCK_BYTES)[_GRAPHS_AT : _GRAPHS_AT + len(data)] = data


def _decode_c_string(raw: bytes) -> str:
    return raw.partition(b"\0")[0].decode(errors="ignore")


def publish_index_metrics(metrics: Any, indexes: Iterable[IndexRow]) -> None:
    """Replaces the index rows in an nd_metrics."""
    _write_metric_rows(metrics, _INDEXES_AT, indexes)


def publish_table_metrics(metrics: Any, tables: Iterable[IndexRow]) -> None:
    """Replaces the table rows in an nd_metrics."""
    _write_metric_rows(metrics, _TABLES_AT, tables)


def publish_sidecar_problems(metrics: Any, problems: Mapping[str, str]) -> None:
    """Replaces the reasons why sidecars cannot serve, by their kinds, in an nd_metrics."""
    rows = [IndexRow(kind, IndexState.DOWN, why=why) for kind, why in problems.items()]
    _write_metric_rows(metrics, _PROBLEMS_AT, rows[: len(metrics.sidecar_problems) - 1])


def _write_metric_rows(metrics: Any, first: int, followed: Iterable[IndexRow]) -> None:
    raw = ffi.buffer(metrics, BLOCK_BYTES)
    rows = [
        _INDEX_WORDS.pack(
            *(row.state, row.held, row.refused, row.bytes, row.left, row.parts),
            *(row.name.encode(), row.why.encode()),
        )
        for row in followed
    ]
    data = b"".join([*rows, bytes(_INDEX_WORDS.size)][:_INDEXES_MAX])
    raw[first : first + len(data)] = data


def _decode_halts(raw: bytes | memoryview) -> Iterator[tuple[int, str]]:
    """Yields the number and the reason of each halted group."""
    for at in range(_HALTS_AT, _HALTS_AT + _HALTS_MAX * _HALT_BYTES, _HALT_BYTES):
        held, group = _HALT_WORDS.unpack_from(raw, at)
        if held:
            text = bytes(raw[at + _WHY_AT : at + _HALT_BYTES])
            yield group, text.partition(b"\0")[0].decode(errors="replace")


def read_group_splits(metrics: Any) -> dict[int, int]:
    """The first vShard of each group that the worker knows a split has made, by group number."""
    words = memoryview(ffi.buffer(metrics.groups)).cast("Q")
    starts = words[ffi.offsetof("nd_group_row", "start") // 8 :: _GROUP_WORDS].tolist()
    return {group: start for group, start in enumerate(starts) if start} if any(starts) else {}


def routing_fingerprint(metrics: Any) -> bytes:
    """Returns a fingerprint that changes whenever the worker learns of a split or a new leader."""
    words = memoryview(ffi.buffer(metrics.groups)).cast("Q")
    return b"".join([words[at::_GROUP_WORDS].tobytes() for at in _ROUTING_AT])
