"""The mirror port by QUIC and by TCP, on real sockets."""

import asyncio
import os
import random
from contextlib import ExitStack, asynccontextmanager, closing, suppress

import msgspec
import pytest
import uvloop

from nodedb_node.membership.rules import Refused
from nodedb_node.mirror import peers, secure
from nodedb_node.mirror.link import ConnectionFailed, RpcConnection
from nodedb_node.mirror.wire import Hello
from nodedb_node.native.udp import bind_socket
from nodedb_node.transport import streams
from nodedb_node.transport.pyquic import PyQuic
from nodedb_node.transport.quic import fastest_carrier
from tools.support.ports import free_ports

HOST, IDENTITY = "127.0.0.1", secure.new_tls_identity()
FINGERPRINT, HELLO = secure.identity_fingerprint(IDENTITY), Hello(1, b"secret")


@pytest.fixture(autouse=True, params=dict.fromkeys([fastest_carrier(), PyQuic]))
def carrier(request, monkeypatch):
    monkeypatch.setattr(streams, "fastest_carrier", lambda: request.param)
    monkeypatch.setattr(secure, "QUIC_GRACE_S", 60)


@asynccontextmanager
async def echo_server(udp="open", tcp=True, quic_stalls=False):
    """Yields the port and the greetings that have arrived."""
    port, greetings = free_ports(1), []

    def judge(hello):
        greetings.append(hello)
        return "" if hello == HELLO else "unknown token"

    async def echo(body):
        return msgspec.Raw(body)

    async def serve(reader, writer):
        with closing(writer), suppress(Refused):
            await secure.authenticate_client(reader, writer, judge)
            stalls = quic_stalls and isinstance(writer.transport, streams.QuicStream)
            await (reader.read() if stalls else RpcConnection(reader, writer, echo).ended)

    with ExitStack() as stack:
        if tcp:
            stack.callback(
                (await asyncio.start_server(serve, HOST, port, ssl=secure.server_tls_context(IDENTITY))).close
            )
        if udp != "closed":
            stack.callback(
                (secure.listen_quic(HOST, port, IDENTITY, serve) if udp == "open" else bind_socket(HOST, port)).close
            )
        yield port, greetings


@pytest.mark.parametrize(
    ("udp", "tcp", "used"),
    [("open", True, "quic"), ("open", False, "quic"), ("closed", True, "tcp"), ("silent", True, "tcp")],
)
def test_quic_is_preferred_and_tcp_is_the_fallback(udp, tcp, used):
    async def run():
        async with echo_server(udp, tcp) as (port, _):
            with closing(await secure.connect(HOST, port, FINGERPRINT, HELLO)) as link:
                bodies = [random.Random(size).randbytes(size) for size in (0, 1, 65_536, 500_000)]
                assert await asyncio.gather(*(link.call(body, bytes) for body in bodies)) == bodies
                assert link.transport == used

    uvloop.run(run())


def test_tcp_takes_over_when_quic_connects_but_stalls_twice(monkeypatch):
    async def run():
        async with echo_server(quic_stalls=True) as (port, _):
            with closing(peers.ConnectionPool(secure.connect, FINGERPRINT, lambda: HELLO)) as pool:
                for _ in range(2):
                    with pytest.raises(ConnectionFailed):
                        await pool.call("node", [(HOST, port)], b"x", bytes)
                monkeypatch.setattr(peers, "SILENT_S", 10)
                assert await pool.call("node", [(HOST, port)], b"x", bytes) == b"x"
                assert pool.transport() == "tcp"

    monkeypatch.setattr(peers, "SILENT_S", 0)
    monkeypatch.setattr(peers, "POLL_S", 0.01)
    uvloop.run(run())


def test_the_secret_goes_only_to_the_pinned_server_and_is_checked():
    async def run():
        async with echo_server(tcp=False) as (port, greetings):
            with pytest.raises(secure.AuthenticationFailed, match="not the cluster"):
                await secure.connect(HOST, port, bytes(len(FINGERPRINT)), HELLO)
            assert greetings == []
            with pytest.raises(secure.AuthenticationFailed, match="unknown token"):
                await secure.connect(HOST, port, FINGERPRINT, Hello(1, b"guess"))

    uvloop.run(run())


def test_a_lost_server_breaks_calls_and_leaves_no_descriptors():
    async def connect_and_lose():
        async with echo_server(tcp=False) as (port, _):
            link = await secure.connect(HOST, port, FINGERPRINT, HELLO)
        with pytest.raises(ConnectionFailed):
            await link.call(b"", bytes)
        with pytest.raises(ConnectionFailed, match="cannot be reached"):
            await secure.connect(HOST, port, FINGERPRINT, HELLO)
        return len(os.listdir("/proc/self/fd"))

    async def run():
        assert await connect_and_lose() >= await connect_and_lose()

    uvloop.run(run())
