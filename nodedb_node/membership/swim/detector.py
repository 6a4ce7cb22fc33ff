"""The failure detector of one member: SWIM (Das, Gupta and Motivala, 2002) with Lifeguard. Pure.

Each period it pings the next member. Without a reply it asks three others to ping, and without a reply from those it
suspects the member. News travels on these messages, and a suspect refutes it by raising its incarnation.

Invariants:
- The owner names the members. No message adds or removes one, and dead members are still pinged.
- A member that was known to be alive is called dead only after this detector has suspected it for the shortest time,
  and two of its own probes have failed. Another member's verdict only shortens the suspicion.
- A message that was made for an earlier life of this member changes no state. It may be a recording.
- Time during which this member did not run counts against nobody.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

from nodedb_node.membership.swim.messages import UPDATES_MAX, MemberState, MemberUpdate, Message, MessageKind
from nodedb_node.membership.swim.rumors import GossipQueue
from nodedb_node.membership.swim.suspicion import Suspicion, gossip_scale

ALIVE, SUSPECT, DEAD = MemberState.ALIVE, MemberState.SUSPECT, MemberState.DEAD
HELPERS = 3  # the number of members that are asked to probe indirectly
SLOWNESS_MAX = 8  # Lifeguard's local health score; timeouts are 1 + the score times as long
RUMOR_BUDGET = 6  # retransmissions of an update, multiplied by log10 of the number of members
CORRECTION_BUDGET = 2  # retransmissions of an update that corrects a member's outdated view
LAST_PROBES = 2  # this member's own probes that must fail during a suspicion
CHECKS_MAX = 16  # probes out of turn in one period, of members that are new or may have returned
RELAYS_MAX = 256


class MemberStatus(NamedTuple):
    """A member as this one sees it. indirect: it replied to the last probe only through other members."""

    state: MemberState
    since_us: int
    indirect: bool = False


@dataclass(slots=True)
class _Probe:
    target: int
    incarnation: tuple[int, ...]  # the target with its incarnation when the probe began
    due_us: int
    regular: bool  # a periodic probe, which counts for the local health score
    helpers: int | None = None  # helpers whose reply is pending; None before the indirect probe


@dataclass(slots=True)
class _RelayedPing:
    """A ping on behalf of another member."""

    origin: int
    origin_life: int
    probe: int
    target: int
    due_us: int
    nacked: bool = False


class FailureDetector:
    """The SWIM failure detector. Call `tick` at `due_us`. After each call, send and clear `outbox`, and clear
    `changes`."""

    def __init__(self, own: int, life: int, period_us: int, random: Callable[[], float], now_us: int) -> None:
        assert life > 0
        self.own = MemberUpdate(own, life, 0, ALIVE)
        self.outbox: list[tuple[int, Message]] = []
        self.changes: list[tuple[int, MemberState]] = []
        self.slowness = 0
        self._life, self._period_us, self._random = life, period_us, random
        self._known: dict[int, MemberUpdate] = {}
        self._since_us: dict[int, int] = {}  # when each member entered its current state, if that is known
        self._counts = Counter[MemberState]()
        self._indirect = set[int]()
        self._suspicions: dict[int, Suspicion] = {}
        self._rumors = GossipQueue()
        self._order: list[int] = []  # all members, shuffled for each round
        self._next = 0
        self._unchecked: dict[int, None] = {}  # members to probe ahead of their turn
        self._probes: dict[int, _Probe] = {}
        self._relays: dict[int, _RelayedPing] = {}
        self._last_probe = 0
        self._period_due_us = now_us

    # ---- public interface ----

    def set_members(self, members: Collection[int]) -> None:
        """Sets the other members. New ones are probed soon."""
        assert self.own.node not in members
        for node in self._known.keys() - members:
            self._counts[self._known.pop(node).state] -= 1
            for table in (self._since_us, self._suspicions, self._unchecked):
                table.pop(node, None)
            self._indirect.discard(node)
        for node in members:
            if node not in self._known:
                self._known[node], self._unchecked[node] = MemberUpdate(node, 0, 0, ALIVE), None
                self._counts[ALIVE] += 1
        self._probes = {number: probe for number, probe in self._probes.items() if probe.target in self._known}
        if self._known.keys() != set(self._order):
            self._order = list(self._known)
            self._next = 0

    def status(self, node: int) -> MemberStatus | None:
        """Returns the node's status, or None if it is no member or nothing is known of it yet."""
        since_us = self._since_us.get(node)
        return None if since_us is None else MemberStatus(self._known[node].state, since_us, node in self._indirect)

    def check(self, node: int, now_us: int) -> None:
        """Probes a member now, unless a probe of it is under way."""
        self._probe(node, now_us, regular=False)

    def is_current(self, message: Message) -> bool:
        """Whether the message was made after this member started."""
        return message.receiver_life >= self._life

    @property
    def due_us(self) -> int:
        return min(
            [self._period_due_us]
            + [probe.due_us for probe in self._probes.values()]
            + [relay.due_us for relay in self._relays.values()]
            + [suspicion.deadline_us for suspicion in self._suspicions.values()]
        )

    # ---- time ----

    def tick(self, now_us: int) -> None:
        self._detect_local_stall(now_us)
        for number, probe in [row for row in self._probes.items() if row[1].due_us <= now_us]:
            self._probe_timeout(number, probe, now_us)
        for number, relay in [row for row in self._relays.items() if row[1].due_us <= now_us]:
            self._relay_timeout(number, relay, now_us)
        for node, suspicion in [row for row in self._suspicions.items() if row[1].deadline_us <= now_us]:
            self._suspicion_timeout(node, suspicion, now_us)
        if self._period_due_us <= now_us:
            self._period_timeout(now_us)

    def _detect_local_stall(self, now_us: int) -> None:
        """After a stall, replies may be waiting unread or have been dropped, so the probes begin anew."""
        late_us = now_us - min([self._period_due_us] + [probe.due_us for probe in self._probes.values()])
        if late_us < self._period_us // 2 or not self._last_probe:
            return
        self._adjust_local_health(1)
        self._period_due_us = now_us
        self._probes.clear()
        self._relays.clear()
        for suspicion in self._suspicions.values():
            suspicion.failed_probes = 0

    def _suspicion_timeout(self, node: int, suspicion: Suspicion, now_us: int) -> None:
        if suspicion.failed_probes >= LAST_PROBES:
            self._record_state(self._known[node]._replace(state=DEAD, accuser=0), now_us)
        else:
            suspicion.postpone(now_us + 2 * self._timeout_us)
            self.check(node, now_us)

    def _period_timeout(self, now_us: int) -> None:
        self._period_due_us = now_us + 2 * self._timeout_us
        self._rumors.age()
        if self._order:
            self._probe(self._next_probe_target(), now_us, regular=True)
        soon_us = now_us + (LAST_PROBES + 1) * self._period_us
        for node in [node for node, suspicion in self._suspicions.items() if suspicion.deadline_us <= soon_us]:
            self.check(node, now_us)
        for node in list(islice(self._unchecked, CHECKS_MAX)):
            del self._unchecked[node]
            self.check(node, now_us)

    def _next_probe_target(self) -> int:
        """Returns the next member of an incremental shuffle, so that each member is probed once per round."""
        order, at = self._order, self._next
        other = at + int(self._random() * (len(order) - at))
        order[at], order[other] = order[other], order[at]
        self._next = (at + 1) % len(order)
        return order[at]

    @property
    def _timeout_us(self) -> int:
        """Returns the timeout for a direct reply, which applies again to the helpers' replies."""
        return self._period_us // 2 * (1 + self.slowness)

    def _adjust_local_health(self, by: int) -> None:
        self.slowness = max(0, min(SLOWNESS_MAX, self.slowness + by))

    # ---- probes ----

    def _probe(self, node: int, now_us: int, regular: bool) -> None:
        if node in self._known and all(probe.target != node for probe in self._probes.values()):
            self._last_probe += 1
            self._probes[self._last_probe] = _Probe(node, self._known[node][:3], now_us + self._timeout_us, regular)
            self._send(node, MessageKind.PING, self._last_probe, node)

    def _probe_timeout(self, number: int, probe: _Probe, now_us: int) -> None:
        if probe.helpers is None:
            helpers = self._choose_indirect_probers(probe.target)
            probe.helpers, probe.due_us = len(helpers), now_us + self._timeout_us
            for helper in helpers:
                self._send(helper, MessageKind.PING_REQUEST, number, probe.target)
            return
        del self._probes[number]
        if probe.regular and probe.helpers > 0:
            self._adjust_local_health(1)  # a helper was silent too, so the fault may be here
        known = self._known[probe.target]
        if known.state is not DEAD and known[:3] == probe.incarnation:  # a newer incarnation would prove it alive
            self._suspect(known._replace(state=SUSPECT, accuser=self.own.node), known, now_us)
            self._suspicions[probe.target].failed_probes += 1

    def _choose_indirect_probers(self, target: int) -> list[int]:
        """Chooses live members for an indirect probe, preferring those that last replied directly."""
        able = [node for node in self._order if node != target and self._known[node].state is ALIVE]
        able = [node for node in able if node not in self._indirect] or able
        return [able.pop(int(self._random() * len(able))) for _ in range(min(HELPERS, len(able)))]

    def _relay_timeout(self, number: int, relay: _RelayedPing, now_us: int) -> None:
        if relay.nacked:
            del self._relays[number]
        else:
            relay.nacked, relay.due_us = True, now_us + self._period_us
            self._send(relay.origin, MessageKind.NACK, relay.probe, relay.target, relay.origin_life)

    # ---- messages ----

    def receive(self, sender: int, message: Message, now_us: int) -> None:
        """Handles a message. The caller has authenticated the sender. Its probes are served even if it is not among the
        members."""
        current = self.is_current(message)
        if current:
            self._apply_update(MemberUpdate(sender, message.life, message.refutations, ALIVE), now_us)
            for update in message.updates:
                if update != self._known.get(update.node):
                    self._apply_update(update, now_us)
        if message.kind is MessageKind.PING:
            self._send(sender, MessageKind.ACK, message.probe, self.own.node, message.life)
        elif message.kind is MessageKind.PING_REQUEST:
            self._on_ping_request(sender, message, now_us)
        elif current and message.kind is MessageKind.ACK:
            self._on_ack(sender, message)
        elif current and (probe := self._probes.get(message.probe)) and probe.helpers:
            probe.helpers -= 1
        if not current and sender in self._known and message.life > self._known[sender].life:
            self.check(sender, now_us)  # the sender has restarted, or this is a replay; a probe shows which

    def _on_ping_request(self, sender: int, message: Message, now_us: int) -> None:
        if message.subject in self._known and len(self._relays) < RELAYS_MAX:
            self._last_probe += 1
            due_us = now_us + self._period_us * 2 // 5  # the nack must arrive within the prober's timeout
            self._relays[self._last_probe] = _RelayedPing(sender, message.life, message.probe, message.subject, due_us)
            self._send(message.subject, MessageKind.PING, self._last_probe, message.subject)

    def _on_ack(self, sender: int, message: Message) -> None:
        self._indirect.discard(sender)
        relay, probe = self._relays.get(message.probe), self._probes.get(message.probe)
        if relay is not None and relay.target == sender:
            del self._relays[message.probe]
            self._send(relay.origin, MessageKind.ACK, relay.probe, relay.target, relay.origin_life)
        elif probe is not None and probe.target == message.subject:
            del self._probes[message.probe]
            if sender != probe.target:
                self._indirect.add(probe.target)
            if probe.regular:
                self._adjust_local_health(-1)

    def _send(self, to: int, kind: MessageKind, probe: int, subject: int, life: int = 0) -> None:
        """Queues a message with gossip. `life` is the receiver's, if known from its own message. A receiver that is not
        believed alive gets only that claim, since gossip would probably be wasted on it."""
        receiver = self._known.get(to)
        updates = [self._known[subject]] if subject != to and subject in self._known else []
        if receiver is not None:
            life = max(life, receiver.life)
            updates += self._rumors.take(UPDATES_MAX - 1) if receiver.state is ALIVE else [receiver]
        self.outbox.append(
            (to, Message(kind, probe, subject, self.own.life, self.own.refutations, life, tuple(updates)))
        )

    # ---- members' states ----

    def _apply_update(self, update: MemberUpdate, now_us: int) -> None:
        if update.node == self.own.node:
            self._refute(update)
            return
        known = self._known.get(update.node)
        if known is None:
            return
        if update.rank < known.rank:
            self._rumors.spread(known, CORRECTION_BUDGET)
        elif update.state is ALIVE or known.state is DEAD:
            if update.rank > known.rank:
                self._record_state(update, now_us)
        else:
            self._suspect(update, known, now_us)

    def _suspect(self, update: MemberUpdate, known: MemberUpdate, now_us: int) -> None:
        claim = update._replace(state=SUSPECT)
        if claim.rank > known.rank:
            self._record_state(claim, now_us)
            witnesses = 1 + self._counts[ALIVE]
            self._suspicions[claim.node] = Suspicion(now_us, self._period_us, len(self._known) + 1, witnesses)
        suspicion = self._suspicions[claim.node]
        if update.state is DEAD:
            suspicion.confirm()
        elif update.accuser and suspicion.accuse(update.accuser):
            self._rumors.spread(claim, self._retransmit_limit)

    def _record_state(self, update: MemberUpdate, now_us: int) -> None:
        node, before = update.node, self._known[update.node]
        self._known[node] = update
        self._suspicions.pop(node, None)
        if before.life or update.state is not ALIVE:  # a member that has just started has no news for the others
            self._rumors.spread(update, self._retransmit_limit)
        if update.state is not before.state or node not in self._since_us:
            self._counts[before.state] -= 1
            self._counts[update.state] += 1
            self._since_us[node] = now_us
            self._indirect.discard(node)
            self.changes.append((node, update.state))

    def _refute(self, update: MemberUpdate) -> None:
        if update.state is ALIVE:
            return
        if update.rank > self.own.rank:
            self.own = MemberUpdate(self.own.node, update.life, update.refutations + 1, ALIVE)
            self._adjust_local_health(1)
            if update.state is DEAD:  # this member was cut off, so its own verdicts are probably wrong too
                self._unchecked |= {node: None for node, known in self._known.items() if known.state is DEAD}
        self._rumors.spread(self.own, self._retransmit_limit)

    @property
    def _retransmit_limit(self) -> int:
        return math.ceil(RUMOR_BUDGET * gossip_scale(len(self._known) + 1))
