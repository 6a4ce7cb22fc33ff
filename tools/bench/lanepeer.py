"""The two processes of the lanes benchmark: python -m tools.bench.lanepeer ROLE KIND CASE HOST PORT SECONDS DIRECTORY.

ROLE is serve or drive. KIND is lanes, or tcp for TLS streams. Both run on uvloop and verify client certificates (ECDSA
P-256) of the same authority. The driver prints one JSON line.
"""

from __future__ import annotations

import asyncio
import gc
import json
import os
import ssl
import struct
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import uvloop

from nodedb_node.ids import ClusterId, NodeId, Process
from nodedb_node.rpc.frame import Kind
from nodedb_node.rpc.messages import Type
from nodedb_node.transport.interface import Address, Answer, Message
from nodedb_node.transport.ping import send_throughput_test_data

ALICE, BOB = NodeId("a" * 40), NodeId("b" * 40)
CLUSTER = ClusterId("c" * 32)
LANE = Process(0)
MIB = 1 << 20
CHUNK = 256 << 10
MESSAGE_BYTES, PER_BATCH, BATCHES_PER_S = 200, 50, 1000
FRAME_BYTES, FRAMES_PER_S = 16 << 10, 1000
HEARTBEAT_S = 0.01
HEADER = struct.Struct("<IB")
ONEWAY, ASK, ANSWER, REPORT = range(4)


def cpu_s() -> float:
    times = os.times()
    return times.user + times.system


def quantile(values: list[float], share: float) -> float:
    return sorted(values)[min(len(values) - 1, int(len(values) * share))] if values else 0.0


# ---- the two transports, which have the same methods ----


class LaneEndpoint:
    """One end of a QUIC lane. Messages use the class LOG, and requests and bulk data use QUERY."""

    def __init__(self, directory: Path, node: NodeId, port: int) -> None:
        from nodedb_node.native.udp import UdpSocket, bind_socket
        from nodedb_node.rpc.hello import LocalIdentity
        from nodedb_node.transport.quic import Endpoint
        from tools.bench.lanecerts import FileCredentials

        self.received = 0
        local = LocalIdentity(CLUSTER, node, int(time.time() * 1000), os.urandom(16), LANE)
        udp = UdpSocket(
            bind_socket("127.0.0.1" if not os.environ.get("BENCH_BIND") else os.environ["BENCH_BIND"], port), 8 * MIB
        )
        loop = asyncio.get_running_loop()
        self.endpoint = Endpoint(loop, udp, FileCredentials(directory, node), local, self)
        self.hub = self.endpoint.hub
        self.up = asyncio.Event()
        self.ups = 0

    def on_frame(self, arrival: Any) -> None:
        self.received += len(arrival.body)
        if arrival.type == Type.DISCARD:
            self.hub.reply(arrival, Answer(b""))
        elif arrival.id:
            self.hub.reply(arrival, Answer(self._encode_stats() if arrival.type == 41 else arrival.body))

    def _encode_stats(self) -> bytes:
        return json.dumps({"received": self.received, "cpu": cpu_s()}).encode()

    def on_peer(self, event: Any) -> None:
        self.ups += 1
        self.up.set()

    async def connect(self, host: str, port: int) -> None:
        self.hub.add_peer(BOB, LANE, Address(host, port))
        await self.up.wait()

    def send(self, body: bytes) -> bool:
        return not hasattr(self.hub.send(BOB, LANE, Kind.LOG, Message(40, body)), "why")

    async def request(self, body: bytes, number: int = 40, kind: Kind = Kind.QUERY) -> bytes:
        done: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self.hub.call(BOB, LANE, kind, Message(number, body), 20_000, lambda end: done.done() or done.set_result(end))
        return (await done).body  # type: ignore[no-any-return]

    async def send_heartbeat(self) -> None:
        await self.request(b"beat", kind=Kind.CONTROL)

    async def fetch_peer_stats(self) -> dict[str, float]:
        return json.loads(await self.request(b"", 41))  # type: ignore[no-any-return]

    async def send_bulk(self, size: int) -> None:
        await send_throughput_test_data(self.hub, BOB, LANE, size)


class TlsEndpoint:
    """Length-prefixed messages on one TCP connection with TLS."""

    def __init__(self) -> None:
        self.received = 0
        self._answers: list[asyncio.Future[bytes]] = []
        self._keep: Any = None

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                length, kind = HEADER.unpack(await reader.readexactly(HEADER.size))
                body = await reader.readexactly(length)
                self.received += length
                if kind == ASK:
                    writer.write(HEADER.pack(length, ANSWER) + body)
                elif kind == REPORT:
                    report = json.dumps({"received": self.received, "cpu": cpu_s()}).encode()
                    writer.write(HEADER.pack(len(report), ANSWER) + report)
        except (asyncio.IncompleteReadError, ConnectionError):
            return

    async def read_replies(self) -> None:
        while True:
            length, _ = HEADER.unpack(await self.reader.readexactly(HEADER.size))
            self._answers.pop(0).set_result(await self.reader.readexactly(length))

    def attach_streams(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self._keep = asyncio.ensure_future(self.read_replies())

    def send(self, body: bytes) -> bool:
        self.writer.write(HEADER.pack(len(body), ONEWAY) + body)
        return True

    async def request(self, body: bytes, kind: int = ASK) -> bytes:
        done: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._answers.append(done)
        self.writer.write(HEADER.pack(len(body), kind) + body)
        return await done

    async def send_heartbeat(self) -> None:
        await self.request(b"beat")

    async def fetch_peer_stats(self) -> dict[str, float]:
        return json.loads(await self.request(b"", REPORT))  # type: ignore[no-any-return]

    async def send_bulk(self, size: int) -> None:
        """Sends `size` bytes, with about 2 MiB unacknowledged, like a snapshot transfer."""
        data, sent, waiting = bytes(CHUNK), 0, []
        while sent < size:
            waiting.append(asyncio.ensure_future(self.request(data)) if not sent % MIB else None)
            if waiting[-1] is None:
                self.send(data)
                waiting.pop()
            sent += CHUNK
            if len(waiting) > 2:
                await waiting.pop(0)
        for one in waiting:
            await one


async def serve(kind: str, port: int, directory: Path) -> None:
    host = os.environ.get("BENCH_BIND", "127.0.0.1")
    if kind == "lanes":
        side = LaneEndpoint(directory, BOB, port)
        port = side.endpoint.udp.address[1]
    else:
        stream = TlsEndpoint()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(directory / "b.crt", directory / "b.key")
        context.load_verify_locations(directory / "ca.crt")
        context.verify_mode = ssl.CERT_REQUIRED
        server = await asyncio.start_server(stream.serve, host, port, ssl=context, limit=4 * MIB)
        port = server.sockets[0].getsockname()[1]
    freeze_gc()
    print(port, flush=True)
    await asyncio.Event().wait()


async def run_client(kind: str, case: str, host: str, port: int, seconds: float, directory: Path) -> None:
    if kind == "lanes":
        side: Any = LaneEndpoint(directory, ALICE, 0)
        await side.connect(host, port)
        await run_case(side, case, seconds)
    else:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.load_verify_locations(directory / "ca.crt")
        context.load_cert_chain(directory / "a.crt", directory / "a.key")
        side = TlsEndpoint()
        side.attach_streams(*await asyncio.open_connection(host, port, ssl=context, limit=4 * MIB))
        await run_case(side, case, seconds)


def freeze_gc() -> None:
    """Exempts all existing objects from garbage collection, as a worker does after its start."""
    gc.collect()
    gc.freeze()


async def run_case(side: Any, case: str, seconds: float) -> None:
    freeze_gc()
    await CASES[case](side, seconds)


def print_result(**figures: Any) -> None:
    print(json.dumps(figures), flush=True)


async def measure_cpu_and_time(side: Any, do: Callable[[], Awaitable[None]]) -> dict[str, float]:
    """Runs `do`, and returns its duration, the CPU time of both sides and the bytes received."""
    before, own, began = await side.fetch_peer_stats(), cpu_s(), time.perf_counter()
    await do()
    took = time.perf_counter() - began
    mine = cpu_s() - own
    after = await side.fetch_peer_stats()
    return {
        "took": took,
        "sender": mine,
        "receiver": after["cpu"] - before["cpu"],
        "received": after["received"] - before["received"],
    }


async def measure_bulk(side: Any, seconds: float) -> None:
    await side.request(bytes(100))
    await asyncio.sleep(0.2)  # lets path MTU discovery finish
    await side.send_bulk(4 * MIB)
    began = time.perf_counter()
    await side.send_bulk(4 * MIB)
    size = max(4 * MIB, int(4 * MIB / (time.perf_counter() - began) * seconds) // MIB * MIB)
    found = await measure_cpu_and_time(side, lambda: side.send_bulk(size))
    mb = size / 1e6
    print_result(
        mb_per_s=mb / found["took"],
        sender_ms_per_mb=found["sender"] * 1e3 / mb,
        receiver_ms_per_mb=found["receiver"] * 1e3 / mb,
    )


async def measure_requests(side: Any, seconds: float) -> None:
    for _ in range(200):
        await side.request(bytes(100))
    times: list[float] = []

    async def send_requests() -> None:
        end = time.perf_counter() + seconds
        while (began := time.perf_counter()) < end:
            await side.request(bytes(100))
            times.append((time.perf_counter() - began) * 1e6)

    found = await measure_cpu_and_time(side, send_requests)
    print_result(
        p50_us=quantile(times, 0.5),
        p99_us=quantile(times, 0.99),
        per_s=len(times) / seconds,
        sender_cpu_us=found["sender"] * 1e6 / len(times),
        receiver_cpu_us=found["receiver"] * 1e6 / len(times),
    )


async def call_at_rate(per_s: int, seconds: float, do: Callable[[], Any]) -> None:
    """Calls `do` `per_s` times a second. After a delay, it makes at most 10 calls in a row."""
    began, done = time.perf_counter(), 0
    while (passed := time.perf_counter() - began) < seconds:
        due = min(int(passed * per_s), done + 10)
        while done < due:
            do()
            done += 1
        await asyncio.sleep(0.001)


async def measure_messages(side: Any, seconds: float) -> None:
    await side.request(bytes(100))
    await asyncio.sleep(0.2)
    refused = 0

    def send_message() -> None:
        nonlocal refused
        refused += not side.send(bytes(PER_BATCH * MESSAGE_BYTES))

    found = await measure_cpu_and_time(side, lambda: call_at_rate(BATCHES_PER_S, seconds, send_message))
    print_result(
        per_s=found["received"] / MESSAGE_BYTES / found["took"],
        sender_percent=100 * found["sender"] / found["took"],
        receiver_percent=100 * found["receiver"] / found["took"],
        refused=refused,
    )


async def measure_heartbeats(side: Any, seconds: float) -> None:
    await side.request(bytes(100))
    await asyncio.sleep(0.2)
    times: list[float] = []
    body, stop = bytes(FRAME_BYTES), False

    async def flood() -> int:
        sent = 0
        while not stop:
            await side.send_bulk(4 * MIB)
            sent += 4
        return sent

    async def send_heartbeats() -> None:
        while not stop:
            began = time.perf_counter()
            await side.send_heartbeat()
            times.append((time.perf_counter() - began) * 1e3)
            await asyncio.sleep(HEARTBEAT_S)

    refused = 0

    def send_message() -> None:
        nonlocal refused
        refused += not side.send(body)

    tasks = [asyncio.ensure_future(flood()), asyncio.ensure_future(send_heartbeats())]
    began = time.perf_counter()
    await call_at_rate(FRAMES_PER_S, seconds, send_message)
    took = time.perf_counter() - began
    stop = True
    sent = await tasks[0]
    await tasks[1]
    print_result(
        p50_ms=quantile(times, 0.5),
        p99_ms=quantile(times, 0.99),
        max_ms=max(times),
        bulk_mb_per_s=sent / took,
        frames_refused=refused,
        beats=len(times),
    )


async def measure_reconnects(side: Any, seconds: float) -> None:
    """Prints when the first reply arrives after each restart of the server, which standard input announces."""
    await side.request(bytes(100))
    print_result(ready=True)
    loop = asyncio.get_running_loop()
    while line := await loop.run_in_executor(None, sys.stdin.readline):
        if line.strip() == "killed":
            began = time.perf_counter()
            ups = side.ups
            while side.ups < ups + 1 or side.hub.link_of(BOB, LANE) is None:
                await asyncio.sleep(0.001)
            await side.request(bytes(100), kind=Kind.CONTROL)
            print_result(at=time.time(), took_ms=(time.perf_counter() - began) * 1e3)


CASES: dict[str, Callable[[Any, float], Awaitable[None]]] = {
    "bulk": measure_bulk,
    "requests": measure_requests,
    "messages": measure_messages,
    "heartbeat": measure_heartbeats,
    "reconnect": measure_reconnects,
}


def main() -> None:
    role, kind, case, host, port, seconds, directory = sys.argv[1:]
    if profile := os.environ.get("BENCH_PROFILE"):
        import cProfile

        profiler = cProfile.Profile()
        profiler.enable()
    if role == "serve":
        uvloop.run(serve(kind, int(port), Path(directory)))
    else:
        uvloop.run(run_client(kind, case, host, int(port), float(seconds), Path(directory)))
        if profile:
            profiler.disable()
            profiler.dump_stats(profile)
        os._exit(0)


if __name__ == "__main__":
    main()
