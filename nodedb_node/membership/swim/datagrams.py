"""SWIM's datagrams: their bytes, their authentication, and the refusal of replays. Pure.

    prefix (9) | sender's number (4) | sender's life (8) | sequence (8) | the message in MessagePack | MAC (16)

Each pair of nodes has a secret of its own, so no node can speak for another.

Invariant: nothing in a datagram is used before its MAC is verified, and no datagram is accepted twice by one process.
The detector deals with recordings from before that process started. Datagrams are not encrypted.
"""

from __future__ import annotations

import hashlib
import hmac
import struct
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import StrEnum

import msgspec

from nodedb_node.errors import UNREADABLE
from nodedb_node.membership.swim.messages import Message

# QUIC peers may clear the fixed bit of the first byte (RFC 9287), so that byte alone cannot tell the two apart. The
# other eight stand where a packet has its connection id, and name a slot that csrc/net/quic.c does not have.
PREFIX = b"\x00\xff\xffswim\x00\x01"
HEADER = struct.Struct(f"<{len(PREFIX)}sIQQ")
MAC_BYTES = 16
BYTES_MAX = 1400
WINDOW = 1024  # a datagram may be overtaken by this many later ones

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Message).decode


class DropReason(StrEnum):
    MALFORMED = "malformed"
    UNKNOWN_SENDER = "unknown_sender"
    FORGED = "forged"
    REPLAYED = "replayed"
    DUPLICATE = "duplicate"  # from a second process with the identity of a node that still replies


@dataclass(slots=True)
class _ReplayWindow:
    sent: int = 0
    life: int = 0  # the peer's newest incarnation
    highest: int = 0  # the highest sequence number received from that incarnation
    seen: int = 0  # bit i is set if `highest - i` was received

    def admit(self, life: int, sequence: int) -> bool:
        """Records a sequence number. Returns False, changing nothing, if it is a replay or too old to tell."""
        if life > self.life:
            self.life, self.highest, self.seen = life, 0, 0
        behind = self.highest - sequence
        if life < self.life or behind >= WINDOW or (behind >= 0 and self.seen >> behind & 1):
            return False
        if behind < 0:
            self.highest, self.seen = sequence, self.seen << min(-behind, WINDOW) & (1 << WINDOW) - 1
        self.seen |= 1 << max(0, behind)
        return True


class DatagramCodec:
    """Makes and checks the datagrams of one process."""

    def __init__(self, own: int, life: int) -> None:
        self._own, self._life = own, life
        self._secrets: Mapping[int, bytes] = {}
        self._sequences: dict[int, _ReplayWindow] = {}

    def set_secrets(self, secrets: Mapping[int, bytes]) -> None:
        """Sets the 32-byte secret that this node shares with each other node, by node number."""
        self._secrets = secrets
        self._sequences = {node: _ReplayWindow() for node in secrets} | self._sequences

    def encode(self, to: int, message: Message) -> bytes | None:
        """Returns the authenticated datagram, or None if there is no secret for that node."""
        if to not in self._secrets:
            return None
        sequences = self._sequences[to]
        sequences.sent += 1
        signed = HEADER.pack(PREFIX, self._own, self._life, sequences.sent) + _encode(message)
        assert len(signed) + MAC_BYTES <= BYTES_MAX
        return signed + _mac(self._secrets[to], self._own, signed)

    def life(self, node: int) -> int:
        """Returns the newest life from which a datagram of the node was accepted, or 0."""
        return self._sequences[node].life if node in self._sequences else 0

    def decode(
        self, datagram: bytes, is_copy: Callable[[int, int], bool] = lambda sender, life: False
    ) -> tuple[int, Message] | DropReason:
        """Returns the sender and its message. is_copy(sender, life): whether a copy of the sender made it."""
        if not HEADER.size + MAC_BYTES < len(datagram) <= BYTES_MAX or not datagram.startswith(PREFIX):
            return DropReason.MALFORMED
        _, sender, life, sequence = HEADER.unpack_from(datagram)
        if sender not in self._secrets:
            return DropReason.UNKNOWN_SENDER
        signed = datagram[:-MAC_BYTES]
        if not hmac.compare_digest(datagram[-MAC_BYTES:], _mac(self._secrets[sender], sender, signed)):
            return DropReason.FORGED
        try:
            message = _decode(signed[HEADER.size :])
        except UNREADABLE:
            return DropReason.MALFORMED
        if is_copy(sender, life):
            return DropReason.DUPLICATE
        return (sender, message) if self._sequences[sender].admit(life, sequence) else DropReason.REPLAYED


def pair_key_context(cluster_id: str, one: str, other: str) -> bytes:
    """Returns the context for deriving two nodes' shared secret, which is the same in either order."""
    return " ".join(["nodedb-node swim 1", cluster_id, *sorted([one, other])]).encode()


def _mac(secret: bytes, sender: int, signed: bytes) -> bytes:
    return hashlib.blake2b(signed, digest_size=MAC_BYTES, key=secret, salt=sender.to_bytes(4, "little")).digest()
