"""Measures a worker's load, and the sizes and loads of its vShards, every few seconds. Does I/O: clocks."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from msgspec.structs import replace

from nodedb_node.native.costs import CommandCosts
from nodedb_node.native.engine import Engine
from nodedb_node.native.store import Store
from nodedb_node.rpc.reports import GroupState, WorkerState

SAMPLE_S = 2.0


class _Counters(NamedTuple):
    at_s: float
    cpu_s: float
    reads: int
    writes: int
    forwarded: int


class _Sample(NamedTuple):
    """A group's measurements by vShard, named as in GroupState."""

    bytes: tuple[int, ...] = ()
    commands_per_second: tuple[int, ...] = ()
    vectors: tuple[int, ...] = ()
    cpu_us: tuple[int, ...] = ()


class LoadSampler:
    def __init__(self, store: Store, engine: Engine, metrics: Any, vectors: Callable[[], Mapping[int, int]]) -> None:
        self._store, self._engine, self._metrics, self._vectors = store, engine, metrics, vectors
        self._costs = CommandCosts(engine)
        self._counters, self._vshard_ns = self._read_counters(), self._costs.vshard_ns()
        self._commands: dict[int, int] = {}  # each vShard's command count at the last sample
        self._samples: dict[int, _Sample] = {}  # the last sample of each group
        self.worker = WorkerState()  # the worker's load, without its groups

    @property
    def is_due(self) -> bool:
        return not self._samples or time.monotonic() >= self._counters.at_s + SAMPLE_S

    def with_load(self, state: GroupState) -> GroupState:
        """Adds the last sample to a group's state."""
        sample = self._samples.get(state.group, _Sample())
        return replace(state, **sample._asdict()) if state.leads else replace(state, follow_us=sum(sample.cpu_us))

    def _read_counters(self) -> _Counters:
        m, cpu_s = self._metrics, time.thread_time() + self._costs.sidecar_ns() / 1e9
        return _Counters(time.monotonic(), cpu_s, m.commands_read, m.commands_write, m.commands_forwarded)

    def update(self, vshards: Mapping[Any, range]) -> None:
        """Takes a sample of these groups, if one is due or the groups have changed."""
        if self._samples.keys() == vshards.keys() and not self.is_due:
            return
        before, self._counters = self._counters, self._read_counters()
        seconds, cpu_s, reads, writes, forwarded = (new - old for new, old in zip(self._counters, before, strict=True))
        seconds = max(seconds, SAMPLE_S)
        write_share = round(writes / max(1, reads + writes), 2)
        self.worker = WorkerState((), round(cpu_s / seconds, 2), write_share, round(forwarded / seconds))
        earlier, self._commands = self._commands, self._engine.commands_by_vshard(vshards.values())
        rates = {v: round((count - earlier.get(v, count)) / seconds) for v, count in self._commands.items()}
        vectors, cpu_us = self._vectors(), self._time_per_second(cpu_s, seconds)
        self._samples = {
            group: _Sample(
                tuple(map(self._store.vshard_bytes, run)),
                tuple(rates[v] for v in run),
                tuple(vectors.get(v, 0) for v in run if vectors),
                cpu_us[run.start : run.stop] if any(cpu_us[run.start : run.stop]) else (),
            )
            for group, run in vshards.items()
        }

    def _time_per_second(self, cpu_s: float, seconds: float) -> tuple[int, ...]:
        """Returns each vShard's µs since the last sample. Commands are timed by a clock that also runs while the worker
        waits for a core, so their sum is limited to the CPU time."""
        earlier, self._vshard_ns = self._vshard_ns, self._costs.vshard_ns()
        if not (total_ns := sum(self._vshard_ns) - sum(earlier)):
            return ()
        scale = min(1.0, cpu_s * 1e9 / total_ns) / 1000 / seconds
        return tuple(round((new - old) * scale) for new, old in zip(self._vshard_ns, earlier, strict=True))
