"""An engine's request reaches a node behind a cut link through one other node."""

import asyncio
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from nodedb_node.errors import unreachable_error
from workers import resp
from workers.frontend.relay import RequestRelay
from workers.sidecar.wire import PauseTransactions, Share

NODES = (1, 2, 3, 4)


class Node:
    """The lanes and the relay of a node with one worker."""

    def __init__(self, number, network, cut):
        self.number, self.network, self.cut = number, network, cut
        self.sessions, self.router = Mock(), Mock(answer=AsyncMock(return_value=number))
        host = Mock(boot=Mock(node_number=number), remote_workers=lambda: self)
        self.relay = RequestRelay(host, self.sessions, self.router)

    def reaches(self, node):
        return node != self.number and {self.number, node} not in self.cut

    def relays_to(self, node, worker):
        return [] if self.reaches(node) else [(other, 0) for other in NODES if self.reaches(other)]

    async def ask(self, node, worker, type_, body, deadline_ms):
        if not self.reaches(node):
            raise resp.ReplyError(unreachable_error(node))
        reply = asyncio.get_running_loop().create_future()
        self.network[node].relay.on_remote_request(Mock(body=body), reply.set_result)
        return await reply


def network_without_links_to_node_4(cut_from):
    network = {}
    network |= {number: Node(number, network, [{4, other} for other in cut_from]) for number in NODES}
    return network


async def request_from_1_to_4(network):
    reply, admin = asyncio.get_running_loop().create_future(), network[1].sessions.local_admin
    admin.engine.answer_deferred = lambda _, answer: reply.set_result(answer)
    admin.defer(PauseTransactions(1, 1, Share(4, 0, b"")), 0)
    return await asyncio.wait_for(reply, 10)


@pytest.mark.parametrize("cut_from", [(), (1,), (1, 2), (1, 2, 3)])
def test_a_request_arrives_once_unless_no_node_reaches_its_target(cut_from):
    network = network_without_links_to_node_4(cut_from)
    is_down = len(cut_from) == 3
    wanted = resp.error(unreachable_error(4)) if is_down else resp.bulk(msgspec.msgpack.encode(4))
    assert asyncio.run(request_from_1_to_4(network)) == wanted
    assert [network[number].router.answer.await_count for number in NODES] == [0, 0, 0, not is_down]


def test_a_request_is_not_sent_again_if_its_target_cannot_reach_another_node():
    network = network_without_links_to_node_4([1])
    network[4].router.answer.side_effect = resp.ReplyError(unreachable_error(1))
    assert asyncio.run(request_from_1_to_4(network)) == resp.error(unreachable_error(1))
    assert network[4].router.answer.await_count == 1
