"""Synchronizes the node's security catalog (certificates, keys, revocations) with the cluster's replicated copy.

Invariant: each node changes its own catalog immediately and independently, so that a certificate can be renewed without
a majority. Local changes are written to the shared document, and its changes are adopted here. If both have changed, a
row that only one side changed is taken from that side, and a row that both changed is merged field by field. Pure,
except for the catalog and the document passed in.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.control.documents import ReplicatedMetadata
from nodedb_node.errors import StartError
from nodedb_node.membership import documents
from nodedb_node.membership.documents import ReplaceDocumentReply, SecurityDocument
from nodedb_node.metadata.security import SecurityState
from nodedb_node.metadata.securitycatalog import (
    GENERATION,
    CatalogSecurity,
    decode_state,
    encode_state,
    three_way_merge_row,
)

Rows = Mapping[bytes, bytes]


class SharedSecurity:
    """Keeps a node's local certificate data (its security catalog) equal to the cluster's replicated copy."""

    def __init__(self, store: CatalogSecurity, shared: ReplicatedMetadata) -> None:
        self._store, self._documents = store, shared
        self._agreed: Rows | None = None  # the base for three-way merges: the last common rows; None after a start
        self._equal_at = (-1, -1)  # version numbers of the (replicated, local) copies when they were last equal
        self._asking = False

    def synchronize(self) -> None:
        """Merges the local certificate data with the replicated copy. Called every second and after changes; cheap if
        nothing has changed."""
        if self._asking or not self._documents.known(documents.SECURITY):
            return
        own = self._store.read()
        versions = self._documents.version(documents.SECURITY), own.generation
        if versions == self._equal_at:
            return
        found = self._documents.read(documents.SECURITY, SecurityDocument)
        ours, theirs = encode_state(own), found.rows if found else {}
        shared = decode_state(dict(theirs))
        if _rows_without_generation_counter(ours) == _rows_without_generation_counter(theirs):
            self._agreed = theirs
            if own.generation < shared.generation:
                self._store_if_unchanged(own.generation, shared)
            else:
                self._equal_at = versions
            return
        # After a start there is no base for the three-way merge. Use the older of the local and the replicated copy as
        # the base, so the newer one wins and changes made only in the older one are lost.
        if self._agreed is None:
            older = found is not None and decode_state(found.rows).generation >= own.generation
            self._agreed = ours if older else theirs
        wanted = three_way_merge(self._agreed, ours, theirs)
        fresh = _rows_without_generation_counter(wanted) != _rows_without_generation_counter(
            theirs
        )  # whether the merge changes the replicated copy
        highest = max(own.generation, shared.generation)
        # Whether the local copy has the highest version number (generation) but the merge changes its rows, so that the
        # result needs a new number.
        same = highest == own.generation and _rows_without_generation_counter(
            wanted
        ) != _rows_without_generation_counter(ours)
        after = replace(decode_state(wanted), generation=highest + (fresh or same))
        if not self._store_if_unchanged(own.generation, after):
            return
        self._agreed = theirs
        if fresh:
            self._asking = True
            rows = encode_state(after)
            self._documents.replace(documents.SECURITY, SecurityDocument(rows), partial(self._on_replaced, rows))

    def _store_if_unchanged(self, expected: int, after: SecurityState) -> bool:
        """Stores `after` if the catalog still has generation `expected`. Returns False if synchronize() must retry."""
        try:
            return self._store.adopt(expected, after)
        except StartError as error:
            log.error("could not store certificate changes from other nodes; will retry", why=error)
            return False

    def read(self) -> SecurityState:
        return self._store.read()

    def _on_replaced(self, rows: Rows, how: ReplaceDocumentReply) -> None:
        """Ends a write of the replicated copy. If it lost a race or found no leader, the next synchronize() retries."""
        self._asking = False
        if how.done:
            # Another node may replace these rows before the next merge. With an older base they would then count as a
            # local change again, and two nodes could undo each other's writes without end.
            self._agreed = rows


def _rows_without_generation_counter(of: Rows) -> Rows:
    """Returns the rows without the generation counter."""
    return {key: row for key, row in of.items() if key != GENERATION}


def three_way_merge(base: Rows, ours: Rows, theirs: Rows) -> dict[bytes, bytes]:
    """Returns the three-way merge of the changes that both sides made to `base`."""
    found = {}
    for key in ours.keys() | theirs.keys():
        row, other, before = ours.get(key), theirs.get(key), base.get(key)
        if row == before:
            row = other
        elif row and other and other != before:
            row = three_way_merge_row(key, before, row, other)
        if row is not None:
            found[key] = row
    return found
