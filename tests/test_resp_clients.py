"""The blocking and the asyncio client, against a socket that the test answers."""

import asyncio
import socket
from contextlib import closing

import pytest
import uvloop

from nodedb_node import async_client
from nodedb_node.async_client import AsyncConnection
from nodedb_node.client import Connection, ErrorReply, ReplyParser, TooLong

DATA = b"+OK\r\n*4\r\n:-7\r\n*0\r\n*1\r\n*2\r\n$-1\r\n$0\r\n\r\n-ERR no\r\n*-1\r\n$4\r\n\r\n*1\r\n"
VALUES = [b"OK", [-7, [], [[None, b""]], ErrorReply(b"-ERR no")], None, b"\r\n*1"]


@pytest.mark.parametrize("size", [1, 2, 3, 7, len(DATA)])
def test_replies_are_complete_with_their_last_byte(size):
    parser = ReplyParser()
    for at in range(0, len(DATA), size):
        assert parser.take(len(VALUES)) is None
        parser.feed(DATA[at : at + size])
    assert parser.take(len(VALUES)) == VALUES


@pytest.mark.parametrize(
    ("data", "error"), [(DATA * 2, TooLong), (DATA[:9], ConnectionResetError), (b"HTTP/1.1 400\r\n", ConnectionError)]
)
def test_a_blocking_pipeline_gets_all_replies_or_fails(data, error):
    own, server = socket.socketpair()
    with server, Connection(own, bytes_max=len(DATA)) as client:
        server.sendall(data)
        server.shutdown(socket.SHUT_WR)
        with pytest.raises(error):
            client.values([[b"PING"]] * 8)


def test_the_replies_to_a_cancelled_pipeline_go_to_no_other():
    async def ask(own, server):
        with closing(await AsyncConnection.from_socket(own)) as client:
            first, second = (asyncio.ensure_future(client.run_pipeline([(b"PING",)] * 2)) for _ in range(2))
            await asyncio.sleep(0)
            first.cancel()
            server.sendall(DATA)
            assert await second == VALUES[2:]

    own, server = socket.socketpair()
    with server:
        uvloop.run(ask(own, server))


@pytest.mark.parametrize("is_closed", [True, False])
def test_a_pipeline_fails_if_the_worker_leaves_or_stays_silent(monkeypatch, is_closed):
    async def ask(own, worker):
        with closing(await AsyncConnection.from_socket(own)) as client:
            asked = asyncio.ensure_future(client.run_pipeline([(b"PING",)] * 2))
            worker.sendall(b"+PONG\r\n")
            if is_closed:
                worker.shutdown(socket.SHUT_WR)
            for attempt in (asked, client.run_pipeline([(b"PING",)])):
                with pytest.raises(ConnectionResetError):
                    await attempt

    if not is_closed:
        monkeypatch.setattr(async_client, "PATIENCE_S", 0.01)
    own, worker = socket.socketpair()
    with worker:
        uvloop.run(ask(own, worker))
