"""csrc/engine/timeouts.h: the timeouts that follow from [clients] deadline_ms. Pure."""

from typing import Protocol, cast

from nodedb_node._native import lib

RETRY_SHARE: float = lib.ND_RETRY_PERCENT / 100  # for time limits other than the deadline, such as a statement's


class Timeouts(Protocol):
    """The fields of nd_timeouts that Python uses. The header describes them."""

    optional_ms: int
    silence_ms: int
    retry_ms: int
    command_ms: int
    forget_ms: int
    slow_silence_ms: int
    drain_ms: int


def derive_timeouts(deadline_ms: int) -> Timeouts:
    """Returns fixed timeouts, for a sidecar. A worker uses Engine.timeouts, which grow while it lacks CPU time."""
    return cast(Timeouts, lib.nd_timeouts_derive(deadline_ms, 0))
