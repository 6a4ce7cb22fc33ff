"""The two ends of an RDMA channel: messages sealed with AES-GCM, one in each slot of a window.

Verbs have no encryption, and whoever can reach the fabric may write into a window. So a slot holds a nonce and the
sealed message, and the reader copies it out before it checks it. Invariant: a key never seals twice with one nonce, and
the reader accepts a nonce only once. The caller decides when a slot is free again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Protocol

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from nodedb_node.errors import UNREADABLE
from nodedb_node.rpc import rdma
from nodedb_node.rpc.status import AnyStatus, Unsupported
from nodedb_node.rpc.verbs import Completion, PairAddress, QueuePair, RdmaError, Unreachable
from nodedb_node.transport.interface import Answer, Full

NONCE_BYTES = 12
SEAL_BYTES = NONCE_BYTES + 16
CALL_MS = 5_000

OpenPair = Callable[[int, int, bool], QueuePair]  # slots, bytes of each, and whether the pair receives


class Loop(Protocol):
    """The part of an event loop that waits for completions."""

    def add_reader(self, fd: int, callback: Callable[[], object], /) -> object: ...
    def remove_reader(self, fd: int, /) -> object: ...


class Counters(Protocol):
    """The process's metrics."""

    rdma_bytes: int
    rdma_fallbacks: int


def decode_reply_or_raise(end: Answer | AnyStatus | Full, who: str) -> rdma.ChannelOpened | rdma.ReceivedBytes:
    """The reply to a request. Raises RdmaError with the reason if there is none; `who` names the peer in it."""
    if isinstance(end, Unsupported):
        raise RdmaError(f"{who} runs a version without RDMA")
    if not isinstance(end, Answer):
        raise RdmaError(f"{who} did not answer the request for RDMA")
    try:
        reply: rdma.Reply = rdma.decode_reply(end.body)
    except UNREADABLE as error:
        raise RdmaError(f"{who} sent a malformed reply: {error}") from error
    if isinstance(reply, rdma.ChannelRefused):
        raise (Unreachable if reply.unreachable else RdmaError)(f"{who}: {reply.reason}")
    return reply


def connect(pair: QueuePair, peer: PairAddress) -> None:
    """Connects a pair to its peer. Raises Unreachable."""
    try:
        pair.connect(peer)
    except RdmaError as error:
        raise Unreachable(str(error), error.advice) from error


def _poll_completions(pair: QueuePair) -> Iterator[Completion]:
    for completion in pair.poll():
        if completion.error:
            raise RdmaError(f"the queue pair failed: {completion.error}")
        yield completion


class Writer:
    """The sending end. Its calls raise RdmaError."""

    def __init__(self, open_pair: OpenPair, channel: int, carries: int, slots: int, message_bytes_max: int) -> None:
        """Opens the queue pair. Send `request` to the peer, and pass the reply to `connect`."""
        slot_bytes = message_bytes_max + SEAL_BYTES
        self.pair = open_pair(slots, slot_bytes, False)
        self.request = rdma.OpenChannel(channel, carries, slots, slot_bytes, self.pair.address)
        self._cipher: AESGCM | None = None
        self._nonce = 0

    @property
    def connected(self) -> bool:
        return self._cipher is not None

    def connect(self, reply: rdma.ChannelOpened | rdma.ReceivedBytes) -> None:
        if not isinstance(reply, rdma.ChannelOpened):
            raise RdmaError("the peer's reply has no window")
        connect(self.pair, reply.reader)
        self._cipher = AESGCM(reply.key)

    def write(self, slot: int, message: bytes) -> None:
        assert self._cipher is not None
        self._nonce += 1
        nonce = self._nonce.to_bytes(NONCE_BYTES)
        self.pair.write(slot, nonce + self._cipher.encrypt(nonce, message, None))

    def written(self) -> Iterator[int]:
        """The size of each message that has reached the peer's window since the last call."""
        return (completion.size_bytes - SEAL_BYTES for completion in _poll_completions(self.pair))


class Reader:
    """The receiving end, on a connected pair."""

    def __init__(self, pair: QueuePair, key: bytes) -> None:
        self.pair = pair
        self.size_bytes = 0  # the total size of the messages received so far
        self._cipher = AESGCM(key)
        self._nonce = bytes(NONCE_BYTES)

    def messages(self) -> Iterator[bytes]:
        """The messages that have arrived, without repetitions. Raises RdmaError at one that is not authentic."""
        for completion in _poll_completions(self.pair):
            if completion.size_bytes < SEAL_BYTES:
                raise RdmaError("an RDMA write was too short for its seal")
            sealed = memoryview(self.pair.read(completion.slot, completion.size_bytes))
            nonce = bytes(sealed[:NONCE_BYTES])
            try:
                message = self._cipher.decrypt(nonce, sealed[NONCE_BYTES:], None)
            except InvalidTag:
                raise RdmaError("an RDMA write failed authentication") from None
            if nonce > self._nonce:
                self._nonce = nonce
                self.size_bytes += len(message)
                yield message
