"""Worker 0's role in the documents that the cluster shares. It reports the local replica's documents to control, and
forwards control's updates to the leader of vShard 0.

Invariant: control learns the outcome of each update exactly once, and only after it has received the resulting
document. An update that is undecided at the clients' deadline fails with the reason. World file: tasks of the event
loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from nodedb_node.acl.messages import encode
from nodedb_node.membership import documents
from nodedb_node.membership.documents import Document, Replace, Replaced
from nodedb_node.native.store import Store
from workers.shard.backup_barrier import find_places

NUMBERS = (documents.MEMBERS, documents.USERS, documents.SECURITY, documents.MIRRORS)
APPLIED_S = 2.0  # from the leader's answer until the replica here has the document too


class Documents:
    """The shared documents, as worker 0 keeps them; `call` runs an internal command on vShard 0 and gives its raw
    reply."""

    def __init__(
        self, store: Store, send: Callable[[int, int, bytes], bool], call: Callable[[list[bytes]], Awaitable[bytes]]
    ) -> None:
        self._store, self._send, self._call = store, send, call
        self._told: dict[int, int] = {}
        self._changed = asyncio.Event()
        self.awaited = False  # somebody waits for the replica here: look after every turn

    def begin(self) -> None:
        """Control is a new one, or we are: it is told everything."""
        self._told.clear()
        self.look()

    def look(self) -> None:
        """Tell control what changed."""
        for number in NUMBERS:
            if self._store.document_version(number) != self._told.get(number):
                version, data = self._store.document(number)
                if self._send(documents.DOCUMENT, 0, encode(Document(number, version, data))):
                    self._told[number] = version
                    self._changed.set()

    async def replace(self, request: int, wanted: Replace) -> None:
        reply = await self._call([b"nd.state.set", b"%d" % wanted.number, b"%d" % wanted.expected, wanted.data])
        done = reply.startswith(b":1")
        why = reply[1:].decode(errors="replace").strip() if reply.startswith(b"-") else ""
        self.look()  # a change that came too late hears of the first one, before it is refused
        if done and not await self._applied(wanted):
            why = "it was applied, but this node has not received it yet"
        self._send(documents.REPLACED, request, encode(Replaced(done and not why, why)))

    async def find_places(self, request: int) -> None:
        self._send(documents.PLACES, request, encode(await find_places(self._call)))

    async def _applied(self, wanted: Replace) -> bool:
        self.awaited = True
        try:
            async with asyncio.timeout(APPLIED_S):
                while self._told.get(wanted.number, 0) <= wanted.expected:
                    self._changed.clear()
                    self.look()
                    if self._told.get(wanted.number, 0) <= wanted.expected:
                        await self._changed.wait()
            return True
        except TimeoutError:
            return False
        finally:
            self.awaited = False
