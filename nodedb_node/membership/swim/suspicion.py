"""How long a member is suspected before it is called dead. Pure.

The time shrinks with each further member whose own probe has failed (Lifeguard: Dadgar, Phillips and Currey, 2018).
A single member with a bad network therefore takes long to have another called dead, and the suspect can refute it.
"""

from __future__ import annotations

import math

SHORTEST_PERIODS = 4  # the shortest suspicion in periods, multiplied by log10 of the number of members
UNCONFIRMED = 6  # an unconfirmed suspicion lasts this many times longer
CONFIRMATIONS = 3  # further accusers that reduce the suspicion to its shortest time


def gossip_scale(members: int) -> float:
    """Returns the factor by which gossip's spreading time grows with the number of members."""
    return max(1.0, math.log10(members))


class Suspicion:
    """One member's suspicion of one incarnation of another."""

    def __init__(self, now_us: int, period_us: int, members: int, witnesses: int) -> None:
        """witnesses: the members that could accuse the suspect, this one included."""
        self.failed_probes = 0  # counts only this member's own probes
        self._began_us = self._earliest_us = now_us
        self._shortest_us = SHORTEST_PERIODS * gossip_scale(members) * period_us
        self._wanted = min(CONFIRMATIONS, witnesses - 1)
        self._accusers = set[int]()

    def accuse(self, accuser: int) -> bool:
        """Records an accuser, and returns whether the accusation should be gossiped."""
        if accuser in self._accusers or len(self._accusers) > self._wanted:
            return False
        self._accusers.add(accuser)
        return True

    def confirm(self) -> None:
        """Shortens the suspicion to its minimum, because another member has declared the suspect dead."""
        self._wanted = 0

    def postpone(self, until_us: int) -> None:
        self._earliest_us = until_us

    @property
    def deadline_us(self) -> int:
        confirmed = math.log(max(1, len(self._accusers))) / math.log(self._wanted + 1) if self._wanted else 1.0
        lasts_us = int(self._shortest_us * (UNCONFIRMED - (UNCONFIRMED - 1) * confirmed))
        return max(self._earliest_us, self._began_us + lasts_us)
