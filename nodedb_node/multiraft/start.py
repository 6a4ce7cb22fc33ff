"""Opens a worker's log directory: recovers it, writes new groups' first records and starts the first term. Does I/O.

Invariant: before this process sends anything, all data that might be only in the page cache is on disk, and every
group's hard state is written. A sole voter campaigns immediately, in the first append; its durable entries are
committed, so they are applied before that. A damaged log aborts the start, and the caller may replace it. A group
that cannot continue, because of an unreadable entry or a recorded data loss, is halted, and the other groups start.
"""

import errno
import os
import random
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

from msgspec import Struct

from nodedb_node import log
from nodedb_node._native import ffi
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.multiraft import splits, wal_records
from nodedb_node.multiraft.core import MultiConfig, MultiRaft
from nodedb_node.multiraft.exchange import StateMachine
from nodedb_node.multiraft.history import begin_history
from nodedb_node.multiraft.log import RaftLog
from nodedb_node.multiraft.names import MemberMap
from nodedb_node.multiraft.older import Apply
from nodedb_node.multiraft.parts import LogComponents, append_and_wait
from nodedb_node.multiraft.replica import State
from nodedb_node.multiraft.snapshot.work import SnapshotDisk
from nodedb_node.multiraft.splits import SplitTable
from nodedb_node.native import wal
from nodedb_node.native.splits import SplitEngine, group_created_by_entry
from nodedb_node.native.store import GroupHeader
from nodedb_node.native.wal import Record, WalIndex
from nodedb_node.native.walio import IoConfig, WalDisk
from nodedb_node.raft import configuration as configurations
from nodedb_node.raft.configuration import initial_configuration
from nodedb_node.raft.messages import GroupConfig, ReplicaId, Restored
from nodedb_node.storage import recovery
from nodedb_node.storage.directory import SegmentFiles
from nodedb_node.storage.recovery import LogDamaged, LogTooNew, RecoveredLog
from nodedb_node.storage.segments import SegmentUsage

MIB = 1024 * 1024
FIRST_SEGMENT_BYTES = 2 * MIB  # small, because start-up waits while it is filled with zeros
BUFFER_BYTES = 2 * MIB  # registered with the kernel, so pinned in memory; larger appends take a buffer of their own
SPARES_MAX = 2
FOUNDER = NodeNumber(1)  # the member number of a node without a cluster
EVERYTHING = 1 << 63
# long, as heartbeats are most of an idle node's work; two intervals must fit into the timeout for a silent peer
# (MultiConfig.silence_us).
HEARTBEAT_US = 200_000
GROUP_WINDOW_BYTES_MIN, GROUP_WINDOW_BYTES_MAX = MIB // 4, 16 * MIB

Checkpoint = Callable[[Mapping[int, GroupHeader]], None]
"""Moves some groups to new positions in the engine, and durably stores all rows with those headers."""


class LogConfig(NamedTuple):
    """The I/O settings of one worker's log, and the worker's identity."""

    backend: str = "auto"
    direct: bool = True
    segment_bytes: int = 64 * MIB
    first_segment_bytes: int = FIRST_SEGMENT_BYTES
    floor_bytes: int = 128 * MIB
    node: NodeNumber = FOUNDER
    members: tuple[NodeNumber, ...] = (FOUNDER,)  # initial members of unknown groups; empty: learn them from peers
    # Whether a group missing from the log is new. If False, its data counts as lost, and the replica may not vote until
    # a leader has restored it.
    may_found: bool = True
    generation: int = 1  # this process's generation, which rises with each restart
    forsakes_others: bool = False  # treat locally durable entries as committed, even if there are other voters
    expects_other_voters: bool = False  # a checkpoint that names only this voter may predate the cluster's growth
    # When the previous process is known to have exited (0 = now). Voting is suspended from then until the leader leases
    # that it supported have expired.
    began_us: int = 0
    names: MemberMap | None = None  # maps Raft members to worker processes; None: this replica is `node` in every group
    window_bytes: int = 64 * MIB  # what all groups together may send to one member before it acknowledges any
    flapping_wait_us: int = 0  # see MultiConfig
    on_read: recovery.Progress = recovery.ignore_progress  # recovery first reads and checks all segments
    on_replayed: recovery.Progress = recovery.ignore_progress

    def member(self, group: int) -> NodeNumber:
        """Returns this process's member number in the group."""
        return self.node if self.names is None else self.names.own_member(group)


class CheckpointedGroup(Struct, frozen=True):
    """A group's state in the last checkpoint: the last applied entry's index and term, and the encoded Raft state."""

    index: int = 0
    term: int = 0
    carried: bytes = b""


def open_log(
    source: SegmentFiles,
    config: LogConfig,
    held: Mapping[int, CheckpointedGroup],
    apply: Apply,
    now_us: Callable[[], int],
    sync_us: Any = None,
    snapshots: SnapshotDisk | None = None,
    machine: StateMachine | None = None,
    table: SplitTable | None = None,
    checkpoint: Checkpoint | None = None,
) -> RaftLog:
    """Recovers and opens the log of the groups in `held`, and leads those that have no other members.

    Such a group's entries after held[group].index are passed to apply(records, n) immediately; other groups' entries
    once they are committed. All data that might be only in the page cache is on disk when this returns. Raises
    StartError if the log is damaged or too new.
    """
    try:
        recovered = recovery.recover(source, config.on_read)
        try:
            opened = _build_raft_log(
                recovered, config, held, apply, now_us, sync_us, snapshots, machine, table, checkpoint
            )
        except BaseException:
            recovered.close()
            raise
        source.release()
    except BaseException:
        source.close()
        raise
    # Drop old segments that the checkpoint already covers.
    gone = opened.replicas.in_states(State.ABSENT)
    opened.compact({group: row.index for group, row in held.items() if group not in gone})
    return opened


def _build_raft_log(
    recovered: RecoveredLog,
    config: LogConfig,
    held: Mapping[int, CheckpointedGroup],
    apply: Apply,
    now_us: Callable[[], int],
    sync_us: Any,
    snapshots: SnapshotDisk | None,
    machine: StateMachine | None,
    table: SplitTable | None,
    checkpoint: Checkpoint | None,
) -> RaftLog:
    """Builds the RaftLog from a recovered directory. The log takes ownership of the WAL index."""
    gone = {group for group in held if recovered.wal_index.group(group).removed}
    held = {group: row for group, row in held.items() if group not in gone}
    for group, row in held.items():
        _check_log_matches_checkpoint(recovered, group, row)
    recovered.drop_unused()
    segments, last = _closed_segments(recovered)
    again = recovered.last_append_records()
    io = _open_for_writing(recovered, config, again, sync_us)
    try:
        wal_index = recovered.wal_index
        _finish_interrupted_snapshot_installs(wal_index, io, held, recovered.source.path)
        halts: dict[int, int] = {}
        promised = {group for group in held if wal_index.group(group).known}
        _write_initial_records(wal_index, io, held, config, recovered.source.path)
        alone = {group: row for group, row in held.items() if _is_sole_voter(wal_index, group, config)}
        if (machine is None or config.members == (config.node,)) and len(alone) < len(held):
            group = min(held.keys() - alone.keys())
            raise LogTooNew(recovered.source.path, f"group {group} has other voters than this node")
        born = _groups_split_since_checkpoint(wal_index, held) if table is not None else {}
        after = dict.fromkeys([*held, *gone, *born], EVERYTHING)
        after |= {group: row.index for group, row in alone.items()}
        recovery.replay(recovered, after, _wrap_apply_to_record_halts(apply, halts), config.on_replayed)
        if table is not None and machine is not None:
            children = _SplitRecovery(
                recovered, io, config, SplitEngine(machine.handle), table, _wrap_apply_to_record_halts(apply, halts)
            )
            children.start_child_groups(held, alone, born)
            promised |= born.keys()
        replayed = sum(_count_data_entries(wal_index, group, row.index) for group, row in alone.items())
        if machine is not None and checkpoint is not None and not config.forsakes_others:
            moved = _begin_histories_at_reach(wal_index, alone, machine, halts, checkpoint)
            _finish_interrupted_snapshot_installs(wal_index, io, moved, recovered.source.path)
        restored = _restore_sole_voters(wal_index, alone, config, halts)
        for group in held.keys() - alone.keys():
            replica = ReplicaId(wal_index.group(group).replica or 0)
            restored[GroupId(group)] = (
                replica,
                wal_records.restore_raft_state(group, wal_index, held[group].index, group in promised),
            )
        for group in gone:
            restored[GroupId(group)] = ReplicaId(wal_index.group(group).replica or 0), Restored()
        settings = _multiraft_config(config, len(restored))
        multi = MultiRaft(settings, restored, random.Random(), config.began_us or now_us(), config.names)
        left = [GroupId(group) for group in sorted(gone)]
        groups = [*map(GroupId, held), *left]
        parts = LogComponents(
            recovered.source, io, wal_index, segments, multi, groups, last, snapshots, machine, left, table
        )
        opened = RaftLog(parts, apply, now_us, replayed)
        opened.elect_self_where_sole_voter()
        return opened
    except BaseException:
        io.close()
        raise


def _closed_segments(recovered: RecoveredLog) -> tuple[SegmentUsage, dict[int, int]]:
    """Returns the segments' usage, and the highest index that they hold of each group."""
    segments, last = SegmentUsage(), dict[int, int]()
    for known in recovered.segments:
        segments.close_segment(known.header.number, known.last, known.header.bytes)
        last |= {group: max(index, last.get(group, 0)) for group, index in known.last.items()}
    return segments, last


def _begin_histories_at_reach(
    wal_index: WalIndex, alone: Iterable[int], machine: StateMachine, halts: Mapping[int, int], checkpoint: Checkpoint
) -> dict[int, CheckpointedGroup]:
    """Stores and returns new headers for the sole voters whose log ends below their reach: nobody has the rest."""
    headers = {}
    for group in alone:
        indexed, reach = wal_index.group(group), machine.reach(group)
        if indexed.last < reach and not wal_records.sole_voter_halt_reason(group, wal_index, halts.get(group, 0)):
            state = wal_records.raft_state_for_checkpoint(indexed, indexed.last)
            headers[group], warning = begin_history(group, (indexed.last, indexed.last_term), reach, state)
            log.warning(f"{warning}; see docs/runbook.md, A group mixes two moments")
    if headers:
        checkpoint(headers)
    return {group: CheckpointedGroup(*header) for group, header in headers.items()}


def _groups_split_since_checkpoint(wal_index: WalIndex, held: Mapping[int, CheckpointedGroup]) -> dict[int, int]:
    """Returns the groups that a split created after the last checkpoint, each with the log index of its split."""
    found = ((group, wal_index.group(group)) for group in range(wal.GROUPS_MAX) if group not in held)
    return {group: row.compact_index for group, row in found if row.known and not row.removed and row.compact_index}


class _SplitRecovery(NamedTuple):
    """Starts the groups (children) that splits created after the last checkpoint. A child's rows result from the parent
    group's log, so the parent is applied up to the split before any entry of the child."""

    recovered: RecoveredLog
    io: WalDisk
    config: LogConfig
    engine: SplitEngine
    table: SplitTable
    apply: Callable[[Any, int], None]

    def start_child_groups(
        self, held: dict[int, CheckpointedGroup], alone: dict[int, CheckpointedGroup], born: Mapping[int, int]
    ) -> None:
        """Adds the groups that splits created since the last checkpoint (`born`) to `held` (all groups) and `alone`
        (those with a sole voter). Advances a parent group's position in `held` if some of its entries were applied."""
        self._start_applied_splits(held, alone)
        for child, index in sorted(born.items(), key=lambda row: row[1]):
            if child not in held:
                self._apply_parent(held, child, index)
                self._start_applied_splits(held, alone)
            if child not in held:
                what = f"group {child} began at entry {index} of another group, and that entry cannot be applied"
                raise LogDamaged(self.recovered.source.path, 0, what)

    def _apply_parent(self, held: dict[int, CheckpointedGroup], child: int, index: int) -> None:
        """Applies the parent group's entries up to the split that created group `child`. That `child` has log records
        proves that the split is committed, even before a leader says so."""
        wal_index, part = self.recovered.wal_index, self.recovered.source.part
        for group, row in held.items():
            if not row.index < index <= wal_index.group(group).last or wal_index.entry(group, index).kind != wal.DATA:
                continue
            array, _, _payloads = wal_index.read(group, index, index, part)
            if group_created_by_entry(bytes(ffi.buffer(array[0].data, array[0].len))) != child:
                continue
            first = row.index + 1
            while first <= index:
                array, n, _payloads = wal_index.read(group, first, index, part)
                self.apply(array, n)
                first += n
            held[group] = CheckpointedGroup(index, wal_index.entry(group, index).term)
            return

    def _start_applied_splits(self, held: dict[int, CheckpointedGroup], alone: dict[int, CheckpointedGroup]) -> None:
        wal_index = self.recovered.wal_index
        while split := self.engine.next():
            child, parent = split.child, wal_index.group(split.parent)
            self.table.own[child] = split.first
            if not wal_index.group(child).known:
                if split.parent not in alone and not splits.is_member(split, parent, self.config.member(child)):
                    self.engine.reset_applied(child)
                    continue
                records, _ = splits.inherited_child_state(split, parent, parent.quarantined)
                _append_to_wal(self.io, records, self.recovered.source.path)
                _add_records_to_wal_index(wal_index, self.io, records)
            held[child] = CheckpointedGroup(split.at, split.term)
            if _is_sole_voter(wal_index, child, self.config):
                alone[child] = held[child]
                self._replay(child, split.at)

    def _replay(self, child: int, index: int) -> None:
        wal_index = self.recovered.wal_index
        while index < wal_index.group(child).last:
            array, n, _payloads = wal_index.read(
                child, index + 1, wal_index.group(child).last, self.recovered.source.part
            )
            self.apply(array, n)
            index += n


def _check_log_matches_checkpoint(recovered: RecoveredLog, group: int, held: CheckpointedGroup) -> None:
    """Raises LogDamaged if the group's log is inconsistent with the checkpoint."""
    indexed, index, path = recovered.wal_index.group(group), held.index, recovered.source.path
    installed = bool(wal_records.missing_install_records(group, recovered.wal_index, index, held.term, held.carried))
    if not installed and recovered.sequence and (indexed.last < index or indexed.compact_index > index):
        end = max(indexed.last, indexed.compact_index)
        raise LogDamaged(path, 0, f"group {group} ends at entry {end}, the checkpoint holds {index}: files are missing")
    if indexed.last >= indexed.first > index + 1:
        raise LogDamaged(path, 0, f"group {group} lacks entries {index + 1} to {indexed.first - 1}: files are missing")
    if indexed.known and (indexed.hard_state is None or not indexed.configs):
        raise LogDamaged(path, 0, f"group {group} has entries and no hard state: files are missing")


def _open_for_writing(recovered: RecoveredLog, config: LogConfig, again: list[Record], sync_us: Any) -> WalDisk:
    """Opens the log for writing, in a new segment. again: the records of the previous process's last append, which are
    rewritten there if they might be only in the page cache."""
    source, end, segments = recovered.source, recovered.end, recovered.segments
    io_config = IoConfig(
        dir=source.path,
        backend=config.backend,
        direct=config.direct,
        log_id=recovered.log_id or int.from_bytes(os.urandom(8), "little"),
        oldest_segment=segments[0].header.number if segments else 1,
        next_segment=segments[-1].header.number + 1 if segments else 1,
        next_sequence=recovered.sequence + (0 if again else 1),
        prev_crc=0 if end is None else end.prev_crc if again else end.crc,
        flags_first=wal.FLAG_AGAIN if again else 0,
        sector_bytes=source.sector_bytes,
        first_segment_bytes=min(config.first_segment_bytes, config.segment_bytes),
        segment_bytes=config.segment_bytes,
        buffer_bytes=BUFFER_BYTES,
        free_floor_bytes=config.floor_bytes,
        spares_max=SPARES_MAX,
    )
    io = source.open_io(io_config, sync_us)
    try:
        if again:
            _append_to_wal(io, again, source.path)
    except BaseException:
        io.close()
        raise
    return io


def _append_to_wal(io: WalDisk, records: list[Record], path: str) -> None:
    array, keep = wal.to_c_record_array(records)
    try:
        append_and_wait(io, array, len(records), path)
    except OSError as error:
        if error.errno == errno.ENOSPC:
            raise StartError(ExitCode.TEMPORARY, f"{path}: {error.strerror}; free some") from None
        raise
    del keep


def _add_records_to_wal_index(wal_index: WalIndex, io: WalDisk, records: list[Record]) -> None:
    """Adds the records of the append just written to the WAL index."""
    if not records:
        return
    array, keep = wal.to_c_record_array(records)
    wal_index.write(array, len(records), io.segment(), io.append_off(), wal.to_c_array_by_group())
    del keep


def _finish_interrupted_snapshot_installs(
    wal_index: WalIndex, io: WalDisk, held: Mapping[int, CheckpointedGroup], path: str
) -> None:
    """Completes snapshot installs that a crash interrupted after the store had the snapshot: writes the missing records
    that make the group's log restart at the snapshot's index."""
    records: list[Record] = []
    for group, row in held.items():
        records += wal_records.missing_install_records(group, wal_index, row.index, row.term, row.carried)
    if records:
        _append_to_wal(io, records, path)
        _add_records_to_wal_index(wal_index, io, records)


def _write_initial_records(
    wal_index: WalIndex, io: WalDisk, held: Mapping[int, CheckpointedGroup], config: LogConfig, path: str
) -> None:
    """Writes the first records of groups not in the log, from the checkpoint or the initial member list."""
    records: list[Record] = []
    for group, row in held.items():
        if not wal_index.group(group).known:
            carried = wal_records.decode_checkpoint_state(row.carried, initial_configuration(list(config.members)))
            records += wal_records.new_replica_records(group, carried, row.index, row.term)
            newest = configurations.decode(carried.configuration)
            if not config.may_found and (newest is None or not wal_records.is_sole_voter(newest, config.member(group))):
                records.append(Record(wal.QUARANTINE, group, data=b"\x01"))
            elif config.expects_other_voters:  # it would elect itself beside the real leader
                raise LogDamaged(path, 0, f"group {group} has no log that names its other voters: files are missing")
    if records:
        _append_to_wal(io, records, path)
        _add_records_to_wal_index(wal_index, io, records)


def _wrap_apply_to_record_halts(apply: Apply, halts: dict[int, int]) -> Callable[[Any, int], None]:
    """Wraps `apply` so that it records in `halts` each group with an entry that cannot be applied, and its index."""

    def apply_and_record_halts(records: Any, n: int) -> None:
        halts.update(apply(records, n) or {})

    return apply_and_record_halts


def _is_sole_voter(wal_index: WalIndex, group: int, config: LogConfig) -> bool:
    """Whether this replica is the sole voter, so that its whole log is committed. Also true if this version cannot read
    the configuration, which halts the group."""
    newest = configurations.decode(wal_index.group(group).configs[-1].data)
    return config.forsakes_others or newest is None or wal_records.is_sole_voter(newest, config.member(group))


def _restore_sole_voters(
    wal_index: WalIndex, held: Mapping[int, CheckpointedGroup], config: LogConfig, halts: Mapping[int, int]
) -> dict[GroupId, tuple[ReplicaId, Restored]]:
    """Returns the initial Raft state of the groups where this replica is the sole voter, whose logs have been fully
    applied. A group that cannot continue is halted without affecting the others."""
    found = {}
    for group, row in held.items():
        why, replica = (
            wal_records.sole_voter_halt_reason(group, wal_index, halts.get(group, 0)),
            ReplicaId(wal_index.group(group).replica or 0),
        )
        if why:
            replayed = halts[group] - 1 if group in halts else wal_index.group(group).last
            found[GroupId(group)] = (
                replica,
                wal_records.restore_halted_voter(group, wal_index, max(row.index, replayed), why),
            )
            continue
        found[GroupId(group)] = (replica, wal_records.restore_sole_voter(group, wal_index, config.member(group)))
    return found


def _count_data_entries(wal_index: WalIndex, group: int, after: int) -> int:
    """Counts the entries after index `after` that hold commands."""
    row = wal_index.group(group)
    kinds = [kind for _, kind, _ in wal_index.entry_rows(group, max(row.first, after + 1), row.last)]
    return kinds.count(wal.DATA)


def _multiraft_config(config: LogConfig, groups: int) -> MultiConfig:
    window = min(max(config.window_bytes // max(1, groups), GROUP_WINDOW_BYTES_MIN), GROUP_WINDOW_BYTES_MAX)
    group = GroupConfig(
        group=GroupId(0),
        node=config.node,
        heartbeat_us=HEARTBEAT_US,
        batch_bytes_max=min(window, MIB),
        inflight_bytes_max=window,
    )
    return MultiConfig(group, config.generation, flapping_wait_us=config.flapping_wait_us)
