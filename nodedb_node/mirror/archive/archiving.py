"""Starts and stops the archive, and keeps its writer running on the node that leads group 0. Does I/O: tasks."""

from __future__ import annotations

import asyncio
import time
from importlib.util import find_spec
from typing import TYPE_CHECKING

from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.config import STORAGE
from nodedb_node.host import extras
from nodedb_node.membership.mirrors import ArchiveSettings, ArchiveStatus, MirroringState
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror.archive import layout
from nodedb_node.mirror.stream.source import LogServer
from nodedb_node.mirror.texts import format_iso_time
from nodedb_node.rpc import orders

if TYPE_CHECKING:
    from nodedb_node.mirror.archive.archiver import Archiver
    from nodedb_node.mirror.archive.shelf import ArchiveStorage

RETRY_S = 2.0
LAST_WRITE_S = 15.0
POLL_S = 0.02
KEEP_S_MAX = 100 * 366 * 86_400
NO_LIBRARY = f"an archive needs the package obstore on every node: {extras.STORAGE.advice}"


class ArchiveManager:
    """Handles the `archive` commands, and starts and stops the archive's writer on this node."""

    def __init__(self, source: LogServer) -> None:
        self._source, self._node = source, source.node
        self._writer: Archiver | None = None
        self._task: asyncio.Task[None] | None = None
        self._settings: tuple[str, int] | None = None

    @property
    def _archive(self) -> ArchiveSettings | None:
        return self._node.state.archive_of(self._node.owner)

    def status(self) -> ArchiveStatus:
        archive = self._archive
        if archive is None:
            return ArchiveStatus()
        if self._writer is not None:
            return self._writer.status()
        return ArchiveStatus(state="failing", url=archive.url, problem=NO_LIBRARY)

    def start_or_stop_writer(self, leads: bool, may_go_on: bool) -> None:
        """Starts or stops the writer. It starts only if `leads`, and continues only while `may_go_on`."""
        archive = self._archive
        may_go_on = may_go_on and 0 in self._node.state.receivers(self._node.owner)
        settings = (archive.url, archive.keep_s) if archive is not None and may_go_on else None
        if self._task is not None and settings != self._settings:
            self._task.cancel()
            self._task = self._writer = None
        may_begin = leads and self._node.state.upstream is None
        if archive is not None and may_begin and (self._task is None or self._task.done()) and find_spec("obstore"):
            from nodedb_node.mirror.archive.archiver import Archiver

            self._writer = Archiver(self._source, archive, self._writer.status() if self._writer else ArchiveStatus())
            self._task, self._settings = asyncio.create_task(self._run_writer(self._writer)), settings

    async def _run_writer(self, writer: Archiver) -> None:
        try:
            await writer.run()
        except Refused as error:
            if writer.status().problem != str(error):
                log.warning("the archive cannot be written; will retry", why=error)
            writer.set_problem(str(error))
        except Exception as error:  # noqa: BLE001 - it is shown, and the next run may go well
            log.exception("the archive cannot be written; will retry", error=error)
            writer.set_problem(repr(error))
        await asyncio.sleep(RETRY_S)

    async def start(self, order: orders.StartArchive) -> None:
        """Starts the archive. If it already runs at this URL, only updates its retention and clears its `damage`."""
        url, keep_s, series = order.url, order.keep_s, self._node.boot.config.series
        if not STORAGE.fullmatch(url) or not 1 <= keep_s <= KEEP_S_MAX:
            raise Refused("an archive is at file:///directory or s3://bucket/prefix, and keeps from 1s to 100 years")
        if series.cold_url and series.cold_keep_s < keep_s:
            line = f"old samples are deleted after {series.cold_keep_s} s, so a restore could lack them"
            raise Refused(f"{line}: raise [series] cold_keep_s to {keep_s}, or use a shorter --keep")
        if find_spec("obstore") is None:
            raise Refused(NO_LIBRARY)

        def decide(state: MirroringState) -> MirroringState:
            running = state.archive_of(self._node.owner)
            if state.upstream is not None:
                raise Refused("this cluster is a mirror: start the archive at its source")
            if running is not None and running.url != url:
                raise Refused(f"the cluster already archives to {running.url}: run nodedb-node archive stop first")
            new = ArchiveSettings(url, keep_s, self._node.owner, time.time_ns() // 1_000_000)
            return replace(state, archive=replace(running, keep_s=keep_s, damage="") if running else new)

        decide(await self._node.update_state())
        await asyncio.to_thread(self._claim_storage, order, self._archive)
        await self._node.update_state(decide)

    def _claim_storage(self, order: orders.StartArchive, running: ArchiveSettings | None) -> None:
        from nodedb_node.mirror.archive.shelf import ArchiveStorage, ClaimedStorage

        shelf = ClaimedStorage(order.url) if running and not order.discard else ArchiveStorage(order.url, create=True)
        found = shelf.find(layout.OWNER, layout.ArchiveOwner)
        if found is not None and found.folders[-1] != self._node.owner:
            raise Refused(f"{order.url} holds the archive of another cluster: choose an empty folder")
        if not order.discard and (running is None or order.keep_s < running.keep_s):
            _refuse_to_delete_restore_points(shelf, order.keep_s)
        owner = layout.ArchiveOwner(self._node.boot.folders, self._node.boot.families)
        shelf.write(layout.OWNER, owner, new=found is None)
        if running is None and not order.force:
            _refuse_overwriting_store(shelf, owner)

    async def stop(self, force: bool) -> ArchiveStatus:
        """Archives all acknowledged writes, stops, and returns the last status. force: stop even if writing fails."""
        await self._node.update_state()
        if self._archive is None:
            raise Refused("this cluster has no archive: see nodedb-node archive start --help")
        began_s = time.monotonic()
        while (writer := self._writer) is not None and time.monotonic() < began_s + LAST_WRITE_S:
            writer.wanted_s = began_s
            if writer.written_s >= began_s or self._node.state.upstream or writer.status().state == "failing":
                break
            await asyncio.sleep(POLL_S)
        last, archive = self.status(), self._archive
        is_written = self._writer is not None and self._writer.written_s >= began_s and last.until_ms
        if archive is not None and archive.history and not (is_written or force or self._node.state.upstream):
            lacks = f"the writes since {format_iso_time(last.until_ms)}" if last.until_ms else "the latest writes"
            why = last.problem or f"it is {last.state}"
            advice = "let it catch up (see nodedb-node archive status), or add --force to stop without them"
            raise Refused(f"the archive goes on, because it still lacks {lacks} ({why}): {advice}")
        await self._node.update_state(lambda state: replace(state, archive=None))
        self.start_or_stop_writer(False, False)
        return replace(last, state="off")


def _refuse_to_delete_restore_points(shelf: ArchiveStorage, keep_s: int) -> None:
    """Raises Refused if the writer would begin by deleting moments that a restore can reach now."""
    keep_from_ms = time.time_ns() // 1_000_000 - keep_s * 1000
    for history in (one for one in shelf.histories() if one.bases):
        kept_ms = history.bases[layout.count_expired_bases(history.bases, keep_from_ms)][1].ready_ms
        lost_until_ms = history.head.until_ms if history.head.until_ms < keep_from_ms else kept_ms
        if history.head.until_ms < keep_from_ms or kept_ms > history.from_ms:
            lost = f"from {format_iso_time(history.from_ms)} to {format_iso_time(lost_until_ms)}"
            advice = "use a longer --keep or another folder, or add --discard if you mean that"
            raise Refused(f"nothing was changed, because this --keep would delete the moments {lost}: {advice}")


def _refuse_overwriting_store(shelf: ArchiveStorage, owner: layout.ArchiveOwner) -> None:
    """Raises Refused if the store ignores conditional writes, which keep two writers apart at a change of leader."""
    from nodedb_node.mirror.archive.shelf import ObjectExists

    try:
        shelf.write(layout.OWNER, owner, new=True)
    except ObjectExists:
        return
    line = f"{shelf.url} ignores If-None-Match, so two nodes could overwrite each other's objects"
    raise Refused(f"{line}: use a store with conditional writes, or add --force to accept that")
