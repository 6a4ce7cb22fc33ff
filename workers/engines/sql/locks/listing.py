"""Finds out from a listing of the lock table who waits for whom. Pure."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable

from workers.engines.sql.locks.table import ListedLock, Owner


def blockers_by_waiter(locks: Iterable[ListedLock], only_holders: bool = False) -> dict[Owner, list[Owner]]:
    """For each waiting session, those that hold a conflicting lock, or wait for one ahead of it."""
    earlier_by_name = defaultdict[str, list[ListedLock]](list)
    blockers = dict[Owner, list[Owner]]()
    for lock in locks:
        earlier = earlier_by_name[lock.name]
        if not lock.is_granted:
            skips_queue = lock.skips_queue or any(other.owner == lock.owner for other in earlier)
            ahead = (other for other in earlier if other.owner != lock.owner and (other.is_granted or not skips_queue))
            conflicting = (other.owner for other in ahead if lock.strength.conflicts_with(other.strength))
            blockers[lock.owner] = list(dict.fromkeys(conflicting))
        if lock.is_granted or not only_holders:
            earlier.append(lock)
    return blockers


def root_blockers(locks: Iterable[ListedLock]) -> Counter[Owner]:
    """The holders that do not wait themselves, with the number of sessions that wait for each, also indirectly."""
    blockers = blockers_by_waiter(locks, only_holders=True)
    waiters = Counter[Owner]()
    for direct in blockers.values():
        reached = set(direct)
        unvisited = list(direct)
        while unvisited:
            further = set(blockers.get(unvisited.pop(), ())) - reached
            reached |= further
            unvisited += further
        waiters.update(owner for owner in reached if owner not in blockers)
    return waiters
