"""The hybrid logical clock: strictly rising, close to the wall, closed to poisoned stamps."""

# Proves: M6

from hypothesis import given
from hypothesis import strategies as st

from nodedb_node.clocks.hlc import LOGICAL_BITS, LOGICAL_MASK, HybridLogicalClock, physical_ms

WALL = st.integers(0, 1 << 47)
JUMP = st.integers(-3_600_000, 3_600_000)


def test_stamp_is_milliseconds_then_count() -> None:
    clock = HybridLogicalClock()
    assert clock.now(1_000) == 1_000 << LOGICAL_BITS
    second = clock.now(1_000)
    assert (physical_ms(second), second & LOGICAL_MASK) == (1_000, 1)


def test_count_restarts_with_the_next_millisecond() -> None:
    clock = HybridLogicalClock()
    clock.now(5)
    clock.now(5)
    assert clock.now(6) == 6 << LOGICAL_BITS


def test_overflowing_count_carries_into_the_milliseconds() -> None:
    clock = HybridLogicalClock(last=(7 << LOGICAL_BITS) | LOGICAL_MASK)
    assert clock.now(7) == 8 << LOGICAL_BITS


# Proves: T1
def test_restart_continues_above_the_log() -> None:
    last = (9_000 << LOGICAL_BITS) | 3
    assert HybridLogicalClock(last=last).now(1_000) == last + 1


# Proves: T2
def test_stamps_tell_the_time_until_they_are_further_ahead_than_clocks_may_differ() -> None:
    clock = HybridLogicalClock(skew_ms_max=500)
    clock.follow(10_500 << LOGICAL_BITS)
    assert not clock.is_ahead_of_wall(10_000)
    clock.follow(10_501 << LOGICAL_BITS)
    assert clock.is_ahead_of_wall(10_000) and not clock.is_ahead_of_wall(10_001)
    assert physical_ms(clock.now(10_000)) == 10_501, "the order stays"


# Proves: T1
@given(start=WALL, jumps=st.lists(JUMP, max_size=50))
def test_rises_whatever_the_wall_does(start: int, jumps: list[int]) -> None:
    clock, wall, previous = HybridLogicalClock(), start, -1
    for jump in jumps:
        wall = max(0, wall + jump)
        stamp = clock.now(wall)
        assert stamp > previous
        assert physical_ms(stamp) >= wall
        previous = stamp


@given(walls=st.lists(st.tuples(st.integers(0, 2), st.integers(0, 400)), min_size=1, max_size=60))
def test_messages_keep_cause_before_effect_and_stay_near_the_wall(walls: list[tuple[int, int]]) -> None:
    """Three clocks whose walls differ by at most 400 ms pass a stamp around: it rises each time and never runs away."""
    clocks = [HybridLogicalClock() for _ in range(3)]
    base = 1_000_000
    carried = clocks[0].now(base)
    for who, skew in walls:
        clocks[who].follow(carried)
        stamp = clocks[who].now(base + skew)
        assert stamp > carried
        assert physical_ms(stamp) <= base + 400
        carried = stamp
