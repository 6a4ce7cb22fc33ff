"""Measures RDMA to a peer for `nodedb-node peer ping --rdma`, with sealed messages as a snapshot's. Does I/O."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable

from nodedb_node.rpc import rdma
from nodedb_node.rpc.status import AnyStatus
from nodedb_node.rpc.verbs import RdmaError
from nodedb_node.transport.interface import Answer, Full
from nodedb_node.transport.rdma.channel import CALL_MS, OpenPair, Writer, decode_reply_or_raise
from nodedb_node.transport.rdma.windows import DISCARD

SLOTS = 8
MESSAGE_BYTES = 256 << 10
CHANNEL = 1

Ask = Callable[[bytes], Awaitable[Answer | AnyStatus | Full]]


async def measure_throughput(open_pair: OpenPair, ask: Ask, size_bytes: int) -> float:
    """Bytes per second that the peer has received and authenticated. Raises RdmaError."""
    writer = Writer(open_pair, CHANNEL, DISCARD, SLOTS, MESSAGE_BYTES)
    try:
        writer.connect(decode_reply_or_raise(await ask(rdma.encode(writer.request)), "the peer"))
        began, sent_bytes, message = time.perf_counter(), 0, bytes(MESSAGE_BYTES)
        while sent_bytes < size_bytes:
            for slot in range(SLOTS):
                writer.write(slot, message)
            sent_bytes += SLOTS * MESSAGE_BYTES
            await _wait_until_written(writer)
            await _wait_until_counted(ask, sent_bytes)
        rate = sent_bytes / (time.perf_counter() - began)
        await ask(rdma.encode(rdma.CloseChannel(CHANNEL)))
        return rate
    finally:
        writer.pair.close()


async def _wait_until_written(writer: Writer) -> None:
    loop, readable, written = asyncio.get_running_loop(), asyncio.Event(), 0
    loop.add_reader(writer.pair.fd, readable.set)
    try:
        async with asyncio.timeout(CALL_MS / 1000):
            while written < SLOTS:
                await readable.wait()
                readable.clear()
                written += len(list(writer.written()))
    except TimeoutError:
        raise RdmaError("the RDMA writes did not complete") from None
    finally:
        loop.remove_reader(writer.pair.fd)


async def _wait_until_counted(ask: Ask, size_bytes: int) -> None:
    """Waits until the peer has counted the bytes. It has then copied the window out, so the slots are free."""
    end = time.monotonic() + CALL_MS / 1000
    while decode_reply_or_raise(
        await ask(rdma.encode(rdma.GetReceivedBytes(CHANNEL))), "the peer"
    ) != rdma.ReceivedBytes(size_bytes):
        if time.monotonic() > end:
            raise RdmaError("the RDMA writes did not reach the peer")
