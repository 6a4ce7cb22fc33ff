"""Where a log begins: what its oldest segments may lack, and what they may not."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from nodedb_node.ids import GroupId
from nodedb_node.multiraft import wal_records
from nodedb_node.multiraft.parts import append_and_wait
from nodedb_node.multiraft.start import LogConfig, open_log
from nodedb_node.native import wal
from nodedb_node.native.wal import Record, SegmentHeader
from nodedb_node.raft.messages import ReplicaId
from nodedb_node.storage.recovery import LogDamaged, recover
from tests.conformance.test_wal import APPEND_BYTES, Entries, collect, held, propose, wait_until_dropped
from tests.conformance.wal_disk import SECTOR, SimSegments

SEGMENT_BYTES = 64 * 1024
CONFIG = LogConfig("thread", True, SEGMENT_BYTES, SEGMENT_BYTES, floor_bytes=0)
HEAD = range(wal.HEADER_BYTES, wal.HEADER_BYTES + APPEND_BYTES)  # headers of a segment's first append and its record


def flipped(disk: SimSegments, number: int, at: int) -> SimSegments:
    """One bit of that byte."""
    copy = SimSegments({n: bytes(data) for n, data in disk.files.items()})
    copy.files[number][at] ^= 1 << at % 8
    return copy


def test_a_flipped_bit_in_an_acknowledged_append_alone_in_the_oldest_segment_is_found() -> None:
    """Group 1 writes nothing more, and compaction has written its hard state and configuration again behind it."""
    log = open_log(disk := SimSegments(), CONFIG, held([0, 1]), collect({}), lambda: 1)
    propose(log, [(0, b"a")])
    alone = bytes(log._io.append_bytes_max() - APPEND_BYTES)
    assert propose(log, [(1, alone)]) == [(1, 2, 2)]
    propose(log, [(0, b"b")])
    log.compact({0: 3, 1: 1})
    propose(log, [(0, b"c")])
    wait_until_dropped(log)
    log.close(mark=False)
    assert disk.numbers() == [2, 3]
    rows = held([0, 1], {0: 3, 1: 1})
    for at in (*HEAD, 20_000):
        with pytest.raises(LogDamaged, match="continues in sim/wal-0000000000000003") as caught:
            open_log(flipped(disk, 2, at), CONFIG, rows, collect({}), lambda: 1)
        assert (caught.value.file, caught.value.offset) == ("sim/wal-0000000000000002", wal.HEADER_BYTES)
    got: Entries = {}
    open_log(disk, CONFIG, rows, collect(got), lambda: 1).close(mark=False)
    assert got == {0: [(4, b"c")], 1: [(2, alone)]}


def begun_again(before: bool, keep: Callable[[int], bool]) -> SimSegments:
    """Append 101 was in flight when the process died, alone in the oldest segment or behind append 100. The next start
    wrote it again, then append 102. A power cut left of the first copy the sectors that keep names."""
    disk = SimSegments()
    old, new = SegmentHeader(5, 7, 70, 4 * wal.HEADER_BYTES), SegmentHeader(5, 8, 80, 4 * wal.HEADER_BYTES)
    for segment in (old, new):
        disk.files[segment.number] = bytearray(segment.bytes)
        disk.files[segment.number][: wal.HEADER_BYTES] = wal.encode_segment_header(segment)
    off, crc = wal.HEADER_BYTES, 77
    stale, _ = wal.encode_append([Record(wal.PROBE, data=b"y" * 3000)], 60, 31, 9, off)
    disk.files[7][off : off + len(stale)] = stale  # the file was used before
    if before:
        data, crc = wal.encode_append([Record(wal.PROBE)], old.segment_id, 100, crc, off)
        disk.files[7][off : off + len(data)] = data
        off += len(data)
    flight = [Record(wal.PROBE, data=b"x" * 1000)]
    data, _ = wal.encode_append(flight, old.segment_id, 101, crc, off)
    for at in range(0, len(data), SECTOR):
        if keep(at // SECTOR):
            disk.files[7][off + at : off + at + SECTOR] = data[at : at + SECTOR]
    data, crc = wal.encode_append(flight, new.segment_id, 101, crc, wal.HEADER_BYTES, wal.FLAG_AGAIN)
    more, _ = wal.encode_append([Record(wal.PROBE)], new.segment_id, 102, crc, wal.HEADER_BYTES + len(data))
    disk.files[8][wal.HEADER_BYTES : wal.HEADER_BYTES + len(data + more)] = data + more
    return disk


@pytest.mark.parametrize("subset", range(8))
def test_a_first_copy_may_be_lost_and_what_stood_before_it_may_not(subset: int) -> None:
    def keep(sector: int) -> bool:
        return bool(subset >> sector & 1)

    def end(disk: SimSegments) -> int:
        recovered = recover(disk)
        recovered.close()
        return recovered.sequence

    assert end(begun_again(False, keep)) == end(begun_again(True, keep)) == 102
    for at in HEAD:
        assert end(flipped(begun_again(False, keep), 7, at)) == 102
        with pytest.raises(LogDamaged, match="sim/wal-0000000000000007: offset 4096: "):
            recover(flipped(begun_again(True, keep), 7, at))


class Rows:
    """The store and the engine, as far as a start tells them of groups that left."""

    def __init__(self, index: int) -> None:
        self.told: list[tuple[str, int]] = []
        self.reach, self.applied = lambda group: index, lambda group: (index, 1)

    def clear(self, group: int) -> Iterator[None]:
        yield
        self.told.append(("cleared", group))

    def forget(self, group: int) -> None:
        self.told.append(("forgotten", group))

    def find_partial_snapshots(self) -> list[None]:
        return []

    def __getattr__(self, name: str) -> Any:
        return lambda *_: None


def test_a_replica_that_left_before_its_rows_were_deleted_loses_them_at_the_start() -> None:
    log = open_log(disk := SimSegments(), CONFIG, held([0, 1]), collect({}), lambda: 1)
    propose(log, [(0, b"a"), (1, b"b")])
    array, keep = wal.to_c_record_array([wal_records.replica_tombstone_record(1, ReplicaId(0))])
    append_and_wait(log._io, array, 1, "sim")
    del keep
    log.close(mark=False)
    for index, told in ((2, [("cleared", 1), ("forgotten", 1)]), (0, [])):
        got: Entries = {}
        rows: Any = Rows(index)
        log = open_log(disk, CONFIG, held([0, 1], {0: 1, 1: index}), collect(got), lambda: 1, None, rows, rows)
        assert (rows.told, got, log.has_member_replica(GroupId(1))) == (told, {0: [(2, b"a")]}, False)
        log.close(mark=False)
