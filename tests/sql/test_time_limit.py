"""A query's time limit leaves out its waits for other transactions, and concurrent first queries share their set-up."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from workers.engines.sql.once import compute_once
from workers.engines.sql.session.time_limit import TimeLimit


class VirtualTimeLoop(asyncio.SelectorEventLoop):
    """Jumps to the next timer instead of waiting for it."""

    def __init__(self):
        super().__init__()
        self._now_s, self._selector.select = 0.0, self._advance

    def time(self):
        return self._now_s

    def _advance(self, seconds):
        self._now_s += seconds
        return []


def time_of_timeout(waits_s, counts_waits=False, waits_fail=False):
    """Returns when a query with a limit of 4 s is stopped, which waits and then works for ever."""

    async def query():
        limit = TimeLimit(0, 4, counts_waits)

        async def wait():
            await asyncio.sleep(waits_s.pop())
            if waits_fail:
                raise ConnectionError

        with pytest.raises(TimeoutError):
            async with limit.enforce():
                while waits_s:
                    with suppress(ConnectionError):
                        await limit.exclude(wait)
                await asyncio.sleep(100)
        return asyncio.get_running_loop().time()

    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        return runner.run(query())


def test_a_wait_leaves_the_query_its_time_for_work():
    assert [time_of_timeout(waits_s) for waits_s in ([], [3], [1, 2], [5])] == [4, 7, 7, 8]


def test_endless_waits_at_most_double_the_limit():
    assert time_of_timeout([100]) == time_of_timeout([3] * 10) == 8


def test_failed_waits_count():
    assert time_of_timeout([1, 1], waits_fail=True) == 4


def test_a_clients_own_timeout_includes_waits():
    assert time_of_timeout([3], counts_waits=True) == time_of_timeout([100], counts_waits=True) == 4


def test_threads_that_arrive_together_compute_a_value_once():
    arrived, values = threading.Semaphore(0), []

    @compute_once
    def compute():
        for _ in range(0 if values else 8):
            arrived.acquire()
        values.append(object())
        return values[-1]

    def use(_):
        arrived.release()
        return compute()

    with ThreadPoolExecutor(8) as pool:
        assert [*pool.map(use, range(8))] == values * 8
