"""The parts of control start in the order of their dependencies, stop in reverse, and tell their health."""

import asyncio

from nodedb_node.admin.loops import LoopMetrics
from nodedb_node.control.subsystems import Subsystem, SubsystemRunner


def test_a_part_that_hangs_while_stopping_holds_up_no_other():
    done = []

    def part(name, *needs):
        async def start():
            done.append(f"start {name}")

        async def stop():
            done.append(f"stop {name}")
            if name == "b":
                await asyncio.Event().wait()

        return Subsystem(name, needs, start=start, stop=stop)

    async def main():
        parts = SubsystemRunner(stop_s=0.01)
        await parts.start([part("c", "b", "a"), part("a"), part("b", "a")])
        await parts.stop()

    asyncio.run(main())
    assert done == ["start a", "start b", "start c", "stop c", "stop b", "stop a"]


def test_failures_show_in_a_part_and_in_those_that_need_it():
    async def crash():
        raise ValueError("broken")

    async def main():
        loop, parts = LoopMetrics("a"), SubsystemRunner()
        await parts.start([Subsystem("a", loop=loop), Subsystem("b", ("a",)), Subsystem("c", run=crash)])
        await asyncio.sleep(0)
        seen = []
        for fails in (False, True, True, True, False):
            if fails:
                loop.record_error(OSError("no space"))
            loop.record_run(0.0)
            states = {one.name: one.state for one in parts.health()}
            seen.append((states["a"], states["b"]))
        assert seen == [("ok", "ok"), *[("degraded", "degraded")] * 2, ("failed", "degraded"), ("ok", "ok")]
        assert any(one.state == "failed" and "broken" in one.detail for one in parts.health())

    asyncio.run(main())


def test_a_part_that_crashes_is_restarted_after_growing_pauses():
    async def main():
        parts, seen, runs = SubsystemRunner(restart_s=1 / 1024), [], asyncio.Event()

        async def crash_thrice():
            seen.append(parts.health()[0].state)
            asyncio.get_running_loop().call_soon(lambda: seen.append(parts.health()[0].detail))
            if len(seen) < 6:
                raise ValueError("broken")
            runs.set()
            await asyncio.Event().wait()

        await parts.start([Subsystem("a", run=crash_thrice)])
        await runs.wait()
        while parts.health()[0].state != "ok":
            await asyncio.sleep(0)
        await parts.stop()
        return seen

    seen = asyncio.run(main())
    assert seen[::2] == ["ok", "degraded", "degraded", "degraded"]
    assert seen[1:6:2] == [
        f"its task has ended, and restarts after {n / 1024:g} s: ValueError('broken')" for n in (1, 2, 4)
    ]
