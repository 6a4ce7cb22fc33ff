"""Makes all SQL processes take their snapshots between two distributed transactions.

The worker that coordinates a query asks the sequencer to pause: no new distributed transaction begins, and those under
way finish. Then every process takes its snapshot, and the pause ends. Single-key writes go on throughout.

Invariant: the snapshots are used only if the sequencer reports the same position before and after them. So a pause that
expired, a sequencer that restarted and a leader that was replaced all lead to a retry, never to a wrong result. A pause
expires by itself, so a process that dies holds up nobody for long. Does I/O: it waits.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Protocol, TypeVar

import msgspec

from workers.engines.sql.wire import PauseTransactions
from workers.resp import ReplyError
from workers.sidecar.link import Refused
from workers.sidecar.wire import Share

PAUSE_MS_MAX = 1_000  # a pause is also limited to a quarter of the deadline
POLL_S = 0.001
BUSY = "TRYAGAIN distributed transactions did not pause for the query's snapshot: try again in a moment"
T = TypeVar("T")


class Sequencer(Protocol):
    """Pauses distributed transactions; implemented in nodedb_node/native/sequencer.py."""

    def pause(self, token: int, duration_ms: int) -> bytes | None: ...
    def resume(self, token: int) -> bytes: ...


async def run_between_transactions(
    ask: Callable[[int, PauseTransactions], Awaitable[bytes]],
    shares: list[Share],
    deadline_ms: int,
    snapshot: Callable[[], Awaitable[T]],
) -> T:
    """The result of `snapshot`, during which no distributed transaction was partly applied. Raises ReplyError."""
    sequencer = next(share for share in shares if share.vshards[0] & 1)  # the leader of vShard 0
    token = int.from_bytes(os.urandom(7))

    async def position(duration_ms: int) -> bytes:
        reply = await ask(sequencer.worker, PauseTransactions(token, duration_ms, sequencer))
        return msgspec.msgpack.decode(reply, type=bytes)

    before = await position(min(PAUSE_MS_MAX, deadline_ms // 4))
    if not before:
        raise Refused(BUSY)
    try:
        found = await snapshot()
    except Exception:
        with suppress(ReplyError):  # the pause expires anyway
            await position(0)
        raise
    if await position(0) != before:
        raise Refused(BUSY)
    return found


async def handle_sequencer_pause(sequencer: Sequencer, request: PauseTransactions) -> bytes:
    """Pauses or resumes the sequencer. Returns its position, or empty bytes on failure."""
    if not request.duration_ms:
        return sequencer.resume(request.token)
    loop = asyncio.get_running_loop()
    ends = loop.time() + request.duration_ms / 1000
    while (left_ms := int((ends - loop.time()) * 1000)) > 0:
        if (position := sequencer.pause(request.token, left_ms)) is not None:
            return position
        await asyncio.sleep(POLL_S)
    sequencer.resume(request.token)
    return b""
