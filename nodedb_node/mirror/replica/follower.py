"""Follows a source, on the node that leads the mirror's group 0. Does I/O: it waits, and reads the clock.

Invariant: whenever the mirror serves reads, its rows are a state that the source has had. Each round is one transaction
with the bookmark, so a run may end anywhere. Rows that can be read are replaced only by a copy that is complete.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import aclosing

from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.clocks.system import wall_ms
from nodedb_node.membership.mirrors import SILENT_S, MirrorStatus, State, Upstream
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror import wire
from nodedb_node.mirror.archive.layout import Damaged
from nodedb_node.mirror.node import Node
from nodedb_node.mirror.peers import SourcePeers
from nodedb_node.mirror.replica.fence import Fence, Saved
from nodedb_node.mirror.replica.localcopy import LocalCopy, remove_copies
from nodedb_node.mirror.replica.verifying import Verification
from nodedb_node.mirror.stream.merge import Bookmark, Closed, Merge, Unit
from nodedb_node.mirror.stream.receiver import Diverged, Gap, RolledBack, Round, Stream
from nodedb_node.native.store import FENCE_LOADING

SAVE_S = 10.0  # an idle mirror stores its moment this often
ANSWER_S = 2.0  # without any answer for so long, the mirror is disconnected
ADVICE = "nodedb-node mirror follow with --discard copies it again, and nodedb-node mirror promote keeps this data"
UNPROVEN = (
    "the missing log also hides whether the source was rolled back: if it was, the new copy replaces writes that only "
    "this mirror has, and nodedb-node mirror promote --force keeps them"
)


class Follower:
    """Follows one upstream. It keeps what it knows from one run to the next."""

    def __init__(self, node: Node, upstream: Upstream, report: Callable[[MirrorStatus], wire.Report]) -> None:
        self._node, self.upstream, self._report = node, upstream, report
        self._stream: Stream | None = None
        self._answered_s, self._is_admitted = time.monotonic(), False
        self._doing, self._has_diverged = "following", False
        self._saved, self._saved_s = Saved(), 0.0
        self._copying: Bookmark | None = None
        self._users: dict[bytes, bytes] | None = None  # of the source, while they are not the mirror's yet
        self._users_digest = b""
        self._addresses = upstream.addresses
        self.synced_s = 0.0  # every write acknowledged before this moment is visible
        self.failure = ""  # of the last run, until a round succeeds
        self.verification: Verification | None = None  # an operator waits for it

    def status(self) -> MirrorStatus:
        stream, state, now_s = self._stream, "diverged" if self._has_diverged else self._doing, time.monotonic()
        problem = self.failure or (stream.problem if stream else "") or (UNPROVEN if state == "behind" else "")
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
        )

    async def run(self, fence: Fence, found: Saved) -> None:
        """Returns when the source has handed over to this mirror. found: what taking the fence gave. Raises Refused."""
        self._fence = fence
        self._saved = found if found.epoch == self.upstream.epoch else Saved(self.upstream.epoch)
        await asyncio.to_thread(remove_copies, self._node.boot, self._saved.loads)
        peers = SourcePeers(self.upstream, lambda: self._addresses)
        async with Stream(peers, self.upstream.history, self._judge, self._asking) as self._stream:
            try:
                await self._follow(self._stream)
            except Diverged as error:
                self._has_diverged = True
                if isinstance(error, RolledBack):
                    await self._note_rollback()
                raise Diverged(f"{error}: {ADVICE}") from error

    async def _note_rollback(self) -> None:
        """The source deletes the evidence in time. The bookmark in memory may be ahead of the rows."""
        stored = await self._fence.saved()
        if stored.epoch == self.upstream.epoch and stored.mark and stored.mark.ready and not stored.rolled_back:
            await self._fence.apply([], replace(stored, rolled_back=True))

    # ---- requests and replies ----

    def _asking(self, fetch: wire.Fetch) -> wire.Fetch:
        return replace(fetch, report=self._report(self.status()), users_digest=self._users_digest)

    def _judge(self, reply: wire.Fetched) -> None:
        if reply.level > self._node.view.level:
            raise Refused(
                "the source uses a newer version: upgrade the mirror, and run nodedb-node upgrade finish there"
            )
        self._answered_s, self._is_admitted = time.monotonic(), True
        if reply.users is not None:
            self._users, self._users_digest = reply.users, reply.users_digest
        if reply.addresses:  # only the leader of group 0 is sure to know which nodes have left
            self._addresses = reply.addresses if reply.users_digest else reply.addresses | self._addresses

    async def _adopt(self) -> None:
        """Takes over the source's users, and remembers where its nodes are and which cluster it has admitted."""
        if (users := self._users) is not None:
            await self._node.set_users(users)
            self._users = None if self._users is users else self._users

        def decide(state: State) -> State:
            if state.upstream is None or state.upstream.access != self.upstream.access:
                return state
            return replace(state, upstream=replace(state.upstream, addresses=addresses, admitted=admitted))

        addresses, admitted = self._addresses, self._node.owner if self._is_admitted else self.upstream.admitted
        if (addresses, admitted) != (self.upstream.addresses, self.upstream.admitted):
            await self._node.change(decide)
            self.upstream = replace(self.upstream, addresses=addresses, admitted=admitted)

    # ---- rounds ----

    async def _follow(self, stream: Stream) -> None:
        mark, is_loading = self._saved.mark, await self._fence.state() == FENCE_LOADING
        if self._saved.loads and (local := LocalCopy(self._node.boot, self._saved.loads)).is_complete:
            mark = await self._load(local)
        while True:
            try:
                if mark is None and not is_loading:
                    mark, is_loading = await self._load(await self._fetch_copy(stream)), True
                if mark is None or not (mark.ready or mark.ready_at):
                    mark = await self._copy(stream, mark or Bookmark(await stream.closed()))
                await self._rounds(stream, mark, is_loading)
                return
            except Gap as error:
                if self._saved.rolled_back:
                    raise Diverged("the source was rolled back, and lacks writes that this mirror has") from error
                log.warning(f"the mirror is too far behind, and fetches a new copy; {UNPROVEN}", why=error)
                mark, is_loading = None, await self._fence.state() == FENCE_LOADING
                stream.forget()

    async def _copy(self, stream: Stream, mark: Bookmark) -> Bookmark:
        """Into rows that nobody can read yet."""
        self._doing, self._copying = "copying", mark
        stream.keep_from(mark)
        async with aclosing(stream.copy(mark)) as batches:
            async for batch in batches:
                self._saved = Saved(self.upstream.epoch, mark)
                await self._fence.apply(batch, self._saved)
                await self._adopt()
                self.failure, self._has_diverged = "", False
        return mark

    async def _rounds(self, stream: Stream, mark: Bookmark, is_loading: bool) -> None:
        stream.keep_from(mark)
        merge = stream.follow(mark)
        self._doing = "copying" if is_loading else "following"
        while not mark.ended_for:
            was_ready, (units, complete) = mark.ready, await self._next_round(stream, merge)
            if not (units or complete or mark.ended_for) and (self._has_diverged or self._saved.rolled_back):
                self._has_diverged = True  # until the source has shown that it continues these rows
                continue
            saved = self._reached(mark, complete)
            moved = stream.passed != {group: at.index for group, at in mark.groups.items()}
            is_due = time.monotonic() > self._saved_s + SAVE_S and (moved or saved.synced_ms > self._saved.synced_ms)
            if units or is_due or mark.ready != was_ready or mark.ended_for:
                await self._fence.apply([record for unit in units for record in unit.records], saved)
                self._saved_s = time.monotonic()
                stream.keep_from(mark)
            await self._adopt()
            if is_loading and mark.ready:
                await self._fence.set(b"ready")
                is_loading, self._doing, self._copying = False, "following", None
                log.info("the mirror has a complete copy, and serves reads")
            self._saved, self.failure, self._has_diverged = saved, "", False
            self.synced_s = complete.sent_s if complete and mark.ready else self.synced_s
        if mark.ended_for != self.upstream.access.id or not mark.ready:
            raise Diverged("the source has become a mirror of another cluster")

    async def _next_round(self, stream: Stream, merge: Merge) -> Round:
        async def apply(units: list[Unit], mark: Bookmark) -> None:
            await self._fence.apply([record for unit in units for record in unit.records], self._reached(mark, None))

        if self.verification is None or self.verification.is_done or not merge.mark.ready:
            return await stream.round()
        return await self.verification.round(stream, merge, apply)

    def _reached(self, mark: Bookmark, complete: Closed | None) -> Saved:
        if complete is None or not mark.ready:
            return replace(self._saved, mark=mark, loads="")
        synced_ms = wall_ms() - int((time.monotonic() - complete.sent_s) * 1000)
        return Saved(self.upstream.epoch, mark, complete.time_ms, synced_ms)

    # ---- a new copy in the place of rows that are in use ----

    async def _fetch_copy(self, stream: Stream) -> LocalCopy:
        self._doing, self.failure = "behind" if self._saved.mark else "copying", ""
        self._has_diverged = False
        await asyncio.to_thread(remove_copies, self._node.boot)
        local = LocalCopy(self._node.boot)
        self._copying = mark = Bookmark(await stream.closed())
        stream.keep_from(mark)
        async with aclosing(stream.copy(mark)) as batches:
            async for batch in batches:
                await asyncio.to_thread(local.add, batch)
        stream.follow(mark)
        complete = None
        while not mark.ready:
            units, complete = await stream.round()
            if mark.ended_for:
                raise Diverged("the source has become a mirror")
            if units:
                await asyncio.to_thread(local.add, [record for unit in units for record in unit.records])
        moment = self._reached(mark, complete) if complete else Saved(self.upstream.epoch, mark)
        await asyncio.to_thread(local.add, moment)
        stream.forget()
        return local

    async def _load(self, local: LocalCopy) -> Bookmark:
        """Replaces the rows, which needs no source. Reads are refused meanwhile."""
        self._doing, self.synced_s = "copying", 0.0
        await self._fence.set(b"load")
        self._saved = Saved(self.upstream.epoch, loads=local.name)
        await self._fence.apply([], self._saved)
        contents = local.read()
        try:
            while isinstance(content := await asyncio.to_thread(next, contents, None), list):
                await self._fence.apply(content, None)
            if content is None or content.mark is None:
                raise Damaged("the local copy is cut short")
        except Damaged:
            await asyncio.to_thread(remove_copies, self._node.boot)
            raise
        await self._fence.apply([], content)
        self._saved = content
        await asyncio.to_thread(remove_copies, self._node.boot)
        return content.mark
