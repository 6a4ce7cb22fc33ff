"""Several clocks, one of them wrong: by which time each process judges, and who should lead nothing."""

# Proves: R29

from hypothesis import example, given
from hypothesis import strategies as st

from nodedb_node.clocks.cluster import REMEMBERED_US, SAMPLES, ClusterClock

HOUR = 3_600_000
START = 1_000 * HOUR


class Cluster:
    """Processes whose wall clocks are `ahead` of the truth, and whose machines were started at different times."""

    def __init__(self, *ahead: int) -> None:
        self.ahead = list(ahead)
        self.clocks = [ClusterClock() for _ in ahead]
        self.true_ms = START
        self.read()

    def boot_us(self, node: int) -> int:
        return (self.true_ms - START + 1_000_000 * (node + 1)) * 1000

    def read(self) -> list[int]:
        """By how much the time that each judges by is ahead of the truth."""
        rows = enumerate(self.clocks)
        return [clock.read(self.true_ms + self.ahead[n], self.boot_us(n)) - self.true_ms for n, clock in rows]

    def talk(self, delay_ms: int = 0, times: int = SAMPLES, asks: bool = True) -> None:
        """Everybody asks everybody, several times; or only tells."""
        for _ in range(times):
            self.true_ms += 100
            asked = [self.boot_us(n) if asks else 0 for n in range(len(self.clocks))]
            self.true_ms += delay_ms
            self.read()
            told = [clock.own_time_ms(self.boot_us(n)) for n, clock in enumerate(self.clocks)]
            self.true_ms += delay_ms
            for n, clock in enumerate(self.clocks):
                for peer, wall_ms in enumerate(told):
                    if peer != n:
                        clock.record_reading(peer, wall_ms, self.boot_us(n), asked[n])

    def wrong(self) -> list[int]:
        return [n for n, clock in enumerate(self.clocks) if clock.is_wrong]


def test_a_clock_that_jumps_is_not_believed_for_a_moment() -> None:
    cluster = Cluster(0, 0, 0)
    cluster.talk()
    for jump in (HOUR, -HOUR):
        cluster.ahead[2] = jump
        assert cluster.read() == [0, 0, 0], "the wrong node judges by the others' time at once"
        assert cluster.wrong() == [2] and cluster.clocks[2].ahead_ms == jump
        cluster.talk()
        assert cluster.read() == [0, 0, 0] and cluster.wrong() == [2], "and nobody follows it"
        cluster.ahead[2] = 0
        cluster.talk()
        assert cluster.wrong() == []


def test_a_key_that_expired_under_one_leader_has_under_the_next() -> None:
    """The time of all is that of the foremost good clock."""
    cluster = Cluster(0, 400, -50)
    cluster.talk()
    assert cluster.read() == [400, 400, 400] and cluster.wrong() == []


def test_a_majority_that_is_set_moves_the_time() -> None:
    cluster = Cluster(HOUR, HOUR, HOUR)
    cluster.talk()
    cluster.ahead = [0, 0, HOUR]
    cluster.talk()
    assert cluster.read() == [0, 0, 0] and cluster.wrong() == [2]


def test_of_two_clocks_that_differ_nobody_knows_which_is_right() -> None:
    cluster = Cluster(0, HOUR)
    cluster.talk()
    assert cluster.read() == [0, HOUR] and cluster.wrong() == []
    assert [clock.ahead_ms for clock in cluster.clocks] == [-HOUR, HOUR], "but both say that they differ"
    assert all(clock.differs for clock in cluster.clocks)


def test_who_is_alone_or_among_older_versions_has_its_own_clock() -> None:
    clock = ClusterClock()
    assert clock.own_time_ms(5_000_000) == 0
    clock.record_reading(1, 0, 5_000_000)
    assert clock.read(HOUR, 5_000_000) == HOUR and clock.own_time_ms(6_000_000) == HOUR + 1000
    assert clock.read(9 * HOUR, 6_000_000) == 9 * HOUR and clock.read(HOUR, 7_000_000) == HOUR


def test_small_steps_back_let_the_time_stand_still() -> None:
    clock = ClusterClock()
    assert clock.read(10_000, 1_000_000) == 10_000
    assert clock.read(9_500, 1_000_000) == 10_000
    assert clock.read(9_400, 1_000_000) == 9_400, "it was set: as everywhere, keys follow"


def test_a_new_leader_is_not_behind_what_its_voters_judged_by() -> None:
    clock = ClusterClock()
    clock.read(10_000, 0)
    clock.follow(10_400)
    assert clock.read(10_001, 1_000) == 10_400 == clock.latest_ms
    clock.follow(10_401 + 500)
    assert clock.read(10_002, 2_000) == 10_400, "a clock that is further ahead is not followed"


def test_slow_messages_make_no_clock_wrong() -> None:
    cluster = Cluster(0, 0, 0)
    cluster.talk(delay_ms=1_000)
    assert cluster.wrong() == [] and cluster.read() == [0, 0, 0]


def test_who_leads_nothing_any_more_and_is_only_told_stays_wrong() -> None:
    for ahead in (700, HOUR):
        cluster = Cluster(0, 0, ahead)
        cluster.talk()
        assert cluster.wrong() == [2]
        cluster.talk(asks=False, delay_ms=20)
        assert cluster.wrong() == [2]
        cluster.ahead[2] = 0
        cluster.talk(asks=False, delay_ms=20)
        assert cluster.wrong() == []


def test_a_node_that_is_gone_does_not_count_for_long() -> None:
    cluster = Cluster(0, 0, 0)
    cluster.talk()
    cluster.true_ms += REMEMBERED_US // 1000 + 1
    cluster.clocks[0].record_reading(1, cluster.true_ms + HOUR, cluster.boot_us(0))
    assert cluster.clocks[0].ahead_ms == -HOUR and not cluster.clocks[0].is_wrong, "one against one"


@given(
    ahead=st.lists(st.integers(-400, 400), min_size=2, max_size=4),
    wrong=st.integers(-(1 << 40), 1 << 40),
    delays=st.lists(st.integers(0, 90), min_size=1, max_size=6),
)
@example(ahead=[0, 4], wrong=501, delays=[0])
def test_one_wrong_clock_among_good_ones_moves_nobody(ahead: list[int], wrong: int, delays: list[int]) -> None:
    ahead = [value // 4 for value in ahead]  # so that the median of all is near each good one
    near = 500 + max(map(abs, ahead))  # a clock may be so far off, and not be wrong: the median is a good one's
    cluster = Cluster(*ahead, wrong)
    cluster.true_ms = 1 << 41
    for delay_ms in delays:
        cluster.talk(delay_ms, times=3)
        assert all(-near <= value <= near for value in cluster.read()[:-1])
    assert -1000 <= cluster.read()[-1] <= 1000
