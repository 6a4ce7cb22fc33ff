"""The SQL process's client of its worker, against a socket that the test answers."""

import asyncio
import socket
from contextlib import closing

import pytest
import uvloop

from nodedb_node.client import ErrorReply
from workers.engines.sql.txn import connection
from workers.engines.sql.txn.connection import Connection, PipelineReplyParser

DATA = b"+OK\r\n*4\r\n:-7\r\n*0\r\n*1\r\n*2\r\n$-1\r\n$0\r\n\r\n-ERR no\r\n*-1\r\n$4\r\n\r\n*1\r\n"
VALUES = [b"OK", [-7, [], [[None, b""]], ErrorReply(b"-ERR no")], None, b"\r\n*1"]


@pytest.mark.parametrize("size", [1, 2, 3, 7, len(DATA)])
def test_replies_are_complete_with_their_last_byte(size):
    replies = PipelineReplyParser(len(VALUES))
    *early, last = [replies.feed(DATA[at : at + size]) for at in range(0, len(DATA), size)]
    assert (any(early), last, replies.values) == (False, True, VALUES)


@pytest.mark.parametrize("is_closed", [True, False])
def test_a_pipeline_fails_if_the_worker_leaves_or_stays_silent(monkeypatch, is_closed):
    async def ask(own, worker):
        with closing(await Connection.from_socket(own)) as client:
            asked = asyncio.ensure_future(client.run_pipeline([(b"PING",)] * 2))
            worker.sendall(b"+PONG\r\n")
            if is_closed:
                worker.shutdown(socket.SHUT_WR)
            for attempt in (asked, client.run_pipeline([(b"PING",)])):
                with pytest.raises(ConnectionResetError):
                    await attempt

    if not is_closed:
        monkeypatch.setattr(connection, "PATIENCE_S", 0.01)
    own, worker = socket.socketpair()
    with worker:
        uvloop.run(ask(own, worker))
