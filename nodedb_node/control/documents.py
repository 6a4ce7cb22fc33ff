"""Caches the cluster's shared documents: small replicated values such as the member list and the users. Worker 0
reports their contents and carries out replacements.

Invariant: a replacement's callback is called exactly once, after the document's watchers have been notified; if worker
0 dies, its pending requests fail. A document's version never goes back: a replica that has just started reports the
contents of its last checkpoint, which are ignored until it has caught up. Pure: all I/O goes through the functions
passed in.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import cast

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from nodedb_node.acl.messages import encode
from nodedb_node.membership import documents
from nodedb_node.membership.documents import BackupIndexesReply, MetadataDocument, ReplaceDocument, ReplaceDocumentReply
from nodedb_node.old_data.member_lists import with_places
from nodedb_node.rpc.orders import CheckCollections, CheckReply, ResumeHaltedGroups, Scrub

Ended = Callable[[ReplaceDocumentReply], None]
NOT_RUNNING = "worker 0 of this node is not running: try again in a moment"
NOT_NOW = ReplaceDocumentReply(False, NOT_RUNNING)


class ReplicatedMetadata:
    """One control process's cache of replicated cluster metadata (documents). `send` sends a message to worker 0, and
    returns False if it cannot."""

    def __init__(
        self,
        cluster_id: str,
        send: Callable[[int, int, bytes], bool],
        newest: dict[int, int],
        keep: Callable[[dict[int, int]], None],
    ) -> None:
        """newest: each document's highest known version, including from before a restart. keep: stores these versions
        durably, or logs why it could not."""
        self._cluster_id, self._send, self._newest, self._keep = cluster_id, send, newest, keep
        self._held: dict[int, MetadataDocument] = {}
        # The decoded member list: it is large, and read often.
        self._members: tuple[MetadataDocument | None, object] = None, None
        self._watching: dict[int, Callable[[], None]] = {}
        self._asked: dict[int, Ended] = {}
        self._finding: dict[int, Callable[[BackupIndexesReply], None]] = {}
        self._checking: dict[int, Callable[[CheckReply | str], None]] = {}
        self._next_request = 1

    def watch(self, number: int, changed: Callable[[], None]) -> None:
        """Registers a callback for whenever worker 0 reports this document."""
        self._watching[number] = changed

    def known(self, number: int) -> bool:
        """Whether worker 0 has reported this document."""
        return number in self._held

    def version(self, number: int) -> int:
        """Returns the version of the document that `read` returns, or -1 while it is not known."""
        return self._held[number].version if number in self._held else -1

    def read[T: Struct](self, number: int, kind: type[T]) -> T | None:
        """Returns the decoded document, or None if there is none yet."""
        held = self._held.get(number)
        if held is None:
            return None
        if number == documents.MEMBERS and self._members[0] is held:
            return cast("T | None", self._members[1])
        found = documents.decode_if_same_cluster(held.data, self._cluster_id, kind)
        if number == documents.MEMBERS:
            if isinstance(found, documents.MembersDocument):
                found = cast("T", replace(found, cluster=with_places(found.cluster)))
            self._members = held, found
        return found

    def replace(self, number: int, content: Struct, ended: Ended) -> None:
        """Replaces the document, provided that it still has the version that `read` returns now."""
        held = self._held.get(number, MetadataDocument(number, 0))
        request, self._next_request = self._next_request, self._next_request + 1
        wanted = ReplaceDocument(number, held.version, documents.encode_with_cluster_id(self._cluster_id, content))
        self._asked[request] = ended
        if not self._send(documents.REPLACE, request, encode(wanted)):
            self._complete_replacement(request, NOT_NOW)

    def find_backup_indexes(self, found: Callable[[BackupIndexesReply], None]) -> None:
        """Asks worker 0 for a consistent cut across the cluster (one log index per vShard), and calls `found` with
        it."""
        request, self._next_request = self._next_request, self._next_request + 1
        self._finding[request] = found
        if not self._send(documents.FIND_PLACES, request, b""):
            self._finding.pop(request)(BackupIndexesReply([], NOT_RUNNING))

    def run_data_check(
        self, order: CheckCollections | ResumeHaltedGroups | Scrub, ended: Callable[[CheckReply | str], None]
    ) -> None:
        """Has worker 0 carry out one request of the operator's data check and repair (`nodedb-node check`). `ended`
        gets the result, or an error text."""
        request, self._next_request = self._next_request, self._next_request + 1
        self._checking[request] = ended
        if not self._send(documents.CHECK, request, encode(order)):
            self._checking.pop(request)(NOT_RUNNING)

    def handle_reports(self, reports: Iterable[bytes]) -> None:
        """Adopts the newest version of each document in worker 0's DOCUMENT messages. Older versions are skipped,
        because each would cost a write to the catalog, and a slow disk would never catch up."""
        newest_reports: dict[int, MetadataDocument] = {}
        for report in reports:
            document = msgspec.msgpack.decode(report, type=MetadataDocument)
            if document.version >= newest_reports.get(document.number, document).version:
                newest_reports[document.number] = document
        for document in newest_reports.values():
            self._adopt(document)

    def _adopt(self, document: MetadataDocument) -> None:
        newest = self._newest.get(document.number, 0)
        if document.version < newest:
            return
        if document.version > newest:
            self._newest[document.number] = document.version
            self._keep(self._newest)
        self._held[document.number] = document
        if changed := self._watching.get(document.number):
            changed()

    def handle_message(self, kind: int, request: int, data: bytes) -> bool:
        """Handles a reply from worker 0. Returns False if this class does not handle its type."""
        if kind == documents.REPLACED:
            self._complete_replacement(request, msgspec.msgpack.decode(data, type=ReplaceDocumentReply))
        elif kind == documents.PLACES:
            if found := self._finding.pop(request, None):
                found(msgspec.msgpack.decode(data, type=BackupIndexesReply))
        elif kind == documents.CHECKED:
            if ended := self._checking.pop(request, None):
                ended(msgspec.msgpack.decode(data, type=CheckReply | str))
        elif kind != documents.FETCHED:  # a late reply to the process that refilled the catalog
            return False
        return True

    def fail_pending_requests(self) -> None:
        """Fails all pending requests, because worker 0 has died."""
        for request in list(self._asked):
            self._complete_replacement(request, NOT_NOW)
        for request in list(self._finding):
            self._finding.pop(request)(BackupIndexesReply([], NOT_RUNNING))
        for request in list(self._checking):
            self._checking.pop(request)(NOT_RUNNING)

    def _complete_replacement(self, request: int, how: ReplaceDocumentReply) -> None:
        ended = self._asked.pop(request, None)
        if ended is not None:
            ended(how)
