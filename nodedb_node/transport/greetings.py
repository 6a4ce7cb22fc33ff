"""Validates the first frame of each connection, and buffers data that overtakes it. Pure.

Invariant: nothing but the greeting is read from a connection until the greeting has been accepted. Early data of other
streams is buffered up to a limit. sessions.py acts on the result.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from nodedb_node.config import MIB
from nodedb_node.rpc import hello
from nodedb_node.rpc.frame import Flag, Frame, FrameError, Kind
from nodedb_node.rpc.hello import CloseReason, Hello, LocalIdentity, Refusal
from nodedb_node.rpc.messages import Type
from nodedb_node.transport.interface import Address
from nodedb_node.transport.links import ConnectionSet
from nodedb_node.transport.registry import Admission, ConnectionRegistry, PeerProcessKey, ProcessStart
from nodedb_node.transport.session import Session

GREETING_ID = 1
EARLY_BYTES_MAX = 1 * MIB  # buffered from other streams before the greeting arrives


class AcceptedGreeting(NamedTuple):
    """An accepted greeting."""

    peer: Hello
    key: PeerProcessKey
    version: int
    admission: Admission


class Handshaker:
    """Builds and validates the greetings of one hub."""

    def __init__(
        self,
        local: LocalIdentity,
        registry: ConnectionRegistry,
        links: ConnectionSet,
        is_dialling: Callable[[PeerProcessKey], bool],
    ) -> None:
        # An extra check of each peer and its address, for an owner that knows who is alive without a connection.
        self.check_peer: Callable[[Hello, Address], Refusal | None] = lambda peer, source: None
        self._local, self._registry, self._links = local, registry, links
        self._is_dialling = is_dialling
        self._early: dict[int, list[tuple[Kind, bytes]]] = {}

    def hello(self, key: PeerProcessKey, takes_over: bool) -> Frame:
        """Returns the first frame of a connection that we dialled."""
        body = hello.encode(self._local.hello(key.lane, takes_over))
        return Frame(Type.HELLO, Flag.REQUEST, Kind.CONTROL, GREETING_ID, 0, body)

    def reply_to_hello(self, peer: Hello, takes_over: bool) -> Frame:
        """Returns the reply to a peer's HELLO."""
        body = hello.encode(self._local.hello(peer.lane, takes_over))
        return Frame(Type.WELCOME, Flag.REPLY, Kind.CONTROL, GREETING_ID, 0, body)

    def buffer_early_data(self, link: int, kind: Kind, data: bytes) -> None:
        """Buffers data that arrived before the greeting. Raises FrameError if there is too much."""
        early = self._early.setdefault(link, [])
        early.append((kind, bytes(data)))
        if sum(len(part) for _, part in early) > EARLY_BYTES_MAX:
            raise FrameError("too much before the greeting")

    def take_early(self, link: int) -> list[tuple[Kind, bytes]]:
        """Removes and returns the link's buffered data, in order."""
        return self._early.pop(link, [])

    def validate(
        self, session: Session, frame: Frame, sought: PeerProcessKey | None, now_us: int
    ) -> AcceptedGreeting | Refusal:
        """Checks the peer's first frame. `sought` is the lane that we dialled, if we did. Raises FrameError if the
        frame is no greeting."""
        wanted = (Type.WELCOME, Flag.REPLY) if session.dialled else (Type.HELLO, Flag.REQUEST)
        if (frame.type, frame.flags) != wanted or frame.id != GREETING_ID:
            raise FrameError("a session begins with a greeting")
        peer = hello.decode_hello(frame.body)
        if isinstance(peer, Refusal):
            return peer
        version = self._negotiate_version(session, peer, sought)
        if isinstance(version, Refusal):
            return version
        key = PeerProcessKey(peer.node_id, peer.lane)
        if refusal := self._refuse_duplicate_identity(session, peer, key, now_us):
            return refusal
        start = ProcessStart(peer.generation, peer.nonce)
        if peer.takes_over and self._registry.active(key) is not None and self._registry.is_latest(key, start):
            if not session.dialled and self._local.node_id < key.peer and self._is_dialling(key):
                return Refusal(CloseReason.GOODBYE, "this side is replacing the session already")
            succession = self._registry.admit_successor(key, session.link, session.dialled, now_us)
            return AcceptedGreeting(peer, key, version, succession)
        admission = self._registry.admit(key, start, session.link, session.dialled, now_us)
        return admission if isinstance(admission, Refusal) else AcceptedGreeting(peer, key, version, admission)

    def _refuse_duplicate_identity(
        self, session: Session, peer: Hello, key: PeerProcessKey, now_us: int
    ) -> Refusal | None:
        """Refuses the peer while another process with its identity is alive. One that has the holder's own address has
        succeeded it. Tools borrow their node's identity, and displace only each other."""
        if peer.lane == hello.ANY_LANE:
            return None
        source, start = self._links.address(session.link), ProcessStart(peer.generation, peer.nonce)
        if refusal := self.check_peer(peer, source):
            return refusal
        holder = self._registry.holder(key, start)
        if holder is None or self._links.address(holder) == source:
            return None
        self._links.set_slow_keepalive(
            holder, False
        )  # frequent keep-alives soon end the connection if the holder is dead
        confirmed = self._registry.record_rival(key, start, holder, now_us)
        return hello.duplicate_identity_refusal(str(self._links.address(holder)), confirmed)

    def _negotiate_version(self, session: Session, peer: Hello, key: PeerProcessKey | None) -> int | Refusal:
        """Returns the session's protocol version, or a refusal if either side has reached the wrong node or lane."""
        dialled = key.peer if key is not None and key.peer != hello.ANYONE else None
        verdict = hello.validate(self._local, peer, session.certified, dialled)
        if isinstance(verdict, Refusal):
            return verdict
        wanted = key is None or key.lane == hello.ANY_LANE or peer.lane == key.lane
        if peer.to_lane not in (self._local.lane, hello.ANY_LANE) or not wanted:
            return Refusal(CloseReason.IDENTITY, f"lane {peer.to_lane} is wanted, this is lane {self._local.lane}")
        return verdict
