"""The worker's lanes to the other members of its groups: sends and receives Raft frames, and runs Raft's timers.

Invariant: incoming frames are queued and processed together in a separate turn, so one append and one frame reply to
all of them, and Raft's exceptions never reach the lane's code. There is a lane to each worker of another node whose
vShards overlap this one's. `member` is such a lane's number here; the transport knows it by its authenticated (node id,
process). Does I/O: the event loop.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from typing import Protocol

import msgspec

from nodedb_node import log
from nodedb_node._native import lib
from nodedb_node.clocks.cluster import LATE_MS
from nodedb_node.errors import unreachable_error
from nodedb_node.ids import CONTROL, GroupId, NodeId, NodeNumber, Process
from nodedb_node.membership import levels, placement
from nodedb_node.membership.cluster import Cluster, Node, lane_number, node_of, worker_number_of_lane
from nodedb_node.multiraft import splits, wire
from nodedb_node.multiraft.log import RaftLog
from nodedb_node.multiraft.snapshot import messages as snapshot
from nodedb_node.multiraft.snapshot.carrier import SnapshotCarrier
from nodedb_node.multiraft.snapshot.limits import SnapshotLimits
from nodedb_node.native.engine import Engine
from nodedb_node.native.wake import UnhandledMessage
from nodedb_node.rpc.frame import BadBytes, Kind
from nodedb_node.rpc.messages import ReapedWorker, Type
from nodedb_node.rpc.status import AnyStatus
from nodedb_node.transport.interface import (
    Accepted,
    Address,
    Answer,
    Full,
    Message,
    PeerDown,
    PeerUp,
    ReceivedMessage,
    Transport,
)
from nodedb_node.transport.rdma.channel import CALL_MS, Counters, OpenPair
from workers import resp
from workers.shard.clock_witnesses import PeerClockPoller
from workers.shard.cluster_documents import SharedDocumentSync
from workers.shard.replica_comparison import ReplicaComparison, decode_report
from workers.shard.turn import TurnRunner

TICK_US_MAX = 100_000  # longest delay before a changed Raft deadline is noticed
TICK_US_MIN = 1_000
REMOTE_TYPES = {
    lib.ND_REMOTE_COMMANDS: Type.COMMANDS,
    lib.ND_REMOTE_REPLIES: Type.REPLIES,
    lib.ND_REMOTE_MESSAGES: Type.MESSAGES,
}
NEWS_TYPES = {Type.LEADERS, Type.SPLITS, Type.NOTIFY, Type.MAXMEMORY, Type.DOCUMENTS, Type.DAMAGED, Type.HASH_REPORT}
MEMBER_TYPES = {Type.BUNDLE, Type.RAFT, Type.SNAPSHOT, *NEWS_TYPES}
EAGER_US = 500_000  # for this long after a split, leaders are announced at once instead of on the next tick
FAREWELL_S = 1.0  # lanes to a removed node stay open this long, so that it learns of its removal
LEAVING_LOOK_S = 0.005
UNSENT_MAX = 64  # beyond this queue length, pub/sub messages are dropped, as for a disconnected subscriber
REMOTE_KINDS: dict[int, int] = {type_: kind for kind, type_ in REMOTE_TYPES.items()}

_encode = msgspec.msgpack.Encoder().encode
_decode_by_group = msgspec.msgpack.Decoder(list[tuple[GroupId, int]]).decode
_decode_wanted = msgspec.msgpack.Decoder(tuple[int, int]).decode
_decode_memory = msgspec.msgpack.Decoder(tuple[int, int, int, int]).decode
_decode_versions = msgspec.msgpack.Decoder(list[int]).decode
_decode_reaped = msgspec.msgpack.Decoder(ReapedWorker).decode
_decode = msgspec.msgpack.Decoder(list[snapshot.Message]).decode

PeerEvent = ReceivedMessage | PeerUp | PeerDown | ReapedWorker


class ClusterSettings(Protocol):
    """Cluster-wide settings that a client can change on any node: keyspace notifications and `maxmemory`."""

    @property
    def wanted(self) -> tuple[int, int]:
        """The time of the last change in ms, and the enabled classes of keyspace events."""

    def merge_keyspace_events(self, since_ms: int, classes: int) -> None:
        """Receives the event classes that were set on another node."""

    @property
    def memory(self) -> tuple[int, int, int, int]:
        """`maxmemory` and the eviction policy, each preceded by the time of its last change in ms."""

    def merge_memory_settings(self, told: tuple[int, int, int, int]) -> None:
        """Receives the memory settings of another node."""


class MemberLanes:
    """Connects a worker's Raft groups to their members on other nodes, as multiraft.exchange.MemberConnections."""

    def __init__(
        self,
        cluster: Cluster,
        own: int,
        vshards: range,
        raft_log: RaftLog,
        turns: TurnRunner,
        loop: asyncio.AbstractEventLoop,
        now_us: Callable[[], int],
        explain: Callable[[str], None],
        engine: Engine,
        notifications: ClusterSettings,
        open_pair: OpenPair,
        counters: Counters,
    ) -> None:
        """own: this node's number; vshards: this worker's; explain: receives the reason why groups have no leader."""
        self._own, self._vshards, self._log, self._turns = own, vshards, raft_log, turns
        self._loop, self._now_us = loop, now_us
        self._transport: Transport | None = None
        self._defer: Callable[[Callable[[], None]], object] = loop.call_soon
        self._lanes: dict[NodeNumber, tuple[NodeId, Process]] = {}
        self._places: dict[NodeNumber, Address] = {}
        self._ranges: dict[NodeNumber, range] = {}  # the vShards of each lane's worker
        self._numbers: dict[tuple[NodeId, Process], NodeNumber] = {}
        self._explain, self._up = explain, set[NodeNumber]()
        self._silent_us: dict[NodeNumber, int] = {}  # when each unreachable member was lost
        self._nodes: tuple[Node, ...] = ()
        self._leaving: tuple[Node, ...] = ()
        self._engine = engine
        self._took = self._wrote = False  # the engine has input from other nodes; that input includes writes
        self._unsent: deque[tuple[NodeNumber, Type, bytes]] = deque()  # commands and replies under backpressure
        self._inbox: list[tuple[NodeNumber, PeerEvent]] = []
        self._rejected: dict[NodeNumber, int] = {}  # the last session that forged an origin; the inbox may have more
        self._changed = False  # the inbox has a lane up or down event, so later frames must queue after it
        self._notifications = notifications
        self._told: dict[NodeNumber, dict[Type, object]] = {}  # the last announcements sent to each member
        self._sessions: dict[NodeNumber, int] = {}  # the session of the last list of leaders from each member
        self._told_all: dict[Type, object] = {}  # the announcements that every member has received
        self.documents: SharedDocumentSync | None = None  # set only in worker 0
        self.comparison: ReplicaComparison | None = None
        self._next_tick: asyncio.Handle | None = None
        self._working = False  # more snapshot work is scheduled
        self._splits = raft_log.children.known if raft_log.children else {}
        self._committed: tuple[tuple[int, int], list[tuple[int, int]]] = (0, 0), []
        self._splits_seen = self._eager_until_us = 0
        self._first_child = next((child for child, first in cluster.children.items() if first == vshards.start), 0)
        self.carrier = SnapshotCarrier(SnapshotLimits(), self, open_pair, loop, counters, now_us)
        self.witnesses = PeerClockPoller(own, raft_log.clock, self._request_peer_clock, now_us)
        raft_log.connect(self)
        self.update_cluster(cluster)
        self._schedule_tick()

    def update_cluster(self, cluster: Cluster) -> None:
        """Applies a new member list."""
        known = {node.number for node in cluster.nodes}
        left = tuple(node for node in self._nodes if node.number not in known)
        self._cluster = cluster
        self._nodes, self._leaving = cluster.nodes, self._leaving + left
        self._update_lanes()
        if left:
            self._loop.call_later(FAREWELL_S, self._drop_removed_nodes, left)

    def _drop_removed_nodes(self, left: tuple[Node, ...]) -> None:
        self._leaving = tuple(node for node in self._leaving if node not in left)
        self._update_lanes()

    def _update_lanes(self) -> None:
        """Keeps lanes to the current members, and releases all others."""
        before, nodes = self._lanes, {node.number: node for node in (*self._nodes, *self._leaving)}
        self._ranges = {member: run for node in nodes.values() for member, run in self._overlapping_workers(node)}
        others = [(member, nodes[node_of(member)], worker_number_of_lane(member)) for member in self._ranges]
        self._lanes = {member: (NodeId(node.node_id), Process(worker + 1)) for member, node, worker in others}
        self._places = {member: Address(node.host, node.peer_workers + worker) for member, node, worker in others}
        self._numbers = {lane: number for number, lane in self._lanes.items()}
        now_us = self._now_us()
        silent = self._lanes.keys() - self._up
        self._silent_us = {member: self._silent_us.get(member, now_us) for member in silent}
        for member in before.keys() - self._lanes.keys():
            if member in self._up:
                self._on_lane_down(member)
            if self._transport is not None and node_of(member) in nodes:
                self._transport.release_peer(*before[member])
            elif self._transport is not None:
                self._transport.forget(before[member][0])
        for member in self._up:
            self._engine.remote_range(member, self._ranges[member])
        self._connect_members()
        new = {self._lanes[member] for member in self._lanes.keys() - before.keys()}
        for lane in self._transport.lanes() if self._transport is not None and new else ():
            if lane.up and (lane.peer, lane.lane) in new:  # the peer connected before it was known here
                self.on_peer(PeerUp(lane.peer, lane.lane, lane.generation))
        self._explain(self._leaderless_reason())

    def _overlapping_workers(self, node: Node) -> Iterator[tuple[NodeNumber, range]]:
        """The lanes to the node, each with the vShards of its worker."""
        if node.number != self._own:
            for worker, run in self._cluster.workers_sharing(node, self._vshards).items():
                yield lane_number(node.number, worker), run

    def opened(self, transport: Transport, defer: Callable[[Callable[[], None]], object]) -> None:
        """Starts to connect to the members, now that the worker's transport is open."""
        self._transport, self._defer = transport, defer
        self._connect_members()

    def _connect_members(self) -> None:
        if self._transport is None:
            return
        shared = self._shared_groups_by_node() if self._cluster.is_large else None
        for member, (node, process) in self._lanes.items():
            self._transport.add_peer(node, process, self._places[member])
            firsts = () if shared is None else shared.get(node_of(member), ())
            is_quiet = shared is not None and not any(first in self._ranges[member] for first in firsts)
            self._transport.set_slow_keepalive(node, process, is_quiet)

    def _shared_groups_by_node(self) -> dict[int, list[int]]:
        """By node, the first vShards of the groups that both that node and this worker should have a replica of."""
        cluster, found = self._cluster, dict[int, list[int]]()
        sources = {move.group: (move.source,) for move in cluster.moves}
        for group, (first, _) in enumerate(cluster.ranges()):
            nodes = (*placement.planned_replica_nodes(cluster, group), *sources.get(group, ()), *cluster.gathering)
            for node in nodes if first in self._vshards and self._own in nodes else ():
                found.setdefault(node, []).append(first)
        return found

    def _request_peer_clock(self, member: NodeNumber, done: Callable[[bytes], None]) -> None:
        def on_call_finished(end: Answer | AnyStatus) -> None:
            if isinstance(end, Answer):
                done(end.body)

        if self._transport is not None:
            self._transport.call(
                *self._lanes[member], Kind.CONTROL, Message(Type.CLOCK, b""), LATE_MS, on_call_finished
            )

    # ---- exchange.MemberConnections ----

    def send(self, member: NodeNumber, kind: Kind, body: bytes) -> None:
        self._send(member, kind, Type.RAFT, body)

    def send_bundle(self, member: NodeNumber, kind: Kind, body: bytes) -> None:
        self._send(member, kind, Type.BUNDLE, body)

    def send_snapshot(self, member: NodeNumber, messages: Sequence[snapshot.Message]) -> None:
        for message in messages:
            self.carrier.send(member, message)

    def transfers(self) -> Counter[tuple[NodeId, Process]]:
        """Returns the number of outgoing snapshots by lane."""
        return Counter(self._lanes[member] for member in self.carrier.receivers() if member in self._lanes)

    # ---- snapshot.carrier.PeerConnections ----

    def send_on_lane(self, member: NodeNumber, body: bytes) -> None:
        self._send(member, Kind.QUERY, Type.SNAPSHOT, body)

    def ask_rdma(self, member: NodeNumber, body: bytes, done: Callable[[Answer | AnyStatus | Full], None]) -> None:
        taken: Accepted | Full = Full("no lane", 0)
        if self._transport is not None and member in self._up:
            taken = self._transport.call(*self._lanes[member], Kind.QUERY, Message(Type.RDMA, body), CALL_MS, done)
        if isinstance(taken, Full):
            done(taken)

    def _send(self, member: NodeNumber, kind: Kind, type_: Type, body: bytes) -> bool:
        """Sends a message, and returns False under backpressure. One for a disconnected member is dropped, and
        requested again."""
        if self._transport is None or member not in self._up:
            return True
        return isinstance(self._transport.send(*self._lanes[member], kind, Message(type_, body)), Accepted)

    # ---- client commands that are forwarded to another node, and their replies (csrc/groups/queues/forward.h) ----

    def forward(self) -> None:
        """Sends the engine's messages to other nodes in order, and queues those that meet backpressure."""
        if self._unsent:
            self._send_queued()
        for member, kind, body in self._engine.pending_remote_messages():
            type_ = REMOTE_TYPES[kind]
            if not self._unsent and self._send(member, Kind.QUERY, type_, body):
                continue
            if kind != lib.ND_REMOTE_MESSAGES or len(self._unsent) < UNSENT_MAX:
                self._unsent.append((member, type_, body))
        self._turns.set_messages_queued(bool(self._unsent))

    def _send_queued(self) -> None:
        """Sends queued messages until a lane is full again."""
        while self._unsent:
            member, type_, body = self._unsent[0]
            if not self._send(member, Kind.QUERY, type_, body):
                break
            self._unsent.popleft()
        self._turns.set_messages_queued(bool(self._unsent))

    def mail_left(self, mail: UnhandledMessage) -> None:
        if mail.came:
            log.warning("could not decode a peer's commands", member=mail.member)
        else:
            self._unsent.append((mail.member, mail.type, mail.body))
            self._send_queued()

    def _receive_forwarded(self, kind: int, arrival: ReceivedMessage) -> None:
        member = self._numbers.get((arrival.peer, arrival.lane))
        if member is None or member not in self._up:
            return
        found = self._engine.take_remote(member, kind, arrival.body, self._now_us(), self._turns.read_timestamp())
        if found < 0:
            log.warning("could not decode a peer's commands", member=member)
        self._wrote = self._wrote or found > 0
        self._schedule_engine_turn()

    def _schedule_engine_turn(self) -> None:
        """Defers the engine's turn until all frames that arrived together have been delivered."""
        if not self._took:
            self._took = True
            self._defer(self._run_engine_turn)

    def _run_engine_turn(self) -> None:
        wrote, self._took, self._wrote = self._wrote, False, False
        self._turns.on_remote(wrote)

    def relays_to(self, node: int, worker: int) -> list[tuple[int, int]]:
        """If the lane to this worker is down, returns the connected workers of other nodes that have a lane to it."""
        target = lane_number(node, worker)
        if target in self._up or target not in self._ranges:
            return []
        common = max(self._ranges[target].start, self._vshards.start)
        relays = (one for one in sorted(self._up) if node_of(one) != node and common in self._ranges[one])
        return [(node_of(one), worker_number_of_lane(one)) for one in relays]

    async def ask(self, node: int, worker: int, type_: Type, body: bytes, deadline_ms: int) -> bytes:
        """Sends a request to a worker of another node and returns its reply. Raises ReplyError."""
        member = lane_number(node, worker)
        if self._transport is None or member not in self._up:
            raise resp.ReplyError(unreachable_error(node))
        done: asyncio.Future[Answer | AnyStatus] = self._loop.create_future()

        def on_call_finished(end: Answer | AnyStatus) -> None:
            if not done.done():
                done.set_result(end)

        taken = self._transport.call(
            *self._lanes[member], Kind.QUERY, Message(type_, body), deadline_ms, on_call_finished
        )
        end = taken if isinstance(taken, Full) else await done
        if not isinstance(end, Answer):
            raise resp.ReplyError(f"TRYAGAIN node {node} did not answer: try again in a moment")
        return end.body

    # ---- orderly shutdown: a lane that closes under forwarded writes leaves their outcome unknown ----

    async def announce_leaving(self, deadline_ms: int) -> None:
        """Asks the members to forward nothing more, and waits until each has all its replies or fails to answer."""
        calls = [self.ask(node_of(one), worker_number_of_lane(one), Type.LEAVING, b"", deadline_ms) for one in self._up]
        await asyncio.gather(*calls, return_exceptions=True)

    def on_member_leaving(self, arrival: ReceivedMessage, reply: Callable[[bytes], None]) -> None:
        member = self._numbers.get((arrival.peer, arrival.lane))

        def reply_when_answered() -> None:
            if member is not None and self._engine.awaits_remote(member):
                self._loop.call_later(LEAVING_LOOK_S, reply_when_answered)
            else:
                reply(b"")

        if member is not None:
            self._engine.set_remote_leaving(member)
            self._log.on_member_leaving(member)
        reply_when_answered()

    # ---- incoming frames ----

    def on_frame(self, arrival: ReceivedMessage) -> bool:
        """Accepts a frame from a group member. Returns False if its type is not handled here."""
        kind = REMOTE_KINDS.get(arrival.type)
        if kind and not self._changed:
            self._receive_forwarded(kind, arrival)
        elif kind or arrival.type in MEMBER_TYPES:
            self._enqueue_received_frame(arrival.peer, arrival.lane, arrival)
        else:
            return False
        return True

    def on_peer(self, event: PeerUp | PeerDown) -> None:
        self._changed = True
        self._enqueue_received_frame(event.peer, event.lane, event)

    def on_worker_reaped(self, arrival: ReceivedMessage) -> bytes:
        """Handles a control process's notice that a worker of its node has exited. The nonce keeps a copy of that node
        from ending the leases of the original."""
        worker = _decode_reaped(arrival.body)
        assert self._transport is not None, "the request came by it"
        if arrival.lane == CONTROL and self._transport.close_exited(arrival.peer, *msgspec.structs.astuple(worker)):
            self._enqueue_received_frame(arrival.peer, worker.lane, worker)
        return b""

    def _enqueue_received_frame(self, peer: NodeId, lane: Process, what: PeerEvent) -> None:
        member = self._numbers.get((peer, lane))
        if member is None:
            return  # a process of the cluster that shares no group with this one
        if not self._inbox:
            self._defer(self._process_inbox)
        self._inbox.append((member, what))

    def _process_inbox(self) -> None:
        inbox, self._inbox = self._inbox, []
        self._changed = False
        for member, what in inbox:
            if member not in self._lanes:
                continue  # its node has left, or has another number of workers by now
            if isinstance(what, PeerUp):
                self._up.add(member)
                self._repeat_announcements(member)
                self._splits_seen = 0
                self._silent_us.pop(member, None)
                self._log.lane_up(member, what.generation)
                if self._transport is not None:
                    self._turns.set_member_lane(member, self._transport.line(what.peer, what.lane))
                self._engine.remote_range(member, self._ranges[member])
                self._engine.remote_up(member, True)
                self._announce_document_versions(member)
            elif isinstance(what, PeerDown):
                self._on_lane_down(member)
            elif isinstance(what, ReapedWorker):
                self._log.peer_reaped(member, what.generation)
                self._schedule_tick()
            else:
                if what.session != self._rejected.get(member):
                    self._dispatch_frame(member, what)
                continue
            self._explain(self._leaderless_reason())
        self._finish_message_batch()

    def _note_session(self, member: NodeNumber, session: int) -> None:
        """A member forgets our announcements when its lane goes down, and lists its leaders when the lane is up again.
        If one session has replaced another, that list is the only sign of it on this side."""
        if self._sessions.get(member) != session:
            self._sessions[member] = session
            self._repeat_announcements(member)
            self._announce_document_versions(member)

    def _repeat_announcements(self, member: NodeNumber) -> None:
        self._told.pop(member, None)
        self._told_all = {}

    def _announce_document_versions(self, member: NodeNumber) -> None:
        """Sends the versions of the shared documents. Every node does so, because a node that was offline may have no
        lane to any replica of group 0."""
        if self.documents is not None and self._cluster.is_large and not worker_number_of_lane(member):
            self._send(member, Kind.CONTROL, Type.DOCUMENTS, _encode(self.documents.versions))

    def unreachable_nodes(self, longer_than_us: int) -> frozenset[int]:
        """Returns the numbers of the nodes with a worker that has been unreachable for longer than the given time."""
        since_us = self._now_us() - longer_than_us
        return frozenset(node_of(member) for member, at_us in self._silent_us.items() if at_us < since_us)

    def _on_lane_down(self, member: NodeNumber) -> None:
        self._up.discard(member)
        if member in self._lanes:
            self._silent_us[member] = self._now_us()
        self._unsent = deque(row for row in self._unsent if row[0] != member)
        self._turns.set_member_lane(member, None)
        self._log.lane_down(member)
        self.carrier.peer_down(member)
        if self.comparison is not None:
            self.comparison.on_report(member, {})
        if self.documents is not None and not worker_number_of_lane(member):
            self.documents.record_versions(node_of(member), ())
        self._engine.remote_up(member, False)
        self._schedule_engine_turn()  # clients whose commands were lost are answered

    def _leaderless_reason(self) -> str:
        """Why a group of this worker has no leader. The engine has one text for all of them, so it names the
        unreachable voters of every group that lacks a majority."""
        silent = {node_of(member) for member in self._lanes if member not in self._up}
        stopped = [voters for voters in self._voters() if 2 * len(voters - silent) <= len(voters)] if silent else []
        if not stopped:
            return "its group has no leader yet, an election is due; try again soon"
        count, names = max(map(len, stopped)), levels.format_nodes(sorted(silent & set[int]().union(*stopped)))
        return f"its group needs {count // 2 + 1} of {count} nodes, and {names} cannot be reached"

    def _voters(self) -> Iterator[set[int]]:
        """The voters of each group of this worker; its planned holders if it has no replica here."""
        for group, (first, _) in enumerate(self._cluster.ranges()):
            if first not in self._vshards:
                continue
            if group in self._log.groups and self._log.has_member_replica(GroupId(group)):
                yield {node_of(member.node) for member in self._log.raft(GroupId(group)).configs[-1][1].voters}
            else:
                yield set(placement.planned_replica_nodes(self._cluster, group))

    def _dispatch_frame(self, member: NodeNumber, arrival: ReceivedMessage) -> None:
        try:
            if arrival.type == Type.BUNDLE:
                self._log.take(member, arrival.body)
            elif arrival.type == Type.RAFT:
                self._deliver_raft_messages(member, arrival)
            elif arrival.type == Type.LEADERS:
                self._note_session(member, arrival.session)
                self._log.on_leader_report(member, _decode_by_group(arrival.body))
            elif arrival.type == Type.DAMAGED:
                self._log.replicas.on_damage_report(member, _decode_by_group(arrival.body))
            elif arrival.type == Type.HASH_REPORT and self.comparison is not None:
                self.comparison.on_report(member, decode_report(arrival.body))
            elif arrival.type == Type.SPLITS:
                self._log.on_reported_splits(
                    [row for row in splits.decode(arrival.body) if row[1] in self._vshards[1:]]
                )
            elif arrival.type == Type.NOTIFY:
                self._notifications.merge_keyspace_events(*_decode_wanted(arrival.body))
            elif arrival.type == Type.MAXMEMORY:
                self._notifications.merge_memory_settings(_decode_memory(arrival.body))
            elif arrival.type == Type.DOCUMENTS:
                if self.documents is not None:
                    self.documents.record_versions(node_of(member), _decode_versions(arrival.body))
            elif kind := REMOTE_KINDS.get(arrival.type):
                self._receive_forwarded(kind, arrival)
            else:
                messages = _decode(arrival.body)
                for message in messages:
                    self.carrier.on_receiver_reply(member, message)
                self._log.step_bulk(member, messages)
        except (BadBytes, msgspec.DecodeError) as error:
            log.warning("could not decode a peer's message", member=member, why=error)

    def _deliver_raft_messages(self, member: NodeNumber, arrival: ReceivedMessage) -> None:
        """Passes Raft messages to the log. Only these name their sender, and a forged sender ends the session."""
        messages = wire.decode_messages(arrival.body)
        claimed = {node_of(message.sender) for message in messages} - {node_of(member)}
        if not claimed:
            self._log.step(member, messages)
            return
        assert self._transport is not None, "the frame came by it"
        log.warning("a peer claims to be another node; its session ends", node=node_of(member), claimed=min(claimed))
        self._rejected[member] = arrival.session
        self._transport.reject(arrival, f"node {min(claimed)}")

    def _finish_message_batch(self) -> None:
        """Processes the effects of the messages that the log has received, including snapshot work."""
        self._turns.on_members()
        if self._splits_seen != len(self._splits):
            self._splits_seen, self._eager_until_us = len(self._splits), self._now_us() + EAGER_US
        if self._splits and self._now_us() < self._eager_until_us:
            self.announce_state()
        if not self._working:
            self._advance_snapshot_transfers()
        self._turns.enable_fast_path()

    def _advance_snapshot_transfers(self) -> None:
        """Does one slice of snapshot work, then yields to the event loop."""
        again_s = self._log.do_snapshots()
        self._working = again_s is not None
        if again_s is not None:
            self._turns.on_members()
            self._loop.call_later(again_s, self._advance_snapshot_transfers)

    def announce_state(self) -> None:
        """Announces to the other members which groups are led here, and which keyspace events are enabled. A member
        without a replica must know a group's leader to forward commands, and a key's leader publishes its events to
        subscribers on all nodes. Replicas of group 0 also announce the versions of the shared documents."""
        news: dict[Type, object] = {Type.SPLITS: known} if (known := self._committed_splits()) else {}
        news |= {Type.LEADERS: self._log.led_replicated_groups(), Type.NOTIFY: self._notifications.wanted}
        news[Type.DAMAGED] = self._log.replicas.damage_report()
        if self.comparison is not None:
            news[Type.HASH_REPORT] = self.comparison.report
        if any(self._notifications.memory[::2]):
            news[Type.MAXMEMORY] = self._notifications.memory
        if (
            self.documents is not None
            and self._cluster.is_large
            and self._log.has_member_replica(GroupId(placement.SEQUENCER))
        ):
            news[Type.DOCUMENTS] = self.documents.versions
        if news == self._told_all:
            return
        self._told_all = news
        for member in self._up:
            told = self._told.setdefault(member, {})
            for kind, what in news.items():
                if told.get(kind) == what or (kind is Type.DOCUMENTS and worker_number_of_lane(member)):
                    continue
                body = self.comparison.report_for(member) if kind is Type.HASH_REPORT and self.comparison else what
                if self._send(member, Kind.CONTROL, kind, _encode(body)):
                    told[kind] = what
                else:
                    self._told_all = {}

    def _committed_splits(self) -> list[tuple[int, int]]:
        """Returns the splits that are known to be committed. This worker may start with a child group before its split
        is committed; a nonzero term in that group proves the commit."""
        child = self._first_child
        proven = [(child, self._vshards.start)] if child and self._log.raft(GroupId(child)).term else []
        if (sizes := (len(self._splits), len(proven))) != self._committed[0]:  # splits are only ever added
            self._committed = sizes, sorted([*self._splits.items(), *proven])
        return self._committed[1]

    # ---- time ----

    def _tick(self) -> None:
        self._log.tick()
        self.carrier.tick()
        if self.comparison is not None:
            self.comparison.tick(self._now_us())
        self._finish_message_batch()
        self.announce_state()
        self._send_queued()
        if self._cluster.is_large:
            self.witnesses.tick(self._up)
        self._schedule_tick()

    def _schedule_tick(self) -> None:
        due_us = self._log.next_deadline_us()
        wait_us = TICK_US_MAX if due_us is None else min(TICK_US_MAX, max(TICK_US_MIN, due_us - self._now_us()))
        if self._next_tick is not None:
            self._next_tick.cancel()
        self._next_tick = self._loop.call_later(wait_us / 1e6, self._tick)
