"""A group that cannot go on is refused by itself; the others of the same log serve, over restarts and compaction."""

# Proves: M29

from typing import Any

import pytest

from nodedb_node.ids import GroupId
from nodedb_node.multiraft.log import RaftLog
from nodedb_node.multiraft.messages import StallReason
from nodedb_node.multiraft.start import CheckpointedGroup, LogConfig, open_log
from nodedb_node.native import wal
from nodedb_node.native.engine import TEXT_HALTED
from nodedb_node.native.wal import Record
from tests.conformance.test_wal import propose, wait
from tests.conformance.wal_disk import SimSegments

CONFIG = LogConfig("thread", True, 64 * 1024, 64 * 1024, floor_bytes=0)
BROKEN = GroupId(1)


def opened(disk: SimSegments, unappliable: int = 0) -> RaftLog:
    """unappliable: the entry of group 1 at which its state machine stops."""

    def apply(records: Any, n: int) -> dict[int, int]:
        rows = [wal.record_from_c_struct(records[i]) for i in range(n)]
        return {1: unappliable} if (1, unappliable) in {(row.group, row.index) for row in rows} else {}

    return open_log(disk, CONFIG, {0: CheckpointedGroup(), 1: CheckpointedGroup()}, apply, lambda: 1)


def append(disk: SimSegments, record: Record) -> None:
    """One valid append behind all others, as a program of another version would write it."""
    number = max(disk.files)
    header = wal.decode_segment_header(disk.read(number))
    assert not isinstance(header, int)
    off, sequence, crc = wal.HEADER_BYTES, 0, 0
    while found := wal.valid_append_at(disk.read(number), off, header.segment_id):
        off, sequence, crc = off + found.bytes, found.sequence, found.crc
    assert sequence
    data, _ = wal.encode_append([record], header.segment_id, sequence + 1, crc, off)
    disk.write(number, off, data)


def filled() -> SimSegments:
    disk = SimSegments()
    log = opened(disk)
    propose(log, [(0, b"a"), (1, b"b")])
    log.close(mark=False)
    return disk


def offered(log: RaftLog) -> list[tuple[int, int]]:
    """A turn with a command of each group: (index, term or text) of both records."""
    rows = [Record(wal.ENTRY, group, data=b"x", kind=wal.DATA) for group in (0, 1)]
    array, keep = wal.to_c_record_array(rows)
    assert log.propose(array, 2, False)
    wait(log)
    del keep
    return [(array[i].index, array[i].term) for i in range(2)]


def is_refused(log: RaftLog, why: str) -> None:
    assert list(log.halted) == [BROKEN] and why in log.halted[BROKEN]
    assert log._multi.status(BROKEN).reason is StallReason.HALTED
    before = log.last(0)
    places = offered(log)
    assert places[0] == (before[0] + 1, before[1]) and places[1] == (0, TEXT_HALTED)


# Proves: S23
@pytest.mark.parametrize(
    ("record", "why"),
    [
        (Record(wal.ENTRY, 1, 1, 3, b"?", kind=9), "entry 3 of its log is of a kind unknown"),
        (Record(wal.QUARANTINE, 1, data=b"\1"), "no other replica can refill it"),
        (Record(wal.ENTRY, 1, 1, 3, b"no configuration", kind=wal.MEMBERS), "a configuration that this version cannot"),
    ],
)
def test_what_the_log_says_of_one_group_halts_it_alone_and_at_every_start(record: Record, why: str) -> None:
    disk = filled()
    append(disk, record)
    for _ in range(3):
        log = opened(disk)
        is_refused(log, why)
        assert log.take_halted() == [(BROKEN, log.halted[BROKEN])] and log.take_halted() == []
        log.close(mark=False)


def test_an_entry_that_cannot_be_applied_halts_its_group() -> None:
    disk = filled()
    for _ in range(2):
        log = opened(disk, unappliable=2)
        is_refused(log, "entry 2 of its log cannot be applied")
        status = log._multi.status(BROKEN)
        assert (status.commit, status.applied) == (1, 1)
        log.close(mark=True)
    log = opened(disk)
    assert not log.halted, "a version that can apply it goes on"
    log.close(mark=True)


# Proves: S23
def test_a_halted_group_keeps_its_entries_while_the_others_are_compacted() -> None:
    disk = filled()
    append(disk, Record(wal.ENTRY, 1, 1, 3, b"?", kind=9))
    log = opened(disk)
    for _ in range(40):
        propose(log, [(0, bytes(6000))])
    for index in (20, 40):
        log.compact({0: index, 1: 2})
        propose(log, [(0, b"carries the compaction")])
    log.close(mark=False)
    log = open_log(
        disk, CONFIG, {0: CheckpointedGroup(40, 2), 1: CheckpointedGroup(2, 1)}, lambda records, n: None, lambda: 1
    )
    is_refused(log, "entry 3 of its log")
    assert log._wal_index.entry(1, 3).kind == 9
    log.close(mark=True)


def test_a_checkpoint_may_hold_all_that_the_start_has_replayed_of_a_halted_group() -> None:
    """Raft was told that nothing of it was applied, and the next compaction ended the worker."""
    disk = filled()
    append(disk, Record(wal.ENTRY, 1, 1, 3, b"no configuration", kind=wal.MEMBERS))
    log = opened(disk)
    for _ in range(40):
        propose(log, [(0, bytes(6000))])
    log.compact({0: 40, 1: 3})
    propose(log, [(0, b"carries the compaction")])
    is_refused(log, "a configuration that this version cannot")
    log.close(mark=True)


def test_a_group_that_is_halted_while_it_serves_is_refused_from_then_on() -> None:
    log = opened(filled())
    log._alone.sync_raft_state()
    log._multi.raft(BROKEN).halt("an impossible message")
    log._multi._mark_busy(BROKEN)
    log.tick()
    is_refused(log, "an impossible message")
    for _ in range(3):
        before = log.last(0)[0]
        assert propose(log, [(0, b"on")]) == [(0, before + 1, before + 1)]
    assert len(log._alone.groups) == 1, "the others are alone again: two calls of C a turn"
    log.close(mark=True)
