"""The state machine of one connection: greeting, in use, draining, closed. Pure; sessions.py drives it.

Invariant: only the greeting is read until it has been accepted. An event without a transition in TABLE is a protocol
error. A closed session stays closed.
"""

from __future__ import annotations

from enum import Enum, auto

from nodedb_node.ids import NodeId
from nodedb_node.rpc.frame import GREETING_LIMITS, FrameReader, Kind
from nodedb_node.transport.handover import CLASSES, HeldData
from nodedb_node.transport.registry import GREETING_US, PeerProcessKey

DRAIN_US = 5_000_000  # the time limit for the pending requests of a draining session


class SessionState(Enum):
    GREETING = auto()  # we dialled, and wait for WELCOME
    AWAITING = auto()  # the peer dialled, and we wait for HELLO
    UP = auto()
    DRAINING = auto()  # one side has sent GOAWAY; only replies are still sent
    CLOSED = auto()


class SessionEvent(Enum):
    HELLO = auto()
    WELCOME = auto()
    GOAWAY = auto()
    DRAIN = auto()  # this side starts the drain
    LOST = auto()


TABLE: dict[tuple[SessionState, SessionEvent], SessionState] = {
    (SessionState.GREETING, SessionEvent.WELCOME): SessionState.UP,
    (SessionState.GREETING, SessionEvent.DRAIN): SessionState.CLOSED,
    (SessionState.GREETING, SessionEvent.LOST): SessionState.CLOSED,
    (SessionState.AWAITING, SessionEvent.HELLO): SessionState.UP,
    (SessionState.AWAITING, SessionEvent.DRAIN): SessionState.CLOSED,
    (SessionState.AWAITING, SessionEvent.LOST): SessionState.CLOSED,
    (SessionState.UP, SessionEvent.GOAWAY): SessionState.DRAINING,
    (SessionState.UP, SessionEvent.DRAIN): SessionState.DRAINING,
    (SessionState.UP, SessionEvent.LOST): SessionState.CLOSED,
    (SessionState.DRAINING, SessionEvent.GOAWAY): SessionState.DRAINING,
    (SessionState.DRAINING, SessionEvent.DRAIN): SessionState.DRAINING,
    (SessionState.DRAINING, SessionEvent.LOST): SessionState.CLOSED,
    (SessionState.CLOSED, SessionEvent.LOST): SessionState.CLOSED,
    (SessionState.CLOSED, SessionEvent.DRAIN): SessionState.CLOSED,
}


class Session:
    """The state of one connection. `dialled` is true if this side opened it. `certified` is the node that the peer's
    certificate names, or None in insecure mode."""

    def __init__(self, link: int, dialled: bool, certified: NodeId | None, now_us: int) -> None:
        self.link = link
        self.dialled = dialled
        self.certified = certified
        self.state = SessionState.GREETING if dialled else SessionState.AWAITING
        self.greeted = False  # true in the states UP and DRAINING
        self.deadline_us: int | None = now_us + GREETING_US
        self.key: PeerProcessKey | None = None
        self.generation = 0
        self.version = 0
        self.software = ""
        self.can_hand_over = False  # the peer has Feature.HANDOVER
        self.successor = 0  # the link that was dialled to take over from this one, or that has done so
        self.handed_over = False
        self.ended_classes: set[Kind] = set()  # those whose marker has come
        self.held = HeldData()
        self.sent_goaway = False
        self.received_goaway = False
        self.sent_farewell = False
        self.received_farewell = False
        self.requests: set[int] = set()  # the ids of the peer's unanswered requests
        self.begun: set[Kind] = set()  # the classes with a partly received message
        self.readers: dict[Kind, FrameReader] = {Kind.CONTROL: FrameReader(Kind.CONTROL, GREETING_LIMITS)}

    def apply_state_event(self, event: SessionEvent, now_us: int) -> bool:
        """Applies an event. Returns false if the current state does not allow it."""
        following = TABLE.get((self.state, event))
        if following is None:
            return False
        if following is SessionState.UP and self.state is not SessionState.UP:
            self.deadline_us = None
            self.readers[Kind.CONTROL].lift_greeting_limit()
        elif following is SessionState.DRAINING and self.state is SessionState.UP:
            self.deadline_us = now_us + DRAIN_US
        self.state = following
        self.greeted = following is SessionState.UP or following is SessionState.DRAINING
        return True

    @property
    def awaits_markers(self) -> bool:
        """Whether messages may still come that precede those of the successor."""
        return self.handed_over and len(self.ended_classes) < len(CLASSES)

    @property
    def may_send_farewell(self) -> bool:
        """Whether FAREWELL is due as soon as our own calls on this session are answered."""
        is_due = self.state is SessionState.DRAINING and self.sent_goaway and not self.awaits_markers
        return is_due and not self.sent_farewell

    @property
    def drained(self) -> bool:
        """Whether both sides have received all their replies."""
        return (
            self.state is SessionState.DRAINING and self.sent_farewell and self.received_farewell and not self.requests
        )

    def reader(self, kind: Kind) -> FrameReader | None:
        """Returns the frame reader of a class's stream, or None for the unused class."""
        if kind is Kind.BULK:
            return None
        found = self.readers.get(kind)
        if found is None:
            found = self.readers[kind] = FrameReader(kind)
        return found
