"""When a child is started again, killed or given up."""

# Proves: M39

from nodedb_node.config import SuperviseSection
from nodedb_node.errors import EXIT_TO_HEAL
from nodedb_node.supervisor.watch import CpuWaitMeter, RestartPolicy

LIMITS = SuperviseSection(backoff_first_ms=100, backoff_max_ms=300, stable_ms=1000, stall_ms=2000, drain_ms=500)
MS = 1000


def running(count: int = 2) -> RestartPolicy:
    """All children started at 0 and ready."""
    watch = RestartPolicy(count, LIMITS)
    for process in watch.children_to_start(0):
        watch.on_start(process, 0)
    told = [watch.on_ready(process, 1, 0) for process in range(count)]
    assert told == [False] * (count - 1) + [True]
    return watch


def test_all_are_due_at_once() -> None:
    assert RestartPolicy(3, LIMITS).children_to_start(0) == [0, 1, 2]


def test_the_wait_doubles_up_to_its_limit_and_starts_anew_after_a_stable_life() -> None:
    watch = running()
    now, waits = 100 * MS, []
    for _ in range(5):
        wait_us = watch.on_exit(1, -9, now)
        assert wait_us is not None and watch.next_deadline_us() == now + wait_us
        waits.append(wait_us // MS)
        now += wait_us
        assert watch.children_to_start(now - 1) == [] or wait_us == 0
        assert watch.children_to_start(now) == [1]
        watch.on_start(1, now)
    assert waits == [0, 100, 200, 300, 300]
    assert watch.on_exit(1, -9, now + 1000 * MS) == 0
    assert watch.children[1].restarts == 6 and watch.children[1].generation == 7


def test_ready_of_an_earlier_life_does_not_count() -> None:
    watch = running()
    watch.on_exit(0, -9, 10)
    watch.on_start(0, 10)
    assert not watch.on_ready(0, 1, 0) and not watch.children[0].ready
    assert not watch.on_ready(0, 2, 0) and watch.children[0].ready


def test_stalled_counts_from_the_last_beat_or_the_start() -> None:
    watch = running()
    assert watch.stalled_children(2000 * MS, [0, 0]) == []
    assert watch.stalled_children(2001 * MS, [0, 1500 * MS]) == [0]


def test_time_spent_waiting_for_a_core_is_no_stall() -> None:
    watch = running()
    for second in range(1, 30):
        watch.on_cpu_wait(0, 0, (50_000 + 900 * second) * MS)  # it runs for a tenth of the time
        watch.on_cpu_wait(1, 0, 50_000 * MS)  # it sleeps
        assert watch.stalled_children(second * 1000 * MS, [0, 0]) == [0] * (second > 11) + [1] * (second > 2)
    watch.on_cpu_wait(0, 30_000 * MS, 80_000 * MS)  # earlier waits do not excuse a later stall
    assert watch.stalled_children(32_001 * MS, [30_000 * MS, 32_000 * MS]) == [0]


def test_a_wait_for_a_core_counts_before_it_has_ended() -> None:
    def totals(states: str, schedstats: list[str]) -> list[int]:
        meter = CpuWaitMeter()
        return [meter.total_us(100 * n, text, f"7 (a) R) {states[n]} 1") for n, text in enumerate(schedstats)]

    assert totals("SRRRR", ["9 5000 1"] * 4 + ["10 305000 2"]) == [5, 5, 105, 205, 305]
    assert totals("RRR", ["9 5000 1", "19 5000 1", "29 5000 1"]) == [5] * 3, "an endless loop"
    assert totals("SSDDTT", ["9 5000 1"] * 6) == [5] * 6, "blocked or stopped"
    assert totals("RRRR", ["", "", "0 0 0", "0 0 0"]) == [0] * 4, "kernels that do not count"


def test_a_child_that_recovers_is_not_stalled() -> None:
    watch = RestartPolicy(1, LIMITS)
    watch.on_start(0, 0)
    assert watch.stalled_children(60_000 * MS, [0]) == []
    watch.on_ready(0, 1, 60_000 * MS)
    assert watch.stalled_children(60_001 * MS, [0]) == [] and watch.stalled_children(62_001 * MS, [0]) == [0]


def test_permanent_errors_end_the_start_but_not_a_node_that_served() -> None:
    watch = RestartPolicy(1, LIMITS)
    watch.on_start(0, 0)
    assert watch.on_exit(0, 65, 1) is None and watch.give_up == 65
    served = running(1)
    assert served.on_exit(0, 65, 1) == 0 and served.give_up is None


def test_three_deaths_before_ready_are_enough() -> None:
    watch = RestartPolicy(1, LIMITS)
    for expected in (0, 100 * MS, None):
        watch.on_start(0, 0)
        assert watch.on_exit(0, -11, 1) == expected
    assert watch.give_up == 70


def test_exits_that_heal_have_a_higher_limit() -> None:
    watch = RestartPolicy(1, LIMITS)
    for _ in range(10):
        assert not watch.give_up
        watch.on_start(0, 0)
        watch.on_exit(0, EXIT_TO_HEAL, 1)
    assert watch.give_up == 70


def test_an_announced_stop_begins_after_the_unready_time_or_when_a_child_exits() -> None:
    watch = running()
    watch.limits = SuperviseSection(unready_ms=700)
    assert not watch.is_stop_due(1 << 60)
    watch.announce_stop(100 * MS)
    assert watch.next_deadline_us() == 800 * MS
    assert not watch.is_stop_due(799 * MS) and watch.is_stop_due(800 * MS)
    assert watch.on_exit(1, 0, 200 * MS) is None and watch.is_stop_due(200 * MS)
    watch.stop(200 * MS)
    assert not watch.is_stop_due(800 * MS) and watch.next_deadline_us() == (200 + watch.limits.drain_ms) * MS


def test_a_node_that_was_never_ready_stops_without_the_unready_time() -> None:
    watch = RestartPolicy(1, SuperviseSection(unready_ms=700))
    watch.on_start(0, 0)
    watch.announce_stop(10)
    assert watch.is_stop_due(10)


def test_nothing_starts_while_the_node_stops() -> None:
    watch = running()
    watch.on_exit(0, -9, 5)
    watch.stop(10)
    assert watch.children_to_start(1 << 60) == [] and not watch.all_stopped
    assert watch.on_exit(1, 0, 20) is None and watch.all_stopped
    assert not watch.drain_timed_out(10 + 499 * MS) and watch.drain_timed_out(10 + 500 * MS)
    assert not watch.drain_timed_out(10 + 501 * MS) and watch.next_deadline_us() is None
