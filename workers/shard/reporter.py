"""Reports the state of this worker's groups to control: their members, learners' progress, sizes and loads.

Invariant: every change of the state is sent, and a restarted control process gets the state again. Sizes and loads are
sampled every few seconds, and members on each run of the reconciler. Does I/O: the thread's CPU clock.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

from nodedb_node.acl.messages import encode
from nodedb_node.ids import GroupId
from nodedb_node.membership import documents
from nodedb_node.membership.cluster import Cluster, node_of
from nodedb_node.multiraft.log import RaftLog
from nodedb_node.multiraft.snapshot.carrier import TransportChoice
from nodedb_node.native.engine import Engine
from nodedb_node.native.store import Store
from nodedb_node.raft.core import Raft
from nodedb_node.raft.messages import LEADER
from nodedb_node.raft.progress import Progress
from nodedb_node.rpc.reports import GroupState, LearnerProgress, WorkerState
from workers.shard.eviction import Eviction

SAMPLE_S = 2.0


class _Counters(NamedTuple):
    at_s: float
    cpu_s: float
    reads: int
    writes: int
    forwarded: int


class _Sample(NamedTuple):
    """A group's measurements, by vShard."""

    bytes: tuple[int, ...] = ()
    rates: tuple[int, ...] = ()
    vectors: tuple[int, ...] = ()


class StatusReporter:
    """Reports one worker's groups and load. `send` delivers a message to control."""

    def __init__(
        self,
        raft_log: RaftLog,
        store: Store,
        engine: Engine,
        eviction: Eviction,
        metrics: Any,
        send: Callable[[int, int, bytes], bool],
        way: Callable[[int, int], TransportChoice],
        vectors: Callable[[], Mapping[int, int]],
    ) -> None:
        self._log, self._store, self._engine, self._eviction = raft_log, store, engine, eviction
        self._metrics, self._send, self._way, self._vectors = metrics, send, way, vectors
        self._told: WorkerState | None = None
        self._counters = self._read_counters()
        self._commands: dict[int, int] = {}  # each vShard's command count at the last sample
        self._samples: dict[int, _Sample] = {}  # the last sample of each group
        self._cores = self._write_share = self._forwarded = 0.0

    def force_next_report(self) -> None:
        """Makes the next report unconditional, because control has restarted."""
        self._told = None

    def report(self, cluster: Cluster, groups: Iterable[GroupId], refusals: Mapping[GroupId, str]) -> None:
        """Sends the worker's state to control if it has changed. refusals: why Raft refused each membership change."""
        ranges = cluster.ranges()
        vshards = {group: range(ranges[group][0], ranges[group][1] + 1) for group in groups if group < len(ranges)}
        if self._samples.keys() != vshards.keys() or time.monotonic() >= self._counters.at_s + SAMPLE_S:
            self._sample_load(vshards)
        held = [group for group in vshards if self._log.has_member_replica(group)]
        states = tuple(self._group_state(group, refusals.get(group, "")) for group in held)
        voting = {state.group for state in states if state.votes}
        self._eviction.set_counted_vshards(run for group, run in vshards.items() if group in voting)
        load = self._cores, self._write_share, self._forwarded
        state = WorkerState(states, *load, self._eviction.maxmemory, self._metrics.orders_busy_permille / 1000)
        if state != self._told and self._send(documents.WORKER_STATE, 0, encode(state)):
            self._told = state

    def _group_state(self, group: GroupId, refusal: str) -> GroupState:
        raft = self._log.raft(group)
        index, configuration = raft.configs[-1]
        leads = raft.role is LEADER
        behind = [peer for peer in raft.peers.values() if peer.learner and not peer.caught_up] if leads else []
        sample = self._samples.get(group, _Sample()) if leads else _Sample()
        return GroupState(
            group=group,
            term=raft.term,
            leads=leads,
            votes=any(member.node == raft.node for member in (*configuration.voters, *configuration.outgoing)),
            voters=tuple(sorted(node_of(member.node) for member in configuration.voters)),
            learners=tuple(sorted(node_of(member.node) for member in configuration.learners)),
            outgoing=tuple(sorted(node_of(member.node) for member in configuration.outgoing)),
            changing=index > raft.commit or bool(configuration.outgoing),
            catching_up=tuple(self._learner_progress(raft, peer) for peer in behind),
            refusal=refusal,
            bytes=sample.bytes,
            commands_per_second=sample.rates,
            vectors=sample.vectors,
        )

    def _learner_progress(self, raft: Raft, peer: Progress) -> LearnerProgress:
        last = max(1, raft.log.last_index)
        sent, size = self._log.snapshot_progress(raft.group, peer.node)
        way = self._way(node_of(peer.node), raft.group) if size else TransportChoice()
        return LearnerProgress(node_of(peer.node), last - peer.match, peer.match / last, sent, size, *way)

    def _read_counters(self) -> _Counters:
        m = self._metrics
        return _Counters(time.monotonic(), time.thread_time(), m.commands_read, m.commands_write, m.commands_forwarded)

    def _sample_load(self, vshards: Mapping[GroupId, range]) -> None:
        before, self._counters = self._counters, self._read_counters()
        seconds, cpu_s, reads, writes, forwarded = (new - old for new, old in zip(self._counters, before, strict=True))
        seconds = max(seconds, SAMPLE_S)
        self._cores, self._forwarded = round(cpu_s / seconds, 2), round(forwarded / seconds)
        self._write_share = round(writes / max(1, reads + writes), 2)
        earlier, self._commands = self._commands, self._engine.commands_by_vshard(vshards.values())
        rates = {v: round((count - earlier.get(v, count)) / seconds) for v, count in self._commands.items()}
        vectors = self._vectors()
        self._samples = {
            group: _Sample(
                tuple(map(self._store.vshard_bytes, run)),
                tuple(rates[v] for v in run),
                tuple(vectors.get(v, 0) for v in run if vectors),
            )
            for group, run in vshards.items()
        }
