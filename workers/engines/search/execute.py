"""Executes FT.SEARCH: queries all index processes, merges their results, and reads the best documents.

Invariant: the reply is complete, or an error. Each row matches the query, and is in order, with the values that it
shows (recheck.py).
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from msgspec import structs

from nodedb_node._native import lib
from nodedb_node.native.index import TAG_MARK, ResultOptions, normalize_term
from workers.engines.search import scorers
from workers.engines.search.dialects import ALL_VALUES
from workers.engines.search.highlight import non_negated_nodes, word_matcher
from workers.engines.search.lexicon import Synonyms
from workers.engines.search.page import FieldsToRead, Page, ReplyOptions, Row, format_number
from workers.engines.search.plan import QueryPlan, merge_term_stats, query_vector, segment_chinese, with_synonyms
from workers.engines.search.query import KnnClause, Node, QueryError, has_words
from workers.engines.search.recheck import CHANGED, ChangedDocuments, Fingerprints, QueryContext
from workers.engines.search.request import Request, field_path
from workers.engines.search.schema import REACH, Schema, to_bytes, to_str
from workers.engines.search.wire import (
    HITS_MAX,
    TERMS_MAX,
    CountTerms,
    FindHits,
    Hit,
    Pattern,
    TermStats,
    TopHits,
    Value,
)

Distances = dict[str, dict[bytes, float]]  # vector distances by their name in the reply, then by document key
TOO_MANY = f"ERR more than {HITS_MAX} documents match, which is too many for this query: narrow it"
ALL_FIELDS = FieldsToRead(None, [])
REFILLS = 3  # how often a search is repeated because rows of a full page have ceased to match


async def collect_term_stats(others: QueryContext, schema: Schema, plan: QueryPlan) -> TermStats:
    """Collects the statistics of the query's terms from all processes, if the plan needs them."""
    if not plan.patterns:
        return TermStats()
    return merge_term_stats(await others.query_all(CountTerms(schema.number, plan.patterns), TermStats))


async def nearest_neighbours(
    others: QueryContext, schema: Schema, tree: Node, nearest: KnnClause, verbatim: bool = False, language: str = ""
) -> dict[bytes, float]:
    """Runs a vector search in all processes, and returns the nearest documents' distances by key."""
    plan = QueryPlan(schema, tree, scored=False, verbatim=verbatim, language=language)
    totals = await collect_term_stats(others, schema, plan)
    wanted = build_hit_selection(schema, Request("", count=HITS_MAX), nearest, totals, others.now_ms())
    question = FindHits(schema.number, plan.conditions(totals), wanted)
    parts = await others.query_all(with_search_effort(question, schema, nearest), TopHits)
    if not nearest.count and sum(part.total for part in parts) > HITS_MAX:
        raise QueryError(TOO_MANY)
    hits = merge_hits(parts, wanted, caseless=False)
    others.fingerprints.note(hits)
    return {hit.key: hit.order for hit in hits if isinstance(hit.order, float)}


async def distinct_tags(others: QueryContext, schema: Schema, name: str) -> list[bytes]:
    """Returns the distinct values of a TAG field."""
    head = bytes([TAG_MARK, field_number(schema, name, "TAG") + 1])
    pattern = Pattern(lib.ND_EXPAND_PREFIX, head, len(head))
    found = merge_term_stats(await others.query_all(CountTerms(schema.number, [pattern]), TermStats)).terms[0]
    if len(found) > TERMS_MAX:
        raise QueryError(f"ERR the field has more than {TERMS_MAX} tags: list them with FT.AGGREGATE and GROUPBY")
    return [tag[2:] for tag, count in found.items() if count and tag[2:]]


def build_hit_selection(
    schema: Schema, request: Request, nearest: KnnClause | None, totals: TermStats, now_ms: int
) -> ResultOptions:
    """Returns the sort order of the hits, and how many each process must return."""
    count = request.offset + request.count
    if nearest is not None:
        number = field_number(schema, nearest.field, "VECTOR")
        vector = query_vector(schema.fields[number], nearest.vector)
        return ResultOptions(lib.ND_BY_DISTANCE, number, False, nearest.count or count, vector, now_ms=now_ms)
    if not request.sortby:
        return ResultOptions(hits_max=count, average=totals.average_length, now_ms=now_ms)
    number = sortable_field_number(schema, request.sortby)
    by = lib.ND_BY_NUMBER if schema.fields[number].kind in ("NUMERIC", "GEO") else lib.ND_BY_TEXT
    return ResultOptions(by, number, request.down, count, b"", totals.average_length, now_ms)


def with_search_effort(question: FindHits, schema: Schema, nearest: KnnClause | None) -> FindHits:
    """Sets the number of candidates for an HNSW search, unless the search is exact."""
    if nearest is None or nearest.exact or not nearest.count:
        return question
    field = schema.fields[schema.field_number(nearest.field)]
    if not field.uses_hnsw:
        return question
    is_explicit = nearest.reach or field.reach != REACH or "EF_RUNTIME" in field.tuning
    return structs.replace(question, reach=nearest.reach or field.reach, may_divide=not is_explicit)


def sortable_field_number(schema: Schema, name: str) -> int:
    """The number of a field whose values the index can sort by."""
    number = field_number(schema, name)
    field = schema.fields[number]
    if field.kind in ("NUMERIC", "TAG") or (field.kind in ("TEXT", "GEO") and field.sortable):
        return number
    raise QueryError(f"Property `{name}` not loaded nor in schema as SORTABLE")


def field_number(schema: Schema, name: str, kind: str = "") -> int:
    try:
        number = schema.field_number(name)
    except KeyError:
        raise QueryError(f"Unknown field `{name}`") from None
    if kind and schema.fields[number].kind != kind:
        raise QueryError(f"Field `{name}` is {schema.fields[number].kind}, but this query needs {kind}")
    return number


def merge_hits(parts: Sequence[TopHits], wanted: ResultOptions, caseless: bool) -> list[Hit]:
    """Merges the processes' sorted hits, and returns the top ones."""
    if len(parts) == 1:
        return parts[0].hits[: wanted.hits_max]

    def order(hit: Hit) -> tuple[bool, Any, bytes]:
        if wanted.by == lib.ND_BY_SCORE:
            return False, -hit.score, hit.key
        return hit_sort_key(hit_sort_value(hit.order, caseless), wanted.down, hit.key)

    return list(heapq.merge(*(part.hits for part in parts), key=order))[: wanted.hits_max]


def hit_sort_value(value: Value, caseless: bool) -> Value:
    return normalize_term(to_str(value)) if caseless and isinstance(value, bytes) else value


def hit_sort_key(value: Value, down: bool, key: bytes) -> tuple[bool, Any, bytes]:
    """Returns a sort key. Documents without a value come last, and the document's key breaks ties."""
    if value is None:
        return True, 0, key
    if isinstance(value, bytes):
        return False, DescendingBytes(value) if down else value, key
    return False, -value if down else value, key


class DescendingBytes:
    """Wraps bytes so that they sort in descending order."""

    __slots__ = ("text",)

    def __init__(self, text: bytes) -> None:
        self.text = text

    def __lt__(self, other: DescendingBytes) -> bool:
        return other.text < self.text

    def __eq__(self, other: object) -> bool:
        return isinstance(other, DescendingBytes) and other.text == self.text


class SearchExecution:
    """The execution of one FT.SEARCH."""

    def __init__(self, others: QueryContext, schema: Schema, request: Request, synonyms: Synonyms) -> None:
        self._others, self._schema, self._request = others, schema, request
        self._synonyms, self._top_score = synonyms, 0.0
        tree, knn = request.parse_query(schema)
        tree = with_synonyms(tree, synonyms, schema) if synonyms and request.uses_synonyms else tree
        self._tree = tree if request.keys is None else restrict_to_keys([*map(to_bytes, request.keys)], tree)
        ranges = [*ranges_yielding_distance(tree)] if request.parameters else []  # a vector is always a parameter
        self._nearest = knn or (required_vector_range(tree) if ranges else None)
        self._main = self._nearest.name if self._nearest else ""  # the name of the distance that orders the hits
        self._ranges = {name: node for name, node in ranges if name != self._main}
        by = next((field for field in schema.fields if field.name == request.sortby), None) if request.sortby else None
        self._caseless = by is not None and by.caseless
        unkept = by is not None and by.kind == "TEXT" and not by.sortable
        self._late = unkept or request.sortby in self._ranges  # the index does not have the values to sort by

    async def run(self) -> Page:
        """Runs the search. The page's document fields stay unread."""
        request, distances = self._request, Distances()
        total, hits = await self._find_hits()
        if self._nearest and not request.nocontent:
            distances[self._main] = {hit.key: hit.order for hit in hits if isinstance(hit.order, float)}
        hits = (await self._sort_hits(hits) if self._needs_sorting else hits)[
            request.offset : request.offset + request.count
        ]
        if request.scores and self._nearest:
            hits = await self._add_text_scores(hits)
        shown = ReplyOptions(
            request.scores, request.payloads, request.sortkeys, not request.nocontent, bool(request.sortby)
        )
        if request.nocontent:
            page = Page(total, [Row(hit.key, hit.score, hit.order, []) for hit in hits], shown)
        else:
            for name in self._ranges:
                distances[name] = await self._vector_range_distances(name, hits)
            rows, stored = build_rows(self._schema, request, distances, hits, self._others.fingerprints)
            page = Page(total, rows, shown, stored if rows and stored.names != [] else None, self._top_score)
        for row in page.rows if request.sortby and self._caseless else ():
            row.order = hit_sort_value(row.order, caseless=True)
        return page

    async def complete(self, page: Page) -> Page:
        """Returns a page of `run` with the fields of its documents."""
        request = self._request
        await self._read_documents(page)
        for _ in range(REFILLS):
            if len(page.rows) >= min(request.count, page.total - request.offset):
                break
            self._others.fingerprints.clear()
            await self._read_documents(page := await self.run())
        if request.highlight or request.summary:
            highlight_rows(page.rows, self._schema, request, self._tree)
        return page

    async def _read_documents(self, page: Page) -> None:
        if page.unread is None:
            return
        keys = page.keys
        (documents,), changed = await self._others.fetch_documents(keys, page.fingerprints, page.unread.names)
        if changed:
            rows = [row for row in page.rows if row.key not in changed] + await self._recheck(changed, page.top_score)
            page.total -= len(keys) - len(rows)
            page.rows, by_key = sorted(rows, key=self._row_sort_key), dict(zip(keys, documents, strict=True))
            documents = [by_key[row.key] for row in page.rows]
        page.add_documents(documents)

    async def _recheck(self, records: dict[bytes, bytes], top_score: float) -> list[Row]:
        """Returns the rows of those changed documents that still match."""
        fields = [structs.replace(field, sortable=True) for field in self._schema.fields]  # so sorting reads nothing
        schema, request = structs.replace(self._schema, fields=fields), replace(self._request, offset=0)
        again = SearchExecution(ChangedDocuments(self._others, schema, records), schema, request, self._synonyms)
        again._top_score = top_score
        return (await again.run()).rows

    def _row_sort_key(self, row: Row) -> tuple[bool, Any, bytes]:
        if self._request.sortby:
            return hit_sort_key(row.order, self._request.down, row.key)
        return hit_sort_key(row.order if self._nearest else -row.score, False, row.key)

    async def _query_indexes(
        self, tree: Node, request: Request, nearest: KnnClause | None, beside: int
    ) -> tuple[int, list[Hit]]:
        """Queries all index processes. Returns the number of matches, and the top hits in the index's order."""
        schema, others = self._schema, self._others
        scored = nearest is None and request.scorer in scorers.BY_WORDS and (not request.sortby or request.scores)
        options = not request.uses_stemming, request.language, request.scorer, request.stopwords
        plan = QueryPlan(schema, tree, request.infields, scored, *options)
        totals = await collect_term_stats(others, schema, plan)
        wanted = build_hit_selection(schema, request, nearest, totals, others.now_ms())
        how = scorers.BY_WORDS.get(request.scorer, 0)
        question = FindHits(schema.number, plan.conditions(totals), wanted, beside, scorer=how)
        parts = await others.query_all(with_search_effort(question, schema, nearest), TopHits)
        hits = merge_hits(parts, wanted, self._caseless and wanted.by == lib.ND_BY_TEXT)
        others.fingerprints.note(hits)
        if request.scorer != scorers.USUAL:
            self._top_score = max([self._top_score, *(hit.score for hit in hits)])
            scale = scorers.score_scaler(request.scorer, self._top_score)
            hits = [structs.replace(hit, score=scale(hit.score)) for hit in hits]
        return sum(part.total for part in parts), hits

    @property
    def _needs_sorting(self) -> bool:
        """Whether SORTBY asks for another order than the index gives."""
        request = self._request
        by_distance = self._nearest is not None
        return self._late or (by_distance and bool(request.sortby) and (request.sortby != self._main or request.down))

    async def _find_hits(self) -> tuple[int, list[Hit]]:
        request, nearest, beside = self._request, self._nearest, -1
        if nearest and not self._late and request.sortby not in ("", self._main):
            beside = sortable_field_number(self._schema, request.sortby)
        if self._needs_sorting:  # any of the matches may come first
            request = replace(request, sortby="", offset=0, count=HITS_MAX)
        total, hits = await self._query_indexes(self._tree, request, nearest, beside)
        if nearest and nearest.count:
            return len(hits), hits
        if self._needs_sorting and total > HITS_MAX:
            raise QueryError(TOO_MANY)
        return total, hits

    async def _sort_hits(self, hits: list[Hit]) -> list[Hit]:
        """The hits in the order of SORTBY, each with its value as `order`."""
        name, values = self._request.sortby, list[Value]()
        if name in self._ranges:
            distances = await self._vector_range_distances(name, hits)
            values += [distances.get(hit.key) for hit in hits]
        elif self._late:
            (documents,), changed = await self._others.fetch_documents(
                [hit.key for hit in hits], [hit.fingerprint for hit in hits], [to_bytes(field_path(self._schema, name))]
            )
            self._others.fingerprints.update(dict.fromkeys(changed, CHANGED))
            values += [document[0] if document else None for document in documents]
        else:
            values += [hit.order if name == self._main else hit.beside for hit in hits]
        hits = [structs.replace(hit, order=value) for hit, value in zip(hits, values, strict=True)]
        return sorted(
            hits, key=lambda hit: hit_sort_key(hit_sort_value(hit.order, self._caseless), self._request.down, hit.key)
        )

    async def _vector_range_distances(self, name: str, hits: list[Hit]) -> dict[bytes, float]:
        """Returns the distances of the hits that lie within the VECTOR_RANGE whose distance is called `name`."""
        node = self._ranges[name]
        return await nearest_neighbours(
            self._others, self._schema, restrict_to_keys([hit.key for hit in hits], node), range_search(node)
        )

    async def _add_text_scores(self, hits: list[Hit]) -> list[Hit]:
        """Returns the hits of a vector query with their full-text scores added."""
        if not any(map(has_words, non_negated_nodes(self._tree))) or self._request.scorer not in scorers.BY_WORDS:
            return hits
        request = replace(self._request, sortby="", offset=0, count=len(hits))
        _, found = await self._query_indexes(restrict_to_keys([hit.key for hit in hits], self._tree), request, None, -1)
        scores = {hit.key: hit.score for hit in found}
        return [structs.replace(hit, score=scores.get(hit.key, 0.0)) for hit in hits]


def restrict_to_keys(keys: Sequence[bytes], tree: Node) -> Node:
    """The query restricted to these documents."""
    return Node("and", children=(Node("keys", tuple(map(to_str, keys))), tree))


def highlight_rows(rows: list[Row], schema: Schema, request: Request, tree: Node) -> None:
    """Applies SUMMARIZE and HIGHLIGHT to the rows' texts."""
    meant = word_matcher(schema, segment_chinese(tree, schema), not request.uses_stemming, request.language)
    texts, names = schema.text_field_bits(), {label: name for name, label in request.returned or ()}
    for row in rows:
        for at in range(0, len(row.fields), 2):
            label = to_str(row.fields[at])
            for change in (request.summary, request.highlight):
                if change and any(
                    name in (texts if change.fields is None else change.fields) for name in (label, names.get(label))
                ):
                    row.fields[at + 1] = change.apply(row.fields[at + 1], meant, schema.tokenizer_flags)


def build_rows(
    schema: Schema, request: Request, distances: Distances, hits: list[Hit], fingerprints: Fingerprints
) -> tuple[list[Row], FieldsToRead]:
    """Builds the result rows with their vector distances. Also returns which fields to read from the documents."""
    returned, rows = request.returned, [Row(hit.key, hit.score, hit.order, [], fingerprints[hit.key]) for hit in hits]
    for name, label in [(name, name) for name in distances] if returned is None else returned:
        by_key, shown = distances.get(name, {}), to_bytes(label)
        for row in rows if by_key else ():
            if (distance := by_key.get(row.key)) is not None:
                row.fields += (shown, format_number(distance))
    if returned is not None:
        stored = [(name, label) for name, label in returned if name not in distances]
        paths = [ALL_VALUES * request.returns_arrays + to_bytes(field_path(schema, name)) for name, _ in stored]
        return rows, FieldsToRead(paths, [to_bytes(label) for _, label in stored])
    for row in rows if schema.is_json and request.sortby and not distances else ():  # the reply includes the sort value
        if row.order is not None:
            row.fields += (
                to_bytes(request.sortby),
                row.order if isinstance(row.order, bytes) else format_number(row.order),
            )
    return rows, FieldsToRead([ALL_VALUES + b"$"], [b"$"]) if request.returns_arrays else ALL_FIELDS


def ranges_yielding_distance(tree: Node) -> Iterator[tuple[str, Node]]:
    """Each VECTOR_RANGE that yields its distance, with the name of the distance."""
    for node in non_negated_nodes(tree):
        if node.op == "near" and (name := node.attributes.get("$yield_distance_as")):
            yield name, node


def range_search(node: Node) -> KnnClause:
    """Returns the search for all documents within a VECTOR_RANGE, nearest first."""
    return KnnClause(0, node.fields[0], node.vector, node.attributes.get("$yield_distance_as", ""))


def required_vector_range(node: Node) -> KnnClause | None:
    """Returns the search for the first VECTOR_RANGE that yields its distance and that all matches must satisfy, if
    any."""
    if node.op == "near" and "$yield_distance_as" in node.attributes:
        return range_search(node)
    found = (required_vector_range(child) for child in node.children if node.op == "and")
    return next((nearest for nearest in found if nearest), None)
