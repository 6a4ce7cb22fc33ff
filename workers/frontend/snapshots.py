"""All keys as of one moment (workers/sidecar/moments.py), for DBSIZE, KEYS and dumps.

A scan runs while writers go on, and each worker's journal records which keys change meanwhile. The present state of
those keys replaces what the scan has found. Only the journals' last keys are read in a pause, so transactions do not
wait for the scan. Invariant: a journal is opened before the scan, and read from a replica that is current, so a change
of leader loses nothing. Does I/O: it waits.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import chain
from typing import Any, ClassVar, get_args

from nodedb_node.clocks.system import now_us
from nodedb_node.host.boot import BootParams
from nodedb_node.membership import levels
from nodedb_node.native import key_journal
from workers.frontend.requests import CloseKeyJournal, CountKeys, OpenKeyJournal, SnapshotRequest, TakeChangedKeys
from workers.resp import ReplyError
from workers.sidecar.link import Refused, decode
from workers.sidecar.manager import OwningWorker
from workers.sidecar.moments import BRIEF_S
from workers.sidecar.router import ClusterClient
from workers.sidecar.wire import Share
from workers.tasks import Tasks

LEASE_S = 60.0  # a journal that is not read for so long is closed
READ_EVERY_S = 2.0
MISSED = "TRYAGAIN a flush or a restart has interrupted the scan of all keys: try again"
TOO_FAST = "DEADLINE the keys change faster than they can be read: try again under less load"


async def gather_or_raise[T](requests: Iterable[Awaitable[T]]) -> list[T]:
    """Waits for all requests, and then raises the first error."""
    found = await asyncio.gather(*requests, return_exceptions=True)
    for reply in found:
        if isinstance(reply, BaseException):
            raise reply
    return [reply for reply in found if not isinstance(reply, BaseException)]


class KeySnapshots:
    """One worker's snapshots, and its part in those of other workers."""

    REQUESTS: ClassVar[tuple[type, ...]] = get_args(SnapshotRequest)

    def __init__(self, host: OwningWorker, peers: ClusterClient) -> None:
        self._host, self._peers, self.moments = host, peers, peers.moments
        self._leases = dict[int, asyncio.TimerHandle]()
        self._tasks = Tasks()

    @property
    def are_available(self) -> bool:
        """Whether all nodes serve the requests."""
        cluster = self._host.boot.cluster
        return cluster is None or cluster.level_in_use >= levels.KEY_JOURNALS

    @property
    def boot(self) -> BootParams:
        return self._host.boot

    async def count(self, db: int) -> int:
        """Returns the number of keys in the database. Raises ReplyError."""

        async def count_in(shares: list[Share]) -> int:
            replies = await gather_or_raise(self._peers.ask(share.worker, CountKeys(db, share)) for share in shares)
            return sum(decode(reply, int) for reply in replies)

        async def attempt() -> int:
            shares = await self._peers.recent_shares()
            return await self.moments.in_listing_pause(partial(count_in, shares), shares)

        await self.moments.yield_to_transactions()
        return await self.moments.patiently(attempt)

    @asynccontextmanager
    async def correcting(
        self,
        db: int,
        pattern: bytes | None,
        correct: Callable[[bytes], Awaitable[None]],
        groups: Iterable[range] | None = None,
    ) -> AsyncIterator[Callable[[], Awaitable[None]]]:
        """Surrounds a scan, and passes to `correct` the entries (nodedb_node/native/key_journal.py) of the keys that
        change. A key's last entry counts. The scan calls the yielded function after each step, and covers `groups` or
        else all. Raises ReplyError."""
        await self.moments.yield_to_transactions()
        loop, token = self._host.loop, int.from_bytes(os.urandom(7))
        if groups is None:
            shares = await self._peers.recent_shares()
        else:
            shares = self._peers.group_vshards_by_leader(chain.from_iterable(groups))
        read_s = loop.time()

        async def empty_journal(share: Share) -> None:
            until_s, has_more = loop.time() + LEASE_S / 2, True
            while has_more:
                if loop.time() > until_s:
                    raise Refused(TOO_FAST)
                reply = await self._peers.ask(share.worker, TakeChangedKeys(token, share))
                entries, has_more = decode(reply, tuple[bytes, bool])
                if entries:
                    await correct(entries)

        async def empty_journals() -> None:
            nonlocal read_s
            await gather_or_raise(map(empty_journal, shares))
            read_s = loop.time()

        async def keep_up(every_s: float = READ_EVERY_S) -> None:
            if loop.time() - read_s > every_s:
                await empty_journals()

        try:
            await gather_or_raise(self._peers.ask(s.worker, OpenKeyJournal(token, db, pattern, s)) for s in shares)
            yield keep_up
            await keep_up(BRIEF_S)
            await self.moments.in_listing_pause(empty_journals, shares if groups is None else None)
        finally:
            for share in shares:
                self._tasks.start(self._close_journal(token, share))

    async def _close_journal(self, token: int, share: Share) -> None:
        with suppress(ReplyError):  # its lease ends anyway
            await self._peers.ask(share.worker, CloseKeyJournal(token, share))

    # ---- the requests of any worker ----

    async def answer(self, request: SnapshotRequest) -> Any:
        engine, vshards = self._host.engine, request.share.vshards
        match request:
            case CountKeys(db):
                await self._peers.replicas.wait(vshards, now_us())
                return key_journal.count_keys(engine, db, vshards)
            case OpenKeyJournal(token, db, pattern):
                key_journal.open_journal(engine, token, db, pattern)
                return self._renew_lease(token)
            case TakeChangedKeys(token):
                await self._peers.replicas.wait(vshards, now_us())
                changed = key_journal.take_changed_keys(engine, token, vshards)
                if changed is None or changed.error:
                    raise Refused(MISSED if changed is None else changed.error)
                self._renew_lease(token)
                return changed.entries, changed.has_more
            case CloseKeyJournal(token):
                return self._close(token)

    def copy_metrics(self, metrics: Any) -> None:
        """It has none."""

    def _renew_lease(self, token: int) -> None:
        if lease := self._leases.get(token):
            lease.cancel()
        self._leases[token] = self._host.loop.call_later(LEASE_S, self._close, token)

    def _close(self, token: int) -> None:
        if lease := self._leases.pop(token, None):
            lease.cancel()
            key_journal.close_journal(self._host.engine, token)
