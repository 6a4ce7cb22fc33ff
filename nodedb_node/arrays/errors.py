"""The errors of datasets. Each text begins with a code, as the node's error replies do."""

from __future__ import annotations


class ArrayError(Exception):
    """A dataset cannot be read or written. It is no OSError or KeyError, which zarr may take for an absent key."""

    @property
    def code(self) -> str:
        return str(self).partition(" ")[0]


class Conflict(ArrayError):
    """Another writer changed what this one depends on. Nothing was written."""


class TooOld(ArrayError):
    """The version is no longer kept."""


class Unavailable(ArrayError):
    """The node did not answer in time. If the code is UNKNOWN, a write may or may not have been applied."""


def exception_from_reply(text: str) -> ArrayError:
    """The exception for an error reply."""
    kind = {"CONFLICT": Conflict, "TOOOLD": TooOld}.get(text.partition(" ")[0], ArrayError)
    return kind(text)
