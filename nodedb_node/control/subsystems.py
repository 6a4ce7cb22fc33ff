"""Starts and stops the subsystems of the control process in dependency order, and reports their health.

Invariant: a subsystem starts after everything that it needs and stops before it. A subsystem that is slow or fails
while stopping blocks no other. A background task that ends is started again, after a pause that grows while it keeps
ending. Does I/O: tasks and timers of the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from graphlib import TopologicalSorter
from typing import Any, NamedTuple

from nodedb_node import log
from nodedb_node.admin.facts import SubsystemHealth
from nodedb_node.admin.loops import LoopMetrics

OK, DEGRADED, FAILED = "ok", "degraded", "failed"
FAILED_RUNS = 3  # consecutive failed runs after which a subsystem counts as failed
STOP_S = 2.0  # time limit for stopping each subsystem; the total stays below [supervise] drain_ms
RESTART_S = 1.0  # the first pause before a restart; it doubles
PAUSES_MAX = 60  # the longest pause, in units of the first. A task that runs for so long counts as healthy again.


class Subsystem(NamedTuple):
    """One subsystem of the control process. `run` is its background task, which runs between `start` and `stop`; `loop`
    holds the metrics of its periodic work."""

    name: str
    needs: tuple[str, ...] = ()
    start: Callable[[], Awaitable[None]] | None = None
    run: Callable[[], Coroutine[Any, Any, None]] | None = None
    stop: Callable[[], Awaitable[None]] | None = None
    loop: LoopMetrics | None = None


class SubsystemRunner:
    """The started subsystems of one process, in start order."""

    def __init__(self, stop_s: float = STOP_S, restart_s: float = RESTART_S) -> None:
        self._stop_s, self._restart_s = stop_s, restart_s
        self._crashes: dict[str, SubsystemHealth] = {}  # the health of the subsystems whose task ended recently
        self._started: dict[str, Subsystem] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}

    async def start(self, parts: Iterable[Subsystem]) -> None:
        """Starts the subsystems in dependency order. An error while starting one is raised, and ends the process."""
        by_name = {part.name: part for part in parts}
        for name in TopologicalSorter({name: part.needs for name, part in by_name.items()}).static_order():
            part = by_name[name]
            if part.start is not None:
                await part.start()
            if part.run is not None:
                self._tasks[name] = asyncio.create_task(self._keep_running(name, part.run), name=name)
            self._started[name] = part

    async def _keep_running(self, name: str, run: Callable[[], Coroutine[Any, Any, None]]) -> None:
        loop, longest_s, pause_s = asyncio.get_running_loop(), PAUSES_MAX * self._restart_s, 0.0
        while True:
            recovered = loop.call_later(longest_s, self._crashes.pop, name, None)
            try:
                await run()
                why = "it returned"
            except Exception as error:  # noqa: BLE001 - whatever is wrong, the next run may go well
                log.exception(f"subsystem {name} has failed, and will be restarted", error=error)
                why = repr(error)
            finally:
                recovered.cancel()
            pause_s = min(2 * pause_s, longest_s) if name in self._crashes else self._restart_s
            self._crashes[name] = SubsystemHealth(
                name, FAILED, f"its task has ended, and restarts after {pause_s:g} s: {why}"
            )
            await asyncio.sleep(pause_s)
            self._crashes[name] = SubsystemHealth(name, DEGRADED, f"it was restarted: {why}")

    async def stop(self) -> None:
        for part in reversed(self._started.values()):
            if task := self._tasks.pop(part.name, None):
                task.cancel()
            try:
                if part.stop is not None:
                    await asyncio.wait_for(part.stop(), self._stop_s)
            except Exception as error:  # noqa: BLE001 - the other subsystems must still be stopped
                log.warning("a subsystem did not stop in order", name=part.name, why=repr(error))

    def health(self) -> tuple[SubsystemHealth, ...]:
        """Returns each subsystem's health. It has failed if its task has ended or its work keeps failing. It is
        degraded if it was restarted lately, if the last run of its work failed, or if one that it needs is not ok."""
        found: dict[str, SubsystemHealth] = {}
        for name, part in self._started.items():
            task, failures = self._tasks.get(name), part.loop.failures_in_a_row if part.loop else 0
            ailing = [need for need in part.needs if found[need].state != OK]
            if task is not None and task.done():
                why = "cancelled" if task.cancelled() else repr(task.exception())
                found[name] = SubsystemHealth(name, FAILED, f"its task has ended: {why}")
            elif name in self._crashes and failures < FAILED_RUNS:
                found[name] = self._crashes[name]
            elif failures and part.loop is not None:
                found[name] = SubsystemHealth(
                    name, FAILED if failures >= FAILED_RUNS else DEGRADED, part.loop.last_error
                )
            else:
                found[name] = (
                    SubsystemHealth(name, DEGRADED, f"it needs {', '.join(ailing)}")
                    if ailing
                    else SubsystemHealth(name, OK)
                )
        return tuple(found.values())
