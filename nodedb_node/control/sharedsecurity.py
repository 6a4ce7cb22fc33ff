"""Keeps the node's security catalog and the cluster's shared one the same.

Invariant: each node decides on its own catalog, at once and without the others (a certificate is renewed while no
majority is there); what changed here is put into the shared document, and what changed there is adopted. Where both
changed, rows that only one side touched are taken from it, and a row that both touched is merged field by field. Pure
but for the catalog and the document that it is given.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.control.documents import SharedDocuments
from nodedb_node.errors import StartError
from nodedb_node.membership import documents
from nodedb_node.membership.documents import Replaced, Security
from nodedb_node.metadata.security import SecurityState
from nodedb_node.metadata.securitycatalog import GENERATION, CatalogSecurity, joined, rows, state

Rows = Mapping[bytes, bytes]


class SharedSecurity:
    """The security catalog of one control process in a cluster, kept equal to the shared document."""

    def __init__(self, store: CatalogSecurity, shared: SharedDocuments) -> None:
        self._store, self._documents = store, shared
        self._agreed: Rows | None = None  # both sides, when they were the same last; None: not since this start
        self._equal_at = (-1, -1)  # the document's version and the catalog's generation, when nothing was to be done
        self._asking = False

    def look(self) -> None:
        """Every second, and whenever something changed: cheap while nothing did."""
        if self._asking or not self._documents.known(documents.SECURITY):
            return
        own = self._store.read()
        versions = self._documents.version(documents.SECURITY), own.generation
        if versions == self._equal_at:
            return
        found = self._documents.read(documents.SECURITY, Security)
        ours, theirs = rows(own), found.rows if found else {}
        shared = state(dict(theirs))
        if _content(ours) == _content(theirs):
            self._agreed = theirs
            if own.generation < shared.generation:
                self._adopt(own.generation, shared)
            else:
                self._equal_at = versions
            return
        if self._agreed is None:  # the newer side goes on; what the older one has made alone is made again
            older = found is not None and state(found.rows).generation >= own.generation
            self._agreed = ours if older else theirs
        wanted = merged(self._agreed, ours, theirs)
        fresh = _content(wanted) != _content(theirs)  # then with a generation of its own, above both
        highest = max(own.generation, shared.generation)
        same = highest == own.generation and _content(wanted) != _content(ours)  # it names other rows here already
        after = replace(state(wanted), generation=highest + (fresh or same))
        if not self._adopt(own.generation, after):
            return
        self._agreed = theirs
        if fresh:
            self._asking = True
            self._documents.replace(documents.SECURITY, Security(rows(after)), self._asked)

    def _adopt(self, expected: int, after: SecurityState) -> bool:
        """False: not now; the next look tries again."""
        try:
            return self._store.adopt(expected, after)
        except StartError as error:
            log.error("could not store certificate changes from other nodes; will retry", why=error)
            return False

    def read(self) -> SecurityState:
        return self._store.read()

    def _asked(self, how: Replaced) -> None:
        """Not done: another node was first, or nobody decides now; the next look sees."""
        self._asking = False


def _content(of: Rows) -> Rows:
    """Without the number of changes that led to it."""
    return {key: row for key, row in of.items() if key != GENERATION}


def merged(base: Rows, ours: Rows, theirs: Rows) -> dict[bytes, bytes]:
    """The rows after the changes that both sides made to the base."""
    found = {}
    for key in ours.keys() | theirs.keys():
        row, other, before = ours.get(key), theirs.get(key), base.get(key)
        if row == before:
            row = other
        elif row and other and other != before:
            row = joined(key, before, row, other)
        if row is not None:
            found[key] = row
    return found
