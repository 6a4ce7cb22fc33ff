"""What a reply says about its command, and the faults that a workload can find. Pure."""

from collections.abc import Generator
from enum import StrEnum
from typing import Any

from nodedb_node.client import ErrorReply
from nodedb_node.errors import RETRYABLE

# Errors of this node and of Redis after which a command has had no effect. The clients follow no redirects.
REFUSALS = RETRYABLE - {"MOVED"} | {"EXECABORT", "OOM", "READONLY", "BUSY", "MISCONF", "NOREPLICAS", "MASTERDOWN"}
NO_REPLY = ErrorReply(b"-UNKNOWN the connection has ended")

Words = tuple[bytes | str | int, ...]
Exchange = Generator[list[Words], Any]
"""Yields a command or a transaction, and is sent its last reply."""


class Fault(StrEnum):
    LOST = "lost"
    DOUBLED = "doubled"
    REORDERED = "reordered"
    PARTIAL = "partial"


class Violation(Exception):
    """A correct server could not have given these replies."""

    def __init__(self, fault: Fault, description: str) -> None:
        super().__init__(f"{fault}: {description}")
        self.fault = fault


class UnexpectedError(Exception):
    """An error that no failure explains, such as a missing right."""


def is_refusal(reply: Any) -> bool:
    return isinstance(reply, ErrorReply) and reply.kind in REFUSALS


def is_unknown(reply: Any) -> bool:
    return any(map(is_unknown, reply)) if isinstance(reply, list) else isinstance(reply, ErrorReply) and reply.unknown


def has_failed(reply: Any) -> bool:
    return is_refusal(reply) or is_unknown(reply)


def reject_unexpected_error(reply: Any) -> None:
    """Raises UnexpectedError unless the reply is a result, a refusal of the whole command, or -UNKNOWN."""
    if is_refusal(reply):
        return
    for part in reply if isinstance(reply, list) else [reply]:
        if isinstance(part, ErrorReply) and not part.unknown:
            raise UnexpectedError(str(part))
