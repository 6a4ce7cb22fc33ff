"""Judges a replica by the hashes that the other members of its group have reported. Pure.

Invariant: two hashes are compared only if they cover the same vShards at the same log index. Only complete replicas
have hashes, so neither a split nor an install can look like a difference.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from enum import Enum, auto
from typing import NamedTuple

from msgspec import Struct


class ReplicaHashes(Struct, frozen=True, array_like=True):
    replica: int
    vshards: int  # how many the hashes cover, from the group's first one on
    by_index: dict[int, int]


class Outcome(Enum):
    UNKNOWN = auto()  # too few replicas have an index in common
    AGREES = auto()  # a majority has this replica's hash
    OUTVOTED = auto()  # a majority has another one
    DISPUTED = auto()  # the replicas differ, and no hash has a majority


class Verdict(NamedTuple):
    outcome: Outcome
    at: int = 0  # the log index


def judge(own: int, reports: Mapping[int, ReplicaHashes], voters: Collection[int]) -> Verdict:
    """Returns the verdict on the member `own`, from the latest index that decides. A majority needs two replicas, since
    a sole voter may be as wrong as its learner."""
    mine, disputed = reports[own], 0
    alike = {member: one.by_index for member, one in reports.items() if one.vshards == mine.vshards}
    for index in sorted(mine.by_index, reverse=True):
        hashes = {member: by_index[index] for member, by_index in alike.items() if index in by_index}
        for value, count in Counter(hashes.values()).items():
            if count < 2 or 2 * sum(hashes.get(member) == value for member in voters) <= len(voters):
                continue
            if value != hashes[own]:
                return Verdict(Outcome.OUTVOTED, index)
            return Verdict(Outcome.DISPUTED, disputed) if disputed else Verdict(Outcome.AGREES, index)
        if len(set(hashes.values())) > 1:
            disputed = disputed or index
    return Verdict(Outcome.DISPUTED, disputed) if disputed else Verdict(Outcome.UNKNOWN)
