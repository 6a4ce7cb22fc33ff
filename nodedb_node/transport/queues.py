"""A lane's bounded send queues, one per traffic class, and the table of calls that await a reply. Pure.

Invariant: a refused frame leaves no trace, and an accepted one is taken once, in order. A call ends exactly once: by a
reply, a refusal, a cancellation or its deadline.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Collection, Iterator

from nodedb_node.config import KIB, MIB
from nodedb_node.ids import NodeId, Process
from nodedb_node.rpc.frame import MESSAGE_BYTES_MAX, Frame, Kind, encoded_size
from nodedb_node.rpc.status import AnyStatus, DeadlineExceeded, OutcomeUnknown
from nodedb_node.transport.interface import Done

# The size of a lane's queue for each class. Each has room for the class's largest message.
QUEUE_BYTES_MAX: dict[Kind, int] = {
    Kind.CONTROL: 2 * MIB,
    Kind.LOG: 32 * MIB,
    Kind.QUERY: 32 * MIB,
}
# The unacknowledged bytes that a connection may hold for each class, in addition to the queue.
WINDOW_BYTES: dict[Kind, int] = {
    Kind.CONTROL: 256 * KIB,
    Kind.LOG: 8 * MIB,
    Kind.QUERY: 8 * MIB,
}
# Replies may exceed the limit by this much, so that a queue full of requests cannot block them.
REPLY_RESERVE_BYTES = 1 * MIB
FULL_RETRY_MS = 20
CALLS_MAX = 65_536  # pending calls of one process

assert all(QUEUE_BYTES_MAX[kind] > MESSAGE_BYTES_MAX[kind] for kind in QUEUE_BYTES_MAX)


class QueuedFrame:
    """A frame in a queue. `number` is its call's number, and is 0 for other frames, like `deadline_us`."""

    __slots__ = ("deadline_us", "frame", "number", "size")

    def __init__(self, frame: Frame, number: int, deadline_us: int) -> None:
        self.frame = frame
        self.number = number
        self.deadline_us = deadline_us
        self.size = encoded_size(frame)


class TrafficClassQueue:
    """A FIFO queue of frames, bounded in bytes."""

    def __init__(self, kind: Kind) -> None:
        self._limit = QUEUE_BYTES_MAX[kind]
        self._waiting: deque[QueuedFrame] = deque()
        self.bytes = 0
        self.refused = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def offer(self, waiting: QueuedFrame, reserve: int = 0) -> bool:
        """Appends a frame. Returns false if the queue is full."""
        if self.bytes + waiting.size > self._limit + reserve:
            self.refused += 1
            return False
        self._waiting.append(waiting)
        self.bytes += waiting.size
        return True

    def take(self, bytes_max: int) -> Iterator[QueuedFrame]:
        """Removes frames from the front until `bytes_max` is reached. The last one may exceed it."""
        while self._waiting and bytes_max > 0:
            first = self._waiting.popleft()
            self.bytes -= first.size
            bytes_max -= first.size
            yield first

    def __iter__(self) -> Iterator[QueuedFrame]:
        return iter(self._waiting)

    def put_back(self, waiting: QueuedFrame) -> None:
        """Returns a frame to the front, even above the limit, because it was accepted before."""
        self._waiting.appendleft(waiting)
        self.bytes += waiting.size

    def drop_oneway(self) -> None:
        """Discards all frames except calls, because they are stale after the loss of a session."""
        kept = [waiting for waiting in self._waiting if waiting.number]
        self._waiting = deque(kept)
        self.bytes = sum(waiting.size for waiting in kept)


class PendingCall:
    """An outgoing request. `link` is its connection, or 0 while it is queued. `sent_us` is 0 until it is first sent."""

    __slots__ = ("again", "deadline_us", "done", "frame", "lane", "link", "number", "peer", "sent_us")

    def __init__(
        self, number: int, peer: NodeId, lane: Process, frame: Frame, deadline_us: int, done: Done, again: bool
    ) -> None:
        self.number = number
        self.peer = peer
        self.lane = lane
        self.frame = frame
        self.deadline_us = deadline_us
        self.done = done
        self.again = again
        self.link = 0
        self.sent_us = 0

    def status_without_reply(self, why: str) -> AnyStatus:
        """Returns the status of a call that gets no answer. One that was ever sent may have been executed."""
        return OutcomeUnknown(why) if self.sent_us else DeadlineExceeded()


class PendingCalls:
    """The pending calls of a process. Numbers are never reused, so (generation, number) identifies a call
    permanently."""

    def __init__(self) -> None:
        self._open: dict[int, PendingCall] = {}
        # An index for drains, which check for remaining calls after each reply.
        self._by_link: dict[int, set[PendingCall]] = {}
        self._deadlines: list[tuple[int, int]] = []
        self._last = 0

    def __len__(self) -> int:
        return len(self._open)

    def next_number(self) -> int:
        self._last += 1
        return self._last

    def add(self, call: PendingCall) -> None:
        assert len(self._open) < CALLS_MAX
        self._open[call.number] = call
        heapq.heappush(self._deadlines, (call.deadline_us, call.number))

    def get(self, number: int) -> PendingCall | None:
        return self._open.get(number)

    def end(self, number: int) -> PendingCall | None:
        """Removes and returns the call, or None if it has already ended."""
        call = self._take(number)
        if len(self._deadlines) > 64 and len(self._deadlines) > 4 * len(self._open):
            self._deadlines = [(one.deadline_us, one.number) for one in self._open.values()]
            heapq.heapify(self._deadlines)
        return call

    def expired(self, now_us: int) -> list[PendingCall]:
        """Removes and returns the calls whose deadlines have passed."""
        found = []
        while self._deadlines and self._deadlines[0][0] <= now_us:
            call = self._take(heapq.heappop(self._deadlines)[1])
            if call is not None:
                found.append(call)
        return found

    def next_deadline_us(self) -> int | None:
        while self._deadlines and self._deadlines[0][1] not in self._open:
            heapq.heappop(self._deadlines)
        return self._deadlines[0][0] if self._deadlines else None

    def assign_to_link(self, call: PendingCall, link: int) -> None:
        """Records that the call was sent on this link, or that it is queued again (0)."""
        self._detach_from_link(call)
        call.link = link
        if link:
            self._by_link.setdefault(link, set()).add(call)

    def on_link(self, link: int) -> Collection[PendingCall]:
        """Returns the pending calls that were sent on this link."""
        return self._by_link.get(link, ())

    def calls_to_peer(self, peer: NodeId) -> list[PendingCall]:
        return [call for call in self._open.values() if call.peer == peer]

    def _take(self, number: int) -> PendingCall | None:
        call = self._open.pop(number, None)
        if call is not None:
            self._detach_from_link(call)
        return call

    def _detach_from_link(self, call: PendingCall) -> None:
        given = self._by_link.get(call.link)
        if given is not None:
            given.discard(call)
            if not given:
                del self._by_link[call.link]
