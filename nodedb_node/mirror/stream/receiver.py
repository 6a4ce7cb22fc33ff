"""A receiver's view of a source: the copy of its rows, and its logs as rounds of whole transactions. Does I/O: tasks
and the clock.

Each node is polled by a task of its own, so a node that hangs delays only the groups that it leads. A group's entries
come from its leader, or from any other node that still has them.

Invariant: a reply counts for a group only if the node has checked the bookmark's witness against its own log.
"""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import suppress
from typing import NamedTuple, Self

from msgspec.structs import replace

from nodedb_node.membership.rules import Refused
from nodedb_node.mirror import wire
from nodedb_node.mirror.peers import ClusterClient
from nodedb_node.mirror.stream.copying import RowCopier
from nodedb_node.mirror.stream.merge import AtomicWrites, GroupLogCursor, LeaderPosition, LogMerger, MergeBookmark
from nodedb_node.mirror.stream.records import Record
from nodedb_node.mirror.stream.witness import LogFingerprint, merge_log_fingerprints
from nodedb_node.partition import VSHARDS

POLL_S = 0.05
RETRY_S = 0.25
QUEUED_BYTES_MAX = 32 << 20
ROUND_BYTES = 1 << 20
GAP_S = 3.0  # a committed entry counts as lost after no node has supplied it for this long
GAP_WITHOUT_NODE_S = 60.0  # replaces GAP_S while a node that may have the entry is unreachable
# A leader's log that lacks a received entry for this long counts as rolled back; it may briefly trail a follower's.
SHORTER_S = 5.0


class LogGap(Refused):
    """The source no longer has the entries that come next."""


class LogsDiverged(Refused):
    """The source's logs do not continue those that were followed so far."""


class RolledBack(LogsDiverged):
    """The source has lost committed entries that the receiver has seen."""

    def __init__(self, group: int) -> None:
        super().__init__(f"the source was rolled back: its log of group {group} lacks writes that it has had")


class TransactionBatch(NamedTuple):
    """A batch of whole transactions, and the newest fetch request before which all writes are now delivered."""

    units: list[AtomicWrites]
    complete: LeaderPosition | None


class _LeaderReport(NamedTuple):
    tick: int
    node: str
    at: wire.LogPosition


class _MissingEntry(NamedTuple):
    since_s: float
    nodes: set[str]  # the nodes that answered without the entry


class ReplicationStream:
    """Fetches a cluster's rows and logs. It polls the nodes while it is entered as an async context manager."""

    def __init__(
        self,
        peers: ClusterClient,
        history: str,
        judge: Callable[[wire.FetchLogReply], None] = lambda _: None,
        asking: Callable[[wire.FetchLog], wire.FetchLog] = lambda fetch: fetch,
    ) -> None:
        """history: the log history id that the source must have. judge: checks each reply, and may raise Refused to
        drop it. asking: adds the caller's fields to each request."""
        self.peers, self._history, self._judge, self._asking = peers, history, judge, asking
        self.passed: dict[int, int] | None = None  # by group: the index up to which the source may delete its log
        self.problems: dict[str, Refused] = {}  # the last error of each failing node
        self.copy_problem = ""
        self._merge: LogMerger | None = None
        self._ticks = itertools.count(1)
        self._led: dict[int, _LeaderReport] = {}
        self._routes: dict[int, str] = {}  # group → node to fetch from, where that is not the leader
        self._missing: dict[int, _MissingEntry] = {}
        self._pollers: dict[str, asyncio.Task[None]] = {}
        self._news = asyncio.Event()
        self._witnesses: dict[int, LogFingerprint] = {}  # the bookmark's log fingerprints, updated in place
        self._shorter_s: dict[int, float] = {}  # by group, since when its leader's log is too short
        self._rolled_back: RolledBack | None = None

    async def __aenter__(self) -> Self:
        self._update_pollers()
        return self

    async def __aexit__(self, *_: object) -> None:
        for task in self._pollers.values():
            task.cancel()
        self.peers.close()

    def retain_log_from(self, mark: MergeBookmark) -> None:
        """Lets the source delete its log up to the bookmark, which the caller has stored. Later replies are checked
        against the bookmark's log fingerprints, and update them."""
        self._witnesses = mark.witnesses
        self.passed = {group: at.index for group, at in mark.groups.items()}

    # ---- polling ----

    def _update_pollers(self) -> None:
        nodes = self.peers.nodes()
        for node in self._pollers.keys() - set(nodes):
            self._pollers.pop(node).cancel()
            self.problems.pop(node, None)
        for node in nodes:
            if node not in self._pollers:
                self._pollers[node] = asyncio.create_task(self._poll(node))
            elif self._pollers[node].done():
                self._pollers[node].result()  # a polling task ends only by an exception; raise it here

    async def _wait_for_reply(self) -> None:
        """Waits until a node answers, for at most RETRY_S. Raises LogsDiverged."""
        with suppress(TimeoutError):
            async with asyncio.timeout(RETRY_S):
                await self._news.wait()
        self._news.clear()
        self._update_pollers()
        if self._rolled_back is not None:
            raise self._rolled_back
        for problem in self.problems.values():
            if isinstance(problem, LogsDiverged) and self.problems.keys() >= self._pollers.keys():
                raise problem

    async def _poll(self, node: str) -> None:
        while True:
            began_s = time.monotonic()
            try:
                pause_s = 0.0 if await self._fetch_log_entries(node) else POLL_S
                self.problems.pop(node, None)
            except Refused as error:
                self.problems[node], pause_s = error, RETRY_S
                self._routes = {group: other for group, other in self._routes.items() if other != node}
            self._news.set()
            await asyncio.sleep(max(0.0, began_s + pause_s - time.monotonic()))

    def _source_node_for_group(self, group: int) -> str | None:
        led = self._led.get(group)
        return self._routes.get(group) or (led.node if led else None)

    async def _fetch_log_entries(self, node: str) -> bool:
        """Fetches log entries from the node once. Returns True if it has more."""
        merge, tick, sent_s = self._merge, next(self._ticks), time.monotonic()
        wanted = merge.groups_to_fetch(QUEUED_BYTES_MAX) if merge else {}
        after = {group: index for group, index in wanted.items() if self._source_node_for_group(group) == node}
        known = {group: self._led[group].at.index for group in after if group in self._led}
        witnesses = self._witnesses
        asked = wire.FetchLog(after, self.passed, witnesses=dict(witnesses))
        reply: wire.FetchLogReply = await self.peers.call(node, self._asking(asked), wire.FetchLogReply)
        if reply.history != self._history:
            raise LogsDiverged("the source was restored, recovered or promoted since it was copied")
        if witnesses is not self._witnesses:
            return True  # the bookmark changed during the request, so fetch again
        unproven = self._unverified_groups(asked, reply)
        is_proven = not any(at.group in unproven for at in reply.positions)
        self._judge(reply if is_proven else replace(reply, users=None))
        for group, heard in reply.witnesses.items():
            if group not in unproven:
                witnesses[group] = merge_log_fingerprints(witnesses.get(group), heard)
        for at in (at for at in reply.positions if at.group not in unproven):
            if at.group not in self._led or self._led[at.group].tick < tick:
                self._led[at.group] = _LeaderReport(tick, node, at)
            if self._merge is not None:
                self._merge.add_leader_position(at.group, LeaderPosition(tick, at.index, sent_s, at.closed_ms))
        more = False
        for group, index in after.items():
            assert merge is not None
            if group in unproven and group not in self._routes:
                continue  # other nodes' entries still count: they may be behind, and the leader checks the log
            if entries := reply.entries.get(group):
                merge.add(group, entries, next(self._ticks))
                self._missing.pop(group, None)
                more |= group in self._led and entries[-1].index < self._led[group].at.index
            elif known.get(group, 0) <= index:
                self._routes.pop(group, None)
                self._missing.pop(group, None)
            elif not reply.busy:
                self._try_next_node(group, node)
        return more

    def _unverified_groups(self, asked: wire.FetchLog, reply: wire.FetchLogReply) -> set[int]:
        """Returns the groups whose logs are not shown to continue the received ones. After a rollback it raises
        RolledBack, for all later replies too."""
        unproven, lost, now_s = set(reply.unchecked), list(reply.contradicted), time.monotonic()
        for at in reply.positions:
            witness = asked.witnesses.get(at.group)
            if at.index >= max(witness.index if witness else 0, (asked.passed or {}).get(at.group, 0)):
                self._shorter_s.pop(at.group, None)
                continue
            unproven.add(at.group)
            if now_s > self._shorter_s.setdefault(at.group, now_s) + SHORTER_S:
                lost.append(at.group)
        if lost:
            self._rolled_back = RolledBack(lost[0])
        if self._rolled_back is not None:
            raise self._rolled_back
        return unproven

    def _try_next_node(self, group: int, node: str) -> None:
        self._missing.setdefault(group, _MissingEntry(time.monotonic(), set())).nodes.add(node)
        nodes = [other for other in self._pollers if other == node or other not in self.problems]
        self._routes[group] = nodes[(nodes.index(node) + 1) % len(nodes)]

    def _detect_gaps(self) -> None:
        for group, (since_s, nodes) in self._missing.items():
            waited_s, answering = time.monotonic() - since_s, self._pollers.keys() - self.problems.keys()
            patience_s = GAP_S if nodes >= self._pollers.keys() else GAP_WITHOUT_NODE_S
            if waited_s > patience_s and answering and nodes >= answering and self._is_leader_reachable(group):
                raise LogGap(f"the source no longer has the log of group {group} from where it was left")

    def _is_leader_reachable(self, group: int) -> bool:
        return self._led[group].node not in self.problems

    # ---- the copy ----

    async def fetch_leader_positions(self) -> dict[int, GroupLogCursor]:
        """Returns each group's current log position, as its leader reports it after this call began."""
        began = next(self._ticks)
        while True:
            found = sorted((led.at for led in self._led.values() if led.tick > began), key=lambda at: at.first)
            if [at.first for at in found] + [VSHARDS] == [0] + [at.stop for at in found]:
                return {at.group: GroupLogCursor(at.first, at.stop, at.index) for at in found}
            await self._wait_for_reply()

    async def copy(self, mark: MergeBookmark) -> AsyncGenerator[list[Record]]:
        """Yields the rows of the vShards that are not copied yet. The bookmark is valid after each batch, and gets
        `ready_at` before the last. vShard 0 is copied first and the others from later checkpoints, so that no later
        transaction lacks its commit record."""
        copier = RowCopier(mark)
        if not mark.copied:
            async for batch in self._copy_range(copier, mark, 1, mark.groups[0].index):
                yield batch
        for at in (await self.fetch_leader_positions()).values():
            async for batch in self._copy_range(copier, mark, at.stop, at.index):
                yield batch
        mark.ready_at = [
            at.index for at in (await self.fetch_leader_positions()).values() for _ in range(at.first, at.stop)
        ]
        yield []

    async def _copy_range(
        self, copier: RowCopier, mark: MergeBookmark, stop: int, floor: int
    ) -> AsyncIterator[list[Record]]:
        node, more = "", False
        while (first := len(mark.copied)) < stop:
            if not more:
                copier.restart_vshard()
                leaders = [led for led in self._led.values() if led.at.first <= first < led.at.stop]
                node = max(leaders, key=lambda led: led.tick).node if leaders else ""
            try:
                if not node:
                    raise Refused(f"vShard {first} has no leader")
                reply: wire.CopyRowsReply = await self.peers.call(
                    node, wire.CopyRows(first, stop, floor, more), wire.CopyRowsReply
                )
                self.copy_problem = ""
            except Refused as error:
                reply, self.copy_problem = wire.CopyRowsReply([], False), str(error)
            more = reply.more
            if reply.pieces:
                yield [record for piece in reply.pieces for record in copier.convert_piece(piece)]
            else:
                await self._wait_for_reply()

    # ---- the log ----

    def follow(self, mark: MergeBookmark) -> LogMerger:
        """Starts to fetch and merge the log entries after the bookmark."""
        self.stop_following()
        self._merge = LogMerger(mark)
        return self._merge

    def stop_following(self) -> None:
        """Stops fetching log entries until `follow` is called again."""
        self._merge, self._missing, self._routes = None, {}, {}

    async def round(self, is_last: Callable[[AtomicWrites], bool] = lambda _: False) -> TransactionBatch:
        """Returns the next transactions, or none after a short wait, and advances the bookmark past them. is_last is
        called after each one, and may end the batch. Raises LogGap and LogsDiverged."""
        assert self._merge is not None
        units = self._collect_batch(self._merge, is_last)
        if not units:
            await self._wait_for_reply()
            self._detect_gaps()
            units = self._collect_batch(self._merge, is_last)
        else:
            await asyncio.sleep(0)
            self._update_pollers()
        return TransactionBatch(units, self._merge.complete_until())

    def _collect_batch(self, merge: LogMerger, is_last: Callable[[AtomicWrites], bool]) -> list[AtomicWrites]:
        units, size = [], 0
        for unit in merge.ready_transactions():
            units.append(unit)
            size += sum(len(record) for _, record in unit.records)
            if is_last(unit) or size >= ROUND_BYTES:
                break
        return units

    @property
    def problem(self) -> str:
        """The error that keeps part of the source's data from arriving, or "" if none is known."""
        return next((str(problem) for problem in self.problems.values()), self.copy_problem)
