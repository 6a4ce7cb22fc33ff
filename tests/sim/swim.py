"""Many SWIM detectors on a simulated network with loss, delay, one-way cuts and stalled processes. Seeded.

    python -m tests.sim.swim --members 1000 --periods 1000 --loss 0.05

runs that many periods, then kills a member. It fails if a living member is called dead, or if a member takes more than
30 periods to learn of the death.
"""

import argparse
import heapq
import itertools
import random
import sys
from collections import Counter

from nodedb_node.membership.swim.detector import FailureDetector
from nodedb_node.membership.swim.messages import MemberState, MemberUpdate

PERIOD_US = 1_000_000
DELAY_US = 20_000  # at most
KNOWN_PERIODS_MAX = 30


class Network:
    """Members are numbered from 1. With `acquainted` they begin as a cluster that has run for a long time."""

    def __init__(self, size, seed, loss=0.0, acquainted=True):
        self.loss, self.now_us, self.sent = loss, 0, 0
        self.numbers = range(1, size + 1)
        self.cut = set()  # (sender, receiver)
        self.members = {}  # those that run
        self.verdicts = Counter()  # by (member, state), how often others came to it while it ran
        self._random = random.Random(seed)
        self._events, self._order = [], itertools.count()
        self._timers, self._stalled_until_us, self._lives = {}, {}, Counter()
        alive = {number: MemberUpdate(number, 1, 0, MemberState.ALIVE) for number in self.numbers}
        for number in self.numbers:
            member = self.start(number)
            if acquainted:  # a million first probes would take longer than the rest of a run
                member._known.update({other: update for other, update in alive.items() if other != number})
                member._since_us.update(dict.fromkeys(member._known, 0))
                member._unchecked.clear()

    def start(self, number):
        self._lives[number] += 1
        begins_us = self.now_us + self._random.randrange(PERIOD_US)
        member = self.members[number] = FailureDetector(
            number, self._lives[number], PERIOD_US, self._random.random, begins_us
        )
        member.set_members([other for other in self.numbers if other != number])
        self._timers.pop(number, None)
        self._arm(number, member)
        return member

    def kill(self, number):
        del self.members[number]

    def stall(self, number, periods):
        """The member handles its timer first afterwards, and then what has arrived."""
        self._stalled_until_us[number] = self.now_us + int(periods * PERIOD_US)

    def partition(self, side):
        pairs = [(one, other) for one in side for other in self.numbers if other not in side]
        self.cut |= {*pairs, *((other, one) for one, other in pairs)}

    def views(self, number):
        """How many of the others see the member in each state; None counts those that know nothing of it."""
        found = (member.status(number) for other, member in self.members.items() if other != number)
        return Counter(status and status.state for status in found)

    def agree(self, number, state):
        return self.views(number).keys() == {state}

    @property
    def called_dead(self):
        """The members that were called dead while they ran."""
        return {number for number, state in self.verdicts if state is MemberState.DEAD}

    def until(self, condition, periods_max):
        """Returns the periods that it took."""
        for periods in range(periods_max + 1):
            if condition():
                return periods
            self.run(1)
        raise AssertionError(f"not within {periods_max} periods")

    def run(self, periods):
        end_us = self.now_us + periods * PERIOD_US
        while self._events and self._events[0][0] <= end_us:
            self.now_us, _, number, sender, message = heapq.heappop(self._events)
            member = self.members.get(number)
            if member is None or (message is None and self._timers.get(number) != self.now_us):
                continue
            if (until_us := self._stalled_until_us.get(number, 0)) > self.now_us:
                if message is None:
                    self._timers[number] = until_us
                self._at(until_us + (message is not None), number, sender, message)
                continue
            if message is None:
                del self._timers[number]
                member.tick(self.now_us)
            else:
                member.receive(sender, message, self.now_us)
            self._flush(number, member)
        self.now_us = end_us

    def _flush(self, number, member):
        for to, message in member.outbox:
            self.sent += 1
            if self._random.random() >= self.loss and (number, to) not in self.cut:
                self._at(self.now_us + 1 + int(self._random.random() * DELAY_US), to, number, message)
        if member.changes:
            self.verdicts.update(change for change in member.changes if change[0] in self.members)
        member.outbox.clear()
        member.changes.clear()
        self._arm(number, member)

    def _arm(self, number, member):
        due_us = max(member.due_us, self.now_us)
        if due_us < self._timers.get(number, due_us + 1):
            self._timers[number] = due_us
            self._at(due_us, number, 0, None)

    def _at(self, at_us, number, sender, message):
        heapq.heappush(self._events, (at_us, next(self._order), number, sender, message))


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.sim.swim", description=__doc__.partition("\n")[0])
    parser.add_argument("--members", type=int, default=1000)
    parser.add_argument("--periods", type=int, default=1000)
    parser.add_argument("--loss", type=float, default=0.05)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    network = Network(options.members, options.seed, options.loss)
    network.run(options.periods)
    print(f"datagrams per member and period: {network.sent / options.members / max(1, options.periods):.2f}")
    print(f"suspicions that were refuted: {sum(member.own.refutations for member in network.members.values())}")
    network.kill(1)
    periods = network.until(lambda: network.agree(1, MemberState.DEAD), 10 * KNOWN_PERIODS_MAX)
    print(f"periods until all knew of a death: {periods}")
    print(f"living members called dead: {len(network.called_dead)}")
    return int(bool(network.called_dead) or periods > KNOWN_PERIODS_MAX)


if __name__ == "__main__":
    sys.exit(main())
