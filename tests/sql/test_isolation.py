"""Snapshots count only if the sequencer stood still while they were taken."""

import asyncio
from contextlib import nullcontext, suppress
from functools import partial
from unittest.mock import AsyncMock, MagicMock, Mock

import msgspec
import pytest

from nodedb_node.clocks.system import now_us
from nodedb_node.native import shm
from nodedb_node.native.timeouts import derive_timeouts
from workers.engines.sql import service as service_module
from workers.engines.sql.service import SqlService
from workers.engines.sql.wire import AnswerQuery, AskTables
from workers.resp import ReplyError
from workers.sidecar import moments
from workers.sidecar.link import ENDED, Refused
from workers.sidecar.moments import PauseLength, handle_sequencer_pause, run_between_transactions
from workers.sidecar.wire import Share

SHARES = [Share(1, 1, b"\xfe"), Share(2, 0, b"\x01")]


class Sequencer:
    def __init__(self, before, after) -> None:
        self.before, self.after, self.paused = before, after, set()

    def pause(self, token, duration_ms):
        self.paused.add(token)
        return self.before.pop(0) if len(self.before) > 1 else self.before[0]

    def moved_ms(self):
        return -len(self.before)

    def resume(self, token):
        self.paused.discard(token)
        return self.after


def snapshot_at(sequencer, fails=False, deadline_ms=4000):
    async def ask(worker, request):
        assert request.share == SHARES[1]
        return msgspec.msgpack.encode(await handle_sequencer_pause(sequencer, request, deadline_ms))

    async def snapshot():
        assert sequencer.paused
        if fails:
            raise ReplyError("TRYAGAIN a process died")
        return "rows"

    return asyncio.run(run_between_transactions(ask, SHARES, deadline_ms, PauseLength(), snapshot))


def test_the_snapshot_waits_for_transactions_under_way() -> None:
    sequencer = Sequencer([None, None, b"1"], b"1")
    assert snapshot_at(sequencer) == "rows" and not sequencer.paused


def test_the_pause_outlasts_its_duration_while_transactions_move(monkeypatch) -> None:
    clock = Mock(now_s=0.0)

    async def sleep(seconds):
        clock.now_s += 0.4

    clock.time = lambda: clock.now_s
    monkeypatch.setattr(moments, "asyncio", Mock(get_running_loop=lambda: clock, sleep=sleep))
    assert snapshot_at(Sequencer([None] * 8 + [b"1"], b"1")) == "rows"
    with pytest.raises(ReplyError, match="TRYAGAIN"):  # past the query's deadline
        snapshot_at(Sequencer([None] * 12 + [b"1"], b"1"))


def test_a_pause_keeps_its_place_through_a_failover_without_keeping_the_coordinator_busy(monkeypatch) -> None:
    clock, sequencer = Mock(now_s=0.0), Sequencer([None], b"1")

    async def sleep(seconds):
        clock.now_s += seconds
        sequencer.before = [b"1" if clock.now_s > 1.5 else None]

    clock.time, counted = lambda: clock.now_s, AsyncMock(side_effect=sleep)
    monkeypatch.setattr(moments, "asyncio", Mock(get_running_loop=lambda: clock, sleep=counted))
    assert snapshot_at(sequencer) == "rows" and clock.now_s < 1.55 and counted.await_count < 150


def test_a_retry_gets_the_time_that_slow_snapshots_need(monkeypatch) -> None:
    clock, length, pauses_ms = Mock(now_s=0.0), PauseLength(), []
    clock.time = lambda: clock.now_s
    monkeypatch.setattr(moments, "asyncio", Mock(get_running_loop=lambda: clock))

    def succeeds(snapshot_s):
        async def ask(worker, request):
            pauses_ms.extend(filter(None, [request.duration_ms]))
            has_expired = not request.duration_ms and 1000 * snapshot_s > pauses_ms[-1]
            return msgspec.msgpack.encode(b"2" if has_expired else b"1")

        async def snapshot():
            clock.now_s += snapshot_s
            return True

        with suppress(Refused):
            return asyncio.run(run_between_transactions(ask, SHARES, 4000, length, snapshot))
        return False

    assert [succeeds(seconds) for seconds in (1.5, 1.5, 1.9, 3, 3)] == [False, True, True, False, False]
    assert max(pauses_ms) == 2000  # transactions must still meet their deadline
    assert all(succeeds(0.01) for _ in range(10)) and pauses_ms[-1] == 1000


@pytest.mark.parametrize(
    ("before", "after", "options"),
    [(b"1", b"2", {}), (b"1", b"", {}), (None, b"1", {"deadline_ms": 40}), (b"1", b"1", {"fails": True})],
    ids=["pause expired", "leader replaced", "transaction stuck", "process died"],
)
def test_any_doubt_means_a_retry_and_ends_the_pause(before, after, options) -> None:
    sequencer = Sequencer([before], after)
    with pytest.raises(ReplyError, match="TRYAGAIN"):
        snapshot_at(sequencer, **options)
    assert not sequencer.paused


class BusySidecar:
    """While a request waits for earlier changes, a transaction of 600 rows is applied and partly sent."""

    def __init__(self) -> None:
        self.unsent_changes, self.arrivals, self.full = 0, [600, 0], False

    def is_scanned(self, tables, vshards):
        return True

    def send_changes(self):
        self.unsent_changes = self.unsent_changes if self.full else max(0, self.unsent_changes - 256)
        self.full = bool(self.arrivals)  # the stream takes one piece, and more only after another wait

    async def wait_caught_up(self, tables, vshards, since_us):
        self.unsent_changes += self.arrivals.pop(0)
        self.full = False
        return self

    async def call(self, question, kind, is_repeatable: bool):
        return msgspec.msgpack.encode(self.unsent_changes)


def test_a_process_takes_its_snapshot_only_when_it_has_been_sent_every_change() -> None:
    host = MagicMock()
    host.engine.timeouts = derive_timeouts(4_000)
    service = SqlService(host, Mock(), Mock())
    service.sidecar = BusySidecar()
    service.sidecar.suspended = set()
    unsent = asyncio.run(service.answer(AskTables([1], b"", SHARES[0])))
    assert msgspec.msgpack.decode(unsent) == 0


@pytest.mark.parametrize(("error", "nodes_asked"), [("TRYAGAIN node 2 cannot be reached", 2), (ENDED, 1)])
def test_a_query_that_is_passed_on_ends_at_most_one_process(monkeypatch, error, nodes_asked) -> None:
    monkeypatch.setattr(service_module, "has_other_copies", lambda _: True)
    monkeypatch.setattr(service_module, "other_nodes", lambda *_: SHARES[:1] * 2)
    host, ask = MagicMock(), AsyncMock(side_effect=ReplyError(error))
    host.engine.timeouts = derive_timeouts(4_000)
    service = SqlService(host, Mock(), Mock(ask=ask))
    service.sidecar = Mock(is_stalled=True, ensure_started=AsyncMock(side_effect=Refused("TRYAGAIN")))
    with pytest.raises(ReplyError, match=error):
        asyncio.run(service.query(Mock()))
    assert ask.await_count == nodes_asked


@pytest.mark.parametrize(("state", "silent_us"), [(shm.READY, 0), (shm.READY, 5_000_000), (shm.STARTING, 0)])
def test_a_node_whose_other_worker_is_silent_refuses_a_query_that_is_passed_on(state, silent_us) -> None:
    host = MagicMock(boot=MagicMock(workers=2, worker=1))
    host.engine.timeouts = derive_timeouts(4_000)
    host.shm.metrics = lambda _: Mock(heartbeat_us=now_us() - silent_us)
    host.shm.info = lambda _: Mock(state=state)
    host.shm.is_other_worker_away = partial(shm.SharedMemory.is_other_worker_away, host.shm)
    service = SqlService(host, Mock(), Mock())
    service.sidecar = Mock(ensure_started=AsyncMock(return_value=Mock(call=AsyncMock(return_value=b"rows"))))
    with pytest.raises(ReplyError, match="restarting") if silent_us or state != shm.READY else nullcontext():
        assert asyncio.run(service.answer(AnswerQuery(Mock(), SHARES[0]))) == b"rows"


@pytest.mark.parametrize(("positions", "waits"), [(b"1111", 0), (b"1234", 2)])
def test_a_loop_of_listings_leaves_time_to_transactions_if_there_are_any(monkeypatch, positions, waits) -> None:
    clock, slept = [0.0], []
    host = Mock(loop=Mock(time=lambda: clock[0]), engine=Mock(timeouts=derive_timeouts(4000)))
    ask = AsyncMock(side_effect=[msgspec.msgpack.encode(bytes([at])) for at in positions for _ in range(2)])
    reads = moments.Moments(host, Mock(ask=ask))

    async def sleep(seconds):
        slept.append(seconds)
        clock[0] += seconds

    async def snapshot():
        clock[0] += 0.01

    async def loop():
        for _ in positions:
            await reads.yield_to_transactions()
            await reads.in_listing_pause(snapshot, SHARES)

    monkeypatch.setattr(moments.asyncio, "sleep", sleep)
    asyncio.run(loop())
    assert slept == pytest.approx([0.01 * moments.WRITERS_SHARE] * waits)
