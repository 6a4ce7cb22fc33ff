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
    installed_at: int = 0  # the index of its last snapshot, until all voters have agreed with it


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


def all_agree(own: int, reports: Mapping[int, ReplicaHashes], voters: Collection[int], since: int = 0) -> bool:
    """Whether every voter has had the hash of the member `own` at one index, from `since` on."""
    mine = reports[own]
    alike = {member: one.by_index for member, one in reports.items() if one.vshards == mine.vshards}
    hashes = ((at, value) for at, value in mine.by_index.items() if at >= since)
    return any(all(alike.get(voter, {}).get(at) == value for voter in voters) for at, value in hashes)


class Difference(NamedTuple):
    """What a replica knew when it first found that it differs."""

    at: int
    installed_at: Mapping[int, int]  # by member


def judge_again(own: int, reports: Mapping[int, ReplicaHashes], voters: Collection[int], known: Difference) -> Verdict:
    """As `judge`, once a difference is known. An earlier agreement does not end it. A member that has installed a
    snapshot since then is a copy of one side, so it counts only once all parties that still vote agree."""
    independent = {
        member: one
        for member, one in reports.items()
        if member == own or one.installed_at in (0, known.installed_at.get(member))
    }
    verdict = judge(own, independent, voters)
    parties = [voter for voter in voters if voter in known.installed_at]
    if verdict.outcome is Outcome.UNKNOWN and all_agree(own, reports, parties, known.at):
        of_all = judge(own, reports, voters)
        verdict = of_all if of_all.outcome is Outcome.AGREES else verdict
    return Verdict(Outcome.UNKNOWN) if verdict.outcome is Outcome.AGREES and verdict.at < known.at else verdict
