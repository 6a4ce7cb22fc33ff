"""Keeps the node's certificate state (CAs, certificates, pins, revocations) in step with the cluster's replicated one.

Invariant: each node changes its own catalog immediately, so that a certificate can be renewed or revoked without a
majority. The catalog is combined with each version of the shared document (metadata/securitymerge.py), and whatever the
document lacks is written to it. Nothing here has to survive a restart. Pure, except for the catalog and the document
passed in.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.control.documents import ReplicatedMetadata
from nodedb_node.errors import StartError
from nodedb_node.membership import documents
from nodedb_node.membership.documents import ReplaceDocumentReply, SecurityDocument
from nodedb_node.metadata.security import PendingOrders, SecurityState
from nodedb_node.metadata.securitycatalog import CatalogSecurity, decode_state, encode_state
from nodedb_node.metadata.securitymerge import describe_changes, merge


class SharedSecurity:
    """Shares one node's certificate state, and logs its changes. `complete_crls` returns a state whose revocation lists
    name all revoked certificates: two nodes may each have signed a list that lacks the other's revocation."""

    def __init__(
        self,
        store: CatalogSecurity,
        shared: ReplicatedMetadata,
        node_id: str,
        complete_crls: Callable[[SecurityState, int], SecurityState],
    ) -> None:
        self._store, self._documents, self._node_id, self._complete_crls = store, shared, node_id, complete_crls
        self._logged = store.read()
        self._equal_at = (-1, -1)  # the document's version and the catalog's generation when they were last equal
        self._is_writing = False

    def read(self) -> SecurityState:
        return self._store.read()

    def log_changes(self, origin: str) -> None:
        """Logs what has changed in the catalog since the last call."""
        before, self._logged = self._logged, self._store.read()
        if before.generation != self._logged.generation:
            for line, fields in describe_changes(before, self._logged):
                log.info(line, **fields, origin=origin)

    def synchronize(self, now_s: int) -> None:
        """Called every second, which retries failures, and after changes. It is cheap if nothing has changed."""
        if not self._documents.known(documents.SECURITY):
            return
        self.log_changes("command")
        own, version = self._store.read(), self._documents.version(documents.SECURITY)
        if (version, own.generation) == self._equal_at:
            return
        document = self._documents.read(documents.SECURITY, SecurityDocument)
        shared = decode_state(document.rows if document else {})
        merged = self._complete_crls(merge(own, shared, self._node_id, now_s), now_s)
        is_shared = _has_same_rows(merged, shared)
        if is_shared:
            merged = replace(merged, pending=PendingOrders())
        is_stored = _has_same_rows(merged, own) and merged.pending == own.pending
        # A generation names one state, both in the catalog and in the document.
        generation = max(own.generation + (not is_stored), shared.generation + (not is_shared))
        merged = replace(merged, generation=generation)
        if generation != own.generation and not self._store_if_unchanged(own.generation, merged):
            return
        self.log_changes("peer")
        if is_shared:
            self._equal_at = version, generation
        elif not self._is_writing:
            self._is_writing = True
            self._documents.replace(documents.SECURITY, SecurityDocument(encode_state(merged)), self._on_replaced)

    def _store_if_unchanged(self, expected: int, after: SecurityState) -> bool:
        """Stores `after` if the catalog still has generation `expected`. Returns False if synchronize() must retry."""
        try:
            return self._store.adopt(expected, after)
        except StartError as error:
            log.error("could not store certificate changes from other nodes; will retry", why=error)
            return False

    def _on_replaced(self, _: ReplaceDocumentReply) -> None:
        self._is_writing = False


def _has_same_rows(left: SecurityState, right: SecurityState) -> bool:
    return (left.authorities, left.leaves, left.nodes) == (right.authorities, right.leaves, right.nodes)
