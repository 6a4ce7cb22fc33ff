"""Writes frames to connections: at once while a lane's window has room, otherwise later from its queues. Pure."""

from __future__ import annotations

from nodedb_node.rpc.frame import FRAME_HEADER_BYTES, HEADER, LIMITS, Frame, Kind, encode
from nodedb_node.transport.lane import PeerProcess, TransportStats
from nodedb_node.transport.links import ConnectionSet
from nodedb_node.transport.queues import WINDOW_BYTES, PendingCalls, QueuedFrame
from nodedb_node.transport.session import Session


class FrameWriter:
    def __init__(self, links: ConnectionSet, stats: TransportStats, calls: PendingCalls) -> None:
        self._links = links
        self._stats = stats
        self._calls = calls

    def try_write(
        self,
        lane: PeerProcess,
        link: int,
        type_: int,
        flags: int,
        kind: Kind,
        number: int,
        deadline_ms: int,
        body: bytes,
    ) -> bool:
        """Writes a frame directly, if none is queued and the window has room. Otherwise it returns false, and this
        frame and all later ones must be queued."""
        length = len(body)
        size = length + FRAME_HEADER_BYTES
        if size > lane.room[kind] or length > LIMITS[kind]:
            lane.room[kind] = 0
            return False
        lane.room[kind] -= size
        stats = self._stats
        stats.frames_out += 1
        stats.bytes_out += size
        self._links.write(link, kind, (HEADER.pack(length, type_, flags, kind, number, deadline_ms), body))
        return True

    def write(self, session: Session, frame: Frame) -> None:
        """Writes a frame without queueing it: a greeting, GOAWAY, FAREWELL, or a reply on a draining session."""
        pieces = encode(frame)
        self._stats.frames_out += 1
        self._stats.bytes_out += sum(map(len, pieces))
        self._links.write(session.link, frame.kind, pieces)

    def flush(self, lane: PeerProcess, link: int, now: int) -> None:
        for kind, queue in lane.queues.items():
            if not len(queue):
                continue
            room = WINDOW_BYTES[kind] - self._links.backlog(link, kind)
            pieces: list[bytes] = []
            for waiting in queue.take(room):
                self._encode_into(waiting, link, now, pieces)
            size = sum(map(len, pieces))
            if pieces:
                self._stats.bytes_out += size
                self._links.write(link, kind, pieces)
            lane.room[kind] = 0 if len(queue) else max(0, room - size)

    def flush_rest(self, lane: PeerProcess, session: Session) -> None:
        """Writes the queued one-way messages and replies before a drain. Calls wait for the next session."""
        for kind, queue in lane.queues.items():
            pieces = [piece for waiting in queue if not waiting.number for piece in encode(waiting.frame)]
            if pieces:
                self._links.write(session.link, kind, pieces)

    def _encode_into(self, waiting: QueuedFrame, link: int, now: int, pieces: list[bytes]) -> None:
        """Appends a queued frame's bytes to `pieces`, unless it is a call that has already ended."""
        frame = waiting.frame
        if waiting.number:
            call = self._calls.get(waiting.number)
            if call is None:
                return
            self._calls.assign_to_link(call, link)
            call.sent_us = now
            left = max(1, (waiting.deadline_us - now) // 1000)
            frame = Frame(frame.type, frame.flags, frame.kind, frame.id, left, frame.body)
        self._stats.frames_out += 1
        pieces += encode(frame)
