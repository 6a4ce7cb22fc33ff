"""Worker 0's role in the documents that the cluster shares. It reports them to control, forwards control's updates to
the leader of vShard 0, and fetches those of which other nodes announce a higher version.

Invariant: control learns the outcome of each update exactly once, and only after it has received the resulting
document. An update that is undecided at the clients' deadline fails with the reason. Does I/O: tasks of the event
loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Annotated

import msgspec

from nodedb_node.acl.messages import encode
from nodedb_node.membership import documents
from nodedb_node.membership.cluster import Cluster
from nodedb_node.membership.documents import MetadataDocument, ReplaceDocument, ReplaceDocumentReply
from workers import resp
from workers.shard import document_copies
from workers.shard.backup_barrier import barrier_indexes
from workers.shard.document_copies import DocumentCopies

# The documents that control reads.
NUMBERS = (documents.MEMBERS, documents.USERS, documents.SECURITY, documents.MIRRORS)
APPLIED_S = 2.0  # longest wait, after the leader's reply, for the local replica to apply the document
AGAIN_S = 0.1

Call = Callable[[list[bytes]], Awaitable[bytes]]  # runs an internal command on vShard 0, and returns its raw reply


async def read_from_leader(call: Call, number: int, known: int) -> tuple[int, bytes]:
    """The leader's version of a document, with its contents if that version is above `known`. Raises ReplyError."""
    reply = await call([b"nd.state.get", b"%d" % number, b"%d" % known])
    if reply.startswith(b"-"):
        raise resp.ReplyError(reply[1:].decode(errors="replace").strip())
    _, version, _, data = reply.split(b"\r\n", 3)
    return int(version[1:]), data[:-2]


class SharedDocumentSync:
    """The shared documents, as worker 0 keeps them. `changed` is called when `versions` has risen."""

    def __init__(
        self,
        copies: DocumentCopies,
        cluster: Callable[[], Cluster | None],
        send: Callable[[int, int, bytes], bool],
        call: Call,
        changed: Callable[[], None],
    ) -> None:
        self.copies, self._cluster, self._send, self._call, self._on_changed = copies, cluster, send, call, changed
        self.versions: tuple[int, ...] = ()  # indexed by document number; set only in a large cluster
        self._announced: dict[int, dict[int, int]] = {}  # by node, the version of each document
        self.ask: Callable[[int, bytes], Awaitable[bytes]]  # requests a document from a node; set once lanes exist
        self._fetching: asyncio.Task[None] | None = None
        self._told: dict[int, int] = {}
        self._changed = asyncio.Event()
        self.awaited = False  # a task is waiting for the local replica, so check after every turn

    def resend_all(self) -> None:
        """Sends all documents to control, after control or this worker has restarted."""
        self._told.clear()
        self.publish_changes()

    def publish_changes(self) -> None:
        """Sends control the documents whose version has changed."""
        if (cluster := self._cluster()) is not None and cluster.is_large:
            self.copies.copy_from_replica(cluster)
            before, self.versions = self.versions, tuple(map(self.copies.version, document_copies.NUMBERS))
            if self.versions != before:
                self._on_changed()
        for number in NUMBERS:
            if self.copies.version(number) != self._told.get(number):
                version, data = self.copies.document(number)
                if self._send(documents.DOCUMENT, 0, encode(MetadataDocument(number, version, data))):
                    self._told[number] = version
                    self._changed.set()

    # ---- without a replica ----

    def is_current(self, nodes: Iterable[int]) -> bool:
        """Whether one of these nodes has announced its versions, and nothing that was announced is missing here."""
        return not self._announced.keys().isdisjoint(nodes) and not self._newer_versions()

    def record_versions(self, node: int, versions: Sequence[int]) -> None:
        """Records the document versions that a node has announced. `versions` is empty if its lane is down."""
        self._announced[node] = dict(zip(document_copies.NUMBERS, versions, strict=False))
        if not versions:
            del self._announced[node]
        elif self._newer_versions() and (self._fetching is None or self._fetching.done()):
            self._fetching = asyncio.ensure_future(self._fetch_newer_documents())

    def _newer_versions(self) -> list[tuple[int, int, int]]:
        """The announcements of higher versions than those here, as (number, version, node)."""
        own = [self.copies.version(number) for number in document_copies.NUMBERS]
        told = ((n, version, node) for node, versions in self._announced.items() for n, version in versions.items())
        return [row for row in told if row[1] > own[row[0]]]

    async def _fetch_newer_documents(self) -> None:
        """Fetches newer documents from the nodes that announced them. A node that was offline may not yet know or trust
        the leader."""
        while lacking := self._newer_versions():
            for number, version, node in lacking:
                if version > self.copies.version(number):
                    with suppress(resp.ReplyError, msgspec.DecodeError):
                        reply = await self.ask(node, msgspec.msgpack.encode(number))
                        self._store_document_copy(number, *msgspec.msgpack.decode(reply, type=tuple[int, bytes]))
            if self._newer_versions():
                await asyncio.sleep(AGAIN_S)

    def handle_fetch_request(self, body: bytes) -> bytes:
        """Returns the reply to another node's request for a document."""
        number = msgspec.msgpack.decode(body, type=Annotated[int, msgspec.Meta(ge=0, lt=documents.BOOKMARK)])
        return msgspec.msgpack.encode(self.copies.document(number))

    async def fetch(self, number: int) -> None:
        """Makes the copy here as new as the leader's document. Raises ReplyError."""
        known = self.copies.version(number)
        version, data = await read_from_leader(self._call, number, known)
        if version > known:
            self._store_document_copy(number, version, data)

    def _store_document_copy(self, number: int, version: int, data: bytes) -> None:
        cluster = self._cluster()
        assert cluster is not None, "a node that is alone has the only replica"
        self.copies.store_if_newer(cluster, number, version, data)
        self.publish_changes()

    # ---- for control ----

    async def replace(self, request: int, wanted: ReplaceDocument) -> None:
        reply = await self._call([b"nd.state.set", b"%d" % wanted.number, b"%d" % wanted.expected, wanted.data])
        done = reply.startswith(b":1")
        why = reply[1:].decode(errors="replace").strip() if reply.startswith(b"-") else ""
        if (cluster := self._cluster()) is not None and cluster.is_large:
            if done:
                self._store_document_copy(wanted.number, wanted.expected + 1, wanted.data)
            elif not why:
                with suppress(resp.ReplyError):
                    await self.fetch(wanted.number)
        self.publish_changes()  # if another update won, control receives that one before the refusal
        if done and not await self._wait_applied(wanted):
            why = "it was applied, but this node has not received it yet"
        self._send(documents.REPLACED, request, encode(ReplaceDocumentReply(done and not why, why)))

    async def send_leader_documents(self) -> None:
        """Sends control its documents as the leader has them, as soon as there is a leader."""
        while True:
            with suppress(resp.ReplyError):
                found = [MetadataDocument(number, *await read_from_leader(self._call, number, 0)) for number in NUMBERS]
                self._send(documents.FETCHED, 0, msgspec.msgpack.encode(found))
                return
            await asyncio.sleep(AGAIN_S)

    async def send_barrier_indexes(self, request: int) -> None:
        self._send(documents.PLACES, request, encode(await barrier_indexes(self._call)))

    async def _wait_applied(self, wanted: ReplaceDocument) -> bool:
        self.awaited = True
        try:
            async with asyncio.timeout(APPLIED_S):
                while self._told.get(wanted.number, 0) <= wanted.expected:
                    self._changed.clear()
                    self.publish_changes()
                    if self._told.get(wanted.number, 0) <= wanted.expected:
                        await self._changed.wait()
            return True
        except TimeoutError:
            return False
        finally:
            self.awaited = False
