"""The states of a member, and the messages that members exchange about them. Data only."""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated, NamedTuple

from msgspec import Meta, Struct

UPDATES_MAX = 40  # the most updates in one message, so that it fits into a datagram

Small = Annotated[int, Meta(ge=0, lt=1 << 32)]
Large = Annotated[int, Meta(ge=0, lt=1 << 62)]


class MemberState(IntEnum):
    """Within one incarnation, a higher state overrides a lower one."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2


class MemberUpdate(NamedTuple):
    """A claim about a member. (life, refutations) is its incarnation, which only the member itself raises. The life
    rises with each start of its control process, so a restart refutes everything said before; 0 means that nobody has
    heard of the member yet."""

    node: Small
    life: Large
    refutations: Large
    state: MemberState
    accuser: Small = 0  # in a suspicion, the member whose probe failed

    @property
    def rank(self) -> tuple[int, int, int]:
        """Of two claims about a member, the one with the higher rank holds."""
        return self[1:4]


class MessageKind(IntEnum):
    PING = 0
    ACK = 1
    PING_REQUEST = 2  # asks the receiver to ping `subject`
    NACK = 3  # the subject of a ping request has not answered yet


class Message(Struct, frozen=True, gc=False, array_like=True):
    """One datagram's content. `life` and `refutations` are the sender's incarnation."""

    kind: MessageKind
    probe: Large  # the number that the prober chose
    subject: Small  # the member that is probed
    life: Large
    refutations: Large
    receiver_life: Large  # the receiver's life, as the sender knows it
    updates: Annotated[tuple[MemberUpdate, ...], Meta(max_length=UPDATES_MAX)] = ()
