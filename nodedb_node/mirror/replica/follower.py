"""Follows a source, on the node that leads the mirror's group 0. Does I/O: it waits, and reads the clock.

Invariant: whenever the mirror serves reads, its rows are a state that the source has had. Each round is one transaction
with the bookmark, so a run may end anywhere. Rows that can be read are replaced only on an operator's order, and only
by a copy that is complete.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import aclosing

from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.clocks.system import wall_ms
from nodedb_node.membership.mirrors import SILENT_S, MirroringState, MirrorStatus, UpstreamCluster
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror import wire
from nodedb_node.mirror.archive.layout import ArchiveDamaged
from nodedb_node.mirror.node import LocalNodeClient
from nodedb_node.mirror.peers import SourceClusterClient
from nodedb_node.mirror.replica.fence import FencedWriter, SavedProgress
from nodedb_node.mirror.replica.localcopy import LocalCopy, remove_local_copies
from nodedb_node.mirror.replica.verifying import MirrorVerifier
from nodedb_node.mirror.stream.merge import AtomicWrites, LeaderPosition, LogMerger, MergeBookmark
from nodedb_node.mirror.stream.receiver import LogGap, LogsDiverged, ReplicationStream, RolledBack, TransactionBatch
from nodedb_node.mirror.transitions import refuse_too_old_source
from nodedb_node.native.store import FENCE_LOADING

SAVE_S = 10.0  # an idle mirror stores its progress this often
ANSWER_S = 2.0  # without any answer for so long, the mirror is disconnected
ADVICE = "nodedb-node mirror follow with --discard copies it again, and nodedb-node mirror promote keeps this data"
BEHIND = (
    "the source no longer has the log that would show that it has all writes of this mirror: nodedb-node mirror follow "
    "with --discard copies it again, and nodedb-node mirror promote --force keeps this data"
)


class SourceFollower:
    """Replicates one source cluster into this one. Its status is kept across retries of run()."""

    def __init__(
        self, node: LocalNodeClient, upstream: UpstreamCluster, report: Callable[[MirrorStatus], wire.MirrorReport]
    ) -> None:
        self._node, self.upstream, self._report = node, upstream, report
        self._stream: ReplicationStream | None = None
        self._peers: SourceClusterClient | None = None
        self._answered_s, self._is_admitted = time.monotonic(), False
        self._doing, self._has_diverged = "following", False
        self._is_behind = False  # a gap in the source's log may hide a rollback, so the rows may be the only copy
        self._saved, self._saved_s = SavedProgress(), 0.0
        self._copying: MergeBookmark | None = None
        self._users: dict[bytes, bytes] | None = None  # the source's ACL users, until they are applied here
        self._users_digest = b""
        self._addresses = upstream.addresses
        self.synced_s = 0.0  # every write acknowledged before this moment is visible
        self.failure = ""  # the last run's error, until a batch of writes is applied again
        self.verification: MirrorVerifier | None = None  # the running `mirror verify`, if any

    def status(self) -> MirrorStatus:
        state = "diverged" if self._has_diverged else "behind" if self._is_behind else self._doing
        stream, now_s = self._stream, time.monotonic()
        problem = self.failure or (stream.problem if stream else "")
        lag_ms = max(0, wall_ms() - self._saved.synced_ms) if self._saved.synced_ms else None
        lag_ms = int((now_s - self.synced_s) * 1000) if self.synced_s else lag_ms
        is_cut_off = state == "following" and stream and stream.problems and (lag_ms or 0) > SILENT_S * 1000
        if state != "diverged" and not self.failure and (is_cut_off or now_s > self._answered_s + ANSWER_S):
            state, problem = "disconnected", problem or "the source does not answer"
        return MirrorStatus(
            role="mirror",
            state=state,
            lag_ms=lag_ms,
            moment_ms=self._saved.moment_ms,
            copied_vshards=len(self._copying.copied) if self._copying else 0,
            problem=problem,
            transport=self._peers.transport() if self._peers else "",
        )

    async def run(self, fence: FencedWriter, found: SavedProgress) -> None:
        """Replicates until the source hands over to this mirror. found: the stored progress. Raises Refused."""
        self._fence = fence
        self._saved = found if found.epoch == self.upstream.epoch else SavedProgress(self.upstream.epoch)
        await asyncio.to_thread(remove_local_copies, self._node.boot, self._saved.loads)
        self._peers = peers = SourceClusterClient(self.upstream, lambda: self._addresses)
        async with ReplicationStream(
            peers, self.upstream.history, self._check_reply, self._add_status_to_fetch
        ) as self._stream:
            try:
                await self._follow(self._stream)
            except LogsDiverged as error:
                self._has_diverged = True
                if isinstance(error, RolledBack):
                    await self._record_source_rollback()
                raise LogsDiverged(f"{error}: {ADVICE}") from error

    async def _record_source_rollback(self) -> None:
        """Durably records that the source was rolled back, since the log that shows it will be deleted. It rereads the
        stored progress, because the bookmark in memory may be ahead of the rows."""
        stored = await self._fence.read_progress()
        if stored.epoch == self.upstream.epoch and stored.mark and stored.mark.ready and not stored.rolled_back:
            await self._fence.apply([], replace(stored, rolled_back=True))

    # ---- requests and replies ----

    def _add_status_to_fetch(self, fetch: wire.FetchLog) -> wire.FetchLog:
        return replace(fetch, report=self._report(self.status()), users_digest=self._users_digest)

    def _check_reply(self, reply: wire.FetchLogReply) -> None:
        if reply.level > self._node.view.level:
            raise Refused(
                "the source uses a newer version: upgrade the mirror, and run nodedb-node upgrade finish there"
            )
        refuse_too_old_source(reply.level)
        self._answered_s, self._is_admitted = time.monotonic(), True
        if reply.users is not None:
            self._users, self._users_digest = reply.users, reply.users_digest
        if reply.addresses:  # only the leader of group 0 is sure to know which nodes have left
            self._addresses = reply.addresses if reply.users_digest else reply.addresses | self._addresses

    async def _store_source_metadata(self) -> None:
        """Applies the source's ACL users, and stores its nodes' addresses and that it has accepted this cluster."""
        if (users := self._users) is not None:
            await self._node.set_users(users)
            self._users = None if self._users is users else self._users

        def decide(state: MirroringState) -> MirroringState:
            if state.upstream is None or state.upstream.access != self.upstream.access:
                return state
            return replace(state, upstream=replace(state.upstream, addresses=addresses, admitted=admitted))

        addresses, admitted = self._addresses, self._node.owner if self._is_admitted else self.upstream.admitted
        if (addresses, admitted) != (self.upstream.addresses, self.upstream.admitted):
            await self._node.update_state(decide)
            self.upstream = replace(self.upstream, addresses=addresses, admitted=admitted)

    # ---- rounds ----

    async def _follow(self, stream: ReplicationStream) -> None:
        mark, is_loading = self._saved.mark, await self._fence.state() == FENCE_LOADING
        if self._saved.loads and (local := LocalCopy(self._node.boot, self._saved.loads)).is_complete:
            mark = await self._load_local_copy(local)
        while True:
            try:
                if mark is None and not is_loading:
                    mark, is_loading = await self._load_local_copy(await self._fetch_copy(stream)), True
                if mark is None or not (mark.ready or mark.ready_at):
                    mark = await self._copy_rows(stream, mark or MergeBookmark(await stream.fetch_leader_positions()))
                await self._replicate_log(stream, mark, is_loading)
                return
            except LogGap as error:
                if self._saved.rolled_back:
                    raise LogsDiverged("the source was rolled back, and lacks writes that this mirror has") from error
                if self._saved.mark is not None and self._saved.mark.ready:
                    self._is_behind = True
                    raise Refused(BEHIND) from error
                log.warning("the source has deleted log that the copy needs, so the copy begins again", why=error)
                mark, is_loading = None, await self._fence.state() == FENCE_LOADING
                stream.stop_following()

    async def _copy_rows(self, stream: ReplicationStream, mark: MergeBookmark) -> MergeBookmark:
        """Copies the source's rows directly into the mirror, which refuses reads meanwhile."""
        self._doing, self._copying = "copying", mark
        stream.retain_log_from(mark)
        async with aclosing(stream.copy(mark)) as batches:
            async for batch in batches:
                self._saved = SavedProgress(self.upstream.epoch, mark)
                await self._fence.apply(batch, self._saved)
                await self._store_source_metadata()
                self.failure, self._has_diverged = "", False
        return mark

    async def _replicate_log(self, stream: ReplicationStream, mark: MergeBookmark, is_loading: bool) -> None:
        stream.retain_log_from(mark)
        merge = stream.follow(mark)
        self._doing = "copying" if is_loading else "following"
        while not mark.ended_for:
            was_ready, (units, complete) = mark.ready, await self._next_round(stream, merge)
            if not (units or complete or mark.ended_for) and (self._has_diverged or self._saved.rolled_back):
                self._has_diverged = True  # stay diverged until the source's log proves to continue the mirror's
                continue
            if not (units or complete or mark.ended_for) and self._is_behind:
                continue
            saved = self._progress_at(mark, complete)
            moved = stream.passed != {group: at.index for group, at in mark.groups.items()}
            is_due = time.monotonic() > self._saved_s + SAVE_S and (moved or saved.synced_ms > self._saved.synced_ms)
            if units or is_due or mark.ready != was_ready or mark.ended_for:
                await self._fence.apply([record for unit in units for record in unit.records], saved)
                self._saved_s = time.monotonic()
                stream.retain_log_from(mark)
            await self._store_source_metadata()
            if is_loading and mark.ready:
                await self._fence.set(b"ready")
                is_loading, self._doing, self._copying = False, "following", None
                log.info("the mirror has a complete copy, and serves reads")
            self._saved, self.failure, self._has_diverged, self._is_behind = saved, "", False, False
            self.synced_s = complete.sent_s if complete and mark.ready else self.synced_s
        if mark.ended_for != self.upstream.access.id or not mark.ready:
            raise LogsDiverged("the source has become a mirror of another cluster")

    async def _next_round(self, stream: ReplicationStream, merge: LogMerger) -> TransactionBatch:
        async def apply(units: list[AtomicWrites], mark: MergeBookmark) -> None:
            await self._fence.apply(
                [record for unit in units for record in unit.records], self._progress_at(mark, None)
            )

        if self.verification is None or self.verification.is_done or not merge.mark.ready:
            return await stream.round()
        return await self.verification.round(stream, merge, apply)

    def _progress_at(self, mark: MergeBookmark, complete: LeaderPosition | None) -> SavedProgress:
        if complete is None or not mark.ready:
            return replace(self._saved, mark=mark, loads="")
        synced_ms = wall_ms() - int((time.monotonic() - complete.sent_s) * 1000)
        return SavedProgress(self.upstream.epoch, mark, complete.time_ms, synced_ms)

    # ---- replacing the rows of a mirror that serves reads ----

    async def _fetch_copy(self, stream: ReplicationStream) -> LocalCopy:
        self._doing, self.failure = "copying", ""
        self._has_diverged = False
        await asyncio.to_thread(remove_local_copies, self._node.boot)
        local = LocalCopy(self._node.boot)
        self._copying = mark = MergeBookmark(await stream.fetch_leader_positions())
        stream.retain_log_from(mark)
        async with aclosing(stream.copy(mark)) as batches:
            async for batch in batches:
                await asyncio.to_thread(local.add, batch)
        stream.follow(mark)
        complete = None
        while not mark.ready:
            units, complete = await stream.round()
            if mark.ended_for:
                raise LogsDiverged("the source has become a mirror")
            if units:
                await asyncio.to_thread(local.add, [record for unit in units for record in unit.records])
        moment = self._progress_at(mark, complete) if complete else SavedProgress(self.upstream.epoch, mark)
        await asyncio.to_thread(local.add, moment)
        stream.stop_following()
        return local

    async def _load_local_copy(self, local: LocalCopy) -> MergeBookmark:
        """Replaces the mirror's rows by the downloaded copy, without the source. Reads are refused meanwhile."""
        self._doing, self.synced_s = "copying", 0.0
        await self._fence.set(b"load")
        self._saved = SavedProgress(self.upstream.epoch, loads=local.name)
        await self._fence.apply([], self._saved)
        contents = local.read()
        try:
            while isinstance(content := await asyncio.to_thread(next, contents, None), list):
                await self._fence.apply(content, None)
            if content is None or content.mark is None:
                raise ArchiveDamaged("the local copy is cut short")
        except ArchiveDamaged:
            await asyncio.to_thread(remove_local_copies, self._node.boot)
            raise
        await self._fence.apply([], content)
        self._saved = content
        await asyncio.to_thread(remove_local_copies, self._node.boot)
        return content.mark
