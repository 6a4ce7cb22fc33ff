"""The windows that a process holds open for its peers' RDMA writes. It answers their requests (rpc/rdma.py).

Invariant: a message from a window is delivered in the name of the authenticated lane that opened it. A window ends
with its writer's request, with that lane, at its first fault, or when nobody uses it. It tells the writer nothing of a
fault: the writer's next write fails, or gets no acknowledgement.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from msgspec import structs

from nodedb_node import log
from nodedb_node.errors import UNREADABLE
from nodedb_node.ids import NodeId, Process
from nodedb_node.rpc import rdma
from nodedb_node.rpc.messages import Type
from nodedb_node.rpc.verbs import RdmaError, Unreachable
from nodedb_node.transport.interface import ReceivedMessage
from nodedb_node.transport.rdma.channel import Counters, Loop, OpenPair, Reader, connect

DISCARD = 0
WINDOWS_MAX = 5  # four incoming snapshots and a ping
SLOTS_MAX = 64
WINDOW_BYTES_MAX = 9 << 20
IDLE_TICKS = 30

Key = tuple[NodeId, Process, int]


@dataclass
class _ReceiveWindow:
    reader: Reader
    origin: ReceivedMessage  # the template for this window's messages, which differ only in their bodies
    idle_ticks: int = 0


class ReceiveWindows:
    """The windows of one process. `tick` is called about once a second."""

    def __init__(
        self,
        open_pair: OpenPair,
        loop: Loop,
        counters: Counters,
        random_bytes: Callable[[int], bytes],
        deliver: Callable[[ReceivedMessage], None],
    ) -> None:
        self._open_pair, self._loop, self._counters = open_pair, loop, counters
        self._random_bytes, self._deliver = random_bytes, deliver
        self._windows: dict[Key, _ReceiveWindow] = {}

    def answer(self, arrival: ReceivedMessage) -> bytes:
        """The reply to a request of Type.RDMA."""
        try:
            request: rdma.Request = rdma.decode_request(arrival.body)
        except UNREADABLE as error:
            return rdma.encode(rdma.ChannelRefused(f"malformed request: {error}"[:200]))
        key = (arrival.peer, arrival.lane, request.channel)
        try:
            if isinstance(request, rdma.OpenChannel):
                return rdma.encode(self._open_channel(key, arrival, request))
            return rdma.encode(self._count_received(key, isinstance(request, rdma.CloseChannel)))
        except RdmaError as error:
            return rdma.encode(rdma.ChannelRefused(str(error)[:200], isinstance(error, Unreachable)))

    def peer_down(self, peer: NodeId, lane: Process) -> None:
        for key in [key for key in self._windows if key[:2] == (peer, lane)]:
            self._close_channel(key)

    def tick(self) -> None:
        for key, window in list(self._windows.items()):
            window.idle_ticks += 1
            if window.idle_ticks > IDLE_TICKS:
                self._close_channel(key)

    def close(self) -> None:
        for key in list(self._windows):
            self._close_channel(key)

    def _open_channel(self, key: Key, arrival: ReceivedMessage, request: rdma.OpenChannel) -> rdma.ChannelOpened:
        if request.carries not in (DISCARD, Type.SNAPSHOT):
            raise RdmaError(f"messages of type {request.carries} do not travel by RDMA")
        if request.slots > SLOTS_MAX or request.slots * request.slot_bytes > WINDOW_BYTES_MAX:
            raise RdmaError("the RDMA window is too large")
        if key in self._windows:
            self._close_channel(key)
        if len(self._windows) >= WINDOWS_MAX:
            raise RdmaError("all RDMA windows are in use")
        pair = self._open_pair(request.slots, request.slot_bytes, True)
        try:
            connect(pair, request.writer)
        except RdmaError:
            pair.close()
            raise
        secret = self._random_bytes(rdma.KEY_BYTES)
        origin = structs.replace(arrival, type=request.carries, id=0, deadline_us=0)
        self._windows[key] = _ReceiveWindow(Reader(pair, secret), origin)
        self._loop.add_reader(pair.fd, partial(self._on_completions, key))
        return rdma.ChannelOpened(pair.address, secret)

    def _count_received(self, key: Key, close: bool) -> rdma.ReceivedBytes:
        window = self._windows.get(key)
        if window is None:
            raise RdmaError("the RDMA window has been closed")
        if close:
            self._close_channel(key)
        return rdma.ReceivedBytes(window.reader.size_bytes)

    def _on_completions(self, key: Key) -> None:
        window = self._windows[key]
        try:
            for message in window.reader.messages():
                window.idle_ticks = 0
                if window.origin.type != DISCARD:
                    self._counters.rdma_bytes += len(message)
                    self._deliver(structs.replace(window.origin, body=message))
        except RdmaError as error:
            log.warning("an RDMA window is closed", peer=key[0], why=error)
            self._close_channel(key)

    def _close_channel(self, key: Key) -> None:
        pair = self._windows.pop(key).reader.pair
        self._loop.remove_reader(pair.fd)
        pair.close()
