"""Keeps a query's rows true to their documents, which are read after the indexes have chosen them. Pure.

Each hit has a fingerprint of its indexed fields. If the document has another by the time it is read, its worker sends
the current fields with it. The query then runs again on a temporary index of just those documents, whose rows replace
the outdated ones. Unlike a retry, this ends however often a document is written.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple, Protocol

from nodedb_node.native.index import EVERYWHERE
from workers.engines.search.indexes import IndexManager
from workers.engines.search.page import Document
from workers.engines.search.plan import merge_term_stats
from workers.engines.search.schema import Schema
from workers.engines.search.wire import CountTerms, Hit, Question, TermStats

CHANGED = 0.0  # no document has this fingerprint
RECORD_HEAD = struct.Struct("<I12xI")  # the lengths of a record and of its key: csrc/search/record.h
UNLIMITED = 1 << 62


class Fingerprints(dict[bytes, float]):
    """The fingerprints of one query's hits by key. A document that two rounds saw differently has CHANGED."""

    def note(self, hits: Iterable[Hit]) -> None:
        for hit in hits:
            if self.setdefault(hit.key, hit.fingerprint) != hit.fingerprint:
                self[hit.key] = CHANGED


class Fetched(NamedTuple):
    """Documents as their workers have read them."""

    contents: list[list[Document]]  # by selection, then in the order of the keys
    changed: dict[bytes, bytes]  # the current records of those that have changed, by key


class QueryContext(Protocol):
    """A query's access to the index processes and the documents of the whole cluster."""

    fingerprints: Fingerprints
    until_ms: int  # the query's deadline

    async def query_all(self, question: Question, answer: Any) -> list[Any]:
        """Sends a request to all index processes that may have matches, and returns their replies."""

    async def fetch_documents(
        self, keys: list[bytes], fingerprints: list[float], *selections: list[bytes] | None
    ) -> Fetched:
        """Reads the values of each selection of fields from each document. None selects all fields and values."""

    def now_ms(self) -> int: ...


def records_by_key(records: bytes) -> Iterator[tuple[bytes, bytes]]:
    at = 0
    while at < len(records):
        size, length = RECORD_HEAD.unpack_from(records, at)
        yield records[at + RECORD_HEAD.size : at + RECORD_HEAD.size + length], records[at : at + size]
        at += size


class ChangedDocuments:
    """The QueryContext of a temporary index. Words keep the weights that they have in the whole index."""

    def __init__(self, whole: QueryContext, schema: Schema, records: Mapping[bytes, bytes]) -> None:
        self._whole, self.keys = whole, records.keys()
        self.fingerprints, self.until_ms = Fingerprints(), whole.until_ms
        self.now_ms, self.fetch_documents = whole.now_ms, whole.fetch_documents
        self._indexes = IndexManager(UNLIMITED, whole.now_ms)
        self._indexes.open({0: schema})
        self._indexes.apply_changes(b"".join(records.values()))

    async def query_all(self, question: Question, answer: Any) -> list[Any]:
        own = self._indexes.answer(question, self.until_ms, EVERYWHERE)
        if not isinstance(question, CountTerms):
            return [own]
        whole = merge_term_stats(await self._whole.query_all(question, TermStats))
        terms = [
            known | {term: max(count, known.get(term, 0)) for term, count in found.items()}
            for known, found in zip(whole.terms, own.terms, strict=True)
        ]
        return [TermStats(max(whole.documents, own.documents), max(whole.words, own.words), terms)]
