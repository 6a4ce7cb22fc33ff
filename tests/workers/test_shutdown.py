"""The order of a worker's shutdown: its lane stays open while any command may still need it."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

from workers.runtime import shutdown


async def let_tasks_run() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


def test_the_lane_closes_after_other_nodes_and_other_workers_are_done(monkeypatch) -> None:
    monkeypatch.setattr(shutdown, "PASSING_S", 0)
    monkeypatch.setattr(shutdown, "now_us", lambda: 0)

    async def run() -> None:
        confirmed, node_has_clients = asyncio.Event(), Mock(return_value=True)
        engine, lane = Mock(**{"pending.return_value": 1}), Mock(drained=False)
        members = SimpleNamespace(announce_leaving=lambda _: confirmed.wait())
        loop = Mock(create_task=asyncio.create_task)
        ending = shutdown.Shutdown(
            loop=loop,
            engine=engine,
            log=Mock(busy=False),
            turns=Mock(),
            link=SimpleNamespace(lane=lane, members=members, reconciler=None),
            stop_services=Mock(),
            node_has_clients=node_has_clients,
        )

        async def steps_taken() -> list[bool]:
            ending.advance()
            await let_tasks_run()
            ending.advance()
            return [engine.close_connections.called, lane.drain.called, loop.stop.called]

        ending.begin()
        assert await steps_taken() == [False, False, False]
        engine.pending.return_value = 0
        assert await steps_taken() == [False, False, False], "the replies may still be on their way"
        confirmed.set()
        assert await steps_taken() == [True, False, False], "another worker's client may send a command here"
        node_has_clients.return_value = False
        assert await steps_taken() == [True, True, False]
        lane.drained = True
        assert await steps_taken() == [True, True, True]

    asyncio.run(run())
