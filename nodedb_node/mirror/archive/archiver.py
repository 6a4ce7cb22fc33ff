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
from nodedb_node.membership.mirrors import Archive, ArchiveStatus, State
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror.archive import integrity, layout
from nodedb_node.mirror.archive.layout import Base, Damaged, Head, Log, Newest, Owner
from nodedb_node.mirror.archive.shelf import History, Shelf
from nodedb_node.mirror.peers import OwnPeers
from nodedb_node.mirror.stream.merge import Bookmark, Merge, has_passed
from nodedb_node.mirror.stream.receiver import Diverged, Gap, Stream
from nodedb_node.mirror.stream.source import Source

OBJECT_S = 5.0
OBJECT_BYTES = 16 << 20
PART_BYTES = 8 << 20
LOG_BYTES_MIN = 16 << 20  # before a small base is taken again
PRUNE_S = 3600.0
CHECK_S = 600.0
CHECK_SHARE = 0.01  # of the time, at most, goes into listing a large archive
AFTER_FLUSH_S = 0.3  # whoever has flushed by mistake restores at once


class _Copied(NamedTuple):
    """A base whose parts are written, and whose manifest waits for the log."""

    folder: str
    base: Base
    ready_at: list[int]


class Archiver:
    """One run. It ends by cancellation, or with Refused; the next run continues from what storage holds."""

    def __init__(self, source: Source, archive: Archive, before: ArchiveStatus) -> None:
        """before: what the last run knew."""
        self._source, self._node, self._archive = source, source.node, archive
        self._before = before
        self._history = History(archive.history, [], Head(-1, 0), [])
        self._stream: Stream | None = None
        self._copying: Bookmark | None = None
        self._log_bytes = 0  # since the newest base
        self._latest_ms = 0  # of all units since the base that is being taken began
        self._pruned_s = -PRUNE_S
        self._check_s = 0.0  # when all objects are listed next
        self._users: dict[bytes, bytes] | None = None  # as the last object has them
        self.wanted_s = 0.0  # an object is written as soon as it holds all writes from before this moment
        self.written_s = 0.0  # and this is the moment before which storage has all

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

    def fail(self, why: str) -> None:
        self._before = replace(self._before, problem=why)

    async def run(self) -> None:
        self._shelf = await asyncio.to_thread(Shelf, self._archive.url, create=False)
        resumes = self._archive.of_history == self._node.history
        while True:
            try:
                await self._check_owner()
                mark = await asyncio.to_thread(self._resume) if resumes else None
                async with Stream(OwnPeers(self._source), self._node.history) as self._stream:
                    await self._follow(self._stream, mark)
            except (Gap, Diverged) as error:
                log.warning("the archive has a gap, and takes a new base", why=error)
            except Damaged as error:
                self._forget_history()
                await self._note_damage(str(error))
            resumes = False

    async def _change(self, change: Callable[[Archive], Archive]) -> None:
        before = self._archive

        def decide(state: State) -> State:
            if state.archive is None or (state.archive.url, state.archive.history) != (before.url, before.history):
                raise Refused("the archive was changed meanwhile")
            return replace(state, archive=change(state.archive))

        self._archive = (await self._node.change(decide)).archive or before

    def _resume(self) -> Bookmark | None:
        history = self._shelf.history(self._archive.history)
        if history.damage:
            raise Damaged(history.damage[0])
        if not history.bases or self._newest_name() != history.name:  # a rolled-back cluster may name an older one
            return None
        last, digest = integrity.check_head(self._shelf, history)
        try:
            self._shelf.find(layout.log_name(history.name, history.head.last + 1), Log)
        except Damaged as error:  # a crash has left it half written, so no restore needs it
            log.warning("the archive cannot be continued, and takes a new base", why=error)
            return None
        self._shelf.write(layout.NEWEST, Newest(history.name))  # an earlier version may have written the history
        since = layout.log_name(history.name, history.bases[-1][1].first)
        self._log_bytes = sum(size for name, size in self._shelf.sizes(f"{history.name}/log").items() if name >= since)
        self._history = history._replace(head=replace(history.head, digest=digest))
        self._check_s = time.monotonic() + CHECK_S
        return last.mark

    def _newest_name(self) -> str:
        return max(filter(layout.HISTORY.fullmatch, self._shelf.folders()), default="")

    async def _begin_history(self) -> None:
        """Its name sorts last, even if the clock was set back."""
        newest_ms = int((await asyncio.to_thread(self._newest_name)).partition("-")[0] or 0)
        name = f"{max(wall_ms(), newest_ms + 1):013}-{secrets.token_hex(4)}"
        await self._change(lambda archive: replace(archive, history=name, of_history=self._node.history))
        self._forget_history()

    def _forget_history(self) -> None:
        self._history = History(self._archive.history, [], Head(-1, 0), [])
        self._before = replace(self._before, from_ms=0, until_ms=0)

    async def _follow(self, stream: Stream, mark: Bookmark | None) -> None:
        copying: asyncio.Task[_Copied] | None = None
        if mark is None:
            await self._begin_history()
            mark = Bookmark(await stream.closed())
            stream.keep_from(mark)
            copying = asyncio.create_task(self._copy(stream, mark))
            await copying
        stream.keep_from(mark)
        merge = stream.follow(mark)
        try:
            while True:
                await self._write_object(stream, merge, copying)
                if mark.ended_for:
                    raise Refused("the cluster has become a mirror")
                if copying is not None and self._is_ready(copying, merge):
                    await self._complete_base(copying.result())
                    copying = None
                if copying is None and self._base_is_due():
                    copying = asyncio.create_task(self._copy(stream, None))
                if self._history.bases and copying is None and time.monotonic() > self._pruned_s + PRUNE_S:
                    await asyncio.to_thread(self._prune)
        finally:
            if copying is not None:
                copying.cancel()

    # ---- checks ----

    async def _check_owner(self) -> None:
        """A restore needs this object, and nothing may be written into the archive of another cluster."""
        try:
            found = await asyncio.to_thread(self._shelf.read, layout.OWNER, Owner)
        except Damaged as error:
            await self._note_damage(str(error))
            boot = self._node.boot
            await asyncio.to_thread(self._shelf.write, layout.OWNER, Owner(boot.folders, boot.families))
            return
        if found.folders[-1] != self._node.owner:
            self._forget_history()
            raise Refused(f"{self._archive.url} holds the archive of another cluster now")

    async def _check(self) -> None:
        """Raises Damaged. The newest manifest is read every time, which shows at once that storage was emptied."""
        history, began_s = self._history, time.monotonic()
        if not history.bases:
            return
        await asyncio.to_thread(self._shelf.read, layout.manifest_name(history.bases[-1][0]), Base)
        if began_s >= self._check_s:
            await self._check_owner()
            await asyncio.to_thread(integrity.check_head, self._shelf, history)
            self._check_s = began_s + max(CHECK_S, (time.monotonic() - began_s) / CHECK_SHARE)

    async def _note_damage(self, why: str) -> None:
        log.error("the archive is damaged; earlier moments may be lost", why=why)
        await self._change(lambda archive: replace(archive, damage=why, damaged_ms=wall_ms()))

    # ---- the log ----

    async def _write_object(self, stream: Stream, merge: Merge, copying: asyncio.Task[_Copied] | None) -> None:
        """Collects rounds until an object is due. Without any units only the head moves on."""
        units, size, flushes, due_s = list[tuple[int, bytes]](), 0, merge.flushes, time.monotonic() + OBJECT_S
        while True:
            taken, complete = await stream.round()
            for unit in taken:
                units.append((unit.time_ms, b"".join(record for _, record in unit.records)))
                size, self._latest_ms = size + len(units[-1][1]), max(self._latest_ms, unit.time_ms)
            if merge.flushes != flushes:
                due_s = min(due_s, time.monotonic() + AFTER_FLUSH_S)
            ready = complete is not None and copying is not None and self._is_ready(copying, merge)
            awaited = complete is not None and self.written_s < self.wanted_s <= complete.sent_s
            awaited |= complete is not None and self._node.view.users != self._users  # they are in no unit
            if ready or awaited or merge.mark.ended_for or size >= OBJECT_BYTES or time.monotonic() >= due_s:
                break
        await self._check()
        if merge.mark.ended_for and complete is not None:  # no write follows
            complete = complete._replace(time_ms=max(complete.time_ms, self._latest_ms))
        name, before, users = self._history.name, self._history.head, self._node.view.users
        until_ms = max(before.until_ms, complete.time_ms if complete else 0)
        head = replace(before, until_ms=until_ms, has_base=bool(self._history.bases))
        behind = stream.passed != {group: at.index for group, at in merge.mark.groups.items()}
        if units or behind or users != self._users or (copying is not None and self._is_ready(copying, merge)):
            content = Log(self._node.view.level, units, until_ms, users, merge.mark, before.digest)
            path = layout.log_name(name, head.last + 1)
            written = await asyncio.to_thread(self._shelf.write, path, content, new=True)
            head, self._log_bytes = (
                replace(head, last=head.last + 1, digest=written.digest),
                self._log_bytes + written.size,
            )
            stream.keep_from(merge.mark)
        await asyncio.to_thread(self._shelf.write, layout.head_name(name), head)
        self._history, self._users = self._history._replace(head=head), users
        self.written_s = complete.sent_s if complete else self.written_s
        self.fail("")

    # ---- bases ----

    def _base_is_due(self) -> bool:
        newest = self._history.bases[-1][1]
        is_old = newest.ready_ms < self._history.head.until_ms - self._archive.keep_s * 1000
        return is_old or self._log_bytes >= max(newest.size, LOG_BYTES_MIN)

    async def _copy(self, stream: Stream, mark: Bookmark | None) -> _Copied:
        """The copy is newer than all units so far, so it needs the log from the next object on."""
        first, folder = self._history.head.last + 1, layout.base_folder(self._history.name, wall_ms())
        self._latest_ms = self._log_bytes = 0
        self._copying = mark = mark or Bookmark(await stream.closed())
        parts, size, waiting = 0, 0, bytearray()
        async for batch in stream.copy(mark):
            waiting += b"".join(record for _, record in batch)
            if len(waiting) >= PART_BYTES or mark.ready_at:
                written = await asyncio.to_thread(self._shelf.write, layout.part_name(folder, parts), bytes(waiting))
                parts, size, waiting = parts + 1, size + written.size, bytearray()
                self.fail("")
        base = Base(self._node.view.level, parts, size, list(mark.copied), first, 0, 0)
        return _Copied(folder, base, list(mark.ready_at))

    def _is_ready(self, copying: asyncio.Task[_Copied], merge: Merge) -> bool:
        if not copying.done() or not merge.mark.ready or merge.complete() is None:
            return False
        return has_passed(merge.positions(), copying.result().ready_at)

    async def _complete_base(self, copied: _Copied) -> None:
        head = self._history.head
        base = replace(
            copied.base, ready=head.last, ready_ms=max(head.until_ms, self._latest_ms), ready_digest=head.digest
        )
        await asyncio.to_thread(self._shelf.write, layout.manifest_name(copied.folder), base)
        await asyncio.to_thread(self._shelf.write, layout.NEWEST, Newest(self._history.name))
        self._history = self._history._replace(bases=[*self._history.bases, (copied.folder, base)])
        self._copying, self._pruned_s, self.wanted_s = None, -PRUNE_S, time.monotonic()
        self._check_s = 0.0
        log.info("the archive has a new base", folder=copied.folder, bytes=base.size)

    def _prune(self) -> None:
        """Deletes what no restore within `keep_s` needs, and bases that were never completed."""
        shelf, history = self._shelf, self._history
        keep_from_ms = history.head.until_ms - self._archive.keep_s * 1000
        bases = history.bases[layout.expired(history.bases, keep_from_ms) :]
        self._history, self._pruned_s = history._replace(bases=bases), time.monotonic()
        for folder in shelf.folders(f"{history.name}/base"):
            if folder < bases[-1][0] and folder not in dict(bases):
                shelf.delete_folder(folder)
        needed = layout.log_name(history.name, bases[0][1].first)
        shelf.delete([name for name in shelf.sizes(f"{history.name}/log") if name < needed])
        for other in shelf.histories():
            ended_ms = other.head.until_ms or history.from_ms  # its head may be damaged
            is_over = ended_ms < keep_from_ms or not (other.bases or other.damage)
            if other.name < history.name and is_over:
                shelf.delete_folder(other.name)
