"""Begins and ends the sessions of a process, and chooses the one that each lane sends on. Pure.

Invariant: when a session ends, each call that was sent on it is queued again or ends as unknown.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from nodedb_node.ids import NodeId
from nodedb_node.rpc.frame import Flag, Frame, FrameError, Kind
from nodedb_node.rpc.hello import ANY_LANE, ANYONE, CloseReason, Feature, LocalIdentity, Refusal
from nodedb_node.rpc.messages import Type
from nodedb_node.rpc.status import AnyStatus, OutcomeUnknown
from nodedb_node.transport import handover
from nodedb_node.transport.answers import RequestDeduplicator
from nodedb_node.transport.dialler import Dialler
from nodedb_node.transport.greetings import AcceptedGreeting, Handshaker
from nodedb_node.transport.interface import Answer, PeerDown, PeerUp, TransportHandlers
from nodedb_node.transport.lane import FlushSchedule, PeerProcess, PeerProcessTable, TransportStats
from nodedb_node.transport.links import ConnectionSet
from nodedb_node.transport.queues import PendingCall, PendingCalls, QueuedFrame
from nodedb_node.transport.registry import GREETING_US, ConnectionRegistry, PeerProcessKey, ProcessStart
from nodedb_node.transport.session import DRAIN_US, Session, SessionEvent, SessionState
from nodedb_node.transport.writer import FrameWriter

GREETINGS_MAX = 64  # connections that are not sessions yet


class SessionManager:
    def __init__(
        self,
        local: LocalIdentity,
        links: ConnectionSet,
        handlers: TransportHandlers,
        now_us: Callable[[], int],
        stats: TransportStats,
        lanes: PeerProcessTable,
        schedule: FlushSchedule,
        dialler: Dialler,
        writer: FrameWriter,
        calls: PendingCalls,
    ) -> None:
        self.by_link: dict[int, Session] = {}
        self.was_removed = False  # a peer that we dialled and verified has refused this node as a removed one
        self.in_use = ""  # the reason given by a verified peer that knows another live holder of our identity
        self.outdated = ""  # the reason given by a verified peer that has seen this start, or a later one, before
        self.superseded = False  # a verified peer has a later cluster epoch
        self.met_other_version = False  # a peer has no protocol version in common with this process
        self.draining = False
        self.answers = RequestDeduplicator()
        self._registry = ConnectionRegistry(local.node_id)
        self.greetings = Handshaker(local, self._registry, links, dialler.is_dialling)
        self._local, self._links, self._handlers, self._now_us = local, links, handlers, now_us
        self._stats, self._lanes, self._schedule = stats, lanes, schedule
        self._dialler, self._writer, self._calls = dialler, writer, calls

    # ---- connection events ----

    def on_open(self, link: int, certified: NodeId | None) -> None:
        """The TLS handshake is complete. `certified` is the node that the verified certificate names, or None in
        insecure mode."""
        now = self._now_us()
        key = self._dialler.pending.get(link)
        session = Session(link, key is not None, certified, now)
        if self.draining or (key is None and self._count_awaiting_hello() >= GREETINGS_MAX):
            self._refuse_session(
                session, Refusal(CloseReason.GOODBYE if self.draining else CloseReason.BUSY, "no new sessions now")
            )
            return
        if certified is not None and key is not None and self._is_known(certified, key):
            self._refuse_session(session, Refusal(CloseReason.GOODBYE, "this node is known"))
            return
        in_use = None if key is None else self._registry.active(key)
        if in_use is not None and self.by_link[in_use].successor != link:
            # A greeting could replace the peer's connection, and so fail the commands that are under way on it.
            self._refuse_session(session, Refusal(CloseReason.GOODBYE, "the lane has a session by now"))
            return
        self.by_link[link] = session
        self._schedule.wake_at(now + GREETING_US)
        if key is not None:
            self._writer.write(session, self.greetings.hello(key, takes_over=in_use is not None))

    def on_closed(self, link: int, why: CloseReason | None, text: str) -> None:
        """The connection has ended. `why` is the peer's reason, or None if the connection was lost."""
        now = self._now_us()
        key = self._dialler.pending.pop(link, None)
        session = self.by_link.get(link)
        if why is not None and why is not CloseReason.GOODBYE:
            self._stats.refused_out += 1
            self._stats.count(f"out.{why.name.lower()}")
        self.was_removed |= why is CloseReason.REMOVED and key is not None and session is not None
        self.superseded |= why is CloseReason.EARLIER_EPOCH and session is not None
        self.met_other_version |= why is CloseReason.VERSION and session is not None
        if why is CloseReason.IN_USE and session is not None:
            self.in_use = text
        if why in (CloseReason.STALE_GENERATION, CloseReason.CLONE) and session is not None:
            self.outdated = text
        reason = f"{why.name.lower()}: {text}" if why is not None else text
        if session is not None:
            self._on_ended(session, reason, now)
        if key is not None:
            self._dialler.failed(key, reason, now)

    def on_acked(self, link: int) -> None:
        """The peer has acknowledged data, so queued frames may fit now."""
        session = self.by_link.get(link)
        if session is None or session.key is None:
            return
        if session.state is SessionState.DRAINING:
            self.close_drained(session)
        lane = self._lanes.get((session.key.peer, session.key.lane))
        if lane is not None and lane.queued_bytes:
            self._schedule.mark_dirty(lane)

    # ---- sessions begin ----

    def handle_greeting(self, session: Session, frame: Frame) -> None:
        """Handles the peer's first frame, which either begins the session or closes the connection."""
        found = self.greetings.validate(session, frame, self._dialler.pending.get(session.link), self._now_us())
        if isinstance(found, Refusal):
            self.superseded |= found.why is CloseReason.LATER_EPOCH
            self.met_other_version |= found.why is CloseReason.VERSION
            self._refuse_session(session, found)
        else:
            self._begin_session(session, found)

    def _count_awaiting_hello(self) -> int:
        return sum(one.state is SessionState.AWAITING for one in self.by_link.values())

    def _is_known(self, peer: NodeId, sought: PeerProcessKey) -> bool:
        """Returns true if the peer that seek() found is this process itself, or was reached already."""
        if sought.peer != ANYONE or sought.lane == ANY_LANE:
            return False
        lane = self._lanes.get((peer, sought.lane))
        return (peer, sought.lane) == (self._local.node_id, self._local.lane) or bool(lane and lane.link)

    def _begin_session(self, session: Session, found: AcceptedGreeting) -> None:
        """Begins the session after an accepted greeting, and ends those that it replaces."""
        now, peer, key, admission = self._now_us(), found.peer, found.key, found.admission
        if not session.dialled:
            self._writer.write(session, self.greetings.reply_to_hello(peer, admission.continued is not None))
        moved = session.apply_state_event(SessionEvent.WELCOME if session.dialled else SessionEvent.HELLO, now)
        assert moved
        self._dialler.pending.pop(session.link, None)
        session.generation, session.version, session.software = peer.generation, found.version, peer.software
        self._stats.sessions += 1
        session.key = key
        session.can_hand_over = bool(peer.features >> Feature.HANDOVER & 1) and peer.lane != ANY_LANE
        if admission.continued is not None:
            self._hand_over(self.by_link[admission.continued], session, key)
            return
        for old in [one for one in self.by_link.values() if one.successor == session.link]:
            self.close_session_gracefully(old, now)  # the peer has lost it, so the lane is reported as down
        for old_link, why in admission.close:
            self.close(self.by_link[old_link], why, "a newer start of this process is here", now)
        self.answers.forget(key.peer, key.lane, peer.generation)
        if admission.abandoned is not None:  # while the lane still uses it, so that the lane is reported as down
            self.close_session_gracefully(self.by_link[admission.abandoned], now)
        if admission.active:
            self._use_session_for_sending(session, key)
        for old_link in admission.drain if admission.active else (session.link,):
            if old_link in self.by_link:
                self.close_session_gracefully(self.by_link[old_link], now)

    def _use_session_for_sending(self, session: Session, key: PeerProcessKey) -> None:
        """Makes this session the one that its lane sends on."""
        now = self._now_us()
        lane = self._lanes.ensure(key.peer, key.lane)
        was = (lane.link is not None, lane.generation)
        lane.set_session(session.link, self._links.number(session.link))
        if lane.quiet:
            self._links.set_slow_keepalive(session.link, True)
        lane.generation, lane.version = session.generation, session.version
        lane.backoff.up(now)
        lane.breaker.connected()
        if was != (True, session.generation):
            self._handlers.on_peer(PeerUp(key.peer, key.lane, session.generation))
        self._schedule.mark_dirty(lane)

    # ---- handovers ----

    def is_in_use(self, link: int) -> bool:
        session = self.by_link.get(link)
        return session is not None and session.state is SessionState.UP

    def replace_session(self, link: int) -> None:
        """Dials a successor for a session in use, unless a dial or a handover is under way. The caller repeats this
        until the session is out of use. A peer that knows no handover is redialled after a drain."""
        session = self.by_link[link]
        if session.key is None or not session.can_hand_over:
            self.retire_session(link)
        elif not session.held.by_class and not self._dialler.is_dialling(session.key):
            lane = self._lanes.ensure(session.key.peer, session.key.lane)
            session.successor = self._dialler.dial_successor(session.key, lane.address or self._links.address(link))

    def _hand_over(self, old: Session, new: Session, key: PeerProcessKey) -> None:
        now = self._now_us()
        old.successor = new.link
        old.handed_over = True
        old.sent_goaway = True
        old.apply_state_event(SessionEvent.DRAIN, now)
        old.deadline_us = now + handover.HANDOVER_US
        self._schedule.wake_at(old.deadline_us)
        self._use_session_for_sending(new, key)
        for kind in handover.CLASSES:
            self._writer.write(old, handover.marker(kind))
            if kind not in old.ended_classes:
                new.held.by_class[kind] = bytearray()
                new.begun.add(kind)
                self._lanes.ensure(key.peer, key.lane).begin(kind, True)  # so that C leaves the class to the receiver
        self.close_drained(old)

    def on_marker(self, session: Session, kind: Kind) -> Session | None:
        """The peer has ended a class of this session. Returns the successor, if that holds data of the class."""
        session.ended_classes.add(kind)
        session.received_goaway |= kind is Kind.CONTROL
        successor = self.by_link.get(session.successor)
        self.close_drained(session)
        return successor if successor is not None and kind in successor.held.by_class else None

    # ---- sessions end ----

    def retire_session(self, link: int) -> None:
        """Drains a session, and so reports its lane as down. Its pending requests are still answered."""
        session = self.by_link.get(link)
        if session is not None and session.state is not SessionState.DRAINING:
            self.close_session_gracefully(session, self._now_us())

    def close_sessions_of_node(self, peer: NodeId) -> None:
        """Closes the sessions of a removed node."""
        now = self._now_us()
        for session in [one for one in self.by_link.values() if one.key is not None and one.key.peer == peer]:
            self.close(session, CloseReason.REMOVED, "this node was removed", now)
        self._registry.forget(peer)

    def close_sessions_of_process(self, key: PeerProcessKey, start: ProcessStart) -> bool:
        """Closes the sessions of a process that has exited. Returns False if its lane belongs to another process."""
        if not self._registry.is_latest(key, start):
            return False
        for session in [one for one in self.by_link.values() if one.key == key]:
            self.close(session, CloseReason.GOODBYE, "its process has exited", self._now_us())
        return True

    def close_overdue(self, now: int) -> None:
        """Closes the connections whose greeting or drain has taken too long."""
        for session in [one for one in self.by_link.values() if one.deadline_us is not None and one.deadline_us <= now]:
            why = CloseReason.GOODBYE if session.greeted else CloseReason.GARBLED
            self.close(session, why, "drained" if session.greeted else "no greeting in time", now)

    def on_goodbye(self, session: Session, frame: Frame) -> None:
        if frame.type not in (Type.GOAWAY, Type.FAREWELL) or frame.flags != Flag.ONEWAY:
            raise FrameError("a greeting after the greeting")
        if frame.type == Type.FAREWELL:
            if not session.received_goaway:
                raise FrameError("a farewell without a goodbye")
            session.received_farewell = True
            self.close_drained(session)
            return
        session.received_goaway = True
        now = self._now_us()
        session.apply_state_event(SessionEvent.GOAWAY, now)
        self._stop_sending_on_session(session, "the peer ends", now)
        self.close_session_gracefully(session, now)

    def close_session_gracefully(self, session: Session, now: int) -> None:
        """Sends GOAWAY and stops using the session. It closes when both sides are done, or after DRAIN_US."""
        if not session.greeted:
            self.close(session, CloseReason.GOODBYE, "not needed any more", now)
            return
        session.apply_state_event(SessionEvent.DRAIN, now)
        self._schedule.wake_at(now + DRAIN_US)
        self._stop_sending_on_session(session, "drained", now)
        if not session.sent_goaway:
            session.sent_goaway = True
            self._writer.write(session, Frame(Type.GOAWAY, Flag.ONEWAY, Kind.CONTROL, 0, 0, b""))
        self.close_drained(session)

    def close_drained(self, session: Session) -> None:
        """Sends FAREWELL once our calls are answered, and closes once the peer's are too. GOAWAY alone would not do: it
        is in the control class, and can overtake earlier requests."""
        if session.may_send_farewell and not self._calls.on_link(session.link):
            session.sent_farewell = True
            self._writer.write(session, Frame(Type.FAREWELL, Flag.ONEWAY, Kind.CONTROL, 0, 0, b""))
        if session.drained and not any(self._links.backlog(session.link, kind) for kind in Kind):
            self.close(session, CloseReason.GOODBYE, "drained", self._now_us())

    def _stop_sending_on_session(self, session: Session, why: str, now: int) -> None:
        """Stops sending on the session. Queued calls wait for the next one."""
        key = session.key
        if key is None:
            return
        self._registry.remove_link(key, session.link)
        lane = self._lanes.get((key.peer, key.lane))
        if lane is not None and lane.link == session.link:
            if session.state is SessionState.DRAINING:
                self._writer.flush_rest(lane, session)
            lane.set_session(None, 0)
            lane.backoff.lost(now, why)
            self._schedule.wake_at(lane.backoff.due_us())
            for queue in lane.queues.values():
                queue.drop_oneway()
            self._handlers.on_peer(PeerDown(key.peer, key.lane, session.generation, why))

    def close(self, session: Session, why: CloseReason, text: str, now: int) -> None:
        """Closes the session from this side."""
        if session.state is SessionState.CLOSED:
            return
        self._links.end(session.link, why, text)
        if why is not CloseReason.GOODBYE:
            self._stats.count(f"in.{why.name.lower()}")
            self._stats.refused_in += 1
        key = self._dialler.pending.pop(session.link, None)
        self._on_ended(session, f"{why.name.lower()}: {text}", now)
        if key is not None:
            self._dialler.failed(key, text, now)

    def _refuse_session(self, session: Session, refusal: Refusal) -> None:
        self.by_link.setdefault(session.link, session)
        self.close(session, refusal.why, refusal.text, self._now_us())

    def _on_ended(self, session: Session, why: str, now: int) -> None:
        """Cleans up after a session, whichever side ended it. Its pending calls are queued again or fail as unknown."""
        session.apply_state_event(SessionEvent.LOST, now)
        session.state = SessionState.CLOSED
        self.by_link.pop(session.link, None)
        self.greetings.take_early(session.link)
        key = session.key
        if key is None:
            return
        self._stats.lost += 1
        lane = self._lanes.get((key.peer, key.lane))
        if lane is not None and lane.link == session.link:
            lane.breaker.unreachable(now)
        self._stop_sending_on_session(session, why, now)
        self._retry_or_fail(lane, self._calls.on_link(session.link), why)
        self.answers.forget_link(session.link)
        if session.awaits_markers and (successor := self.by_link.get(session.successor)):
            self.close(successor, CloseReason.GOODBYE, f"the previous session was cut short ({why})", now)
        self.drop_unused_lane(lane)

    def _retry_or_fail(self, lane: PeerProcess | None, calls: Iterable[PendingCall], why: str) -> None:
        for call in sorted(calls, key=lambda one: one.number, reverse=True):
            if call.again and lane is not None:
                self._calls.assign_to_link(call, 0)
                lane.queues[call.frame.kind].put_back(QueuedFrame(call.frame, call.number, call.deadline_us))
            else:
                self._stats.calls_unknown += 1
                self.end_call(call.number, OutcomeUnknown(why))

    def end_call(self, number: int, result: Answer | AnyStatus) -> None:
        call = self._calls.end(number)
        if call is None:
            return
        call.done(result)
        session = self.by_link.get(call.link)
        if session is not None and session.state is SessionState.DRAINING:
            self.close_drained(session)

    def drop_unused_lane(self, lane: PeerProcess | None) -> None:
        """Forgets a lane that has no address to dial, once its last session has ended."""
        if lane is None or lane.link is not None or lane.address is not None:
            return
        keys = [one.key for one in self.by_link.values() if one.key is not None]
        if not any((key.peer, key.lane) == (lane.peer, lane.lane) for key in keys):
            for call in [self._calls.get(waiting.number) for queue in lane.queues.values() for waiting in queue]:
                if call is not None:
                    self.end_call(call.number, call.status_without_reply("the peer is gone"))
            self._lanes.pop((lane.peer, lane.lane), None)
