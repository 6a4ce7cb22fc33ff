"""Reads the frames of all sessions, passes them to the handlers, and sends the replies to requests. Pure.

Invariant: a peer's messages can end only its own session. Handlers see no frame before the greeting is accepted. If a
handler raises, the caller gets the status `internal`. A reply is accepted only from the peer that was called.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import astuple

from nodedb_node.rpc import status
from nodedb_node.rpc.frame import MESSAGE_BYTES_MAX, BadBytes, Flag, Frame, FrameError, Kind
from nodedb_node.rpc.hello import CloseReason
from nodedb_node.rpc.messages import BULK_TYPES, Type
from nodedb_node.rpc.status import AnyStatus, Internal, OutcomeUnknown, Overloaded
from nodedb_node.transport import handover
from nodedb_node.transport.interface import Answer, ReceivedMessage, Spoofed, TransportHandlers
from nodedb_node.transport.lane import FlushSchedule, PeerProcessTable, TransportStats
from nodedb_node.transport.queues import FULL_RETRY_MS, REPLY_RESERVE_BYTES, PendingCalls, QueuedFrame
from nodedb_node.transport.session import Session, SessionState
from nodedb_node.transport.sessions import SessionManager
from nodedb_node.transport.writer import FrameWriter

# These are compared for every message, and plain numbers are faster than an Enum's members.
REPLY, ONEWAY, ERROR, CANCEL = int(Flag.REPLY), int(Flag.ONEWAY), int(Flag.ERROR), int(Flag.CANCEL)
FAREWELL = int(Type.FAREWELL)
REQUESTS_MAX = 4096  # unanswered requests of one session


class FrameReceiver:
    def __init__(
        self,
        handlers: TransportHandlers,
        now_us: Callable[[], int],
        stats: TransportStats,
        lanes: PeerProcessTable,
        schedule: FlushSchedule,
        sessions: SessionManager,
        writer: FrameWriter,
        calls: PendingCalls,
    ) -> None:
        self._handlers, self._now_us = handlers, now_us
        self._stats, self._lanes, self._schedule = stats, lanes, schedule
        self._sessions, self._writer, self._calls = sessions, writer, calls
        self._answers = sessions.answers

    def on_data(self, link: int, kind: Kind, data: bytes) -> None:
        """Handles the next bytes of a stream. The buffer is valid only during the call."""
        session = self._sessions.by_link.get(link)
        if session is None or session.state is SessionState.CLOSED:
            return
        self._stats.bytes_in += len(data)
        try:
            if session.greeted:
                self._read(session, kind, data)
            else:
                self._read_greeting(session, kind, data)
        except BadBytes as error:
            self._sessions.close(session, CloseReason.GARBLED, str(error), self._now_us())
        except Spoofed as error:
            self._sessions.close(session, CloseReason.SPOOFED, str(error), self._now_us())

    def _read_greeting(self, session: Session, kind: Kind, data: bytes) -> None:
        if kind is not Kind.CONTROL:
            self._sessions.greetings.buffer_early_data(session.link, kind, data)
            return
        for frame in session.readers[Kind.CONTROL].feed(data, 1):
            self._sessions.handle_greeting(session, frame)
        if session.greeted:
            self._read(session, Kind.CONTROL, b"")
            for early_kind, part in self._sessions.greetings.take_early(session.link):
                self._read(session, early_kind, part)

    def _read(self, session: Session, kind: Kind, data: bytes) -> None:
        reader = session.reader(kind)
        if reader is None:
            raise FrameError(f"class {kind.name} has no place on this connection")
        if kind in session.held.by_class:
            session.held.add(kind, data)
            return
        frames, begun = reader.feed(data), reader.waiting_bytes > 0
        if begun != (kind in session.begun):
            self._set_partial_message_flag(session, kind, begun)
        for frame in frames:
            if not session.greeted:
                return
            self._stats.frames_in += 1
            if frame.flags == ONEWAY and frame.type > FAREWELL:  # the common case
                self._deliver(session, frame)
            else:
                self._dispatch_frame(session, frame)

    def _set_partial_message_flag(self, session: Session, kind: Kind, begun: bool) -> None:
        """Records whether a message of this class is partly received. The C code that also reads the stream must
        know."""
        (session.begun.add if begun else session.begun.discard)(kind)
        lane = None if session.key is None else self._lanes.get((session.key.peer, session.key.lane))
        if lane is not None and lane.link == session.link:
            lane.begin(kind, begun)

    def _dispatch_frame(self, session: Session, frame: Frame) -> None:
        flags = frame.flags
        if frame.type <= FAREWELL and handover.is_marker(frame):
            if successor := self._sessions.on_marker(session, frame.kind):
                self.on_data(successor.link, frame.kind, bytes(successor.held.by_class.pop(frame.kind)))
        elif frame.type <= FAREWELL:
            self._sessions.on_goodbye(session, frame)
        elif flags & REPLY:
            self._on_reply(session, frame)
        elif flags == CANCEL:
            session.requests.discard(frame.id)
        else:
            self._on_message(session, frame)

    def _on_reply(self, session: Session, frame: Frame) -> None:
        call, key = self._calls.get(frame.id), session.key
        if call is not None and (key is None or (call.peer, call.lane) != (key.peer, key.lane)):
            raise Spoofed(f"the answer to call {frame.id}, which is another peer's to give")
        if frame.flags & ERROR:
            self._sessions.end_call(frame.id, status.decode(frame.body))
        else:
            self._sessions.end_call(frame.id, Answer(frame.body))

    # ---- the peers' requests ----

    def _on_message(self, session: Session, frame: Frame) -> None:
        assert session.key is not None
        key = session.key
        if frame.id:
            caller = (key.peer, key.lane, session.generation)
            if len(session.requests) >= REQUESTS_MAX:
                body = status.encode(Overloaded(FULL_RETRY_MS, "requests"))
                self._send_reply(session, Frame(frame.type, Flag.REPLY | Flag.ERROR, frame.kind, frame.id, 0, body))
                return
            session.requests.add(frame.id)
            before = self._answers.begin(caller, frame.id)
            if before is not True:
                self._on_duplicate(session, frame, before)
                return
        self._deliver(session, frame)

    def _on_duplicate(self, session: Session, frame: Frame, before: tuple[int, int, bytes] | bool) -> None:
        """Handles a resent request: repeats the cached reply, or directs the pending one to this session."""
        self._stats.duplicates += 1
        if isinstance(before, tuple):
            session.requests.discard(frame.id)
            type_, flags, body = before
            self._send_reply(session, Frame(type_, flags, frame.kind, frame.id, 0, body))
        else:
            assert session.key is not None
            self._answers.note_resent_request(
                (session.key.peer, session.key.lane, session.generation), frame.id, session.link
            )

    def _deliver(self, session: Session, frame: Frame) -> None:
        key, number = session.key, frame.id
        assert key is not None
        if frame.type in BULK_TYPES:
            self._stats.bulk_bytes_in += len(frame.body)
        deadline_us = self._now_us() + frame.deadline_ms * 1000 if frame.deadline_ms else 0
        arrival = ReceivedMessage(
            key.peer,
            key.lane,
            session.generation,
            frame.kind,
            frame.type,
            frame.body,
            number,
            deadline_us,
            session.link,
            session.version,
        )
        try:
            self._handlers.on_frame(arrival)
        except Exception as error:  # noqa: BLE001 - a handler's failure is the caller's answer, never the session's end
            self._stats.count("handler_errors")
            if number:
                self.reply(arrival, Internal(f"{type(error).__name__}: {error}"[: status.TEXT_MAX]))

    def reply(self, arrival: ReceivedMessage, result: Answer | AnyStatus) -> None:
        if isinstance(result, Answer):
            flags, body = REPLY, result.body
        else:
            flags, body = Flag.REPLY | Flag.ERROR, status.encode(result)
        if len(body) > MESSAGE_BYTES_MAX[arrival.kind]:
            flags, body = Flag.REPLY | Flag.ERROR, status.encode(Internal("the answer is too large for its class"))
        caller = (arrival.peer, arrival.lane, arrival.generation)
        link = self._answers.end(caller, arrival.id, (arrival.type, flags, body)) or arrival.session
        session = self._sessions.by_link.get(link)
        if session is not None and session.greeted and arrival.id in session.requests:
            session.requests.discard(arrival.id)
            self._send_reply(session, Frame(arrival.type, flags, arrival.kind, arrival.id, 0, body))
        # Otherwise the request was cancelled or its session ended, and a retry gets the cached reply.

    def _send_reply(self, session: Session, frame: Frame) -> None:
        """Sends a reply. On the session in use, it keeps its order with the other frames of its class."""
        assert session.key is not None
        lane = self._lanes.get((session.key.peer, session.key.lane))
        if lane is not None and lane.link == session.link:
            if self._writer.try_write(lane, session.link, *astuple(frame)):
                return
            if not lane.queues[frame.kind].offer(QueuedFrame(frame, 0, 0), REPLY_RESERVE_BYTES):
                self._stats.full += 1
                if not frame.flags & Flag.ERROR:  # the request has run, so `overloaded` would be false
                    body = status.encode(OutcomeUnknown("no room for the answer"))
                    frame = Frame(frame.type, Flag.REPLY | Flag.ERROR, frame.kind, frame.id, 0, body)
                self._writer.write(session, frame)
            self._schedule.mark_dirty(lane)
        else:
            self._writer.write(session, frame)
            self._sessions.close_drained(session)
