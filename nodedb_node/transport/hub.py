"""A process's transport, independent of the kind of connection, so that QUIC and the simulator share its logic. Pure.

The hub accepts messages and calls. Its owner reports connection events to `sessions`, and received bytes to `receiver`.

Invariant: the hub acts only when called, reads only the clock that it was given, and does I/O only through `links`. The
owner calls flush() once per turn while `dirty` is true.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec.structs import astuple

from nodedb_node.ids import NodeId, Process
from nodedb_node.rpc.frame import Flag, Frame, Kind
from nodedb_node.rpc.hello import CloseReason, LocalIdentity
from nodedb_node.rpc.messages import BULK_TYPES
from nodedb_node.transport.dialler import Dialler
from nodedb_node.transport.interface import Accepted, Address, Done, Full, Message, ReceivedMessage, TransportHandlers
from nodedb_node.transport.lane import FlushSchedule, LaneStatus, PeerProcessTable, TransportStats, build_lane_status
from nodedb_node.transport.links import ConnectionSet
from nodedb_node.transport.queues import CALLS_MAX, FULL_RETRY_MS, PendingCall, PendingCalls, QueuedFrame
from nodedb_node.transport.receiver import FrameReceiver
from nodedb_node.transport.registry import PeerProcessKey, ProcessStart
from nodedb_node.transport.sessions import SessionManager
from nodedb_node.transport.writer import FrameWriter

REQUEST, ONEWAY = int(Flag.REQUEST), int(Flag.ONEWAY)  # plain numbers are faster than an Enum's members
ACCEPTED = Accepted()
DOWN_RETRY_MS = 100


class PeerTransport:
    """Implements transport.interface.Transport."""

    def __init__(
        self,
        local: LocalIdentity,
        links: ConnectionSet,
        handlers: TransportHandlers,
        now_us: Callable[[], int],
        random: Callable[[], float],
        wake: Callable[[], None],
    ) -> None:
        """`wake` is called when flush() gets new work. It must not call back into the hub."""
        self._links = links
        self._now_us = now_us
        self.stats = stats = TransportStats(refusals={})
        self._lanes = lanes = PeerProcessTable(random)
        self._schedule = schedule = FlushSchedule(wake)
        self._calls = calls = PendingCalls()
        self._writer = writer = FrameWriter(links, stats, calls)
        self.dialler = Dialler(links, stats, lanes, schedule)
        self.sessions = SessionManager(
            local, links, handlers, now_us, stats, lanes, schedule, self.dialler, writer, calls
        )
        self.receiver = FrameReceiver(handlers, now_us, stats, lanes, schedule, self.sessions, writer, calls)
        self.reply = self.receiver.reply

    # ---- Transport ----

    def add_peer(self, peer: NodeId, lane: Process, address: Address) -> None:
        found = self._lanes.ensure(peer, lane)
        if found.address == address and found.link is not None:
            return
        found.address = address
        found.backoff.wake(self._now_us())
        self._schedule.mark_dirty(found)

    def set_slow_keepalive(self, peer: NodeId, lane: Process, quiet: bool) -> None:
        found = self._lanes.get((peer, lane))
        if found is not None and found.quiet != quiet:
            found.quiet = quiet
            if found.link is not None:
                self._links.set_slow_keepalive(found.link, quiet)

    def release_peer(self, peer: NodeId, lane: Process) -> None:
        """Undoes `add_peer`: stops dialling the lane, and drains its session. The peer may still dial this process."""
        found = self._lanes.get((peer, lane))
        if found is not None:
            found.address = None
            if found.link is not None:
                self.sessions.retire_session(found.link)
            self.sessions.drop_unused_lane(found)

    def forget(self, peer: NodeId) -> None:
        for key in [key for key in self._lanes if key[0] == peer]:
            self._lanes[key].address = None
        self.sessions.close_sessions_of_node(peer)
        for call in self._calls.calls_to_peer(peer):
            self.sessions.end_call(call.number, call.status_without_reply("the peer was removed"))
        for key in [key for key in self._lanes if key[0] == peer]:
            del self._lanes[key]

    def close_exited(self, peer: NodeId, lane: Process, generation: int, nonce: bytes) -> bool:
        return self.sessions.close_sessions_of_process(PeerProcessKey(peer, lane), ProcessStart(generation, nonce))

    def reject(self, arrival: ReceivedMessage, claimed: str) -> None:
        if session := self.sessions.by_link.get(arrival.session):
            self.sessions.close(
                session, CloseReason.SPOOFED, f"type {arrival.type} claims to come from {claimed}", self._now_us()
            )

    def send(self, peer: NodeId, lane: Process, kind: Kind, message: Message) -> Accepted | Full:
        found = self._lanes.get((peer, lane))
        if found is None or found.link is None:
            return self._reject_as_full("no session with this lane", DOWN_RETRY_MS)
        if not self._writer.try_write(found, found.link, message.type, ONEWAY, kind, 0, 0, message.body):
            if not found.queues[kind].offer(QueuedFrame(Frame(message.type, ONEWAY, kind, 0, 0, message.body), 0, 0)):
                return self._reject_as_full(f"{kind.name.lower()} queue", FULL_RETRY_MS)
            self._schedule.mark_dirty(found)
        if message.type in BULK_TYPES:
            self.stats.bulk_bytes_out += len(message.body)
        return ACCEPTED

    def call(
        self,
        peer: NodeId,
        lane: Process,
        kind: Kind,
        message: Message,
        deadline_ms: int,
        done: Done,
        again: bool = False,
    ) -> Accepted | Full:
        assert deadline_ms > 0
        now = self._now_us()
        found = self._lanes.get((peer, lane))
        if found is None or (found.address is None and found.link is None):
            return self._reject_as_full("this lane is not known", DOWN_RETRY_MS)
        if len(self._calls) >= CALLS_MAX:
            return self._reject_as_full("calls", FULL_RETRY_MS)
        if kind is Kind.QUERY and (wait_ms := found.breaker.admit(now)):
            return self._reject_as_full("the lane cannot be reached", wait_ms)
        number = self._calls.next_number()
        frame = Frame(message.type, REQUEST, kind, number, deadline_ms, message.body)
        deadline_us = now + deadline_ms * 1000
        call = PendingCall(number, peer, lane, frame, deadline_us, done, again)
        if found.link is not None and self._writer.try_write(found, found.link, *astuple(frame)):
            self._calls.add(call)
            self._calls.assign_to_link(call, found.link)
            call.sent_us = now
        elif found.queues[kind].offer(QueuedFrame(frame, number, deadline_us)):
            self._calls.add(call)
            self._schedule.mark_dirty(found)
        else:
            return self._reject_as_full(f"{kind.name.lower()} queue", FULL_RETRY_MS)
        self.stats.calls += 1
        self._schedule.wake_at(deadline_us)
        return Accepted(number)

    def cancel(self, number: int) -> None:
        call = self._calls.end(number)
        if call is not None and call.link:
            self._send_cancel(call)

    def lanes(self) -> list[LaneStatus]:
        return [build_lane_status(lane) for lane in self._lanes.values()]

    def line(self, peer: NodeId, lane: Process) -> Any:
        """Returns the lane's nd_lane *, which is valid as long as the lane is known."""
        return self._lanes.ensure(peer, lane).line

    def link_of(self, peer: NodeId, lane: Process) -> int | None:
        found = self._lanes.get((peer, lane))
        return None if found is None else found.link

    # ---- turns and time ----

    @property
    def dirty(self) -> bool:
        """Whether flush() has something to do."""
        return bool(self._schedule.touched)

    def flush(self) -> None:
        """Starts the dials that are due, and writes queued frames as far as the windows allow."""
        now = self._now_us()
        touched = list(self._schedule.touched)
        self._schedule.touched.clear()
        for lane in touched:
            if not self.sessions.draining:
                self.dialler.dial(lane, now)
            if lane.link is not None:
                self._writer.flush(lane, lane.link, now)

    def tick(self) -> None:
        """Handles the timeouts that next_deadline_us() announced."""
        now = self._now_us()
        self.sessions.close_overdue(now)
        for call in self._calls.expired(now):
            self._on_call_timeout(call)
        due = [one.deadline_us for one in self.sessions.by_link.values() if one.deadline_us is not None]
        if not self.sessions.draining:
            for lane in self._lanes.values():
                at = self.dialler.due_us(lane)
                if at is not None and at <= now:
                    self._schedule.mark_dirty(lane)
                elif at is not None:
                    due.append(at)
        calls = self._calls.next_deadline_us()
        due += [] if calls is None else [calls]
        self._schedule.due_us = min(due, default=None)

    def next_deadline_us(self) -> int | None:
        """Returns when tick() must be called next, or None."""
        return self._schedule.due_us

    def drain(self) -> None:
        """Starts a graceful shutdown: refuses new sessions, and closes each existing one when its requests are
        answered."""
        self.sessions.draining = True
        now = self._now_us()
        for session in list(self.sessions.by_link.values()):
            self.sessions.close_session_gracefully(session, now)
        self.flush()

    @property
    def drained(self) -> bool:
        return not self.sessions.by_link

    def close(self) -> None:
        """Closes all sessions immediately."""
        now = self._now_us()
        for session in list(self.sessions.by_link.values()):
            self.sessions.close(session, CloseReason.GOODBYE, "this process ends", now)

    def _on_call_timeout(self, call: PendingCall) -> None:
        self.stats.calls_late += 1
        if call.link:
            self._send_cancel(call)
        call.done(call.status_without_reply("no answer within the deadline"))

    def _send_cancel(self, call: PendingCall) -> None:
        session = self.sessions.by_link.get(call.link)
        if session is not None and session.greeted:
            self._writer.write(session, Frame(call.frame.type, Flag.CANCEL, call.frame.kind, call.number, 0, b""))

    def _reject_as_full(self, why: str, retry_ms: int) -> Full:
        self.stats.full += 1
        return Full(why, retry_ms)
