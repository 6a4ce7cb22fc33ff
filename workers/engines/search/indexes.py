"""The indexes that one process holds, and its part of every query. Pure: the clock is an argument.

Invariant: an index exists here as soon as the worker announces it, so changed rows never reach an earlier index with
the same slot number.
"""

from __future__ import annotations

import math
from array import array
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from nodedb_node._native import lib
from nodedb_node.native import index as native
from nodedb_node.native.index import DictionaryColumn, FieldGraph, OutOfTime, QueryCondition, SearchHits, SearchIndex
from workers.engines.search.partitions import divided_reach, exact_search_limit, vshards_of_index
from workers.engines.search.schema import Fence, Schema, to_bytes
from workers.engines.search.stems import StemIndex
from workers.engines.search.wire import (
    AS_IT_IS,
    NOT_HELD,
    SHAPE,
    STEM,
    UNKNOWN,
    Aggregate,
    CountTerms,
    FenceCrossing,
    FindHits,
    GetIndexStats,
    Hit,
    IndexStats,
    Pattern,
    Question,
    TermStats,
    TopHits,
    Value,
)
from workers.sidecar import dependencies
from workers.sidecar.link import Refused

if TYPE_CHECKING:
    from workers.engines.search.geofence import Geofences

LATE = "DEADLINE the query took too long: narrow it, or raise its TIMEOUT"
GROWING_MS = 60_000  # for so long after a new term, patterns also match the terms that appear during a query
SHARED_DOCUMENTS_MAX = 10_000  # in one index; with more, a scan gains from several cores, and vectors get a graph
SHARED_BYTES_MAX = 32 << 20  # of all indexes
RETRY_MS = 60_000  # an evicted index whose rows have changed is tried again after this, and then after twice as long


class MatchedColumns(NamedTuple):
    """A copy of what an aggregation needs of the documents that match. Numbers are doubles."""

    total: int
    columns: list[bytes | DictionaryColumn]
    keys: bytes | DictionaryColumn  # empty if not requested, as are the next two
    scores: bytes
    fingerprints: bytes


class Eviction(NamedTuple):
    """The circumstances in which an index was freed for lack of memory."""

    documents: int
    retry_at_ms: int


class LoadedIndex:
    """One index, with its declaration, the stems of its words, and the shapes and fences of its documents."""

    def __init__(self, schema: Schema, workers: int) -> None:
        self.schema, self.stems = schema, StemIndex(schema.language)
        self.index = SearchIndex(
            [field.native_spec(schema) for field in schema.fields],
            map(schema.fold_word, schema.stopwords),
            exact_search_limit(workers),
        )
        self.vshards = vshards_of_index(schema)
        self.places: Geofences | None = None
        self.lacks = ""  # the error for clients if a package that the index needs is missing
        self.rescanning = False  # the index ran out of memory, and its rows are being sent again
        self.is_built = False  # its first scan has ended
        self.eviction: Eviction | None = None
        self.retry_ms = RETRY_MS
        self.grows_until_ms = 0
        self.needed_bytes = 0  # the most that it had when it was evicted

    @property
    def memory_bytes(self) -> int:
        return int(self.index.stats().bytes) + (self.places.memory_bytes if self.places else 0)

    def set_fences(self, fences: list[Fence]) -> None:
        """Sets the index's geofences."""
        if self.places is None and (fences or any(field.kind == "GEOSHAPE" for field in self.schema.fields)):
            try:
                from workers.engines.search.geofence import Geofences  # slow to import, and needs shapely
            except ImportError as error:
                self.lacks = dependencies.install_message(error.name or str(error))
                return
            self.places = Geofences(self.schema)
        if self.places is not None:
            self.places.set_fences(fences, self.index)

    def resolve_shape_conditions(self, conditions: list[QueryCondition]) -> list[QueryCondition]:
        """Returns the conditions with each shape condition replaced by the keys of its matching documents."""
        if self.places is None or all(condition.op != SHAPE for condition in conditions):
            return conditions
        return [
            self.places.resolve_shape_condition(condition) if condition.op == SHAPE else condition
            for condition in conditions
        ]


class IndexManager:
    """The indexes of one process."""

    def __init__(self, bytes_max: int, now_ms: Callable[[], int]) -> None:
        self.limit: Callable[[int], int] = lambda _: bytes_max  # is told the indexes' size, and returns their limit
        self._now_ms = now_ms
        self._places = native.IndexSlots()
        self._held: dict[int, LoadedIndex] = {}  # by slot in the change feed
        self._by_number: dict[int, LoadedIndex] = {}
        self._geofences: dict[int, Geofences] = {}  # by slot in the change feed
        self._fences: Sequence[Fence] = ()
        self._guests = dict[bytes, tuple[dict[int, LoadedIndex], native.IndexSlots]]()  # by their vShards
        self._evicted = list[LoadedIndex]()
        self._newest = dict[str, LoadedIndex]()  # by name; during FT.ALTER, the earlier index has the same
        self.on_replaced: Callable[[], None] = lambda: None  # called when indexes have been added, freed or dropped
        self.workers = 1  # the number of workers among which the node divides an index
        self.graphed = False  # some index has an HNSW field

    def open(self, wanted: dict[int, Schema], fences: Sequence[Fence] = ()) -> None:
        """Sets the indexes and geofences. Unchanged indexes keep their documents."""
        for place in [place for place, held in self._held.items() if held.schema != wanted.get(place)]:
            self._places.put(place, None)
            del self._held[place]
            self.limit(self._places.size())
        for place in wanted.keys() - self._held.keys():
            self._put(place, self._find_or_create(wanted[place]))
        self._fences = fences
        self._update_lookups()

    def _find_or_create(self, schema: Schema) -> LoadedIndex:
        held = self.find(schema.number)
        return held if held is not None and held.schema == schema else LoadedIndex(schema, self.workers)

    def open_for_guest(self, vshards: bytes, wanted: dict[int, Schema]) -> None:
        """Like `open`, for another worker (guests.py). It has its own slots, and may know a newer or older catalog."""
        indexes, slots = {place: self._find_or_create(schema) for place, schema in wanted.items()}, native.IndexSlots()
        for place, held in indexes.items():
            slots.put(place, held.index)
        self._guests[vshards] = indexes, slots
        self._update_lookups()

    def apply_guest_changes(self, vshards: bytes, records: bytes) -> None:
        indexes, slots = self._guests[vshards]
        slots.take(records, self._memory_limit())
        _take_new_terms(indexes, slots, self._now_ms())

    def are_small(self) -> bool:
        """Whether one process suffices for the indexes of all workers."""
        bytes_max = min(SHARED_BYTES_MAX, self._memory_limit() // 4)
        return self._places.size() < bytes_max and self._places.most_documents() < SHARED_DOCUMENTS_MAX

    def has_room_for_guests(self, more_bytes: int) -> bool:
        """Whether the indexes are far from the memory limit, even with more data."""
        return not self._evicted and self._places.size() + more_bytes < self._memory_limit() // 2

    def drop_guests(self) -> None:
        """Deletes the other workers' documents."""
        bits = sum(int.from_bytes(vshards, "little") for vshards in self._guests)
        self._guests.clear()
        self._update_lookups()
        self._places.drop_vshards(vshard for vshard in range(bits.bit_length()) if bits >> vshard & 1)

    def _put(self, place: int, held: LoadedIndex) -> None:
        self._held[place] = held
        self._places.put(place, held.index)

    def _update_lookups(self) -> None:
        around = dict[str, list[Fence]]()
        for fence in self._fences:
            around.setdefault(fence.index, []).append(fence)
        self._newest = {one.schema.name: one for one in sorted(self._held.values(), key=lambda one: one.schema.number)}
        self._evicted = [held for held in self._held.values() if held.eviction]
        for held in self._held.values():
            if not held.eviction:
                held.set_fences(around.get(held.schema.name, []) if self._newest[held.schema.name] is held else [])
        feeds = *(indexes for indexes, _ in self._guests.values()), self._held
        self._by_number = {held.schema.number: held for indexes in feeds for held in indexes.values()}
        self._geofences = {place: held.places for place, held in self._held.items() if held.places is not None}
        self.graphed = any(field.uses_hnsw for held in self._held.values() for field in held.schema.fields)
        self.on_replaced()

    def apply_changes(self, records: bytes | bytearray) -> list[FenceCrossing]:
        """Indexes changed rows, and returns their geofence crossings."""
        crossings = list[FenceCrossing]()
        if self._geofences:
            from workers.engines.search.geofence import apply_change_records

            crossings = apply_change_records(records := bytearray(records), self._geofences)
        self._places.take(records, self._memory_limit())
        while self._places.size() > self._memory_limit() and len(self._evicted) < len(self._held):
            self._evict_one()
        _take_new_terms(self._held, self._places, self._now_ms())
        return crossings

    def _evict_one(self) -> None:
        """Frees an index: one that FT.ALTER is replacing, else one in its first build, else the largest."""

        def rank(held: LoadedIndex) -> tuple[bool, bool, int]:
            is_new = not held.is_built and held.index.stats().held > 0
            return self._newest[held.schema.name] is not held, is_new, held.memory_bytes

        victim = max((held for held in self._held.values() if not held.eviction), key=rank)
        victim.needed_bytes = max(victim.needed_bytes, victim.memory_bytes)
        self._empty(victim, Eviction(victim.index.stats().held, self._now_ms() + victim.retry_ms))

    def _empty(self, old: LoadedIndex, eviction: Eviction | None) -> None:
        held = LoadedIndex(old.schema, self.workers)
        held.eviction, held.rescanning, held.retry_ms = eviction, old.rescanning, old.retry_ms
        held.needed_bytes = old.needed_bytes
        if eviction:
            held.index.set_full()
        self._put(next(place for place, one in self._held.items() if one is old), held)
        self._update_lookups()

    def _memory_limit(self) -> int:
        """Returns the memory available to the C indexes."""
        shapes = sum(places.memory_bytes for places in self._geofences.values())
        return max(0, self.limit(self._places.size() + shapes) - shapes)

    def build_hnsw_graphs(self, until_ms: int) -> bool:
        """Inserts new vectors into the HNSW graphs until `until_ms`. Returns False if no work is left."""
        room = self._memory_limit()
        while self._places.maintain_graphs(room):
            if self._now_ms() >= until_ms:
                return True
        return False

    def hnsw_fields(self) -> dict[bytes, FieldGraph]:
        """Returns the HNSW fields by the labels of their saved graphs. An altered index keeps its labels."""
        return {
            to_bytes(f"{held.schema.name}\0{field.name}"): FieldGraph(held.index, number)
            for held in self._newest.values()
            for number, field in enumerate(held.schema.fields)
            if field.uses_hnsw
        }

    def graph_memory_available(self) -> int:
        """Returns the bytes available for loading another HNSW graph: half of the free memory."""
        return max(0, self._memory_limit() - self._places.size()) // 2

    def find(self, number: int) -> LoadedIndex | None:
        return self._by_number.get(number)

    def vectors_by_vshard(self) -> dict[int, int]:
        """Counts the vectors in each vShard, as one for each document and vector field."""
        found: dict[int, int] = {}
        for held in self._newest.values():
            if fields := sum(field.kind == "VECTOR" for field in held.schema.fields):
                for vshard, documents in held.index.documents_by_vshard().items():
                    found[vshard] = found.get(vshard, 0) + fields * documents
        return found

    def take_indexes_to_rebuild(self) -> list[int]:
        """The numbers of evicted indexes that may fit by now. Each is returned once."""
        found = [held for held in self._evicted if not held.rescanning and self._may_fit(held)]
        for held in found:
            held.rescanning = True
        return [held.schema.number for held in found]

    def _may_fit(self, held: LoadedIndex) -> bool:
        """Whether it has lost a quarter of the documents that did fit, or has more room, or is due for a retry."""
        if held.eviction is None or self._newest[held.schema.name] is not held:
            return False
        stats, room = held.index.stats(), self._memory_limit() - self._places.size()
        if stats.missed_writes and self._now_ms() > held.eviction.retry_at_ms:
            held.retry_ms *= 2
            return True
        if 4 * room > 5 * held.needed_bytes:
            held.needed_bytes = room  # other processes may take it meanwhile, and must not take turns with this one
            return True
        return bool(4 * stats.missed_deletions > held.eviction.documents)

    def mark_built(self, numbers: list[int]) -> None:
        for held in filter(None, map(self.find, numbers)):
            held.is_built = not held.rescanning

    def track_rescan(self, number: int, done: bool) -> None:
        """Records that the worker has begun to resend an index's rows or, with `done`, that it has finished."""
        if (held := self.find(number)) is None:
            return
        held.rescanning = not done
        if not done:
            self._empty(held, None)

    def answer(self, question: Question, until_ms: int, vshards: bytes) -> Any:
        """Answers a request for these vShards. Raises Refused."""
        held = self.find(question.index)
        if held is None:
            raise Refused(UNKNOWN)
        if vshards and not isinstance(question, GetIndexStats):  # changing them visits every document
            held.index.restrict_to_vshards(vshards)
        stats = held.index.stats()
        match question:
            case GetIndexStats():
                bits, counts = int.from_bytes(vshards, "little"), held.index.documents_by_vshard() if vshards else {}
                documents = sum(count for vshard, count in counts.items() if bits >> vshard & 1)
                sizes = documents, stats.terms, held.memory_bytes, stats.refused
                return IndexStats(*sizes, bool(stats.full), stats.held, stats.drawn)
            case _ if held.lacks:
                raise Refused(held.lacks)
            case _ if held.rescanning:
                raise Refused("TRYAGAIN the index is being rebuilt: try again in a moment")
            case _ if stats.full:
                raise Refused(
                    "OVERLOAD the index ran out of memory: raise [index] memory_bytes_max, "
                    "delete documents, or drop an index"
                )
            case CountTerms(_, patterns):
                terms = [self._term_frequencies(held, pattern, until_ms) for pattern in patterns]
                return TermStats(int(stats.documents), int(stats.words), terms, self._now_ms() < held.grows_until_ms)
            case FindHits():
                return self._find_top_hits(held, question, until_ms)
            case Aggregate():
                return self._columns_of_matches(held, question, until_ms)

    def _term_frequencies(self, held: LoadedIndex, pattern: Pattern, until_ms: int) -> dict[bytes, int]:
        if self._now_ms() > until_ms:  # each pattern may scan all terms
            raise Refused(LATE)
        index, terms = held.index, [pattern.text]
        if pattern.how == STEM:
            terms = held.stems.words_with_stem(index, pattern.text)
        elif pattern.how != AS_IT_IS:
            terms = index.expand_pattern(pattern.how, pattern.text, pattern.head, pattern.most)
        return {term: index.document_frequency(term) for term in terms}

    def _run_query(self, held: LoadedIndex, question: FindHits | Aggregate, until_ms: int) -> SearchHits:
        conditions = held.resolve_shape_conditions(question.conditions)
        reach, processes = (question.reach, question.divided_among) if isinstance(question, FindHits) else (0, 1)
        reach, exact_max = divided_reach(reach, processes), exact_search_limit(processes)
        try:
            return held.index.hits(
                conditions, question.wanted, lambda: self._now_ms() < until_ms, reach, question.scorer, exact_max
            )
        except OutOfTime:
            raise Refused(LATE) from None

    def _columns_of_matches(self, held: LoadedIndex, question: Aggregate, until_ms: int) -> MatchedColumns:
        if any(map(held.index.had_arrays, question.fields)):
            raise Refused(NOT_HELD)
        hits, fields = self._run_query(held, question, until_ms), held.schema.fields
        columns = [
            hits.numeric_field_values(at) if fields[at].kind == "NUMERIC" else hits.texts(at) for at in question.fields
        ]
        scores = hits.scores() if question.wanted.by == lib.ND_BY_SCORE else b""
        fingerprints = hits.fingerprints() if question.fingerprints else b""
        return MatchedColumns(hits.total, columns, hits.keys() if question.keys else b"", scores, fingerprints)

    def _find_top_hits(self, held: LoadedIndex, question: FindHits, until_ms: int) -> TopHits:
        index, hits = held.index, self._run_query(held, question, until_ms)
        wanted, rows = question.wanted, list[Hit]()
        for (document, score, number), fingerprint in zip(hits.to_list(), array("d", hits.fingerprints()), strict=True):
            order = index.text(document, wanted.field) if wanted.by == lib.ND_BY_TEXT else nan_to_none(number)
            beside = stored_field_value(index, document, question.beside) if question.beside >= 0 else None
            rows.append(Hit(index.key(document), score, order, beside, fingerprint))
        return TopHits(hits.total, rows)


def _take_new_terms(indexes: dict[int, LoadedIndex], slots: native.IndexSlots, now_ms: int) -> None:
    for place in slots.with_new_terms():
        indexes[place].stems.add_new_words(indexes[place].index)
        indexes[place].grows_until_ms = now_ms + GROWING_MS


def stored_field_value(index: SearchIndex, document: int, field: int) -> Value:
    """The value of a field that the index keeps."""
    found = index.text(document, field)
    return nan_to_none(index.numeric_field_value(document, field)) if found is None else found


def nan_to_none(number: float) -> float | None:
    """Converts NaN to None."""
    return None if math.isnan(number) else number
