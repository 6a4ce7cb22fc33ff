"""Sends a graph write to another node, and finds its outcome if that node fails. Does I/O: it waits.

Invariant: a write counts as not applied only if its node has said so, or if it has been withdrawn without a receipt.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Coroutine
from typing import Any

from nodedb_node.clocks.system import wall_ms
from nodedb_node.errors import NOT_APPLIED
from workers import resp
from workers.engines.graph import registry, wire
from workers.engines.graph.model import UNKNOWN_OUTCOME
from workers.engines.graph.storage import layout
from workers.engines.graph.storage.receipts import WITHDRAWN, Receipt
from workers.sidecar.link import Refused

LEADER_CHECK_S = 0.1
_UNKNOWN = resp.error(UNKNOWN_OUTCOME)
_WITHDRAWN = resp.error(WITHDRAWN)
_NODE_FAILURES = (_UNKNOWN, *(b"-%s " % code.encode() for code in NOT_APPLIED))  # as from a node that is cut off

Send = Callable[[wire.ForwardedWrite], Coroutine[Any, Any, bytes]]


class UnavailableError(Refused):
    """The request never reached the graph process, so it had no effect."""


async def _reply_or_none(sending: Coroutine[Any, Any, bytes]) -> bytes | None:
    try:
        reply = await sending
    except UnavailableError:
        return None
    except resp.ReplyError:
        return _UNKNOWN
    return None if reply == _WITHDRAWN else reply


class WriteForwarder:
    """The writes that one worker has sent to other nodes. It needs only as many receipts as it has writes in flight."""

    def __init__(self, call: registry.Call) -> None:
        self._call = call
        self._free_names: list[bytes] = []

    async def run(self, work: wire.Write, send: Send, is_replaced: Callable[[], bool]) -> bytes | None:
        """Returns the write's reply, or None if it is not applied and may run elsewhere. `is_replaced` tells whether
        another node leads the graph's home by now."""
        name = self._free_names.pop() if self._free_names else secrets.token_hex(8).encode()
        home = layout.home_vshard(work.name)
        receipt = Receipt(layout.receipt_key(home, name), secrets.token_bytes(8), wall_ms())
        sent = asyncio.ensure_future(_reply_or_none(send(wire.ForwardedWrite(work, receipt))))
        try:
            while not (await asyncio.wait([sent], timeout=LEADER_CHECK_S))[0] and not is_replaced():
                pass
            if sent.done() and not (sent.result() or b"").startswith(_NODE_FAILURES):
                self._free_names.append(name)
                return sent.result()
            reply = await self._withdraw(home, receipt)
            return await sent if reply == b"" else reply
        finally:
            sent.cancel()

    async def _withdraw(self, home: int, receipt: Receipt) -> bytes | None:
        """Returns the write's reply, None if it is not applied, or empty bytes if only its node can tell."""
        try:
            results = [await self._call(home, *command) for command in receipt.close_commands()]
        except resp.ReplyError:
            return b""
        reply = receipt.reply_in(results[-1])
        return b"" if reply is None and receipt.has_expired(wall_ms()) else reply
