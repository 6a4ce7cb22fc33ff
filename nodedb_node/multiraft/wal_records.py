"""Converts Raft's records to log records, and a group's WAL index to Raft's initial state. Pure.

Invariant: writing and restoring lose nothing that Raft promised: term and vote, entries and where they end, the
configuration in force at the compaction point (the "mark") and those of later entries, quarantine, replica ids and
tombstones. The records that compaction rewrites are made from the WAL index, never copied from a file, and imply no
truncation.
"""

from collections.abc import Iterator

import msgspec

from nodedb_node.ids import NodeNumber
from nodedb_node.native import wal
from nodedb_node.native.wal import GroupIndex, WalIndex
from nodedb_node.raft import configuration as configurations
from nodedb_node.raft.messages import (
    CONFIG,
    DATA,
    NOBODY,
    NOOP,
    Append,
    Configuration,
    Entry,
    HardState,
    QuarantineMark,
    ReplicaId,
    Reset,
    Restored,
    Truncate,
)
from nodedb_node.raft.messages import Record as RaftRecord

KIND_TO_WAL = {NOOP: wal.NOOP, DATA: wal.DATA, CONFIG: wal.MEMBERS}
QUARANTINED = "it may have lost what it acknowledged, and no other replica can refill it: restore it from a backup"
KIND_OF_WAL = {kind: name for name, kind in KIND_TO_WAL.items()}


class CheckpointState(msgspec.Struct, frozen=True, array_like=True):
    """The Raft state that a checkpoint stores with a group's rows: enough to continue elsewhere with an empty log."""

    replica: int = 0
    term: int = 0
    vote: int = 0
    vote_replica: int = 0
    config_index: int = 0
    configuration: bytes = b""
    installed: bool = False  # the rows came from a snapshot; after a crash, the log may lack the record of its install


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(CheckpointState).decode


def encode_checkpoint_state(carried: CheckpointState) -> bytes:
    return _encode(carried)


def decode_checkpoint_state(data: bytes, founders: Configuration) -> CheckpointState:
    """Decodes the Raft state stored in a checkpoint. If there is none yet, returns a state with the initial members."""
    return _decode(data) if data else CheckpointState(configuration=configurations.encode(founders))


def raft_state_for_checkpoint(indexed: GroupIndex, applied: int) -> CheckpointState:
    """Returns the Raft state to store in a checkpoint at index `applied`, with the configuration at that entry."""
    if indexed.removed or not indexed.known:
        return CheckpointState(indexed.replica or 0, configuration=configurations.encode(Configuration()))
    term, vote, vote_replica = indexed.hard_state or (0, 0, 0)
    base = next(row for row in reversed(indexed.configs) if row.index <= applied)
    return CheckpointState(indexed.replica or 0, term, vote, vote_replica, base.index, base.data)


class UnreadableConfiguration(Exception):
    """A configuration that this version cannot read."""


# ---- Raft → log ----


def to_wal_records(group: int, record: RaftRecord) -> list[wal.Record]:
    """Converts one Raft record to log records. For occasional writes, not for the hot path."""
    if isinstance(record, HardState):
        return [_hard_state_record(group, record.term, record.vote, record.vote_replica)]
    if isinstance(record, Truncate):
        return [wal.Record(wal.TRUNCATE, group, 0, record.last + 1)]
    if isinstance(record, Append):
        return list(_entry_records(group, record))
    if isinstance(record, QuarantineMark):
        return [wal.Record(wal.QUARANTINE, group, data=bytes((record.on,)))]
    assert isinstance(record, Reset)
    cut = [] if record.keep else [wal.Record(wal.TRUNCATE, group, 0, 1)]
    config = wal.Record(wal.CONFIG, group, record.term, record.config_index, record.configuration)
    # Write the configuration before the compaction record: on replay, that record keeps the newest configuration up to
    # its index, and drops earlier ones.
    return [*cut, config, wal.Record(wal.COMPACT, group, record.term, record.index)]


def _hard_state_record(group: int, term: int, vote: int, vote_replica: int) -> wal.Record:
    data = vote.to_bytes(8, "little") + vote_replica.to_bytes(8, "little")
    return wal.Record(wal.HARD_STATE, group, term, 0, data)


def _entry_records(group: int, record: Append) -> Iterator[wal.Record]:
    return (entry_record(group, index, row) for index, row in enumerate(record.entries, record.first))


def entry_record(group: int, index: int, row: Entry) -> wal.Record:
    return wal.Record(wal.ENTRY, group, row.term, index, row.data, KIND_TO_WAL[row.kind])


def new_replica_records(group: int, carried: CheckpointState, applied: int, applied_term: int) -> list[wal.Record]:
    """Returns a replica's first log records: its id, its configuration, where its log begins, its term and vote."""
    mark = [wal.Record(wal.COMPACT, group, applied_term, applied)] if applied else []
    return [
        wal.Record(wal.REPLICA, group, 0, carried.replica, b"\x01"),
        wal.Record(wal.CONFIG, group, 0, carried.config_index, carried.configuration),
        *mark,
        _hard_state_record(group, max(carried.term, applied_term), carried.vote, carried.vote_replica),
    ]


def replacement_replica_state(
    group: int, replica: ReplicaId, applied: int, applied_term: int, base: tuple[int, Configuration]
) -> tuple[list[wal.Record], Restored]:
    """Returns the first records and the Raft state of a replica that replaces an earlier one in this process.

    Everything that the old replica applied is committed and checkpointed, so the new one continues from there. It
    starts in quarantine (it may not vote or lead), as this process may have forgotten that it had the same replica
    before. base: the configuration in force at `applied`.
    """
    index, configuration = base
    carried = CheckpointState(replica, config_index=index, configuration=configurations.encode(configuration))
    records = [
        *new_replica_records(group, carried, applied, applied_term),
        wal.Record(wal.QUARANTINE, group, data=b"\x01"),
    ]
    start = Restored(
        term=applied_term,
        mark_index=applied,
        mark_term=applied_term,
        config_index=index,
        configuration=configuration,
        applied=applied,
        quarantined=True,
    )
    return records, start


def missing_install_records(
    group: int, log: WalIndex, applied: int, applied_term: int, carried: bytes
) -> list[wal.Record]:
    """Returns the records that make the log restart at index `applied`, which are missing if the process died just
    after installing a snapshot. Returns none if the log agrees with the store. The snapshot holds committed entries, so
    the existing log is kept only if it has the snapshot's last entry, with the same term."""
    if not carried or not (row := _decode(carried)).installed:
        return []
    indexed = log.group(group)
    if not indexed.known or applied <= indexed.compact_index:
        return []
    keep = indexed.first <= applied <= indexed.last and log.entry(group, applied).term == applied_term
    if keep:
        return []  # the log has the entries, so the snapshot is like an ordinary checkpoint
    records = to_wal_records(group, Reset(applied, applied_term, False, row.config_index, row.configuration))
    if indexed.hard_state and indexed.hard_state[0] < applied_term:
        records.append(_hard_state_record(group, applied_term, NOBODY, 0))
    return records


def replica_tombstone_record(group: int, replica: ReplicaId) -> wal.Record:
    """Returns the record of a replica's removal. Only a replica with a higher id may follow it."""
    return wal.Record(wal.REPLICA, group, 0, replica, b"\x00")


def compaction_records(group: int, log: WalIndex, mark: tuple[int, int]) -> list[wal.Record]:
    """Returns the records that rewrite a group's Raft state, so that it survives compaction up to mark = (index, term).

    A compaction point that is not in the log is ignored. It comes from a snapshot install in the same append, which
    truncates the log itself, and the entries below it may belong to a different history.
    """
    indexed = log.group(group)
    if not indexed.known and not indexed.removed:
        return []  # a group created by a split, which has not started here
    if indexed.removed:
        return [replica_tombstone_record(group, ReplicaId(indexed.replica or 0)).rewritten()]
    rows = [wal.Record(wal.REPLICA, group, 0, indexed.replica or 0, b"\x01")]
    index, term = indexed.compact_index, indexed.compact_term
    if max(indexed.first, index + 1) <= mark[0] <= indexed.last and log.entry(group, mark[0]).term == mark[1]:
        index, term = mark
    base = [row for row in indexed.configs if row.index <= index][-1:]
    rows += [wal.Record(wal.CONFIG, group, row.term, row.index, row.data) for row in base]
    if index:
        rows.append(wal.Record(wal.COMPACT, group, term, index))
    if indexed.hard_state:
        rows.append(_hard_state_record(group, *indexed.hard_state))
    if indexed.quarantined:
        rows.append(wal.Record(wal.QUARANTINE, group, data=b"\x01"))
    return [row.rewritten() for row in rows]


# ---- log → Raft ----


def restore_raft_state(group: int, log: WalIndex, applied: int, promised: bool) -> Restored:
    """Returns Raft's initial state. `applied` is the index that is durable in the store, and must be within the log.
    Raises UnreadableConfiguration if the log holds a configuration that this version cannot read."""
    indexed = log.group(group)
    term, vote, vote_replica = indexed.hard_state or (0, NOBODY, 0)
    base = indexed.configs[0]
    data = {row.index: row.data for row in indexed.configs}
    rows = log.entry_rows(group, indexed.first, indexed.last)
    entries = [
        Entry(entry_term, KIND_OF_WAL[kind], size, data.get(index) if kind == wal.MEMBERS else None)
        for index, (entry_term, kind, size) in enumerate(rows, indexed.first)
    ]
    return Restored(
        term=term,
        vote=NodeNumber(vote),
        vote_replica=ReplicaId(vote_replica),
        mark_index=indexed.first - 1,
        mark_term=indexed.compact_term,
        config_index=base.index,
        configuration=decode_configuration(group, base.data),
        entries=entries,
        applied=applied,
        promised=promised,
        quarantined=indexed.quarantined,
    )


def restore_sole_voter(group: int, log: WalIndex, node: NodeNumber) -> Restored:
    """Returns the state of a sole voter that has applied its whole log. All durable entries are committed, so Raft
    starts after them. They stay in the log until a checkpoint covers them; a member added later gets a snapshot."""
    indexed = log.group(group)
    term, vote, vote_replica = indexed.hard_state or (0, NOBODY, 0)
    newest = indexed.configs[-1]
    return Restored(
        term=term,
        vote=NodeNumber(vote),
        vote_replica=ReplicaId(vote_replica),
        mark_index=indexed.last,
        mark_term=indexed.last_term,
        config_index=newest.index,
        configuration=decode_configuration(group, newest.data),
        applied=indexed.last,
        promised=True,
        # A former leader that the last membership change removed may still hold a lease, which relies on this replica
        # not voting. So delay the election at start-up, unless this replica has been leader since that change.
        owing=newest.index > 0 and not (vote == node and indexed.last_term == term > newest.term),
    )


def restore_halted_voter(group: int, log: WalIndex, applied: int, why: str) -> Restored:
    """Returns the state of a sole voter that starts halted, as of the last entry that it could apply."""
    indexed = log.group(group)
    term, vote, vote_replica = indexed.hard_state or (0, NOBODY, 0)
    at = min(max(applied, indexed.first - 1), indexed.last)
    return Restored(
        term=term,
        vote=NodeNumber(vote),
        vote_replica=ReplicaId(vote_replica),
        mark_index=at,
        mark_term=log.entry(group, at).term if at >= indexed.first else indexed.compact_term,
        applied=at,
        promised=True,
        fault=why,
    )


def sole_voter_halt_reason(group: int, log: WalIndex, stopped_at: int) -> str:
    """Returns why a sole voter cannot continue, or "" if it can. stopped_at: the entry that could not be applied, or
    0."""
    indexed = log.group(group)
    kinds = enumerate((kind for _, kind, _ in log.entry_rows(group, indexed.first, indexed.last)), indexed.first)
    unknown = next((index for index, kind in kinds if kind not in KIND_OF_WAL), 0)
    if unknown:
        return f"entry {unknown} of its log is of a kind unknown to this version: start the version that wrote it"
    if stopped_at:
        return f"entry {stopped_at} of its log cannot be applied by this version: start the version that wrote it"
    if any(configurations.decode(row.data) is None for row in indexed.configs):
        return "its log holds a configuration that this version cannot read: start the version that wrote it"
    if indexed.quarantined:
        return QUARANTINED
    return ""


def decode_configuration(group: int, data: bytes) -> Configuration:
    found = configurations.decode(data)
    if found is None:
        raise UnreadableConfiguration(f"group {group}: the log holds a configuration that this version cannot read")
    return found


def is_sole_voter(configuration: Configuration, node: NodeNumber) -> bool:
    """Whether `node` is the only voter, so that an entry is committed once it is durable there."""
    return [member.node for member in configuration.voters] == [node] and not configuration.outgoing
