"""The reasons for refusing a peer's certificate, each with its text for the log and its number for the wire.

Invariant: a number is never reused, so all versions agree on it. A refusal reveals only what the peer itself has sent,
and may therefore be sent back.
"""

from enum import Enum

from msgspec import Struct


class RefusalReason(Enum):
    """Why a peer's certificate was refused. The value is the number on the wire."""

    NO_CERTIFICATE = 1
    MALFORMED = 2  # not a certificate, too large, or one that no issuer of ours would make
    WRONG_CHAIN = 3  # certificates beside the leaf that are not its authority's
    WRONG_ALGORITHM = 4
    OTHER_AUTHORITY = 5
    EXPIRED = 6
    NOT_YET_VALID = 7
    WRONG_USAGE = 8
    NO_NAME = 9
    SEVERAL_NAMES = 10
    MALFORMED_NAME = 11
    OTHER_CLUSTER = 12
    REVOKED = 13
    REMOVED_NODE = 14
    OTHER_NODE = 15
    UNKNOWN_NODE = 16
    PIN_MISMATCH = 17


class Refusal(Struct, frozen=True):
    """A peer that is not let in; `detail` is one line for the log."""

    reason: RefusalReason
    detail: str

    def __str__(self) -> str:
        return f"{self.reason.name.lower().replace('_', '-')}: {self.detail}"
