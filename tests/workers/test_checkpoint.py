"""When a checkpoint begins: bytes of rows, bytes of log, a start that applied entries; never otherwise, never two."""

from nodedb_node.native.store import GroupCut
from workers.shard.checkpoint import RETRY_US, ROOM_UNLIMITED, Checkpointer, Limits

LOG_BYTES_MAX = 1000
FLOOR = 6400


class FakeRows:
    def __init__(self) -> None:
        self.dirty = self.deleted = False
        self.cuts: list[GroupCut] = []
        self.end: bool | None = True
        self.room_bytes = 0

    def room(self, size: int) -> None:
        self.room_bytes = size

    def wants_checkpoint(self, asked: bool) -> bool:
        return asked or self.dirty

    def changed(self) -> bool:
        return self.dirty or self.deleted

    def checkpoint_begin(self, cuts: list[GroupCut]) -> None:
        self.cuts = cuts

    def checkpoint_end(self) -> bool | None:
        return self.end


class FakeLog:
    def __init__(self, replayed: int = 0, closed: int = 0) -> None:
        self.replayed = replayed
        self.closed = closed
        self.full = self.waited_for = self.resets = False
        self.compacted: list[dict[int, int]] = []
        self.spare = 1 << 40
        self.asked_for_room = self.unapplied = 0

    def spare_bytes(self) -> int:
        return 0 if self.full else self.spare

    def make_room(self) -> None:
        self.asked_for_room += 1

    def closed_bytes(self) -> int:
        return self.closed

    def last(self, group: int) -> tuple[int, int]:
        return group * 10 + self.unapplied, 1

    def nospace(self) -> bool:
        return self.full

    def may_checkpoint(self) -> bool:
        return not self.resets

    def wants_checkpoint(self) -> bool:
        return self.waited_for

    def raft_state_for_checkpoint(self, group: int, applied: int) -> bytes:
        return b"of %d" % group

    def compact(self, applied: dict[int, int]) -> None:
        self.compacted.append(applied)


def checkpointer(rows: FakeRows, kept: FakeLog) -> Checkpointer:
    limits = Limits(LOG_BYTES_MAX, FLOOR, 2)
    return Checkpointer(rows, kept, [3, 4], lambda group: (group * 10, 1), limits, kept.make_room)


def test_an_idle_worker_that_applied_nothing_at_its_start_writes_nothing() -> None:
    one = checkpointer(FakeRows(), FakeLog())
    assert not any(one.maybe_begin(now) for now in range(0, 10**10, 10**8))


def test_changed_rows_begin_one_at_a_time_and_the_log_learns_of_it_when_it_is_durable() -> None:
    rows, kept = FakeRows(), FakeLog()
    one = checkpointer(rows, kept)
    rows.dirty = True
    assert one.maybe_begin(5_000) and one.running and not one.maybe_begin(6_000)
    assert [(cut.group, cut.applied_index) for cut in rows.cuts] == [(3, 30), (4, 40)]
    rows.end = False
    assert one.on_thread_wakeup(7_000) is None and one.running and kept.compacted == []
    rows.end = True
    assert one.on_thread_wakeup(9_000) == 4 and not one.running and kept.compacted == [{3: 30, 4: 40}]


def test_the_debt_is_the_growth_of_the_log_during_a_checkpoint() -> None:
    kept = FakeLog(closed=3 * LOG_BYTES_MAX)
    one = checkpointer(FakeRows(), kept)
    assert one.log_debt(0) == 0 and one.maybe_begin(0)
    kept.closed += LOG_BYTES_MAX
    assert (one.log_debt(0), one.log_debt(4 * LOG_BYTES_MAX)) == (1, 0.25)
    kept.spare = 4 * LOG_BYTES_MAX
    assert one.log_debt(4 * LOG_BYTES_MAX) == 1


def test_a_start_that_applied_entries_is_followed_by_one_checkpoint() -> None:
    one = checkpointer(FakeRows(), FakeLog(replayed=1))
    assert one.maybe_begin(0)
    assert one.on_thread_wakeup(1) is not None
    assert not one.maybe_begin(2)


def test_a_member_that_starts_with_too_much_log_writes_another_one_when_it_has_applied_it() -> None:
    """It applies nothing until it hears what is committed, so its first checkpoint lets no segment go."""
    kept, applied = FakeLog(closed=LOG_BYTES_MAX + 1), {3: 30, 4: 40}
    kept.unapplied = 5
    limits = Limits(LOG_BYTES_MAX, FLOOR, 2)
    one = Checkpointer(FakeRows(), kept, [3, 4], lambda group: (applied[group], 1), limits, kept.make_room)
    assert one.maybe_begin(0) and one.on_thread_wakeup(1) is not None
    applied[3] = 36
    assert not one.maybe_begin(2)
    applied[4] = 45
    assert one.maybe_begin(3) and one.on_thread_wakeup(4) is not None
    assert kept.compacted[-1] == applied and not one.maybe_begin(5)


def test_a_log_above_its_bound_begins_one_and_then_needs_as_much_again() -> None:
    kept = FakeLog(closed=LOG_BYTES_MAX)
    one = checkpointer(FakeRows(), kept)
    assert not one.maybe_begin(0)
    kept.closed += 1
    assert one.maybe_begin(1)
    kept.closed += 10  # closed while it ran: not covered
    assert one.on_thread_wakeup(2) is not None
    assert not one.maybe_begin(3), "the compaction of what it covers may take a while"
    kept.closed += LOG_BYTES_MAX - 10
    assert not one.maybe_begin(4)
    kept.closed += 1
    assert one.maybe_begin(5)


# Proves: S20
def test_when_disk_space_is_short_any_closed_segment_begins_one() -> None:
    kept = FakeLog(closed=1)
    one = checkpointer(FakeRows(), kept)
    assert not one.maybe_begin(0)
    kept.full = True
    assert one.maybe_begin(1)
    assert one.on_thread_wakeup(2) is not None
    assert not one.maybe_begin(3), "there is nothing more that it could let go"


def test_when_disk_space_is_short_deletes_begin_one_now_and_then() -> None:
    rows, kept = FakeRows(), FakeLog()
    one = checkpointer(rows, kept)
    rows.deleted = True
    assert not one.maybe_begin(RETRY_US)
    kept.full = True
    assert one.maybe_begin(RETRY_US)
    assert one.on_thread_wakeup(RETRY_US + 1) is not None
    assert not one.maybe_begin(2 * RETRY_US - 1)
    assert one.maybe_begin(2 * RETRY_US)
    assert one.on_thread_wakeup(2 * RETRY_US + 1) is not None
    rows.deleted = False
    assert not one.maybe_begin(3 * RETRY_US), "an idle worker writes nothing"


def test_the_less_space_there_is_the_less_may_wait_for_a_checkpoint() -> None:
    """Of rows and of log; two workers share the disk. Below the floor writes are refused instead."""
    rows, kept = FakeRows(), FakeLog(closed=100)
    one = checkpointer(rows, kept)
    kept.spare = 8_000
    assert not one.maybe_begin(0) and rows.room_bytes == 1_000
    kept.spare = 399
    assert one.maybe_begin(1) and rows.room_bytes == FLOOR // 16 // 2
    kept.full = True
    assert not one.maybe_begin(2) and rows.room_bytes == ROOM_UNLIMITED


def test_a_full_disk_is_tried_again_later_and_what_asked_still_asks() -> None:
    rows, kept = FakeRows(), FakeLog(replayed=7)
    one = checkpointer(rows, kept)
    assert one.maybe_begin(0)
    rows.end = None
    assert one.on_thread_wakeup(10) is None and kept.compacted == [] and kept.asked_for_room == 1
    assert not one.maybe_begin(9 + RETRY_US)
    assert one.maybe_begin(10 + RETRY_US)


def test_a_snapshot_that_has_to_be_newer_begins_one() -> None:
    """However little was written since the last."""
    kept = FakeLog()
    one = checkpointer(FakeRows(), kept)
    assert not one.maybe_begin(5_000)
    kept.waited_for = True
    assert one.maybe_begin(6_000)


def test_none_begins_between_the_install_of_a_snapshot_and_the_log_s_word_of_it() -> None:
    rows, kept = FakeRows(), FakeLog()
    rows.dirty, kept.resets = True, True
    one = checkpointer(rows, kept)
    assert not one.maybe_begin(1)
    kept.resets = False
    assert one.maybe_begin(2)
