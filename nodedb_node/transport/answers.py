"""Caches recent replies, so that a request that is resent after a reconnect does not run twice. Pure.

Invariant: (peer, lane, generation, id) identifies a request permanently. A duplicate of a running request is dropped,
and a duplicate of a finished one gets the same reply. Each caller's cache is bounded in number and bytes. An evicted
request would run again, so callers resend only requests that are safe to repeat.
"""

from __future__ import annotations

from collections import OrderedDict

from nodedb_node.config import KIB
from nodedb_node.ids import NodeId, Process

ANSWERS_MAX = 1024
ANSWER_BYTES_MAX = 256 * KIB
CALLERS_MAX = 1024  # so the whole cache holds at most 256 MiB

Caller = tuple[NodeId, Process, int]
Reply = tuple[int, int, bytes]  # type, flags, body


class RequestDeduplicator:
    """The recent replies of one process, by caller."""

    def __init__(self) -> None:
        self._callers: OrderedDict[Caller, _ReplyCache] = OrderedDict()
        self._retried_on: dict[tuple[Caller, int], int] = {}  # unanswered request → the link of its last copy

    def begin(self, caller: Caller, id: int) -> Reply | bool:
        """Registers a request. Returns true if it is new, false if it is still running, and its reply if it has
        finished."""
        replies = self._callers.get(caller)
        if replies is None:
            replies = self._callers[caller] = _ReplyCache()
            while len(self._callers) > CALLERS_MAX:
                self._callers.popitem(last=False)
        return replies.begin(id)

    def note_resent_request(self, caller: Caller, id: int, link: int) -> None:
        """Notes that a running request was resent on this link, which must get the reply."""
        self._retried_on[(caller, id)] = link

    def end(self, caller: Caller, id: int, reply: Reply) -> int:
        """Caches the reply. Returns the link on which the request was resent, or 0."""
        replies = self._callers.get(caller)
        if replies is not None:
            replies.end(id, reply)
        return self._retried_on.pop((caller, id), 0)

    def forget_link(self, link: int) -> None:
        self._retried_on = {request: other for request, other in self._retried_on.items() if other != link}

    def forget(self, peer: NodeId, lane: Process, before: int) -> None:
        """Drops the replies for the lane's generations below `before`, whose processes have ended."""
        for caller in [one for one in self._callers if one[0] == peer and one[1] == lane and one[2] < before]:
            del self._callers[caller]


class _ReplyCache:
    __slots__ = ("_bytes", "_replies")

    def __init__(self) -> None:
        self._replies: OrderedDict[int, Reply | None] = OrderedDict()
        self._bytes = 0

    def begin(self, id: int) -> Reply | bool:
        if id in self._replies:
            return self._replies[id] or False
        self._replies[id] = None
        self._trim()
        return True

    def end(self, id: int, reply: Reply) -> None:
        if id in self._replies and self._replies[id] is None:
            self._replies[id] = reply
            self._bytes += len(reply[2])
            self._trim()

    def _trim(self) -> None:
        while len(self._replies) > ANSWERS_MAX or (self._bytes > ANSWER_BYTES_MAX and len(self._replies) > 1):
            _, old = self._replies.popitem(last=False)
            if old is not None:
                self._bytes -= len(old[2])
