"""Checks in a replica's log that no write passes the lock of a transaction that uses its key.

The keys that a transaction uses are taken from its watches, reads and commands, not from its filters. A key that it
first requests later counts from the beginning of the lock, as the mirror's merge needs. All slices of a
transaction must also have the same time, whichever coordinators sent them. And a conditional commit record must never
get a valid lock from a request that lacks the watches.
"""

import struct
from collections.abc import Iterator

from nodedb_node.membership import levels
from nodedb_node.mirror.stream import group_steps, records
from nodedb_node.mirror.stream.records import TX, InternalCommandId
from tests.sim.checkers import require
from workers.commands.table import BY_NAME, Flag

WATCH = struct.Struct("<12xI")  # precedes each watched key: csrc/groups/local/txn.c
TERMS_VOID = 8  # csrc/commands/txn_records.h
RECORD_CONDITIONAL = 4  # csrc/groups/txn/commit_record.h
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


def watching_vshards(record: bytes) -> Iterator[int]:
    """The participants of a conditional commit record that have no commands, and so must have watches."""
    at = 0
    while at < len(record):
        vshard, flags, size = records.COMMAND.unpack_from(record, at)
        at += records.COMMAND.size + size
        if flags & RECORD_CONDITIONAL and not size:
            yield vshard


class LockRules:
    """The locks of one process, in one of its lives."""

    def __init__(self, times: dict[tuple[int, ...], bytes], has_watches: dict[tuple[int, ...], bool]) -> None:
        """All processes share both. times: of the applied slices, by transaction. has_watches: by transaction and
        vShard, as a commit record or a valid lock has shown."""
        self._times = times
        self._has_watches = has_watches
        self._last: dict[int, tuple[int, ...]] = {}  # by vShard: the last transaction that locked it
        self._open: dict[int, tuple[set[bytes], set[bytes]]] = {}  # by vShard: used keys, and those of passing writes

    def take(self, entry: bytes) -> int:
        """Checks an applied entry. Returns how many of its writes passed a lock."""
        passed = 0
        for kind, vshard, begin, _ in records.parse_entry(entry):
            argv = records.parse_arguments(entry, begin)
            if kind in (InternalCommandId.CLAIM, InternalCommandId.SLICE):
                self._take_step(kind, vshard, argv)
            elif kind in group_steps.KINDS:
                require(records.ENTRY.unpack_from(entry)[0] >= levels.GROUP_STEPS, "level", "a group step is too early")
                for step in group_steps.expand(kind, argv):
                    self._take_step(*records.COMMAND.unpack_from(step)[:2], records.parse_arguments(step, 0))
            elif kind == InternalCommandId.ORDER:
                for watching in watching_vshards(argv[2]):
                    self._note_watches(TX.unpack(argv[1]), watching, True)
            elif vshard in self._open and kind in WRITES:
                self._open[vshard][1].update(argv[1:2])
                passed += 1
        return passed

    def _take_step(self, kind: int, vshard: int, argv: list[bytes]) -> None:
        tx = TX.unpack(argv[1])
        if kind == InternalCommandId.CLAIM and vshard not in self._open and self._last.get(vshard, ()) < tx:
            self._last[vshard], self._open[vshard] = tx, (set(), set())
            is_void = len(argv[2]) >= 2 and argv[2][0] & TERMS_VOID
            if not (is_void or argv[3]):
                self._note_watches(tx, vshard, False)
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

    def _note_watches(self, tx: tuple[int, ...], vshard: int, has_watches: bool) -> None:
        is_same = self._has_watches.setdefault((*tx, vshard), has_watches) == has_watches
        require(is_same, "conditions", f"{tx} has a valid lock on vShard {vshard}, whose watches nobody checked")

    def _check_time(self, tx: tuple[int, ...], commands: bytes) -> None:
        if commands and records.parse_commands(commands)[0].id == InternalCommandId.TIME:
            time = records.parse_arguments(commands, 0)[1]
            require(self._times.setdefault(tx, time) == time, "one time", f"{tx} ran at {self._times[tx]} and {time}")
