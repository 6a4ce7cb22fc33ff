"""The transport's interface: messages and calls to a peer's lanes, without sockets.

A lane is one process of a peer: 0 is control, and i + 1 is worker i. tests/conformance/test_transport.py checks this
contract over QUIC and over the simulated network.

Invariant: no method blocks. Every queue is bounded in bytes, and returns Full without losing what it has accepted.
Messages of one class to one lane arrive in order and at most once; they can be lost only when the session ends, which
on_peer reports. Every call completes exactly once.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from msgspec import Struct

from nodedb_node.ids import NodeId, Process
from nodedb_node.rpc.frame import Kind
from nodedb_node.rpc.status import AnyStatus

if TYPE_CHECKING:
    from nodedb_node.transport.lane import LaneStatus


class Message(Struct, frozen=True, gc=False):
    """A message for a lane. `type` is a value of rpc.messages.Type."""

    type: int
    body: bytes


class Accepted(Struct, frozen=True, gc=False):
    """The message is queued. `number` identifies a call for cancel(), and is 0 for a one-way message."""

    number: int = 0


class Full(Struct, frozen=True, gc=False):
    """The message was refused, because the queue is full or a one-way message has no session."""

    why: str
    retry_after_ms: int


class Answer(Struct, frozen=True, gc=False):
    """A successful reply."""

    body: bytes


Done = Callable[[Answer | AnyStatus], None]


class Spoofed(Exception):
    """A peer has replied to a call that was sent to another peer, which ends its session."""


class ReceivedMessage(Struct, frozen=True, gc=False):
    """A received message. If `id` is not 0 it is a request, and must get exactly one reply().

    `peer`, `lane` and `generation` come from the authenticated session. Pass a message whose body claims another origin
    to reject(). A resent request has the same (peer, lane, generation, id).
    """

    peer: NodeId
    lane: Process
    generation: int
    kind: Kind
    type: int
    body: bytes
    id: int
    deadline_us: int  # on the receiver's clock, or 0; the caller gives up at this time
    session: int
    version: int = 1


class PeerUp(Struct, frozen=True, gc=False):
    """A session with this generation of the peer's process has begun."""

    peer: NodeId
    lane: Process
    generation: int


class PeerDown(Struct, frozen=True, gc=False):
    """The session has ended. Messages that were accepted earlier may or may not have arrived."""

    peer: NodeId
    lane: Process
    generation: int
    why: str


class Address(Struct, frozen=True, gc=False):
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


class TransportHandlers(Protocol):
    """The callbacks of a transport. They are never invoked from within a call to the transport."""

    def on_frame(self, arrival: ReceivedMessage) -> None: ...
    def on_peer(self, event: PeerUp | PeerDown) -> None: ...


class Transport(Protocol):
    """Sends messages to peers' lanes. Use it from one thread, whose event loop also runs the handlers."""

    def add_peer(self, peer: NodeId, lane: Process, address: Address) -> None:
        """Sets a lane's address, and keeps a connection to it from now on. A later call changes the address."""

    def set_slow_keepalive(self, peer: NodeId, lane: Process, quiet: bool) -> None:
        """Sets whether an added lane may use rare keep-alives, so that its idle peer's death is noticed only after
        seconds."""

    def release_peer(self, peer: NodeId, lane: Process) -> None:
        """Undoes `add_peer`. The peer may still dial this process."""

    def lanes(self) -> list[LaneStatus]:
        """Returns the state of every lane that was added, or that has dialled this process."""

    def forget(self, peer: NodeId) -> None:
        """End the sessions with a peer and refuse to send to it."""

    def close_exited(self, peer: NodeId, lane: Process, generation: int, nonce: bytes) -> bool:
        """Ends the sessions with a peer's process that has exited. Returns False, and does nothing, unless the lane's
        latest greeting had this generation and nonce."""

    def reject(self, arrival: ReceivedMessage, claimed: str) -> None:
        """Ends the session of a message whose body claims another origin."""

    def send(self, peer: NodeId, lane: Process, kind: Kind, message: Message) -> Accepted | Full:
        """Sends a one-way message."""

    def call(
        self,
        peer: NodeId,
        lane: Process,
        kind: Kind,
        message: Message,
        deadline_ms: int,
        done: Done,
        again: bool = False,
    ) -> Accepted | Full:
        """Sends a request. `done` is called once with the reply or a status, unless the result is Full. If the session
        ends first, the request is resent when `again` is set, and otherwise fails with OutcomeUnknown."""

    def line(self, peer: NodeId, lane: Process) -> Any:
        """Returns the nd_lane * through which C code writes to the lane."""

    def cancel(self, number: int) -> None:
        """Abandons a call, and notifies the peer. Its `done` is not called."""

    def reply(self, arrival: ReceivedMessage, result: Answer | AnyStatus) -> None:
        """Replies to a received request."""
