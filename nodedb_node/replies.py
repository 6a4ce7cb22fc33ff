"""Parses a RESP2 reply that is in memory. Pure.

nodedb_node/client.py has the only other reader, which takes a reply from a blocking socket without buffering all of it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any


class IncompleteReply(Exception):
    """The buffer must have at least `size` bytes before the reply can be read."""

    def __init__(self, size: int) -> None:
        self.size = size


def parse(
    data: bytes | bytearray, at: int, status: Callable[[str], Any], error: Callable[[str], Any]
) -> tuple[Any, int]:
    """Returns the reply that begins at `at`, and its end. `status` and `error` convert the text of such replies. A null
    array is read as an empty one. Raises IncompleteReply, or ValueError if the bytes are not RESP2."""
    end = data.find(b"\r\n", at)
    if end < 0:
        raise IncompleteReply(len(data) + 1)
    kind, line, at = data[at : at + 1], data[at + 1 : end], end + 2
    if kind == b"$":
        size = int(line)
        if size < 0:
            return None, at
        end = at + size
        if len(data) < end + 2:
            raise IncompleteReply(end + 2)
        return data[at:end] if type(data) is bytes else bytes(memoryview(data)[at:end]), end + 2  # one copy either way
    if kind == b"*":
        items = []
        for _ in range(int(line)):
            item, at = parse(data, at, status, error)
            items.append(item)
        return items, at
    if kind == b":":
        return int(line), at
    if kind == b"+":
        return status(line.decode()), at
    if kind == b"-":
        return error(line.decode(errors="replace")), at
    raise ValueError("the server does not speak the Redis protocol")
