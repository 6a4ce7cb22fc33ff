"""Lets a read of all groups happen at one moment: between two distributed transactions.

The worker that coordinates the read asks the sequencer to pause: no new distributed transaction begins, and those under
way finish. Then every process takes its snapshot, and the pause ends. Other writes go on throughout. A read that takes
no snapshot first tries without a pause.

Invariant: the snapshots are used only if the sequencer reports the same position before and after them. So a pause that
expired, a sequencer that restarted and a leader that was replaced all lead to a retry, never to a wrong result. A pause
expires by itself, so a process that dies holds up nobody for long. Does I/O: it waits.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, ClassVar, Protocol

import msgspec

from workers.resp import ReplyError
from workers.sidecar.link import Refused
from workers.sidecar.manager import MOVED_S, OwningWorker
from workers.sidecar.wire import PauseTransactions, Routed, Share

PAUSE_MS = 1_000  # the usual limit for the snapshots
NO_PAUSE = 1 << 56  # no pause has this token, so ending it only returns the position
POLL_S_MIN, POLL_S_MAX = 0.001, 0.02  # each poll takes time from the coordinator, for which the pause waits
POLL_SHARE = 16  # the time to the next poll is the wait so far divided by this
BUSY = "TRYAGAIN distributed transactions did not pause for the query's snapshot: try again in a moment"
RESUMED = "TRYAGAIN distributed transactions resumed before the query had its snapshot: try again in a moment"
RETRIED = ("TRYAGAIN", "CLUSTERDOWN")  # not all of NOT_APPLIED: OVERLOAD and DEADLINE are not waited out
BRIEF_S = 0.005  # a read that takes so little delays transactions no more than the wait for a pause does
WRITERS_SHARE = 4  # after the pause of a listing, transactions get so many times its length
WRITERS_S_MAX = 0.25


class Sequencer(Protocol):
    """Pauses distributed transactions; implemented in nodedb_node/native/sequencer.py."""

    def pause(self, token: int, duration_ms: int) -> bytes | None: ...
    def moved_ms(self) -> int: ...
    def resume(self, token: int) -> bytes: ...
    def position(self) -> bytes: ...


class PauseLength:
    """Chooses how long a worker's pauses may last. Slow snapshots get more time, or every retry would fail like the
    first attempt. Snapshots that never finish do not count, so a process that hangs lengthens no pause."""

    def __init__(self) -> None:
        self._needed_ms = 0
        self.position = b""  # of the sequencer in the latest pause

    def choose_ms(self, deadline_ms: int) -> int:
        return min(max(min(PAUSE_MS, deadline_ms // 4), 2 * self._needed_ms), deadline_ms // 2)

    def record_snapshot(self, seconds: float) -> None:
        self._needed_ms = max(int(1000 * seconds), self._needed_ms * 3 // 4)


async def run_between_transactions[T](
    ask: Callable[[int, PauseTransactions], Awaitable[bytes]],
    shares: list[Share],
    deadline_ms: int,
    length: PauseLength,
    snapshot: Callable[[], Awaitable[T]],
) -> T:
    """The result of `snapshot`, during which no distributed transaction was partly applied. Raises ReplyError."""
    sequencer = next(share for share in shares if share.vshards[0] & 1)  # the leader of vShard 0
    token = int.from_bytes(os.urandom(7))

    async def position(duration_ms: int) -> bytes:
        reply = await ask(sequencer.worker, PauseTransactions(token, duration_ms, sequencer))
        return msgspec.msgpack.decode(reply, type=bytes)

    before = await position(length.choose_ms(deadline_ms))
    if not before:
        raise Refused(BUSY)
    now = asyncio.get_running_loop().time
    began_s = now()
    try:
        found = await snapshot()
    except Exception:
        with suppress(ReplyError):  # the pause expires anyway
            await position(0)
        raise
    after = await position(0)
    length.record_snapshot(now() - began_s)
    length.position = after
    if after != before:
        raise Refused(RESUMED)
    return found


async def handle_sequencer_pause(sequencer: Sequencer, request: PauseTransactions, deadline_ms: int) -> bytes:
    """Pauses or resumes the sequencer. Returns its position, or empty bytes on failure.

    A pause waits for earlier transactions while they make progress, until the query's deadline has surely passed.
    They may stand still for half of it, as in a failover or an earlier pause. A retry would begin behind later ones.
    """
    if not request.duration_ms:
        return sequencer.resume(request.token)
    now = asyncio.get_running_loop().time
    began_s = moved_s = now()
    moved_ms = sequencer.moved_ms()
    while now() < min(moved_s + deadline_ms / 2000, began_s + deadline_ms / 1000):
        if (position := sequencer.pause(request.token, request.duration_ms)) is not None:
            return position
        if sequencer.moved_ms() != moved_ms:
            moved_ms, moved_s = sequencer.moved_ms(), now()
        await asyncio.sleep(min(POLL_S_MAX, max(POLL_S_MIN, (now() - began_s) / POLL_SHARE)))
    sequencer.resume(request.token)
    return b""


class Leaders(Protocol):
    """The part of the router that reaches the sequencer."""

    def group_vshards_by_leader(self, vshards: list[int]) -> list[Share]: ...
    async def ask(self, worker: int, request: Routed) -> bytes: ...


@dataclass(slots=True)
class ReadHistory:
    """What a worker knows from its earlier reads of one kind."""

    stamp: Callable[[], Awaitable[object]]  # changes before such a read can see another part of a transaction
    quiet_stamp: object = None  # its value during the last pause
    took_s: float = BRIEF_S


class Moments:
    """One worker's reads at one moment. It also serves the pauses, while the worker is the coordinator."""

    REQUESTS: ClassVar[tuple[type, ...]] = (PauseTransactions,)
    sequencer: Sequencer

    def __init__(self, host: OwningWorker, leaders: Leaders) -> None:
        self._host, self._leaders, self._length = host, leaders, PauseLength()
        self._history = ReadHistory(self._position)
        self._listings_wait_until_s = 0.0

    async def answer(self, request: PauseTransactions) -> bytes:
        return await handle_sequencer_pause(self.sequencer, request, self._host.engine.timeouts.command_ms)

    def copy_metrics(self, metrics: Any) -> None:
        """It has none."""

    async def in_pause[T](self, snapshot: Callable[[], Awaitable[T]], shares: list[Share] | None = None) -> T:
        """Runs `snapshot` while distributed transactions wait. Raises ReplyError."""
        shares = shares or self._leaders.group_vshards_by_leader([0])
        deadline_ms = self._host.engine.timeouts.command_ms
        return await run_between_transactions(self._leaders.ask, shares, deadline_ms, self._length, snapshot)

    async def yield_to_transactions(self) -> None:
        """Precedes `in_listing_pause`, so that a loop over DBSIZE or KEYS leaves most of the time to transactions."""
        if (wait_s := self._listings_wait_until_s - self._host.loop.time()) > 0:
            await asyncio.sleep(wait_s)

    async def in_listing_pause[T](self, snapshot: Callable[[], Awaitable[T]], shares: list[Share] | None) -> T:
        """Like `in_pause`. The next listing waits only if transactions have run since the previous pause."""
        now, before = self._host.loop.time, self._length.position
        began_s = now()
        found = await self.in_pause(snapshot, shares)
        if before and self._length.position != before:
            until_s = max(self._listings_wait_until_s, now()) + WRITERS_SHARE * (now() - began_s)
            self._listings_wait_until_s = min(until_s, now() + WRITERS_S_MAX)
        return found

    async def read[T](self, query: Callable[[], Awaitable[T]], history: ReadHistory | None = None) -> T:
        """Returns the result of a run of `query` that saw no transaction in part. Transactions wait for that run only
        if it is brief, or if one has disturbed a first run. Raises ReplyError."""
        history = history or self._history

        async def timed() -> T:
            began_s = self._host.loop.time()
            result = await query()
            history.took_s = self._host.loop.time() - began_s
            return result

        async def stamped() -> tuple[T, object]:
            return await timed(), await history.stamp()

        before = history.quiet_stamp
        is_quiet = before is not None and await history.stamp() == before
        if not is_quiet and history.took_s >= BRIEF_S:
            before = history.quiet_stamp = await self.in_pause(history.stamp)
            is_quiet = True
        if is_quiet:
            result, after = await stamped()
            if after == before:
                return result
        result, history.quiet_stamp = await self.in_pause(stamped)
        return result

    async def patiently[T](self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeats the attempt through temporary failures, such as a change of leader. Raises ReplyError."""
        loop = self._host.loop
        until_s = loop.time() + self._host.engine.timeouts.retry_ms / 1000
        while True:
            try:
                return await attempt()
            except ReplyError as error:
                if not str(error).startswith(RETRIED) or loop.time() > until_s:
                    raise
            await asyncio.sleep(MOVED_S)

    async def _position(self) -> bytes:
        (share,) = self._leaders.group_vshards_by_leader([0])
        reply = await self._leaders.ask(share.worker, PauseTransactions(NO_PAUSE, 0, share))
        if not (position := msgspec.msgpack.decode(reply, type=bytes)):
            raise Refused(BUSY)
        return position
