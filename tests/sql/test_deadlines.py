"""Deadlines that share one timer, in simulated time."""

import asyncio

import pytest

from tests.sql.simulated_cluster import simulate
from workers.engines.sql.deadlines import Deadline, Watchdog


async def wait(watchdog, limit_s, work_s):
    """Returns how long the wait took, and whether it was cut short."""
    began_s = asyncio.get_running_loop().time()
    try:
        with Deadline(watchdog, limit_s):
            await asyncio.sleep(work_s)
        is_cut = False
    except TimeoutError:
        is_cut = True
    return round(asyncio.get_running_loop().time() - began_s), is_cut


def test_each_wait_has_its_own_limit():
    async def main():
        watchdog = Watchdog()
        assert await wait(watchdog, 5, 1) == (1, False)
        assert await wait(watchdog, 9, 7) == (7, False)  # the first one's timer fires meanwhile
        waits = [wait(watchdog, limit_s, 20) for limit_s in (8, 1, 30, 4)]
        assert await asyncio.gather(*waits) == [(8, True), (1, True), (20, False), (4, True)]

    simulate(main())


def test_equal_deadlines_expire_in_the_order_of_their_start():
    watchdog, expired = Watchdog(), []

    async def note(number):
        await wait(watchdog, 1, 9)
        expired.append(number)

    async def main():
        await asyncio.gather(*map(note, range(50)))

    simulate(main())
    assert expired == [*range(50)]


@pytest.mark.parametrize("also_expires", [False, True])
def test_a_cancellation_is_no_timeout(also_expires):
    async def main():
        watchdog = Watchdog()
        task = asyncio.create_task(wait(watchdog, 5, 9))
        await asyncio.sleep(1)
        task.cancel()
        for deadline in [*watchdog.deadlines] * also_expires:
            deadline.expire()
        await asyncio.wait([task])
        assert task.cancelled() and not watchdog.deadlines

    simulate(main())
