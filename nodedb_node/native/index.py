"""csrc/search/: the documents of search indexes in one process, and queries on them. Pure: no call does I/O.

Invariant: a C index is freed exactly once, and no document is added while a query runs.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

from nodedb_node._native import ffi, lib
from nodedb_node.partition import VSHARDS

PLACES: int = lib.ND_FEED_INDEXES_MAX
TEXTS_MAX: int = lib.ND_INDEX_TEXTS_MAX
FIELDS_MAX: int = lib.ND_INDEX_FIELDS_MAX
EXACT_MAX: int = lib.ND_INDEX_EXACT_MAX
TAG_MARK = 1  # csrc/search/index_impl.h: a tag's term begins with this and the field's number + 1
WINDOWS = 64  # windows of 4096 documents between deadline checks: a millisecond or two
PLAIN = 16  # a query with more conditions than this checks its deadline more often
EVERYWHERE = b"\xff" * 128  # a bitmap with all vShards set
RECORD_HEAD, RECORD_ALL = struct.Struct("<IHH12x"), 0xFFFF  # csrc/search/record.h


class FieldSpec(NamedTuple):
    """The definition of an indexed field (nd_index_field)."""

    kind: int
    flags: int = 0
    separator: int = 0
    type: int = lib.ND_VECTOR_FLOAT32
    dimension: int = 0
    metric: int = 0
    weight: float = 1.0
    links: int = 0
    tries: int = 0


class QueryCondition(NamedTuple):
    """One node of a query's condition tree (nd_node). The tree is a list in prefix order."""

    op: int
    size: int = 1
    field: int = 0
    text: bytes = b""
    fields: int = 0
    weight: float = 0.0
    low: float = 0.0
    high: float = 0.0
    radius: float = 0.0
    vector: bytes = b""


class ResultOptions(NamedTuple):
    """Which hits a query returns, and in what order (nd_query_options)."""

    by: int = lib.ND_BY_SCORE
    field: int = 0
    down: bool = True
    hits_max: int = 10
    vector: bytes = b""
    average: float = 1.0
    now_ms: int = 0


class SearchHit(NamedTuple):
    document: int
    score: float
    order: float


class DictionaryColumn(NamedTuple):
    """A dictionary-encoded text column of a query's hits."""

    codes: bytes  # u32 for each hit: the number of its text from 1, or 0 for none; empty: each has the next text
    ends: bytes  # u64 for each text: where it ends in `data`
    data: bytes


_uninitialized = ffi.new_allocator(should_clear_after_alloc=False)


class SearchHits:
    """The result of a query, as columns. It is valid until the index takes the next document."""

    def __init__(self, index: Any, query: Any) -> None:
        hits, n = ffi.new("const nd_hit **"), ffi.new("uint32_t *")
        self.total = int(lib.nd_query_hits(query, hits, n))
        self._index, self._query, self._hits, self._n = index, query, hits[0], int(n[0])

    def to_list(self) -> list[SearchHit]:
        return [SearchHit(hit.document, hit.score, hit.order) for hit in self._hits[0 : self._n]] if self._n else []

    def scores(self) -> bytes:
        """Returns the hits' scores as an array of doubles."""
        out = _uninitialized("double[]", self._n)
        lib.nd_hits_scores(self._hits, self._n, out)
        return bytes(ffi.buffer(out))

    def fingerprints(self) -> bytes:
        """Returns the fingerprints of the hits' indexed fields (csrc/search/record.h) as an array of doubles."""
        out = _uninitialized("double[]", self._n)
        lib.nd_hits_fingerprints(self._index, self._hits, self._n, out)
        return bytes(ffi.buffer(out))

    def numeric_field_values(self, field: int) -> bytes:
        """Returns the hits' values in a numeric field as an array of doubles, with NaN for missing ones."""
        out = _uninitialized("double[]", self._n)
        lib.nd_hits_numeric_values(self._index, self._hits, self._n, field, out)
        return bytes(ffi.buffer(out))

    def texts(self, field: int) -> DictionaryColumn:
        codes, firsts = _uninitialized("uint32_t[]", self._n), _uninitialized("nd_hit[]", self._n)
        count = lib.nd_hits_dictionary_encode(self._index, self._hits, self._n, field, codes, firsts)
        return DictionaryColumn(bytes(ffi.buffer(codes)), *self._pack_texts(firsts, count, field))

    def keys(self) -> DictionaryColumn:
        return DictionaryColumn(b"", *self._pack_texts(self._hits, self._n, -1))

    def _pack_texts(self, hits: Any, n: int, field: int) -> tuple[bytes, bytes]:
        ends = _uninitialized("uint64_t[]", n)
        out = _uninitialized("uint8_t[]", lib.nd_hits_text_values(self._index, hits, n, field, ends, ffi.NULL))
        lib.nd_hits_text_values(self._index, hits, n, field, ends, out)
        return bytes(ffi.buffer(ends)), bytes(ffi.buffer(out))


class OutOfTime(Exception):
    """A query exceeded its time limit."""


class SearchIndex:
    """A search index in C. This object owns the nd_index."""

    def __init__(self, fields: Sequence[FieldSpec], stopwords: Iterable[bytes], graph_min: int = EXACT_MAX) -> None:
        """graph_min: the number of vectors from which an HNSW field gets its graph."""
        rows = ffi.new("nd_index_field[]", len(fields) + 1)
        for row, spec in zip(rows, fields, strict=False):
            row.kind, row.flags, row.separator, row.type = spec.kind, spec.flags, spec.separator, spec.type
            row.dimension, row.metric, row.weight = spec.dimension, spec.metric, spec.weight
            row.links, row.tries = spec.links, spec.tries
        self.handle: Any = ffi.gc(lib.nd_index_new(rows, len(fields)), lib.nd_index_free)
        lib.nd_index_set_graph_min(self.handle, graph_min)
        for word in stopwords:
            lib.nd_index_add_stop_word(self.handle, word, len(word))
        self._stats, self._text = ffi.new("nd_index_stats *"), ffi.new("const uint8_t **")
        self._served = EVERYWHERE

    def stats(self) -> Any:
        """Returns the index's statistics, in a struct that the next call overwrites."""
        lib.nd_index_stats_get(self.handle, self._stats)
        return self._stats

    def documents_by_vshard(self) -> dict[int, int]:
        counts = ffi.unpack(lib.nd_index_documents_by_vshard(self.handle), VSHARDS)
        return {vshard: count for vshard, count in enumerate(counts) if count}

    def restrict_to_vshards(self, vshards: bytes) -> None:
        """Restricts queries to documents of the vShards in this 1024-bit map."""
        self._served = vshards
        lib.nd_index_set_served_vshards(self.handle, vshards)

    def set_full(self) -> None:
        """Makes this empty index only count its records."""
        lib.nd_index_set_full(self.handle)

    def take_new_terms(self) -> Iterator[bytes]:
        """Yields the words and tags that were added since the last call."""
        return map(self.term_text, range(lib.nd_index_take_new_terms(self.handle), self.stats().terms))

    def has_term(self, term: bytes) -> bool:
        return bool(lib.nd_index_has_term(self.handle, term, len(term)))

    def document_frequency(self, term: bytes) -> int:
        return int(lib.nd_index_document_frequency(self.handle, term, len(term)))

    def expand_pattern(self, how: int, pattern: bytes, head: int, most: int) -> list[bytes]:
        """Returns up to `most` terms that match the pattern (csrc/search/query.h)."""
        most = min(most, self.stats().terms)
        terms = ffi.new("uint32_t[]", most)
        n = lib.nd_index_expand_pattern(self.handle, how, pattern, len(pattern), head, terms, most)
        return [self.term_text(terms[i]) for i in range(n)]

    def term_text(self, number: int) -> bytes:
        """The text of a word or tag; numbers go from 0 up to stats().terms."""
        return self._result_bytes(lib.nd_index_term(self.handle, number, self._text))

    def _result_bytes(self, length: int) -> bytes:
        return bytes(ffi.buffer(self._text[0], length))

    def key(self, document: int) -> bytes:
        return self._result_bytes(lib.nd_index_key(self.handle, document, self._text))

    def numeric_field_value(self, document: int, field: int) -> float:
        """Returns the document's value in a numeric field, or NaN if it has none."""
        return float(lib.nd_index_numeric_value(self.handle, document, field))

    def geo_locations(self, field: int) -> tuple[list[bytes], list[tuple[float, float]]]:
        """Returns the keys and (longitude, latitude) of all documents with a location, ignoring
        `restrict_to_vshards`."""
        all_ = [QueryCondition(lib.ND_NODE_ALL)]
        held = int(self.stats().held)
        lib.nd_index_set_served_vshards(self.handle, EVERYWHERE)
        _, hits = self.search(all_, ResultOptions(lib.ND_BY_NOTHING, hits_max=held), lambda: True)
        lib.nd_index_set_served_vshards(self.handle, self._served)
        found = [hit.document for hit in hits if not math.isnan(self.numeric_field_value(hit.document, field))]
        latitude = partial(lib.nd_index_latitude, self.handle)
        return [*map(self.key, found)], [
            (self.numeric_field_value(one, field), float(latitude(one, field))) for one in found
        ]

    def text(self, document: int, field: int) -> bytes | None:
        """The document's text in a field whose values are kept; None when it has none."""
        length = lib.nd_index_stored_text(self.handle, document, field, self._text)
        return None if length < 0 else self._result_bytes(length)

    def had_arrays(self, field: int) -> bool:
        """Whether the field has ever held a JSON array, which its stored text cannot represent."""
        return bool(lib.nd_index_field_had_arrays(self.handle, field))

    def search(
        self,
        tree: Sequence[QueryCondition],
        wanted: ResultOptions,
        in_time: Any,
        tries: int = 0,
        scorer: int = lib.ND_SCORER_BM25STD,
    ) -> tuple[int, list[SearchHit]]:
        """Returns the number of matching documents, and the top hits."""
        hits = self.hits(tree, wanted, in_time, tries, scorer)
        return hits.total, hits.to_list()

    def hits(
        self,
        tree: Sequence[QueryCondition],
        wanted: ResultOptions,
        in_time: Any,
        tries: int,
        scorer: int,
        exact_max: int = EXACT_MAX,
    ) -> SearchHits:
        """Runs a query. It calls `in_time` periodically, and raises OutOfTime if that returns False.

        tries: the number of candidates in an HNSW search; 0 selects an exact search, as do fewer than `exact_max`
        matches.
        """
        nodes, keep = _to_c_nodes(tree)
        w = ffi.new("nd_query_options *")
        vector = ffi.from_buffer(wanted.vector)
        w.scorer, w.exact_max = scorer, exact_max
        w.by, w.field, w.down, w.hits_max = wanted.by, wanted.field, wanted.down, wanted.hits_max
        w.vector, w.tries = ffi.cast("const float *", vector), tries
        w.average, w.now_ms = wanted.average, wanted.now_ms
        query = ffi.gc(lib.nd_query_new(self.handle, nodes, len(tree), w), lib.nd_query_free)
        while lib.nd_query_run(query, max(1, WINDOWS * PLAIN // max(len(tree), PLAIN))):
            if not in_time():
                raise OutOfTime
        found = SearchHits(self.handle, query)
        del keep
        return found


class FieldGraph(NamedTuple):
    """The hnsw.GraphOwner for an index's vector field."""

    owner: SearchIndex
    field: int

    def graph(self) -> Any:
        return lib.nd_index_graph(self.owner.handle, self.field)

    def adopt(self, graph: Any) -> bool:
        return bool(lib.nd_index_adopt_graph(self.owner.handle, self.field, graph))

    def settle(self) -> None:
        lib.nd_index_drop_vacant_nodes(self.owner.handle, self.field)


def _to_c_nodes(tree: Sequence[QueryCondition]) -> tuple[Any, list[Any]]:
    """Returns the tree as an nd_node array, and the buffers that must stay referenced while it is used."""
    nodes, keep = ffi.new("nd_node[]", len(tree)), list[Any]()
    for node, of in zip(nodes, tree, strict=True):
        text, vector = ffi.from_buffer(of.text), ffi.from_buffer(of.vector)
        keep += [text, vector]
        node.op, node.size, node.field, node.text_len, node.text = of.op, of.size, of.field, len(of.text), text
        node.fields, node.weight, node.low, node.high, node.radius = of.fields, of.weight, of.low, of.high, of.radius
        node.vector = ffi.cast("const float *", vector)
    return nodes, keep


class IndexSlots:
    """The indexes of a process by place, which is the slot number that feed records refer to."""

    def __init__(self) -> None:
        self._indexes: list[SearchIndex | None] = [None] * PLACES
        self._handles = ffi.new("nd_index *[]", PLACES)
        self._found = ffi.new("uint32_t[]", PLACES)

    def put(self, place: int, index: SearchIndex | None) -> None:
        self._handles[place] = index.handle if index else ffi.NULL
        self._indexes[place] = index

    def take(self, records: bytes | bytearray, bytes_max: int) -> None:
        """Applies changed rows (csrc/search/record.h). Raises ValueError if the records are malformed."""
        if lib.nd_indexes_apply_records(self._handles, PLACES, ffi.from_buffer(records), len(records), bytes_max):
            raise ValueError("bad records")

    def size(self) -> int:
        """The memory of all indexes together."""
        return int(lib.nd_indexes_bytes(self._handles, PLACES))

    def most_documents(self) -> int:
        return int(lib.nd_indexes_most_documents(self._handles, PLACES))

    def drop_vshards(self, vshards: Iterable[int]) -> None:
        """Deletes the documents of these vShards from all indexes, and frees all the memory that those can spare."""
        self.take(b"".join(RECORD_HEAD.pack(RECORD_HEAD.size, RECORD_ALL, vshard) for vshard in vshards), 0)

    def with_new_terms(self) -> list[int]:
        """The places of the indexes for which `take_new_terms` has something."""
        return [*self._found[0 : lib.nd_indexes_with_new_terms(self._handles, PLACES, self._found)]]

    def maintain_graphs(self, bytes_max: int) -> bool:
        """Does one step of background work on the HNSW graphs. Returns False if there is none."""
        return bool(lib.nd_indexes_build_step(self._handles, PLACES, bytes_max))


def normalize_term(text: str, rules: int = 0) -> bytes:
    """The text as the index stores a word or tag. rules: ND_TEXT_* flags (csrc/search/text.h)."""
    data = text.encode("utf-8", "surrogateescape")
    out = ffi.new("uint8_t[]", lib.ND_TEXT_GROWTH * len(data) + 1)
    return bytes(ffi.buffer(out, lib.nd_text_fold(data, len(data), rules, out)))


class Word(NamedTuple):
    """A word of a text, with its byte offsets."""

    begin: int
    end: int
    folded: bytes


def tokenize(data: bytes, rules: int = 0) -> Iterator[Word]:
    """The words that the index finds in the text."""
    span, out = ffi.new("nd_span *"), ffi.new("uint8_t[]", lib.ND_TEXT_GROWTH * len(data) + 1)
    while size := lib.nd_text_next_word(data, len(data), rules, span, out):
        yield Word(span.begin, span.end, bytes(ffi.buffer(out, size)))


def within_edit_distance(a: bytes, b: bytes, most: int) -> bool:
    """Whether the edit distance between the words is at most `most`."""
    return bool(lib.nd_within_edit_distance(a, len(a), b, len(b), most))


def to_float32(type: int, vector: bytes) -> bytes | None:
    """A vector of an ND_VECTOR_* type as floats; None if one of them is not finite."""
    n = len(vector) // lib.nd_vector_width(type)
    out = ffi.new("float[]", n)
    return bytes(ffi.buffer(out)) if lib.nd_vector_read(type, vector, n, out) else None


def normalize_vector(vector: bytes) -> bytes:
    """Scales a vector of floats to unit length."""
    raw = bytearray(vector)
    lib.nd_vector_normalize(ffi.cast("float *", ffi.from_buffer(raw)), len(raw) // 4)
    return bytes(raw)
