"""Writes the archive, on the node that leads group 0. Does I/O: tasks, threads for storage, and the clock.

Invariant: a history has no gaps. Its log objects are created only if absent, so of two writers one fails, and each
holds the bookmark from which the next one continues. A new history begins after a gap in the cluster's logs, after
they were rolled back, and when the writer finds that its objects are damaged.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Callable
from typing import NamedTuple

from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.clocks.system import wall_ms
from nodedb_node.membership.mirrors import ArchiveSettings, ArchiveStatus, MirroringState
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror.archive import integrity, layout
from nodedb_node.mirror.archive.layout import (
    ArchiveDamaged,
    ArchiveOwner,
    BaseBackupManifest,
    HistoryHead,
    LogObject,
    NewestHistoryPointer,
)
from nodedb_node.mirror.archive.shelf import ArchiveHistory, ClaimedStorage
from nodedb_node.mirror.peers import LocalClusterClient
from nodedb_node.mirror.stream.merge import LogMerger, MergeBookmark, has_reached_indexes
from nodedb_node.mirror.stream.receiver import LogGap, LogsDiverged, ReplicationStream
from nodedb_node.mirror.stream.source import LogServer

OBJECT_S = 5.0
OBJECT_BYTES = 16 << 20
PART_BYTES = 8 << 20
LOG_BYTES_MIN = 16 << 20  # least size of archived log that triggers a new full copy (base)
PRUNE_S = 3600.0
CHECK_S = 600.0
CHECK_SHARE = 0.01  # the largest share of time spent on listing the archive's objects
AFTER_FLUSH_S = 0.3  # a FLUSHALL or FLUSHDB is archived this soon, as a restore may follow at once


class _PendingBaseBackup(NamedTuple):
    """A full copy (base) whose data is written. Its manifest follows once the archived log has caught up."""

    folder: str
    base: BaseBackupManifest
    ready_at: list[int]


class Archiver:
    """Writes the archive until it is cancelled or raises Refused. The next Archiver resumes from the stored objects."""

    def __init__(self, source: LogServer, archive: ArchiveSettings, before: ArchiveStatus) -> None:
        """before: the status of the previous Archiver, shown until this one has its own."""
        self._source, self._node, self._archive = source, source.node, archive
        self._before = before
        self._history = ArchiveHistory(archive.history, [], HistoryHead(-1, 0), [])
        self._stream: ReplicationStream | None = None
        self._copying: MergeBookmark | None = None
        self._log_bytes = 0  # bytes of log archived since the newest full copy
        self._latest_ms = 0  # time of the newest transaction since the current full copy began
        self._pruned_s = -PRUNE_S
        self._check_s = 0.0  # when all objects are listed next
        self._users: dict[bytes, bytes] | None = None  # the ACL users in the last log object
        self.wanted_s = 0.0  # an object is written as soon as it holds all writes from before this moment
        self.written_s = 0.0  # the archive holds all writes from before this monotonic time

    def status(self) -> ArchiveStatus:
        archive, history = self._archive, self._history
        known = replace(self._before, state="copying", url=archive.url, keep_s=archive.keep_s)
        if history.bases:
            known = replace(known, state="following", from_ms=history.from_ms, until_ms=history.head.until_ms)
        problem = self._before.problem or (self._stream.problem if self._stream else "")
        return replace(
            known,
            state="failing" if self._before.problem else known.state,
            copied_vshards=len(self._copying.copied) if self._copying else 0,
            problem=problem,
        )

    def set_problem(self, why: str) -> None:
        self._before = replace(self._before, problem=why)

    async def run(self) -> None:
        self._shelf = await asyncio.to_thread(ClaimedStorage, self._archive.url)
        resumes = self._archive.of_history == self._node.history
        is_damage_noted = False
        while True:
            try:
                await self._require_own_archive()
                mark = await asyncio.to_thread(self._resume) if resumes else None
                if mark is None and self._archive.history and not is_damage_noted:
                    await asyncio.to_thread(self._check_newest_history_exists)
                async with ReplicationStream(LocalClusterClient(self._source), self._node.history) as self._stream:
                    await self._archive_stream(self._stream, mark)
            except (LogGap, LogsDiverged) as error:
                log.warning("the archive has a gap, and takes a new base", why=error)
                is_damage_noted = False
            except ArchiveDamaged as error:
                self._forget_history()
                await self._note_damage(str(error))
                is_damage_noted = True
            resumes = False

    async def _update_archive_state(self, change: Callable[[ArchiveSettings], ArchiveSettings]) -> None:
        before = self._archive

        def decide(state: MirroringState) -> MirroringState:
            if state.archive is None or (state.archive.url, state.archive.history) != (before.url, before.history):
                raise Refused("the archive was changed meanwhile")
            return replace(state, archive=change(state.archive))

        self._archive = (await self._node.update_state(decide)).archive or before

    def _resume(self) -> MergeBookmark | None:
        history = self._shelf.history(self._archive.history)
        if history.damage:
            raise ArchiveDamaged(history.damage[0])
        if (
            not history.bases or self._newest_history_name() != history.name
        ):  # a rolled-back cluster may name an older one
            return None
        last, digest = integrity.check_newest_objects(self._shelf, history)
        try:
            self._shelf.find(layout.log_object_name(history.name, history.head.last + 1), LogObject)
        except ArchiveDamaged as error:  # a crash left the object half written, so no restore needs it
            log.warning("the archive cannot be continued, and takes a new base", why=error)
            return None
        self._shelf.write(
            layout.NEWEST, NewestHistoryPointer(history.name)
        )  # an earlier version may have written the history
        since = layout.log_object_name(history.name, history.bases[-1][1].first)
        self._log_bytes = sum(size for name, size in self._shelf.sizes(f"{history.name}/log").items() if name >= since)
        self._history = history._replace(head=replace(history.head, digest=digest))
        self._check_s = time.monotonic() + CHECK_S
        return last.mark

    def _newest_history_name(self) -> str:
        return max(filter(layout.HISTORY.fullmatch, self._shelf.folders()), default="")

    async def _begin_history(self) -> None:
        """Starts a new history, whose name sorts after all others even if the clock was set back."""
        newest_ms = int((await asyncio.to_thread(self._newest_history_name)).partition("-")[0] or 0)
        name = f"{max(wall_ms(), newest_ms + 1):013}-{secrets.token_hex(4)}"
        await self._update_archive_state(lambda archive: replace(archive, history=name, of_history=self._node.history))
        self._forget_history()

    def _forget_history(self) -> None:
        self._history = ArchiveHistory(self._archive.history, [], HistoryHead(-1, 0), [])
        self._before = replace(self._before, from_ms=0, until_ms=0)

    async def _archive_stream(self, stream: ReplicationStream, mark: MergeBookmark | None) -> None:
        copying: asyncio.Task[_PendingBaseBackup] | None = None
        if mark is None:
            await self._begin_history()
            mark = MergeBookmark(await stream.fetch_leader_positions())
            stream.retain_log_from(mark)
            copying = asyncio.create_task(self._write_base_backup(stream, mark))
            await copying
        stream.retain_log_from(mark)
        merge = stream.follow(mark)
        try:
            while True:
                await self._write_log_object(stream, merge, copying)
                if mark.ended_for:
                    raise Refused("the cluster has become a mirror")
                if copying is not None and self._is_base_consistent(copying, merge):
                    await self._complete_base_backup(copying.result())
                    copying = None
                if copying is None and self._is_base_backup_due():
                    copying = asyncio.create_task(self._write_base_backup(stream, None))
                if self._history.bases and copying is None and time.monotonic() > self._pruned_s + PRUNE_S:
                    await asyncio.to_thread(self._prune_expired_objects)
        finally:
            if copying is not None:
                copying.cancel()

    # ---- checks ----

    async def _require_own_archive(self) -> None:
        """Raises Refused if the archive belongs to another cluster. Rewrites the owner object if it is damaged."""
        try:
            found = await asyncio.to_thread(self._shelf.read, layout.OWNER, ArchiveOwner)
        except ArchiveDamaged as error:
            await self._note_damage(str(error))
            boot = self._node.boot
            await asyncio.to_thread(self._shelf.write, layout.OWNER, ArchiveOwner(boot.folders, boot.families))
            return
        if found.folders[-1] != self._node.owner:
            self._forget_history()
            raise Refused(f"{self._archive.url} holds the archive of another cluster now")

    async def _check_no_objects_missing(self) -> None:
        """Raises ArchiveDamaged if objects are missing. Each call reads the newest manifest, to notice emptied storage
        at once; a full listing runs only periodically."""
        history, began_s = self._history, time.monotonic()
        if not history.bases:
            return
        await asyncio.to_thread(self._shelf.read, layout.manifest_name(history.bases[-1][0]), BaseBackupManifest)
        if began_s >= self._check_s:
            await self._require_own_archive()
            await asyncio.to_thread(integrity.check_newest_objects, self._shelf, history)
            self._check_s = began_s + max(CHECK_S, (time.monotonic() - began_s) / CHECK_SHARE)

    def _check_newest_history_exists(self) -> None:
        """Raises ArchiveDamaged if the newest history that had a base has none left. This runs before a new history
        begins, because its first base replaces the pointer that shows the loss."""
        histories = [history for history in self._shelf.histories() if history.bases or history.damage]
        if histories and not histories[-1].bases:
            raise ArchiveDamaged(histories[-1].damage[0])

    async def _note_damage(self, why: str) -> None:
        log.error("the archive is damaged; earlier moments may be lost", why=why)
        await self._update_archive_state(lambda archive: replace(archive, damage=why, damaged_ms=wall_ms()))

    # ---- the log ----

    async def _write_log_object(
        self, stream: ReplicationStream, merge: LogMerger, copying: asyncio.Task[_PendingBaseBackup] | None
    ) -> None:
        """Collects transactions until a log object is due, and writes it. If nothing changed, only the head's time
        advances."""
        units, size, flushes, due_s = list[tuple[int, bytes]](), 0, merge.flushes, time.monotonic() + OBJECT_S
        while True:
            taken, complete = await stream.round()
            for unit in taken:
                units.append((unit.time_ms, b"".join(record for _, record in unit.records)))
                size, self._latest_ms = size + len(units[-1][1]), max(self._latest_ms, unit.time_ms)
            if merge.flushes != flushes:
                due_s = min(due_s, time.monotonic() + AFTER_FLUSH_S)
            ready = complete is not None and copying is not None and self._is_base_consistent(copying, merge)
            awaited = complete is not None and self.written_s < self.wanted_s <= complete.sent_s
            awaited |= complete is not None and self._node.view.users != self._users  # the log lacks ACL changes
            if ready or awaited or merge.mark.ended_for or size >= OBJECT_BYTES or time.monotonic() >= due_s:
                break
        await self._check_no_objects_missing()
        if merge.mark.ended_for and complete is not None:  # the cluster has become read-only
            complete = complete._replace(time_ms=max(complete.time_ms, self._latest_ms))
        name, before, users = self._history.name, self._history.head, self._node.view.users
        until_ms = max(before.until_ms, complete.time_ms if complete else 0)
        head = replace(before, until_ms=until_ms, has_base=bool(self._history.bases))
        behind = stream.passed != {group: at.index for group, at in merge.mark.groups.items()}
        if (
            units
            or behind
            or users != self._users
            or (copying is not None and self._is_base_consistent(copying, merge))
        ):
            content = LogObject(self._node.view.level, units, until_ms, users, merge.mark, before.digest)
            path = layout.log_object_name(name, head.last + 1)
            written = await asyncio.to_thread(self._shelf.write, path, content, new=True)
            head, self._log_bytes = (
                replace(head, last=head.last + 1, digest=written.digest),
                self._log_bytes + written.size,
            )
            stream.retain_log_from(merge.mark)
        await asyncio.to_thread(self._shelf.write, layout.head_object_name(name), head)
        self._history, self._users = self._history._replace(head=head), users
        self.written_s = complete.sent_s if complete else self.written_s
        self.set_problem("")

    # ---- bases ----

    def _is_base_backup_due(self) -> bool:
        newest = self._history.bases[-1][1]
        is_old = newest.ready_ms < self._history.head.until_ms - self._archive.keep_s * 1000
        return is_old or self._log_bytes >= max(newest.size, LOG_BYTES_MIN)

    async def _write_base_backup(self, stream: ReplicationStream, mark: MergeBookmark | None) -> _PendingBaseBackup:
        """Writes a full copy (base). It includes all archived writes, so a restore replays only later log objects."""
        first, folder = self._history.head.last + 1, layout.base_backup_folder(self._history.name, wall_ms())
        self._latest_ms = self._log_bytes = 0
        self._copying = mark = mark or MergeBookmark(await stream.fetch_leader_positions())
        parts, size, waiting = 0, 0, bytearray()
        async for batch in stream.copy(mark):
            waiting += b"".join(record for _, record in batch)
            if len(waiting) >= PART_BYTES or mark.ready_at:
                written = await asyncio.to_thread(
                    self._shelf.write, layout.base_backup_part_name(folder, parts), bytes(waiting)
                )
                parts, size, waiting = parts + 1, size + written.size, bytearray()
                self.set_problem("")
        base = BaseBackupManifest(self._node.view.level, parts, size, list(mark.copied), first, 0, 0)
        return _PendingBaseBackup(folder, base, list(mark.ready_at))

    def _is_base_consistent(self, copying: asyncio.Task[_PendingBaseBackup], merge: LogMerger) -> bool:
        if not copying.done() or not merge.mark.ready or merge.complete_until() is None:
            return False
        return has_reached_indexes(merge.positions(), copying.result().ready_at)

    async def _complete_base_backup(self, copied: _PendingBaseBackup) -> None:
        head = self._history.head
        base = replace(
            copied.base, ready=head.last, ready_ms=max(head.until_ms, self._latest_ms), ready_digest=head.digest
        )
        await asyncio.to_thread(self._shelf.write, layout.manifest_name(copied.folder), base)
        await asyncio.to_thread(self._shelf.write, layout.NEWEST, NewestHistoryPointer(self._history.name))
        self._history = self._history._replace(bases=[*self._history.bases, (copied.folder, base)])
        self._copying, self._pruned_s, self.wanted_s = None, -PRUNE_S, time.monotonic()
        self._check_s = 0.0
        log.info("the archive has a new base", folder=copied.folder, bytes=base.size)

    def _prune_expired_objects(self) -> None:
        """Deletes what no restore within `keep_s` needs, and bases that were never completed."""
        shelf, history = self._shelf, self._history
        keep_from_ms = history.head.until_ms - self._archive.keep_s * 1000
        bases = history.bases[layout.count_expired_bases(history.bases, keep_from_ms) :]
        self._history, self._pruned_s = history._replace(bases=bases), time.monotonic()
        for folder in shelf.folders(f"{history.name}/base"):
            if folder < bases[-1][0] and folder not in dict(bases):
                shelf.delete_folder(folder)
        needed = layout.log_object_name(history.name, bases[0][1].first)
        shelf.delete([name for name in shelf.sizes(f"{history.name}/log") if name < needed])
        for other in shelf.histories():
            ended_ms = other.head.until_ms or history.from_ms  # its head may be damaged
            is_over = ended_ms < keep_from_ms or not (other.bases or other.damage)
            if other.name < history.name and is_over:
                shelf.delete_folder(other.name)
