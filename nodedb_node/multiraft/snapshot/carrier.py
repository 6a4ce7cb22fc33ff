"""Chooses the transport for each outgoing snapshot's chunks: RDMA if both nodes support it, otherwise the QUIC
connection.

The first offer of a transfer opens an RDMA channel, whose request precedes the offer on QUIC. Chunk n goes into slot n
mod window_chunks. If the sender's window has grown beyond that, the chunk waits for its slot. All other messages
stay on QUIC, and sender.py and receiver.py do not know the transport. Invariant: when a channel fails, its
unacknowledged chunks are resent over QUIC, so the transfer continues where it was.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple, Protocol

import msgspec

from nodedb_node import log
from nodedb_node.ids import NodeNumber
from nodedb_node.membership.cluster import node_of
from nodedb_node.multiraft.snapshot.limits import SECOND_US, SnapshotLimits
from nodedb_node.multiraft.snapshot.messages import Chunk, ChunkAck, Done, Manifest, Message, Offer, Refusal
from nodedb_node.rpc import rdma
from nodedb_node.rpc.messages import Type
from nodedb_node.rpc.status import AnyStatus
from nodedb_node.rpc.verbs import RdmaError, Unreachable
from nodedb_node.transport.interface import Answer, Full
from nodedb_node.transport.rdma.channel import Counters, Loop, OpenPair, Writer, decode_reply_or_raise

RDMA, QUIC = "rdma", "quic"
AVOID_US = 600 * SECOND_US  # after an RDMA failure, snapshots to that peer use QUIC for this long
CHUNK_HEAD_BYTES = 64  # room for the MessagePack framing around a chunk's data

_encode = msgspec.msgpack.Encoder().encode


class PeerConnections(Protocol):
    """The QUIC connections to the other members."""

    def send_on_lane(self, member: NodeNumber, body: bytes) -> None:
        """Sends a snapshot message over QUIC. The message is lost if the connection is down or its queue is full."""

    def ask_rdma(self, member: NodeNumber, body: bytes, done: Callable[[Answer | AnyStatus | Full], None]) -> None:
        """Sends an RDMA channel request over QUIC. `done` is called once, possibly before this returns."""


class TransportChoice(NamedTuple):
    """The transport of a transfer's chunks. `reason` says why it is not RDMA."""

    carrier: str = ""
    reason: str = ""


@dataclass
class _Transfer:
    member: NodeNumber
    number: int
    manifest: Manifest
    touched_us: int
    way: TransportChoice = field(default_factory=TransportChoice)
    writer: Writer | None = None
    unacknowledged: dict[int, bytes] = field(default_factory=dict)  # messages for RDMA, by chunk number
    unwritten: set[int] = field(default_factory=set)  # those of them that wait for their slots


class SnapshotCarrier:
    """Transports one worker's outgoing snapshots: at most one for each member and group."""

    def __init__(
        self,
        limits: SnapshotLimits,
        lanes: PeerConnections,
        open_pair: OpenPair,
        loop: Loop,
        counters: Counters,
        now_us: Callable[[], int],
    ) -> None:
        self._limits, self._lanes, self._open_pair = limits, lanes, open_pair
        self._loop, self._counters, self._now_us = loop, counters, now_us
        self._transfers: dict[tuple[NodeNumber, int], _Transfer] = {}
        self._avoided: dict[NodeNumber, tuple[int, str]] = {}  # peers that get no RDMA: until when, and why

    def transport_in_use(self, node: int, group: int) -> TransportChoice:
        """Returns the transport of the group's snapshot to a node, or an empty value if none is being sent."""
        ways = (row.way for (lane, of), row in self._transfers.items() if (node_of(lane), of) == (node, group))
        return next(ways, TransportChoice())

    def receivers(self) -> list[NodeNumber]:
        """Returns the receiving member of each transfer."""
        return [member for member, _ in self._transfers]

    def send(self, member: NodeNumber, message: Message) -> None:
        body = _encode([message])
        if isinstance(message, Offer):
            self._on_offer(member, message)
        elif isinstance(message, Chunk) and self._write_by_rdma(member, message, body):
            return
        self._lanes.send_on_lane(member, body)

    def on_receiver_reply(self, member: NodeNumber, message: Message) -> None:
        """Forgets the chunks that a reply acknowledges, or the whole transfer if the reply ends it. Call it before
        passing the reply to SnapshotSender."""
        transfer = self._find_transfer(member, message) if isinstance(message, ChunkAck | Done | Refusal) else None
        if transfer is None:
            return
        if not isinstance(message, ChunkAck):
            self._end_transfer(transfer)
            return
        for number in [number for number in transfer.unacknowledged if number < message.next_chunk]:
            del transfer.unacknowledged[number]
        self._write_to_free_slots(transfer)
        if message.next_chunk >= transfer.manifest.chunks:
            self._close_rdma_channel(transfer)

    def peer_down(self, member: NodeNumber) -> None:
        for transfer in [transfer for transfer in self._transfers.values() if transfer.member == member]:
            self._end_transfer(transfer)

    def tick(self) -> None:
        """Forgets transfers that have been inactive for so long that the sender must have given up: while it keeps
        trying, it repeats its offer after each stall."""
        for transfer in list(self._transfers.values()):
            if self._now_us() > transfer.touched_us + self._limits.patience_us:
                self._end_transfer(transfer)

    def _find_transfer(self, member: NodeNumber, message: Message) -> _Transfer | None:
        transfer = self._transfers.get((member, message.group))
        if transfer is None or transfer.number != message.transfer:
            return None
        transfer.touched_us = self._now_us()
        return transfer

    def _on_offer(self, member: NodeNumber, offer: Offer) -> None:
        if transfer := self._find_transfer(member, offer):
            # A repeated offer means that the transfer stalled. The sender will resend all chunks that the receiver
            # lacks, so forget the unacknowledged RDMA writes and fall back to QUIC.
            if transfer.unacknowledged:
                transfer.unacknowledged.clear()
                self._fall_back(transfer, f"no progress for {self._limits.stall_us // SECOND_US} s")
            return
        if stopped := self._transfers.get((member, offer.group)):
            self._end_transfer(stopped)
        transfer = _Transfer(member, offer.transfer, offer.manifest, self._now_us())
        self._transfers[member, offer.group] = transfer
        until_us, reason = self._avoided.get(member, (0, ""))
        if self._now_us() < until_us:
            self._set_transport(transfer, TransportChoice(QUIC, f"RDMA failed recently: {reason}"))
        else:
            self._open_rdma_channel(transfer)

    def _open_rdma_channel(self, transfer: _Transfer) -> None:
        message_bytes = transfer.manifest.chunk_bytes + CHUNK_HEAD_BYTES
        try:
            writer = Writer(self._open_pair, transfer.number, Type.SNAPSHOT, self._limits.window_chunks, message_bytes)
        except RdmaError as error:
            self._set_transport(transfer, TransportChoice(QUIC, str(error)))
            return
        transfer.writer = writer
        self._loop.add_reader(writer.pair.fd, partial(self._on_completions, transfer, writer))
        self._lanes.ask_rdma(transfer.member, rdma.encode(writer.request), partial(self._on_reply, transfer))

    def _on_reply(self, transfer: _Transfer, end: Answer | AnyStatus | Full) -> None:
        if transfer.writer is None:
            return
        try:
            transfer.writer.connect(decode_reply_or_raise(end, f"node {node_of(transfer.member)}"))
        except RdmaError as error:
            if isinstance(error, Unreachable):  # avoid RDMA to this peer, as each attempt may block a worker
                self._avoided[transfer.member] = (self._now_us() + AVOID_US, str(error))
            self._close_rdma_channel(transfer)
            self._set_transport(transfer, TransportChoice(QUIC, str(error)))
        else:
            self._set_transport(transfer, TransportChoice(RDMA))

    def _set_transport(self, transfer: _Transfer, way: TransportChoice) -> None:
        transfer.way = way
        what = {"group": transfer.manifest.group, "to": node_of(transfer.member), "bytes": transfer.manifest.size_bytes}
        log.info("sending a snapshot", **what, carrier=way.carrier, why=way.reason or "-")

    def _write_by_rdma(self, member: NodeNumber, chunk: Chunk, body: bytes) -> bool:
        """Writes the chunk by RDMA. Returns False if the transfer has no channel, so it must go over QUIC."""
        transfer = self._find_transfer(member, chunk)
        if transfer is None or transfer.writer is None or not transfer.writer.connected:
            return False
        transfer.unacknowledged[chunk.number] = body
        transfer.unwritten.add(chunk.number)
        self._write_to_free_slots(transfer)
        return True

    def _write_to_free_slots(self, transfer: _Transfer) -> None:
        slots = self._limits.window_chunks
        for number in sorted(transfer.unwritten & transfer.unacknowledged.keys()):
            if transfer.writer is None or number >= min(transfer.unacknowledged) + slots:
                return
            transfer.unwritten.remove(number)
            try:
                transfer.writer.write(number % slots, transfer.unacknowledged[number])
            except RdmaError as error:
                self._fall_back(transfer, str(error))

    def _on_completions(self, transfer: _Transfer, writer: Writer) -> None:
        if failure := self._count_completed_writes(writer):
            self._fall_back(transfer, failure)

    def _count_completed_writes(self, writer: Writer) -> str:
        """Counts the finished RDMA writes. Returns the error text if a write has failed."""
        try:
            for size_bytes in writer.written():
                self._counters.rdma_bytes += size_bytes
        except RdmaError as error:
            return str(error)
        return ""

    def _fall_back(self, transfer: _Transfer, reason: str) -> None:
        self._counters.rdma_fallbacks += 1
        self._avoided[transfer.member] = (self._now_us() + AVOID_US, reason)
        transfer.way = TransportChoice(QUIC, f"RDMA failed: {reason}")
        group, node = transfer.manifest.group, node_of(transfer.member)
        log.warning("RDMA failed; the snapshot continues by QUIC", group=group, to=node, why=reason)
        bodies = [body for _, body in sorted(transfer.unacknowledged.items())]
        self._close_rdma_channel(transfer)
        for body in bodies:
            self._lanes.send_on_lane(transfer.member, body)

    def _close_rdma_channel(self, transfer: _Transfer) -> None:
        writer, transfer.writer = transfer.writer, None
        if writer is None:
            return
        transfer.unacknowledged.clear()
        self._count_completed_writes(writer)
        self._loop.remove_reader(writer.pair.fd)
        writer.pair.close()
        self._lanes.ask_rdma(transfer.member, rdma.encode(rdma.CloseChannel(transfer.number)), lambda _: None)

    def _end_transfer(self, transfer: _Transfer) -> None:
        self._close_rdma_channel(transfer)
        del self._transfers[transfer.member, transfer.manifest.group]
