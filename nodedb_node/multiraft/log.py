"""The worker's log: runs its Raft groups on the write-ahead log, driven by the event loop. Does I/O.

propose(records) gives each batch of writes (one log entry) its term and index, and writes the records of one loop
iteration in one append, or a few. reap() returns what is committed. Payloads stay in the C engine: Raft sees only an
entry's size and the position of its record in the engine's array. start.py opens the log. Its parts are appends.py,
compaction.py, replicas.py, and alone.py for groups without other members.

A group is "shared" if it has members on other nodes. Then, after every event (a frame, a tick, a finished append), the
worker calls commits() until it returns nothing, and then send(). The engine applies committed entries from its
in-memory copy of the newest entries (the "tail", csrc/groups/log/log_tail.h), or else from the log files. An entry
counts as applied only once the engine has it; reads depend on that.
"""

import errno
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from nodedb_node import log
from nodedb_node._native import ffi
from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.membership.cluster import Cluster
from nodedb_node.membership.placement import SEQUENCER
from nodedb_node.multiraft import wal_records
from nodedb_node.multiraft.alone import SingleMemberGroups
from nodedb_node.multiraft.appends import AppendQueue
from nodedb_node.multiraft.bundle import MessageBundler
from nodedb_node.multiraft.children import ChildGroups
from nodedb_node.multiraft.commits import CommitQueue
from nodedb_node.multiraft.compaction import LogCompactor
from nodedb_node.multiraft.exchange import MemberConnections, RaftOutbox
from nodedb_node.multiraft.figures import LogMetrics
from nodedb_node.multiraft.messages import LaneMessage
from nodedb_node.multiraft.older import Apply, DiskEntryReader
from nodedb_node.multiraft.parts import END_WAIT_MS, LogComponents, append_and_wait
from nodedb_node.multiraft.replica import HANDS_OVER, TAKES_MESSAGES, Event
from nodedb_node.multiraft.replicas import LogAccess, Replicas
from nodedb_node.multiraft.rows import RecordArray, prepend_records, raft_output_to_log_records, select_records
from nodedb_node.multiraft.snapshot import messages as snapshot
from nodedb_node.multiraft.snapshot.executor import SnapshotExecutor
from nodedb_node.multiraft.splits import Pairs
from nodedb_node.native import wal
from nodedb_node.native.engine import TEXT_CLUSTERDOWN, TEXT_DEPOSED, TEXT_HALTED, TEXT_OVERLOAD
from nodedb_node.native.wake import NativeEventLoop, UnhandledMessage
from nodedb_node.native.wal import Record
from nodedb_node.native.walio import IoStats, WalWriter
from nodedb_node.raft.core import Raft
from nodedb_node.raft.messages import (
    LEADER,
    NOBODY,
    Busy,
    ConfigChange,
    Halted,
    LogIndex,
    NotLeader,
    QuarantineChanged,
    Refusal,
    Removed,
    RoleChanged,
    Transferring,
)
from nodedb_node.rpc.messages import Type

SLOW_APPEND_US = 1_000_000
STORE_POLL_US = 10_000  # how often postponed entries check whether the store is ready for them
CATCH_UP_US = 5_000  # time budget of one commits() call for applying committed entries from the log files


class RaftLog:
    """Owns the log directory, its I/O, the WAL index and the groups. Use it only on the event loop's thread: watch
    `fd`, and call reap() when it is readable."""

    def __init__(self, parts: LogComponents, apply: Apply, now_us: Callable[[], int], replayed: int) -> None:
        """Use start.open_log to create one. apply(records, n) applies committed entries not in the engine's memory."""
        self.fd = parts.io.fd
        self.replayed = replayed  # number of entries applied at start-up
        self._source, self._io, self._wal_index, self._segments = (
            parts.source,
            parts.io,
            parts.wal_index,
            parts.segments,
        )
        self._multi, self._groups = parts.multi, parts.groups
        self.clock = parts.multi.clock  # cluster time, which takes the members' clocks into account
        self.reaches, self.declines = parts.multi.is_member_connected, parts.multi.is_declining
        self.is_flapping, self.on_member_leaving = parts.multi.is_flapping, parts.multi.flapping.on_leaving
        self.leading_terms, self.silent_lanes = parts.multi.leading_terms, parts.multi.silent_lanes
        self._apply, self._now_us = apply, now_us
        self._commits = CommitQueue(parts.multi)
        # For each single-member group: [first, last] index of the uncommitted entries whose payloads are in the C
        # engine's memory.
        self._own: dict[int, list[int]] = {}
        self._appends, self._alone = AppendQueue(parts), SingleMemberGroups(parts.multi)
        self.halted: dict[GroupId, str] = {}  # groups stopped on this worker, with the reason; the others keep running
        self._halts: list[GroupId] = []  # halted groups that take_halted has not returned yet
        self._compaction = LogCompactor(parts, self._alone, self.halted, now_us)
        self._slow_told = self._leaving = False
        self.filling = False  # search indexes or SQL tables are being built, so this process asks not to lead
        self.cold = False  # its indexes or tables cannot answer, so this process hands over what it leads
        self.slow = False  # the node is much slower than its peers, so this process hands over what it leads
        # Another worker of the node is away. A coordinator needs all to reach its participants, so group 0 moves.
        self.lacks_worker = False
        self._snapshot_disk = disk = parts.snapshots
        self._executor = None if disk is None else SnapshotExecutor(disk, parts.multi.transfers)
        self._older = DiskEntryReader(
            parts.source, parts.wal_index, parts.machine, parts.multi, self._commits, apply, self.stop, now_us
        )
        self._exchange = RaftOutbox(
            parts.multi, parts.machine, self._older.read_for_sending, self._older.is_backlog_full
        )
        self._bundles = (
            None
            if parts.machine is None
            else MessageBundler(parts.multi, parts.machine.handle, self._exchange.copy_entries)
        )
        self._members: MemberConnections | None = None
        self.replicas = self._create_replicas(parts)
        self.children = (
            None
            if parts.machine is None or parts.splits is None
            else ChildGroups(parts, self.replicas, self._exchange, now_us)
        )
        self._metrics = LogMetrics(parts.multi, parts.groups, self._exchange.service, self.replicas)
        # The C event loop's driver for the log, used while Python has handed the log over (`lent`).
        self.wake = self._create_c_driver(parts)
        self.lent = False

    def _create_replicas(self, parts: LogComponents) -> Replicas:
        def process_output() -> None:
            self._process_raft_output(self._now_us(), None)

        queues = self._appends, self._commits, self._compaction, self._exchange, self._older, self._executor
        return Replicas(parts, LogAccess(*queues, process_output, self._now_us))

    def _create_c_driver(self, parts: LogComponents) -> NativeEventLoop | None:
        if parts.machine is None or not isinstance(parts.io, WalWriter):
            return None
        handles = parts.machine.handle, parts.multi.fast_path.handle, parts.io.handle, parts.wal_index.handle
        return NativeEventLoop(*handles, self._appends.last)

    def elect_self_where_sole_voter(self) -> None:
        """Elects this worker in each group where it is the only voter. Returns once the new terms are on disk."""
        now_us = self._now_us()
        if self._executor is not None:
            self._executor.restore(now_us)
        self._multi.tick(now_us)
        self._process_raft_output(now_us, None)
        self._submit_waiting_records()
        self._wait_for_appends()

    # ---- letting the C event loop run the log, and taking it back ----

    @property
    def busy(self) -> bool:
        """Whether a log append is in flight."""
        return self.wake.busy() if self.lent and self.wake is not None else self._appends.busy

    def lend(self) -> None:
        """Hands the log over to the C event loop (csrc/turn/wake.h), which then appends and commits without Python.
        Does nothing while Python has pending work. Every method that changes the log first reclaims it with
        take_log_from_fast_path."""
        waits = self._compaction.pending or self._halts or self._older
        if self.lent or self.wake is None or waits or not (self._appends.can_lend and self._commits.is_idle):
            return
        alone = self._members is None
        if not (self._is_steady_alone() if alone else self._is_steady_shared(self.wake)):
            return
        state = self.wake.state
        self._appends.copy_state_to_c(state)
        state.terms, state.ends = self._alone.terms if alone else ffi.NULL, self._alone.ends
        state.proposed = self._alone.proposed.n if self._alone.proposed else 0
        self.wake.lend_log()
        self.lent = True

    def _is_steady_alone(self) -> bool:
        """Whether every group has the local replica as its leader and only member, and the only writes in flight are
        entries that the C engine proposed."""
        appends = self._appends
        settled = appends.is_durable and not appends.pending and appends.busy == (self._alone.proposed is not None)
        return settled and len(self._alone.groups) == len(self._groups) and not (self.halted or self._own)

    def _is_steady_shared(self, wake: NativeEventLoop) -> bool:
        shared = len(self._exchange.shared) == len(self._groups) and wake.has_lanes_to(self._multi.connected)
        return shared and self._alone.proposed is None and self._multi.is_idle and self._exchange.is_idle

    def take_log_from_fast_path(self) -> None:
        """Makes Python run the log again, copying from C the write sequence numbers and the unfinished records."""
        if not self.lent or self.wake is None:
            return
        self.wake.reclaim_log()
        self.lent, state = False, self.wake.state
        self._appends.busy = bool(state.busy)
        self._appends.track_segment_change()
        if state.terms:
            self._alone.proposed = RecordArray(self.wake.records, state.proposed, None) if state.proposed else None
            if self._alone.proposed and not self._appends.busy:  # they exceed one append, so Python must write them
                self._appends.add(self._alone.proposed)
                self._submit_waiting_records()
            return
        self._appends.copy_state_from_c(state)
        self._multi.sync_write_numbers(self._appends.turn, self._appends.durable)

    def handle_fast_path_leftovers(self, left: Sequence[UnhandledMessage]) -> None:
        """Handles what the C code left to Python: received messages that the fast path refused, and messages it could
        not send."""
        assert self._bundles is not None and self._members is not None
        self.take_log_from_fast_path()
        for row in left:
            if row.type is not Type.BUNDLE:
                self._members.mail_left(row)
            elif row.came:
                self.step(row.member, self._bundles.decode_unhandled(row.member, row.body, row.numbers))
            elif row.alone:
                self._bundles.send_from_log_files(row.member, row.body, self._members.send_bundle)
            else:
                self._members.send_bundle(row.member, row.kind, row.body)

    # ---- proposing and committing ----

    def propose(self, records: Any, n: int, reserve: bool) -> bool:
        """Gives each record its term and index and writes them all. Returns False, having done nothing, if disk space
        is below the configured minimum and `reserve` is not set.

        The record array and its payloads must not change until reap has returned the last of them. A record that its
        group refuses gets index 0, and the id of the error text as its term (csrc/groups/seal.h).
        """
        self.take_log_from_fast_path()
        assert not self.busy and n > 0, "one append at a time"
        if not reserve and self._io.nospace():
            return False
        if self._can_bypass_raft(records, n):
            self._appends.add(self._alone.propose(records, n))
        else:
            self._propose(records, n)
        self._submit_waiting_records()
        return True

    @property
    def alone(self) -> bool:
        """Whether every running group has the local replica as its leader and only member, and the engine has been told
        of all halted groups. The next proposal is then one append, which is committed as soon as it is durable."""
        return not self._halts and len(self._alone.groups) + len(self.halted) == len(self._groups)

    def _propose(self, records: Any, n: int) -> None:
        now_us, own = self._now_us(), self._own
        self._exchange.keep()  # earlier entries must reach the engine's in-memory log before the new ones
        left: Sequence[int] = range(n)
        if self._exchange.shared:
            left, self._appends.turn = self._multi.propose_fast(records, n)
            if len(left) < n:
                taken = sorted({*range(n)} - {*left}) if left else ()
                self._appends.add(select_records(records, taken) if left else RecordArray(records, n, None))
            if not left:
                return
        self._alone.sync_raft_state()
        self._process_raft_output(now_us, None)
        answers = self._multi.propose(now_us, [(records[i].group, records[i].len, i) for i in left])
        for i, answer in zip(left, answers, strict=True):
            record = records[i]
            if not isinstance(answer, tuple):
                record.index, record.term = 0, self._refusal_error_text_id(record.group, answer)
                continue
            record.index, record.term = answer
            if record.group not in self._exchange.shared:
                own.setdefault(record.group, [answer[0], 0])[1] = answer[0]
        self._process_raft_output(now_us, RecordArray(records, n, None))

    def _can_bypass_raft(self, records: Any, n: int) -> bool:
        """Whether the records may bypass Raft: every running group has the local replica as its leader and only member,
        and no record belongs to a halted group."""
        halted = self.halted
        if len(self._alone.groups) + len(halted) != len(self._groups):
            return False
        return not halted or not any(records[i].group in halted for i in range(n))

    def _refusal_error_text_id(self, group: int, refusal: Refusal) -> int:
        """Returns the id of the engine's error text for a refused proposal."""
        if group in self.halted:
            return TEXT_HALTED
        if isinstance(refusal, Transferring | NotLeader):
            return TEXT_DEPOSED
        return TEXT_OVERLOAD if isinstance(refusal, Busy) else TEXT_CLUSTERDOWN

    def take_halted(self) -> list[tuple[GroupId, str]]:
        """Returns (group, reason) for the groups halted since the last call. They commit nothing more."""
        halts, self._halts = self._halts, []
        return [(group, self.halted[group]) for group in halts]

    def reap(self) -> tuple[Any, int]:
        """Returns (nd_commit array, length) of the newly committed entries, valid until the next call.

        The caller must apply them and call applied() before any other method. Length 0 with no append in flight means
        that the finished append committed nothing (it may have held only votes, say). OSError means that the disk
        failed: nothing more may be acknowledged, and the process must exit.
        """
        self.take_log_from_fast_path()
        if not self._io.reap():
            return None, 0
        own = self._on_append_durable()
        return self._take_commits() if own is None else self._commits.take_for_engine(own.array, own.n)

    def commits(self) -> tuple[Any, int]:
        """Writes waiting records if no append is in flight, and returns committed entries as reap does. Call it until
        it returns none, then call send."""
        self.take_log_from_fast_path()
        if not self._exchange.shared:
            return None, 0
        now_us = self._now_us()
        self._exchange.keep()
        while not self.busy and (self._appends.pending or not self._appends.is_durable):
            self._submit_waiting_records()
            self._process_raft_output(now_us, None)
        until_us = self._now_us() + CATCH_UP_US
        while self._older.can_apply:
            self._older.apply_next_entries(lambda: self._now_us() >= until_us)
            if self._now_us() >= until_us:
                break
        self._start_split_groups()
        return self._take_commits()

    def applied(self) -> None:
        """Notes that the engine has applied the entries that reap or commits last returned."""
        self._commits.mark_applied()
        self._older.collect_postponed()
        self._start_split_groups()

    def _take_commits(self) -> tuple[Any, int]:
        self._exchange.keep()
        return self._commits.take_for_engine()

    # ---- splits ----

    @property
    def groups(self) -> Sequence[GroupId]:
        """The worker's groups. Splits add to this list."""
        return self._groups

    @property
    def locally_placed_groups(self) -> list[GroupId]:
        """Returns the worker's groups that may have a replica on this node. In a large cluster, few do."""
        return sorted(set(self._groups) - self._exchange.service.absent)

    def split(self, child: int, first: int) -> bool:
        """Asks the engine to propose splitting off group `child` at vShard `first`. Returns False if the parent group
        is not led here or cannot split now. Call it when no append is in flight."""
        self.take_log_from_fast_path()
        self._alone.sync_raft_state()
        return self.children is not None and self.children.propose_split(child, first)

    def on_reported_splits(self, told: Pairs) -> None:
        self.take_log_from_fast_path()
        if self.children is not None:
            self.children.on_reported_splits(told)

    def _start_split_groups(self) -> None:
        """Starts the child groups of the splits that the engine has applied."""
        while self.children is not None and (split := self.children.engine.next()):
            self.take_log_from_fast_path()
            self._alone.sync_raft_state()
            self.children.start_child_group(split)
            for member, message in self.replicas.take_deferred(split.child):
                self.step(member, [message])
            self._process_raft_output(self._now_us(), None)
            # Commands for a single-member group cannot wait for a leader, so finish the new group's election now.
            while split.child not in self._exchange.shared and (self.busy or self._appends.pending):
                self._wait_for_appends()
                self._submit_waiting_records()

    # ---- members on other nodes ----

    def connect(self, members: MemberConnections) -> None:
        """Supplies the connections to the other members."""
        self.take_log_from_fast_path()
        self._members = members
        self._exchange.connect(members)

    @property
    def shared(self) -> bool:
        """Whether some group has members on other nodes. If so, call commits and send after every event."""
        return bool(self._exchange.shared)

    @property
    def behind(self) -> bool:
        """Whether committed entries are waiting, and can be applied now. If so, call commits again soon."""
        return self._older.can_apply

    def send(self) -> None:
        """Sends the groups' outgoing messages. Call it after the engine has been told the result of its proposals."""
        self.take_log_from_fast_path()
        if self._exchange.shared:
            now_us = self._now_us()
            self._exchange.send(now_us)
            if self._bundles is not None and self._members is not None:
                self._bundles.send(now_us, self._members.send_bundle)

    def send_heartbeats(self) -> None:
        """Sends heartbeats, so that followers start no election while this worker's event loop is blocked. It touches
        neither the log nor the engine, so it may be called from within either."""
        for member, beat in self._multi.heartbeats_while_busy(self._now_us()).items():
            self._exchange.send_heartbeat(member, beat)

    def step(self, member: NodeNumber, messages: Sequence[LaneMessage]) -> None:
        """Processes a frame of Raft messages received from the member."""
        self.take_log_from_fast_path()
        messages = [message for message in messages if self.replicas.accepts(member, message)]
        now_us = self._now_us()
        self._multi.step(now_us, member, messages)
        self._exchange.service.refresh_leases_on_ack(messages)
        self._process_raft_output(now_us, None)

    def take(self, member: NodeNumber, body: bytes) -> None:
        """Processes a bundle (the Raft messages of many groups, csrc/groups/raft_bundle.h) from the member. Raises
        BadBytes if it is invalid."""
        self.take_log_from_fast_path()
        assert self._bundles is not None
        self._exchange.keep()
        records, count, turn, messages = self._bundles.receive(self._now_us(), member, body)
        if turn:
            self._appends.turn = turn
        if count:
            self._appends.add(RecordArray(records, count, body))
        if messages:
            self.step(member, messages)

    def step_bulk(self, member: NodeNumber, messages: Sequence[snapshot.Message]) -> None:
        self.take_log_from_fast_path()
        now_us = self._now_us()
        messages = [message for message in messages if self.replicas.state(message.group) in TAKES_MESSAGES]
        self._multi.step_bulk(now_us, member, messages)
        self._process_raft_output(now_us, None)

    def change(self, group: GroupId, change: ConfigChange) -> Refusal | None:
        """Begins a membership change in a group led here. Returns None on success. Call it when no append is in flight,
        and call commits afterwards."""
        self.take_log_from_fast_path()
        assert not self.busy and self._alone.proposed is None
        if self.children is not None and self.children.engine.is_splitting(group):
            return Busy("the group is splitting")
        now_us = self._now_us()
        self._alone.sync_raft_state()
        self._process_raft_output(now_us, None)
        answer = self._multi.propose_config(now_us, group, change)
        self._process_raft_output(now_us, None)
        return None if isinstance(answer, tuple) else answer

    def led_replicated_groups(self) -> tuple[tuple[GroupId, int], ...]:
        """Returns (group, term) for the groups led here that have other members."""
        rafts = [(g, self._multi.peek(g)) for g in sorted(self._exchange.shared - self._exchange.service.absent)]
        return tuple((group, raft.term) for group, raft in rafts if raft.role is LEADER)

    def on_leader_report(self, member: NodeNumber, led: Sequence[tuple[GroupId, int]]) -> None:
        """Notes the groups that a member leads, which matters for groups that have no replica here."""
        for group, term in led:
            self._exchange.service.on_leader_report(group, term, member)

    def has_member_replica(self, group: GroupId) -> bool:
        """Whether the local replica is in the group's Raft configuration and has not been removed."""
        raft = self._multi.peek(group)
        return raft.node in raft.members and not raft.removed

    @property
    def replicating_groups(self) -> list[GroupId]:
        """The groups whose local replica is a member and knows a leader, and therefore receives their writes."""
        return [
            group
            for group in self.locally_placed_groups
            if self.has_member_replica(group) and self._multi.peek(group).leader != NOBODY
        ]

    @property
    def leaderless(self) -> bool:
        """Whether some group that has a replica here, and is not halted, does not know its leader."""
        held = [group for group in self._groups if group not in self.halted and self.has_member_replica(group)]
        return any(self._multi.peek(group).leader == NOBODY for group in held)

    def transfer(self, group: GroupId, to: NodeNumber) -> Refusal | None:
        """Begins to transfer the group's leadership. Returns None if the transfer has begun."""
        self.take_log_from_fast_path()
        answer = self._multi.transfer(self._now_us(), group, to)
        self._exchange.service.mark_all_stale()
        self._process_raft_output(self._now_us(), None)
        return answer

    def pace_snapshots(self, rate_bytes_per_s: int) -> int:
        """Limits the total rate of outgoing snapshots. Returns how many transfers are sending chunks."""
        return self._multi.transfers.set_rate_limit(rate_bytes_per_s)

    def snapshot_progress(self, group: GroupId, member: NodeNumber) -> tuple[int, int]:
        """Returns (bytes that the member has received, total bytes) of its snapshot; zeros if none is being sent."""
        return self._multi.transfers.progress(group, self._multi.names.lane(group, member))

    def follow(self, cluster: Cluster) -> None:
        """Updates which remote worker has each group."""
        if moved := self._multi.names.follow(cluster):
            self.take_log_from_fast_path()
            self._multi.lanes_moved(self._now_us(), moved)
            self._exchange.service.mark_all_stale()
            self._process_raft_output(self._now_us(), None)

    def transfer_all_leaderships(self) -> None:
        """Starts transferring this process's leaderships to other nodes, because it will exit soon."""
        self._leaving = True
        self.tick()

    def raft(self, group: GroupId) -> Raft:
        """Returns the group's up-to-date Raft state, for reading only."""
        return self._multi.raft(group)

    def lane_up(self, member: NodeNumber, generation: int) -> None:
        self.take_log_from_fast_path()
        self._multi.lane_up(self._now_us(), member, generation)
        self._process_raft_output(self._now_us(), None)

    def lane_down(self, member: NodeNumber) -> None:
        self.take_log_from_fast_path()
        self.replicas.on_damage_report(member, ())
        self._multi.lane_down(self._now_us(), member)
        self._process_raft_output(self._now_us(), None)

    def peer_reaped(self, member: NodeNumber, generation: int) -> None:
        self.take_log_from_fast_path()
        self._multi.peer_reaped(self._now_us(), member, generation)
        self._process_raft_output(self._now_us(), None)

    def next_deadline_us(self) -> int | None:
        """Returns when tick must next be called, or None. It is always None if no group has members on other nodes."""
        due_us = self._multi.next_deadline_us() if self._exchange.shared else None
        if self._older and (due_us is None or due_us > self._now_us() + STORE_POLL_US):
            return self._now_us() + STORE_POLL_US
        return due_us

    def stop(self, group: GroupId, index: LogIndex) -> None:
        """Handles a committed entry that cannot be applied, because of damaged rows or because it is too new."""
        self.take_log_from_fast_path()
        self.replicas.on_engine_stopped(group, index)

    def halt_stopped_groups(self, stopped_at: Callable[[int], int]) -> None:
        """Halts each group for which stopped_at(group) returns the index of an entry that cannot be applied."""
        self._older.collect_postponed()
        for group in self._groups:
            if group not in self.halted and (index := stopped_at(group)):
                self.stop(group, index)
        self._start_split_groups()

    def tick(self) -> None:
        """Handles Raft's deadlines, compacts an idle log and warns of a slow disk. Call it a few times a second."""
        self.take_log_from_fast_path()
        now_us, inflight_us = self._now_us(), self._io.inflight_us()
        self._multi.disk_age(now_us, inflight_us)
        self.replicas.examine_unsettled()
        if self._alone.proposed is None:
            self._alone.sync_raft_state()
            self._multi.tick(now_us)
            gives = self.shared and (self._leaving or self.slow or self.cold or self.nospace() or self.clock.is_wrong)
            # A new leader serves no client until it has applied everything, so refuse to lead while behind.
            is_damaged = bool(self.replicas.in_states(*HANDS_OVER))
            self._multi.declines = gives or self._older.is_behind or self.filling or is_damaged or self.lacks_worker
            if gives or self.lacks_worker:
                self._multi.hand_over(now_us, only=None if gives else SEQUENCER)
            self._exchange.service.mark_all_stale()
            self._process_raft_output(now_us, None)
            if not self.busy:
                self._advance_replicas()
        self._compaction.repeat_if_disk_full()
        if not self.busy:
            self._submit_waiting_records()
        if inflight_us > SLOW_APPEND_US and not self._slow_told:
            log.warning("append to the log is slow", ms=inflight_us // 1000, path=self._source.path)
        self._slow_told = inflight_us > SLOW_APPEND_US
        for peer, wait_us in self._multi.flapping.take_new_waits().items():
            line = "a node has failed again, so it will wait before it leads"
            log.warning(line, node=self._multi.names.node(peer), wait_ms=wait_us // 1000)

    def _advance_replicas(self) -> None:
        for member, message in self.replicas.take_deferred():
            self.step(member, [message])
        if self.children is not None:
            self.children.route_reported_splits()
        self.replicas.advance()

    def do_snapshots(self) -> float | None:
        """Does a bounded amount of snapshot I/O. Returns the seconds until the next call is due, or None if idle."""
        self.take_log_from_fast_path()
        if self._executor is None:
            return None
        self._process_raft_output(self._now_us(), None)
        if not self._commits.is_idle and not self._executor.idle:
            return 0.0  # the engine applies them first, since an install would move it past them
        again_s = self._executor.run_slice(self._now_us, self._io.inflight_us)
        self._process_raft_output(self._now_us(), None)
        return again_s

    def _process_raft_output(self, now_us: int, own: RecordArray | None) -> None:
        """Processes all pending output of MultiRaft. `own` holds the records that the engine has just proposed."""
        number = self._appends.turn
        while (turn := self._multi.take_turn(now_us)) is not None:
            self._appends.turn = turn.number
            self._exchange.queue_output(turn)
            if turn.work:
                self.replicas.enqueue(turn.work)
            if turn.records:
                self._appends.add(raft_output_to_log_records(turn, own))
            for group, first, last in turn.committed:
                self._on_committed(group, first, last)
            for group, event in turn.events:
                self._handle_raft_event(group, event)
        if number != self._appends.turn:
            self._alone.refresh(self._groups, self._exchange.shared)

    def _on_committed(self, group: int, first: int, last: int) -> None:
        """Handles the newly committed entries first..last. Those in the engine's memory are queued for it; the others
        are applied from the log."""
        if self.replicas.state(group) not in TAKES_MESSAGES:
            return  # its tombstone is written, and its log is gone
        if group in self._exchange.shared:
            self._exchange.keep()
            self._older.queue_committed(group, first, last)
            return
        own = self._own.get(group)
        if own is None or own[0] > last:
            self._apply_from_log(group, first, last)
            self._multi.applied(GroupId(group), last)
            return
        if first < own[0]:
            self._apply_from_log(group, first, own[0] - 1)
        assert last <= own[1], "what the engine has no batch for stands behind its batches"
        self._commits.enqueue(group, own[0], last)
        if last == own[1]:
            del self._own[group]
        else:
            own[0] = last + 1

    def _apply_from_log(self, group: int, first: int, last: int) -> None:
        """Applies entries that Raft itself created, such as a new leader's no-op. They hold no client commands."""
        rows = [self._wal_index.entry(group, index) for index in range(first, last + 1)]
        assert all(row.kind != wal.DATA for row in rows), "a command without a batch"
        records = [Record(wal.ENTRY, group, row.term, first + i, b"", row.kind) for i, row in enumerate(rows)]
        array, keep = wal.to_c_record_array(records)
        self._apply(array, len(records))
        del keep

    def _handle_raft_event(self, group: int, event: Any) -> None:
        if isinstance(event, Halted):
            log.error("group halted", group=group, why=event.why, state=event.dump)
            self._halt(GroupId(group), event.why)
        elif isinstance(event, QuarantineChanged) and group in self._exchange.shared:
            if event.on:
                log.warning("group in quarantine", group=group, why=event.why)
            else:  # every new replica starts in quarantine, so this is part of an ordinary join
                log.info("replica caught up", group=group, why=event.why)
                self.replicas[GroupId(group)].whole_at = self._multi.raft(GroupId(group)).log.last_index
        elif isinstance(event, QuarantineChanged) and event.on:
            self._halt(GroupId(group), f"{event.why}; there is no other replica to refill it")
        elif isinstance(event, Removed):
            self.replicas.handle(GroupId(group), Event.REMOVE)
        elif isinstance(event, RoleChanged):
            log.debug("group", group=group, role=event.role.name.lower(), term=event.term, leader=event.leader)

    def _halt(self, group: GroupId, why: str) -> None:
        self.halted.setdefault(group, why)
        self._halts.append(group)

    # ---- appends and compaction ----

    def compact(self, applied: Mapping[int, int]) -> None:
        """Requests compaction of each group's log up to applied[group], which a synced checkpoint now covers."""
        self.take_log_from_fast_path()
        self.replicas.wants_checkpoint = False
        self._compaction.request(applied)

    def _submit_waiting_records(self) -> None:
        """Submits the waiting records, together with those that compaction needs rewritten."""
        assert not self.busy
        rows = self._appends.take_next_batch()
        if extra := self._compaction.records_to_rewrite(self._appends.segment):
            rows = prepend_records(rows, extra)
        if rows is None:  # nothing to write and nothing in flight, so all queued Raft output counts as durable
            self._on_persisted(self._now_us())
        else:
            self._appends.submit(rows)

    def _on_persisted(self, now_us: int) -> None:
        if self._appends.durable < self._appends.flying:
            self._appends.durable = self._appends.flying
            self._multi.persisted(now_us, self._appends.durable)
            self._exchange.release_durable_messages(self._appends.durable)

    def _on_append_durable(self) -> RecordArray | None:
        """Notes that the append in flight is durable. Returns its records if they bypassed Raft because no group had
        other members; these are now committed."""
        self._appends.busy = False
        now_us = self._now_us()
        self._multi.disk_age(now_us, 0)  # ends a stall before the next proposals, which it would refuse
        if self._appends.rest:
            self._submit_waiting_records()
            return None
        own, self._alone.proposed = self._alone.proposed, None
        self._on_persisted(now_us)
        self._compaction.finish()
        if own is None:
            self._process_raft_output(now_us, None)
        return own

    # ---- metrics and shutdown ----

    def last(self, group: int) -> tuple[int, int]:
        """Returns (index, term) of the group's newest entry."""
        indexed = self._wal_index.group(group)
        return indexed.last, indexed.last_term

    def guaranteed_follower_copies(self) -> int:
        """Returns how many followers are sure to have each committed entry: the minimum over all groups."""
        return self._multi.guaranteed_follower_copies()

    def raft_state_for_checkpoint(self, group: int, applied: int) -> bytes:
        """Returns the Raft state that a checkpoint at `applied` must store with the group's rows, encoded."""
        return wal_records.encode_checkpoint_state(
            wal_records.raft_state_for_checkpoint(self._wal_index.group(group), applied)
        )

    def may_checkpoint(self) -> bool:
        """Whether a checkpoint may begin: the log must have durably recorded every installed snapshot and every group
        created by a split, or the checkpoint would be ahead of the log."""
        self._start_split_groups()  # the C event loop may have just applied a split
        return self._exchange.reset_turn <= self._appends.durable

    def wants_checkpoint(self) -> bool:
        """Whether a checkpoint is needed: a new replica or a split waits for one, or a member needs a snapshot and the
        last checkpoint is too old for that, as the log entries right after it are gone."""
        waits = self.replicas.wants_checkpoint or (self.children is not None and not self.children.settled)
        return waits or (self._executor is not None and self._executor.wants_checkpoint())

    def inflight_us(self) -> int:
        return self._io.inflight_us()

    def nospace(self) -> bool:
        return self._io.nospace()

    def spare_bytes(self) -> int:
        """Returns the free disk space above the configured minimum, as of the last disk-full check (nospace)."""
        return self._io.spare_bytes()

    def closed_bytes(self) -> int:
        """Returns the total size of all log segments ever closed, including those found at start-up or deleted."""
        return self._segments.bytes_ever

    def stats(self) -> IoStats:
        return self._io.stats()

    def copy_metrics(self, metrics: Any, damaged: Mapping[GroupId, str] | None = None) -> None:
        """Copies the log's metrics into an nd_metrics. damaged: groups that refuse clients although Raft still runs
        them, with the reason."""
        self.take_log_from_fast_path()
        if self._alone.proposed is None:
            self._alone.sync_raft_state()
        metrics.replicas_discarded = self.replicas.discarded
        self._metrics.publish(metrics, self._io.stats(), self._segments.bytes, {**(damaged or {}), **self.halted})

    def close(self, mark: bool) -> None:
        """Closes the log. With `mark`, finishes the append in flight and writes a clean-shutdown record; without that
        record the next start runs recovery."""
        self.take_log_from_fast_path()
        try:
            if mark:
                self._write_shutdown_record()
        finally:
            if self.wake is not None:
                self.wake.close()
            if self._executor is not None:
                self._executor.close()
            self._io.close()
            self._wal_index.close()
            self._source.close()

    def _wait_for_appends(self) -> None:
        """Blocks until no append is in flight."""
        while self.busy:
            if not self._io.wait(END_WAIT_MS):
                raise OSError(errno.ETIMEDOUT, "the last append did not end", self._source.path)
            self._on_append_durable()

    def _write_shutdown_record(self) -> None:
        self._wait_for_appends()
        array, keep = wal.to_c_record_array([Record(wal.MARK)])
        append_and_wait(self._io, array, 1, self._source.path)
        del keep
