"""Checks in a replica's log that no write passes the lock of a transaction that uses its key.

The keys that a transaction uses are taken from its watches, reads and commands, not from its filters. A key that it
first requests later counts from the beginning of the lock, as the mirror's merge needs. All slices of a
transaction must also have the same time, whichever coordinators sent them.
"""

import struct
from collections.abc import Iterator

from nodedb_node.mirror.stream import records
from nodedb_node.mirror.stream.records import TX, InternalCommandId
from tests.sim.checkers import require
from workers.commands.table import BY_NAME, Flag

WATCH = struct.Struct("<12xI")  # precedes each watched key: csrc/groups/local/txn.c
# A forwarded transaction's reads are logged too, and may pass a lock that only reads their keys.
WRITES = {row.id for row in BY_NAME.values() if row.flags & Flag.WRITE} - set(InternalCommandId)


def watched_keys(watches: bytes) -> Iterator[bytes]:
    at = 0
    while at < len(watches):
        (size,) = WATCH.unpack_from(watches, at)
        at += WATCH.size + size
        yield watches[at - size : at]


def first_keys(commands: bytes) -> set[bytes]:
    return {
        records.parse_arguments(commands, one.begin)[1]
        for one in records.parse_commands(commands)
        if one.id != InternalCommandId.TIME
    }


class LockRules:
    """The locks of one process, in one of its lives."""

    def __init__(self, times: dict[tuple[int, ...], bytes]) -> None:
        """times: of the slices that any process has applied, by transaction."""
        self._times = times
        self._last: dict[int, tuple[int, ...]] = {}  # by vShard: the last transaction that locked it
        self._open: dict[int, tuple[set[bytes], set[bytes]]] = {}  # by vShard: used keys, and those of passing writes

    def take(self, entry: bytes) -> int:
        """Checks an applied entry. Returns how many of its writes passed a lock."""
        passed = 0
        for kind, vshard, begin, _ in records.parse_entry(entry):
            argv = records.parse_arguments(entry, begin)
            if kind in (InternalCommandId.CLAIM, InternalCommandId.SLICE):
                self._take_step(kind, vshard, argv)
            elif vshard in self._open and kind in WRITES:
                self._open[vshard][1].update(argv[1:2])
                passed += 1
        return passed

    def _take_step(self, kind: int, vshard: int, argv: list[bytes]) -> None:
        tx = TX.unpack(argv[1])
        if kind == InternalCommandId.CLAIM and vshard not in self._open and self._last.get(vshard, ()) < tx:
            self._last[vshard], self._open[vshard] = tx, (set(), set())
        if vshard not in self._open or self._last[vshard] != tx:
            return
        used, written = self._open[vshard]
        used |= (
            {*watched_keys(argv[3]), *first_keys(argv[4])} if kind == InternalCommandId.CLAIM else first_keys(argv[2])
        )
        require(used.isdisjoint(written), "locks", f"{sorted(used & written)} was written under the lock of {tx}")
        if kind == InternalCommandId.SLICE:
            del self._open[vshard]
            self._check_time(tx, argv[2])

    def _check_time(self, tx: tuple[int, ...], commands: bytes) -> None:
        if commands and records.parse_commands(commands)[0].id == InternalCommandId.TIME:
            time = records.parse_arguments(commands, 0)[1]
            require(self._times.setdefault(tx, time) == time, "one time", f"{tx} ran at {self._times[tx]} and {time}")
