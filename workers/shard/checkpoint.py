"""When a worker's rows are written to its environment, and when its log may forget.

Invariant: the log is told of an applied index only after the checkpoint that carries it is durable. At most one
checkpoint runs. It is started by the bytes of changed rows, by the bytes of log that it would let go (at their bound,
or any while disk space is short), by a split, by a member's snapshot that needs a newer one, and by a start that
applied entries, or found more log than its bound and has applied it since: so a node that crashes again and again, or
writes the same few rows, keeps no more log than its bound. The less space the disk has above its floor, the fewer bytes
of either there may be: the floor must suffice for writing what is changed. Below it any change starts one: what was
deleted takes its space until then. Never by time: an idle worker writes nothing. A checkpoint that finds the disk full
is tried again later, with what `make_room` gives; any other failure ends the worker. The writing itself is a C thread's
part (csrc/store/store.h).
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from nodedb_node import log
from nodedb_node.multiraft.splits import SplitTable
from nodedb_node.native.store import GroupCut

RETRY_US = 2_000_000
DISK_PER_CHANGED = 4  # bytes of disk that a byte of a changed row may take: half-full pages, and old ones beside new
ROOM_UNLIMITED = (1 << 64) - 1
ROOM_SHARE = 16  # of the floor, for changed rows when there is nothing above it


class Rows(Protocol):
    """The part of nodedb_node.native.store.Store that a checkpoint needs."""

    def wants_checkpoint(self, asked: bool) -> bool: ...
    def room(self, size: int) -> None: ...
    def changed(self) -> bool: ...
    def checkpoint_begin(self, cuts: list[GroupCut]) -> None: ...
    def checkpoint_end(self) -> bool | None: ...


class KeptLog(Protocol):
    """The part of the worker's log that a checkpoint needs."""

    replayed: int  # entries that the start applied

    def closed_bytes(self) -> int:
        """The size of all segments closed so far, those found at the start and those that died since included."""

    def last(self, group: int) -> tuple[int, int]:
        """The index and the term of the group's last entry."""

    def nospace(self) -> bool:
        """The disk is below its floor of free space."""

    def may_checkpoint(self) -> bool:
        """False: the log is about to learn of an installed snapshot; begin when it has."""

    def spare_bytes(self) -> int:
        """Free disk space above that floor."""

    def wants_checkpoint(self) -> bool:
        """Something waits for one that is newer than the last."""

    def carried(self, group: int, applied: int) -> bytes:
        """The bytes that the checkpoint must hold of the group beside its rows: its configuration, term and vote."""

    def compact(self, applied: dict[int, int]) -> None:
        """A durable checkpoint holds each group's entries up to applied[group]."""


class Limits(NamedTuple):
    """The figures that the bounds of rows and log depend on."""

    log_bytes_max: int
    floor_bytes: int
    workers: int  # that share the disk


class Checkpointer:
    """Drives the checkpoints of one worker."""

    def __init__(
        self,
        rows: Rows,
        kept: KeptLog,
        groups: Sequence[int],
        applied: Callable[[int], tuple[int, int]],
        limits: Limits,
        make_room: Callable[[], object],
        splits: SplitTable | None = None,
    ) -> None:
        """applied(group) = (index, term); make_room() is called when a checkpoint found the disk full. Splits add to
        `groups`."""
        self._splits = splits or SplitTable()
        self._rows = rows
        self._kept = kept
        self._groups = groups
        self._applied = applied
        self._limits = limits
        self._make_room = make_room
        self.requested = False  # set by whoever wants one to begin soon
        self._after_replay = kept.replayed > 0
        # The last entries of a log that was too long at the start, until a checkpoint has them. A member applies them
        # only when it hears what is committed, which is after the checkpoint that the log's size begins.
        too_long = kept.closed_bytes() > limits.log_bytes_max
        self._found = {group: kept.last(group)[0] for group in groups if too_long}
        self._closed = 0  # bytes of log that the last durable checkpoint may have let go
        self._closed_cut = 0  # and the running one will
        self._cut: dict[int, int] = {}
        self._began_us = 0
        self._retry_us = 0

    @property
    def running(self) -> bool:
        return bool(self._cut)

    def maybe_begin(self, now_us: int) -> bool:
        """Start one if rows or log ask for it and none runs."""
        self._rows.room(self._room())
        if self._cut or now_us < self._retry_us or not self._kept.may_checkpoint():
            return False
        if not self._rows.wants_checkpoint(self.requested or self._log_asks() or self._deletes_ask(now_us)):
            return False
        self.begin(now_us)
        return True

    def _room(self) -> int:
        """Bytes of changed rows that the disk can take. Below the floor writes are refused, and deletes never wait."""
        if self._kept.nospace():
            return ROOM_UNLIMITED
        least = self._limits.floor_bytes // ROOM_SHARE
        return max(least, self._kept.spare_bytes() // DISK_PER_CHANGED) // self._limits.workers

    def _log_asks(self) -> bool:
        closed = self._kept.closed_bytes() - self._closed
        if self._after_replay or self._kept.wants_checkpoint():
            return True
        if self._found and all(self._applied(group)[0] >= index for group, index in self._found.items()):
            return True
        spare = self._kept.spare_bytes() // (2 * self._limits.workers)
        return closed > min(self._limits.log_bytes_max, spare)

    def _deletes_ask(self, now_us: int) -> bool:
        """Nothing else is written below the floor, and deletes are too small to close a segment of the log."""
        return self._kept.nospace() and now_us >= self._began_us + RETRY_US and self._rows.changed()

    def begin(self, now_us: int) -> None:
        """Freeze what is applied now and start writing it."""
        assert not self._cut
        cuts = []
        for group in self._groups:
            index, term = self._applied(group)
            cuts.append(GroupCut(group, index, term, self._kept.carried(group, index)))
            self._cut[group] = index
        self._closed_cut = self._kept.closed_bytes()
        self._began_us, self.requested = now_us, False
        self._rows.checkpoint_begin(cuts + self._splits.cuts())

    def on_thread(self, now_us: int) -> int | None:
        """The thread's descriptor is readable; the duration in ms when a checkpoint has become durable."""
        done = self._rows.checkpoint_end()
        if done is False:
            return None
        cut, self._cut = self._cut, {}
        if done is None:
            self._retry_us = now_us + RETRY_US
            log.warning("checkpoint found no disk space", retry_ms=RETRY_US // 1000)
            self._make_room()
            return None
        self._after_replay, self._closed = False, self._closed_cut
        self._found = {group: index for group, index in self._found.items() if cut[group] < index}
        self._splits.checkpointed()
        self._kept.compact(cut)
        return (now_us - self._began_us) // 1000
