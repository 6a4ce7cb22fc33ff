"""Reports the state of this worker's groups to control: their members, learners' progress, sizes and loads.

Invariant: every change of the state is sent, and a restarted control process gets the state again. Sizes and loads are
sampled every few seconds, and members on each run of the reconciler.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from msgspec.structs import replace

from nodedb_node.acl.messages import encode
from nodedb_node.ids import GroupId
from nodedb_node.membership import documents
from nodedb_node.membership.cluster import Cluster, node_of
from nodedb_node.multiraft.log import RaftLog
from nodedb_node.multiraft.snapshot.carrier import TransportChoice
from nodedb_node.raft.core import Raft
from nodedb_node.raft.messages import LEADER
from nodedb_node.raft.progress import Progress
from nodedb_node.rpc.reports import GroupState, LearnerProgress, LinkQuality, WorkerState
from workers.shard.eviction import Eviction
from workers.shard.load_sampler import LoadSampler


class StatusReporter:
    """Reports one worker's groups and load. `send` delivers a message to control."""

    def __init__(
        self,
        raft_log: RaftLog,
        sampler: LoadSampler,
        eviction: Eviction,
        metrics: Any,
        send: Callable[[int, int, bytes], bool],
        way: Callable[[int, int], TransportChoice],
    ) -> None:
        self._log, self._sampler, self._eviction = raft_log, sampler, eviction
        self._metrics, self._send, self._way = metrics, send, way
        self._told: WorkerState | None = None
        self.links: Callable[[], tuple[LinkQuality, ...]] = tuple

    def force_next_report(self) -> None:
        """Makes the next report unconditional, because control has restarted."""
        self._told = None

    def report(self, cluster: Cluster, groups: Iterable[GroupId], refusals: Mapping[GroupId, str]) -> None:
        """Sends the worker's state to control if it has changed. refusals: why Raft refused each membership change."""
        ranges = cluster.ranges()
        vshards = {group: range(ranges[group][0], ranges[group][1] + 1) for group in groups if group < len(ranges)}
        self._sampler.update(vshards)
        held = [group for group in vshards if self._log.has_member_replica(group)]
        states = tuple(self._sampler.with_load(self._group_state(group, refusals.get(group, ""))) for group in held)
        voting = {state.group for state in states if state.votes}
        self._eviction.set_counted_vshards(run for group, run in vshards.items() if group in voting)
        sequencer_cores = self._metrics.orders_busy_permille / 1000
        state = replace(
            self._sampler.worker,
            groups=states,
            maxmemory=self._eviction.maxmemory,
            sequencer_cores=sequencer_cores,
            links=self.links(),
        )
        if state != self._told and self._send(documents.WORKER_STATE, 0, encode(state)):
            self._told = state

    def _group_state(self, group: GroupId, refusal: str) -> GroupState:
        raft = self._log.raft(group)
        index, configuration = raft.configs[-1]
        leads = raft.role is LEADER
        behind = [peer for peer in raft.peers.values() if peer.learner and not peer.caught_up] if leads else []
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
        )

    def _learner_progress(self, raft: Raft, peer: Progress) -> LearnerProgress:
        last = max(1, raft.log.last_index)
        sent, size = self._log.snapshot_progress(raft.group, peer.node)
        way = self._way(node_of(peer.node), raft.group) if size else TransportChoice()
        return LearnerProgress(node_of(peer.node), last - peer.match, peer.match / last, sent, size, *way)
