"""The order of a worker's shutdown: nothing closes while a command may still need it."""

from concurrent.futures import Future
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from nodedb_node.native.engine import Dismissal
from workers.runtime import shutdown
from workers.runtime.stop_barriers import Barrier

SECOND_US = 1_000_000


class StoppingWorker:
    """A Shutdown whose surroundings hold it up at every stage."""

    def __init__(self):
        self.now_us = 0
        self.connections = dict.fromkeys(Dismissal, 1)
        self.barrier_of_others = 0
        self.request = Future()
        self.confirmation = Future()
        self.lane = Mock(drained=False)
        self.sql_drain = Future()
        self.members = Mock(**{"announce_leaving.return_value": self.confirmation})
        self.loop = Mock(create_task=lambda future: future)
        self.engine = Mock(**{"pending.return_value": 1, "dismiss.side_effect": lambda whom, _: self.connections[whom]})
        self.barriers = Mock(have_all_reached=lambda barrier: barrier <= self.barrier_of_others)
        self.shutdown = shutdown.Shutdown(
            loop=self.loop,
            engine=self.engine,
            log=Mock(busy=False),
            turns=Mock(),
            link=SimpleNamespace(lane=self.lane, members=self.members, reconciler=None),
            barriers=self.barriers,
            drain_ms=8000,
            stop_services=Mock(),
            drain_sql_sessions=lambda: self.sql_drain,
            remote_requests=[self.request],
        )

    def last_step(self):
        self.shutdown.advance()
        dismissed = self.engine.dismiss.call_args.args[0]
        steps = {
            "exit": self.loop.stop.called,
            "lane": self.lane.drain.called,
            "sidecars": dismissed is Dismissal.SIDECARS,
            "other nodes": self.members.announce_leaving.called,
            "clients": dismissed is Dismissal.CLIENTS,
        }
        return next((name for name, is_taken in steps.items() if is_taken), "idle clients")

    def finish_own_work(self):
        self.connections = dict.fromkeys(Dismissal, 0)
        self.sql_drain.set_result(None)
        self.request.set_result(None)
        self.confirmation.set_result(None)
        self.engine.pending.return_value = 0
        self.lane.drained = True


@pytest.fixture
def worker(monkeypatch):
    made = StoppingWorker()
    monkeypatch.setattr(shutdown, "now_us", lambda: made.now_us)
    made.shutdown.begin()
    made.now_us = shutdown.PASSING_US
    return made


def test_each_stage_waits_for_its_own_work(worker):
    worker.barrier_of_others = Barrier.IDLE
    assert worker.last_step() == "idle clients"
    worker.now_us = SECOND_US
    assert worker.last_step() == "clients"
    worker.connections[Dismissal.CLIENTS] = 0
    assert worker.last_step() == "clients"
    assert not worker.barriers.reach.called
    worker.sql_drain.set_result(None)
    assert worker.last_step() == "clients"
    worker.request.set_result(None)
    assert worker.last_step() == "other nodes"
    worker.confirmation.set_result(None)
    assert worker.last_step() == "sidecars"
    worker.connections[Dismissal.SIDECARS] = 0
    assert worker.last_step() == "sidecars"
    worker.engine.pending.return_value = 0
    assert worker.last_step() == "lane"
    worker.lane.drained = True
    assert worker.last_step() == "exit"


def test_an_idle_worker_waits_for_the_others_but_for_no_timer(worker):
    worker.finish_own_work()
    assert worker.last_step() == "clients"
    for barrier, step in zip(Barrier, ("other nodes", "sidecars", "exit"), strict=True):
        worker.barrier_of_others = barrier
        assert worker.last_step() == step


def test_only_a_worker_that_stops_alone_leaves_the_others(worker):
    worker.finish_own_work()
    worker.now_us = 4 * SECOND_US
    assert worker.last_step() == "clients"
    worker.barriers.is_node_stopping = False
    assert worker.last_step() == "exit"


def test_a_stuck_client_leaves_time_to_tell_the_other_nodes(worker):
    worker.now_us = 5 * SECOND_US
    assert worker.last_step() == "other nodes"


def test_a_command_that_begins_while_the_lane_closes_does_not_delay_the_exit(worker):
    worker.finish_own_work()
    worker.barrier_of_others = Barrier.IDLE
    worker.lane.drained = False
    assert worker.last_step() == "lane"
    worker.engine.pending.return_value = 1
    worker.lane.drained = True
    assert worker.last_step() == "exit"


def test_a_follower_whose_log_is_always_busy_closes_its_lane(worker):
    worker.finish_own_work()
    worker.barrier_of_others = Barrier.IDLE
    worker.shutdown.log.busy = True
    assert worker.last_step() == "lane"
    worker.shutdown.log.busy = False
    assert worker.last_step() == "exit"
