"""How long a member is suspected before it is called dead. Pure.

The time shrinks with each further member whose own probe has failed (Lifeguard: Dadgar, Phillips and Currey, 2018).
A single member with a bad network therefore takes long to have another called dead, and the suspect can refute it.
"""

from __future__ import annotations

import math

SHORTEST_PERIODS = 4  # times log10 of the number of members
UNCONFIRMED = 6  # times as long
CONFIRMATIONS = 3  # beside the first accuser, for the shortest time


def scale(members: int) -> float:
    """The time for news to reach everybody grows like this."""
    return max(1.0, math.log10(members))


class Suspicion:
    """One member's suspicion of one incarnation of another."""

    def __init__(self, now_us: int, period_us: int, members: int, witnesses: int) -> None:
        """witnesses: the members that could accuse the suspect, this one included."""
        self.failed_probes = 0  # of this member's own
        self._began_us = self._earliest_us = now_us
        self._shortest_us = SHORTEST_PERIODS * scale(members) * period_us
        self._wanted = min(CONFIRMATIONS, witnesses - 1)
        self._accusers = set[int]()

    def accuse(self, accuser: int) -> bool:
        """Returns whether this accuser is news that others should hear."""
        if accuser in self._accusers or len(self._accusers) > self._wanted:
            return False
        self._accusers.add(accuser)
        return True

    def confirm(self) -> None:
        """Another member has called the suspect dead."""
        self._wanted = 0

    def postpone(self, until_us: int) -> None:
        self._earliest_us = until_us

    @property
    def deadline_us(self) -> int:
        confirmed = math.log(max(1, len(self._accusers))) / math.log(self._wanted + 1) if self._wanted else 1.0
        lasts_us = int(self._shortest_us * (UNCONFIRMED - (UNCONFIRMED - 1) * confirmed))
        return max(self._earliest_us, self._began_us + lasts_us)
