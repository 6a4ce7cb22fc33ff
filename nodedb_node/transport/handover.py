"""Moves a lane from one session to the next, without losing or reordering a message. Pure; sessions.py drives it.

One side dials while the old session is in use, and both greetings say `takes_over`. From its side's acceptance on, each
sends on the new session, and ends every class of the old one with a marker. What arrives on the new session is held
until the marker of its class has come. The old session then drains as usual.

Invariant: the lane is not reported as down, unless the old session ends before all its markers have come. Messages may
be lost then, so the new session ends too.
"""

from __future__ import annotations

from nodedb_node.config import MIB
from nodedb_node.rpc.frame import Flag, Frame, FrameError, Kind
from nodedb_node.rpc.messages import Type

CLASSES = (Kind.CONTROL, Kind.LOG, Kind.QUERY)
MARKER_BODY = b"continued"  # distinguishes a marker from a plain GOAWAY
HANDOVER_US = 60_000_000  # the time limit for the old session's messages and pending requests
HELD_BYTES_MAX = 128 * MIB


def marker(kind: Kind) -> Frame:
    return Frame(Type.GOAWAY, Flag.ONEWAY, kind, 0, 0, MARKER_BODY)


def is_marker(frame: Frame) -> bool:
    return (frame.type, frame.flags) == (Type.GOAWAY, Flag.ONEWAY) and frame.body == MARKER_BODY


class HeldData:
    """The bytes that have arrived on a new session, for each class that the old one has not ended yet."""

    def __init__(self) -> None:
        self.by_class: dict[Kind, bytearray] = {}

    def add(self, kind: Kind, data: bytes) -> None:
        """Raises FrameError if there is too much."""
        self.by_class[kind] += data
        if sum(map(len, self.by_class.values())) > HELD_BYTES_MAX:
            raise FrameError("too much before the end of the previous session")
