"""A forwarded graph write is applied at most once, and its sender learns whether it was."""

import asyncio
import itertools
from unittest.mock import AsyncMock, Mock

import pytest

from tests.graph.memory import Process, Work
from workers import resp
from workers.engines.graph import forwarding, replies, service, wire
from workers.engines.graph.model import CONTENDED, UNKNOWN_OUTCOME, GraphError
from workers.engines.graph.storage import commits, receipts, writer
from workers.engines.graph.storage.lifetime import delete_graph
from workers.engines.graph.storage.receipts import Receipt
from workers.engines.graph.storage.store import read_anchor

RECEIPT = Receipt(b"receipt", b"12345678", 0)
REPLY = b"+created\r\n"


class Create(Work):
    def __init__(self, receipt, nodes=1, reply=REPLY):
        super().__init__(lambda graph: [graph.create_node(["A"], {"x": n}) for n in range(nodes)])
        self.receipt, self.reply = receipt, reply

    def run(self, graph):
        return super().run(graph) + self.reply


def withdraw(process):
    return RECEIPT.reply_in([process.rows.run(*command) for command in RECEIPT.close_commands()][-1])


def count_nodes(process):
    anchor = read_anchor(process.store, process.name)
    return anchor.nodes if anchor else 0


def test_a_write_that_is_withdrawn_during_any_of_its_commits_is_not_applied(monkeypatch):
    monkeypatch.setattr(commits, "COMMIT_BYTES", 200)
    for at in itertools.count():
        process, passed = Process(), itertools.count()
        process.store.before_commit = lambda _, p=process, n=passed, at=at: next(n) == at and withdraw(p)
        (outcome,) = process.writer.run(process.name, [Create(RECEIPT, 20)])
        if outcome == REPLY:
            break
        assert (str(outcome), count_nodes(process), withdraw(process)) == (receipts.WITHDRAWN, 0, None)
    assert at > 3 and (count_nodes(process), withdraw(process)) == (20, REPLY)


def test_a_withdrawn_write_fails_alone_and_neither_creates_nor_deletes_a_graph():
    process = Process()
    withdraw(process)
    process.writer.run(process.name, [Create(RECEIPT)])
    assert not process.rows.anchors
    jobs, outcomes = [Create(None), Create(RECEIPT), Create(Receipt(b"other", b"12345678", 0))], []
    while len(outcomes) < len(jobs):
        outcomes += process.writer.run(process.name, jobs[len(outcomes) :])
    assert [one == REPLY for one in outcomes] == [True, False, True]
    with pytest.raises(GraphError, match=receipts.WITHDRAWN):
        delete_graph(process.store, process.name, lambda: None, RECEIPT, process.now_ms)
    assert count_nodes(process) == 2


def test_a_write_that_loses_every_conflict_returns_to_its_worker_unapplied():
    """After a handover, the new leader's process commits sooner than this one ever can."""
    process = Process()
    leader = Process(process.rows)
    leader.write(lambda graph: graph.create_node(["A"], {}))
    process.store.before_commit = lambda _: leader.writer.run(leader.name, [Create(None)]) and None
    movable = Create(None, 100)
    movable.may_move = True
    outcomes = process.writer.run(process.name, [movable, movable, Create(None)])
    assert [replies.error(str(one)) for one in outcomes] == [resp.error(CONTENDED)] * 2
    assert count_nodes(process) == 1 + writer.CONFLICTS_MAX


def test_a_write_that_is_routed_again_keeps_its_timeout(monkeypatch):
    link = Mock(call=AsyncMock(side_effect=[None, resp.error(CONTENDED), resp.error(CONTENDED), REPLY]))
    monkeypatch.setattr(service, "OnDemandSidecar", lambda *_: Mock(ensure_started=AsyncMock(return_value=link)))
    host = Mock(boot=Mock(worker=0, workers=1, cluster=None), loop=Mock(time=itertools.count(0, 0.6).__next__))
    host.page.routes = lambda: [Mock(serving=False)] * 1024
    query = wire.RunQuery(b"g", b"CREATE ()", wire.Mode.QUERY, False, 2, 1000)
    assert asyncio.run(service.GraphService(host, Mock(), lambda: 0).run(query, True)) == REPLY
    assert [call.args[0].work.timeout_ms for call in link.call.await_args_list[1:]] == [1000, 400, 1]


def test_a_write_cannot_outlast_its_receipt():
    process = Process()
    process.time_ms = receipts.KEPT_MS
    assert str(*process.writer.run(process.name, [Create(RECEIPT)])) == receipts.WITHDRAWN


@pytest.mark.parametrize("failure", ["killed", "paused", "cut off"])
@pytest.mark.parametrize("is_applied", [True, False])
def test_the_sender_learns_the_outcome(failure, is_applied):
    assert forward_twice(failure, REPLY if is_applied else None) == (REPLY if is_applied else None)


def test_a_reply_that_is_too_long_for_its_receipt_does_not_repeat_the_write():
    assert forward_twice("killed", bytes(receipts.REPLY_BYTES_MAX + 1)) == resp.error(UNKNOWN_OUTCOME)


def forward_twice(failure, reply):
    """The first write succeeds, and leaves its receipt under the key of the second, whose outcome is returned."""
    process, sent = Process(), []

    async def call(_vshard, *command):
        return process.rows.run(*command)

    async def send(request):
        sent.append(request.receipt)
        if len(sent) == 1:
            return process.writer.run(process.name, [Create(request.receipt, reply=b"+first\r\n")])[0]
        if reply:
            process.writer.run(process.name, [Create(request.receipt, reply=reply)])
        if failure == "killed":
            raise resp.ReplyError("TRYAGAIN node 2 did not answer")
        return await asyncio.Future() if failure == "paused" else b"-CLUSTERDOWN no leader\r\n"

    async def run():
        forwarder = forwarding.WriteForwarder(call)
        return [await forwarder.run(wire.Delete(process.name), send, lambda: len(sent) == 2) for _ in range(2)]

    first, second = asyncio.run(run())
    assert first == b"+first\r\n" and sent[0].key == sent[1].key
    return second
