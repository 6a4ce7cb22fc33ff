"""Executes FT.AGGREGATE. Pure: other processes, documents and threads are reached through `AggregationContext`.

Each index process reads the columns of its matches and runs the first steps on them (see steps.py). The process
that has the command runs the other steps on their results. Fields that the index does not hold are read from the
documents as late as possible. Invariant: the rows are those of all processes, or there is an error.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from itertools import takewhile
from typing import NamedTuple, Protocol

import numpy as np

from nodedb_node._native import lib
from nodedb_node.native.index import ResultOptions
from workers import resp
from workers.engines.search import scorers, steps
from workers.engines.search.aggregation import SCORE, Aggregation, ColumnSources, Parser
from workers.engines.search.evaluation import Check
from workers.engines.search.execute import (
    collect_term_stats,
    nearest_neighbours,
    range_search,
    ranges_yielding_distance,
    required_vector_range,
    restrict_to_keys,
)
from workers.engines.search.expression import Value, to_number, to_text
from workers.engines.search.indexes import MatchedColumns
from workers.engines.search.lexicon import Synonyms
from workers.engines.search.page import Document
from workers.engines.search.plan import QueryPlan, with_synonyms
from workers.engines.search.query import Node, parse
from workers.engines.search.recheck import CHANGED, ChangedDocuments, QueryContext
from workers.engines.search.reducers import SELECTING
from workers.engines.search.request import field_path
from workers.engines.search.schema import Schema, SchemaError, to_bytes, to_str
from workers.engines.search.steps import INTERNAL, Apply, Group, Limit, Step
from workers.engines.search.table import Column, Table, column_from_index, column_from_values, concat_tables, from_wire
from workers.engines.search.wire import NOT_HELD, ROWS_MAX, Aggregate

KEY = INTERNAL + "key"  # the column of the documents' keys
FINGERPRINT = INTERNAL + "fingerprint"
JSON_NUMBER_CHARS_MAX = 24
Row = dict[str, Value]
Computed = Mapping[bytes, Row]  # computed values, such as distances, by document key


class PartialResult(NamedTuple):
    """One process's partial result: its number of matches, and its rows after the local steps."""

    total: int
    table: Table


class Matches(NamedTuple):
    """The documents to aggregate."""

    tree: Node
    beside: Computed  # it also sets the order of the rows


Rematch = Callable[[ChangedDocuments], Awaitable[Matches]]  # returns a query for these, and the values of all documents


class AggregationContext(QueryContext, Protocol):
    """An aggregation's access to the index processes, the documents and the thread pool."""

    async def gather_partials(self, schema: Schema, question: Aggregate) -> list[PartialResult]:
        """Returns the partial results of all index processes."""

    async def offload[T](self, rows: int, work: Callable[[Check], T]) -> T:
        """Runs `work`, in a thread if `rows` is large, so that other queries are not delayed."""


# ---- in each process ----


def partial_aggregation(schema: Schema, question: Aggregate, matches: MatchedColumns, check: Check) -> PartialResult:
    """Runs the local steps on one process's matches."""
    columns = [*map(column_from_index, matches.columns)]
    keys, scores = column_from_index(matches.keys), column_from_index(matches.scores)
    wanted = Parser([b"*", *question.argv]).found
    layout = ColumnSources(schema, wanted, question.json_texts)
    named = dict(zip(layout.held, columns, strict=True))
    named |= dict.fromkeys((KEY, *layout.keys), keys) if question.keys else {}
    named |= {SCORE: scores} if wanted.scores else {}
    if question.fingerprints:
        named[FINGERPRINT] = column_from_index(matches.fingerprints)
    own, _ = steps.split_shard_and_merge_steps(layout.steps, question.steps)
    return PartialResult(matches.total, steps.run_steps(own, Table(min(matches.total, ROWS_MAX), named), check))


# ---- in the coordinating process ----


async def aggregate(others: AggregationContext, schema: Schema, wanted: Aggregation, synonyms: Synonyms) -> list[Row]:
    """Runs the aggregation, and returns the rows of its last step."""
    tree, nearest = parse(wanted.query, wanted.parameters, schema.tokenizer_flags)
    tree = tree if wanted.verbatim else with_synonyms(tree, synonyms, schema)
    ranges, options = dict(ranges_yielding_distance(tree)), (wanted.verbatim, wanted.language)
    beside = dict[bytes, Row]()
    if nearest := nearest or required_vector_range(tree):
        ranges.pop(nearest.name, None)

    async def match(source: QueryContext) -> Matches:
        found = tree
        if nearest:
            distances = await nearest_neighbours(source, schema, tree, nearest, *options)
            beside.update({key: {nearest.name: distance} for key, distance in distances.items()})
            found = restrict_to_keys([*distances], tree)
        for name, node in ranges.items():
            inside = Node("and", children=(found, node))
            distances = await nearest_neighbours(source, schema, inside, range_search(node), *options)
            for key, distance in distances.items():
                beside.setdefault(key, {})[name] = distance
        return Matches(found, beside)

    async def rematch(changed: ChangedDocuments) -> Matches:
        for key in changed.keys:
            beside.pop(key, None)
        found, _ = await match(changed)
        order = sorted(beside, key=lambda key: to_number(beside[key][nearest.name]) or 0.0) if nearest else beside
        return Matches(found, {key: beside[key] for key in order})

    return await aggregate_matches(others, schema, wanted, await match(others), rematch)


async def aggregate_matches(
    others: AggregationContext, schema: Schema, wanted: Aggregation, matches: Matches, rematch: Rematch
) -> list[Row]:
    """Runs the steps on the matching documents."""
    try:
        return await AggregateExecution(others, schema, wanted, matches, rematch, json_texts=True).run()
    except resp.ReplyError as error:
        if str(error) != NOT_HELD:
            raise
    return await AggregateExecution(others, schema, wanted, matches, rematch, json_texts=False).run()


class AggregateExecution:
    """One run of an aggregation's steps."""

    def __init__(
        self,
        others: AggregationContext,
        schema: Schema,
        wanted: Aggregation,
        matches: Matches,
        rematch: Rematch,
        json_texts: bool,
    ) -> None:
        self._others, self._schema, self._wanted = others, schema, wanted
        self._matches, self._rematch, self._top_score = matches, rematch, 0.0
        self._layout = layout = ColumnSources(schema, wanted, json_texts)
        self._made = [*{name: None for values in matches.beside.values() for name in values}]
        self._fetched = {label: name for label, name in layout.fetched.items() if label not in self._made}
        self._applied = {step.name for step in layout.steps if isinstance(step, Apply)}

    async def run(self) -> list[Row]:
        others, wanted, layout, fetched = self._others, self._wanted, self._layout, self._fetched
        early = _count_index_only_steps(layout.steps, fetched)
        is_grouped = any(isinstance(step, Group) for step in layout.steps)
        reads_documents = early < len(layout.steps) or (not is_grouped and bool(fetched or wanted.everything))
        table, whole = await self._run_early_steps(early, reads_documents), None
        if reads_documents and fetched:
            table, _ = await self._read_documents(table, layout.steps[:early], fetched, everything=False)
            table = await others.offload(table.size, partial(steps.run_steps, layout.steps[early:], table))
        if wanted.everything and not is_grouped:
            table, whole = await self._read_documents(table, layout.steps, fetched, everything=True)
        optional = set() if is_grouped else {*layout.optional, *self._made} - self._applied
        exact = _full_precision_columns(layout.steps, {*layout.held, *fetched})
        shape = RowBuilder([] if is_grouped else [*layout.names], optional, exact)
        return await others.offload(table.size, partial(shape.rows, table, whole))

    async def _run_early_steps(self, early: int, reads_documents: bool) -> Table:
        """Finds the matches, and runs the first `early` steps, which need only the index."""
        others, (tree, beside) = self._others, self._matches
        pushed = 0 if beside or self._wanted.scores else early
        question = await self._build_request(others, tree, reads_documents or bool(beside), pushed)
        parts = await others.gather_partials(self._schema, question)
        if sum(part.total for part in parts) > ROWS_MAX:
            raise SchemaError(
                f"ERR more than {ROWS_MAX} documents match, which is too many to aggregate: narrow the query"
            )

        def combine(_: Check) -> Table:
            table = self._scale_scores(concat_tables([part.table for part in parts]))
            return _add_computed_columns(table, beside, self._made) if beside else table

        table = await others.offload(sum(part.table.size for part in parts), combine)
        if beside and question.fingerprints:  # the computed values come from earlier rounds
            seen = zip(_document_keys(table), _fingerprints(table), strict=True)
            if keys := [key for key, now in seen if others.fingerprints.get(key, now) != now]:
                _, changed = await others.fetch_documents(keys, [CHANGED] * len(keys), None)
                table = await self._recheck(table, changed)
        _, rest = steps.split_shard_and_merge_steps(self._layout.steps[:early], pushed)
        return await others.offload(table.size, partial(steps.run_steps, rest, table))

    async def _build_request(self, source: QueryContext, tree: Node, rechecks: bool, pushed: int) -> Aggregate:
        schema, wanted, layout = self._schema, self._wanted, self._layout
        by_words = wanted.scores and wanted.scorer in scorers.BY_WORDS
        plan = QueryPlan(schema, tree, (), by_words, wanted.verbatim, wanted.language, wanted.scorer)
        totals = await collect_term_stats(source, schema, plan)
        by = lib.ND_BY_SCORE if wanted.scores else lib.ND_BY_NOTHING
        limits = ResultOptions(by, hits_max=ROWS_MAX, average=totals.average_length, now_ms=source.now_ms())
        how, fields = scorers.BY_WORDS.get(wanted.scorer, 0), [*layout.held.values()]
        keys, conditions = rechecks or bool(layout.keys), plan.conditions(totals)
        return Aggregate(
            schema.number, conditions, limits, fields, how, keys, wanted.argv, pushed, layout.json_texts, rechecks
        )

    def _scale_scores(self, table: Table) -> Table:
        if not self._wanted.scores:
            return table
        scores = table.column(SCORE).numbers().tolist()
        self._top_score = max([self._top_score, *scores])
        scale = scorers.score_scaler(self._wanted.scorer, self._top_score)
        return table.with_columns({SCORE: column_from_values([*map(scale, scores)])})

    async def _read_documents(
        self, table: Table, done: Sequence[Step], names: Mapping[str, str], everything: bool
    ) -> tuple[Table, list[Document]]:
        """Adds the named fields to a table that has passed the steps `done`. With `everything`, it has them already,
        and each row's whole document is returned. If documents have changed, the rows pass those steps again."""
        others, schema, keys = self._others, self._schema, _document_keys(table)
        paths = [to_bytes(field_path(schema, name)) for name in names.values()]
        selections: list[list[bytes] | None] = [*[paths] * bool(paths), *[None] * everything]
        contents, changed = await others.fetch_documents(keys, _fingerprints(table), *selections)
        if not changed:
            return await _add_document_fields(
                others, schema, table, {} if everything else names, contents[0]
            ), contents[-1]
        if self._applied & {*self._layout.held, *self._layout.keys, SCORE}:  # the other rows' values are overwritten
            contents, changed = await others.fetch_documents(keys, [CHANGED] * len(keys), *selections)
        named, whole = (dict(zip(keys, contents[at], strict=True)) for at in (0, -1))
        table = await self._recheck(table, changed)
        table = await _add_document_fields(others, schema, table, names, [named[key] for key in _document_keys(table)])
        again = [step for step in done if not isinstance(step, Limit)]
        table = await others.offload(table.size, partial(steps.run_steps, again, table))
        return table, [whole[key] for key in _document_keys(table)]

    async def _recheck(self, table: Table, records: dict[bytes, bytes]) -> Table:
        """Replaces the rows of changed documents. The result has the columns that the first step gets."""
        changed = ChangedDocuments(self._others, self._schema, records)
        tree, beside = await self._rematch(changed)
        question = await self._build_request(changed, tree, rechecks=True, pushed=0)
        (matches,) = await changed.query_all(question, MatchedColumns)

        def merge(check: Check) -> Table:
            current = self._scale_scores(partial_aggregation(self._schema, question, matches, check).table)
            kept = table.take(np.flatnonzero([key not in records for key in _document_keys(table)]))
            return _add_computed_columns(concat_tables([current, kept]), beside, self._made)

        return await self._others.offload(table.size, merge)


def _count_index_only_steps(all_steps: Sequence[Step], fetched: Mapping[str, str]) -> int:
    """How many steps can run before the fields that only the documents have are read."""

    def is_early(step: Step) -> bool:
        return fetched.keys().isdisjoint([*step.reads, step.name] if isinstance(step, Apply) else step.reads)

    early = [*takewhile(is_early, all_steps)]
    return len(all_steps if any(isinstance(step, Group) for step in early) else early)


def _document_keys(table: Table) -> list[bytes]:
    return [to_bytes(to_text(key)) for key in table.column(KEY).tolist()]


def _fingerprints(table: Table) -> list[float]:
    return [*table.column(FINGERPRINT).numbers().tolist()]


def _add_computed_columns(table: Table, beside: Computed, names: list[str]) -> Table:
    place = {key: at for at, key in enumerate(beside)}
    table = table.take(np.argsort([place.get(key, len(place)) for key in _document_keys(table)], kind="stable"))
    rows = [beside.get(key, {}) for key in _document_keys(table)]
    return table.with_columns({name: column_from_values([row.get(name) for row in rows]) for name in names})


async def _add_document_fields(
    others: AggregationContext, schema: Schema, table: Table, names: Mapping[str, str], documents: list[Document]
) -> Table:
    """Adds the fields that the index does not store. Drops the rows of deleted documents."""
    if not names:
        return table
    texts = {name for of in schema.fields if of.kind != "NUMERIC" for name in (of.name, of.path)}

    def extend(check: Check) -> Table:
        columns, found = dict[str, Column](), [document for document in documents if document is not None]
        for at, (label, name) in enumerate(names.items()):
            check()
            values = [from_wire(document[at]) for document in found]
            is_numeric = schema.is_json and name not in texts and all(map(_is_json_number, values))
            columns[label] = column_from_values([*map(to_number, values)] if is_numeric else values)
        return table.take(np.flatnonzero([document is not None for document in documents])).with_columns(columns)

    return await others.offload(table.size, extend)


def _is_json_number(value: Value) -> bool:
    """Whether a value is missing, or is the text of a JSON number that a double holds exactly."""
    if not isinstance(value, str):
        return True
    found = to_number(value) if len(value) <= JSON_NUMBER_CHARS_MAX and value[-1:].isdigit() else None
    return found is not None and value.replace("e+", "e") in (
        repr(found).replace("e+", "e").replace("e-0", "e-"),
        to_text(found),
    )


def _full_precision_columns(all_steps: Sequence[Step], names: set[str]) -> set[str]:
    """Returns the columns that still hold stored values or group keys after the steps. `names` are the stored
    columns."""
    for step in all_steps:
        if isinstance(step, Apply):
            is_copy = step.expression.kind == "field" and step.expression.name in names
            names = names | {step.name} if is_copy else names - {step.name}
        elif isinstance(step, Group):
            names = {*step.keys, *(one.label for one in step.reducers if one.kind in SELECTING and one.field in names)}
    return names


class RowBuilder(NamedTuple):
    """How a table becomes the rows of a reply."""

    first: list[str]  # the columns that come first
    optional: set[str]  # columns that a row lacks if it has no value in them
    exact: set[str]  # columns whose numbers keep all their digits

    def rows(self, table: Table, whole: list[list[bytes | None] | None] | None, check: Check) -> list[Row]:
        """Converts the table to reply rows. For LOAD *, `whole` has all fields and values of each row's document."""
        rows: list[Row] = [{} for _ in range(table.size)]
        first = table.select_columns(self.first)
        self._copy_columns(rows, first, check)
        for row, pairs in zip(rows, whole or (), strict=False):
            words = [to_str(word or b"") for word in pairs or ()]
            row |= {name: value for name, value in zip(words[::2], words[1::2], strict=True) if name not in row}
        self._copy_columns(
            rows,
            table.select_columns(name for name in table.columns if name not in (KEY, FINGERPRINT, *first.columns)),
            check,
        )
        return rows if whole is None else [row for row, pairs in zip(rows, whole, strict=True) if pairs is not None]

    def _copy_columns(self, rows: list[Row], table: Table, check: Check) -> None:
        for name, column in table.columns.items():
            check()
            values, is_optional = column.tolist(), name in self.optional
            for row, value in zip(
                rows, map(_with_full_precision, values) if name in self.exact else values, strict=True
            ):
                if value is not None or not is_optional:
                    row[name] = value


def _with_full_precision(value: Value) -> Value:
    if isinstance(value, float):
        return short if float(short := to_text(value)) == value else repr(value)
    return [*map(_with_full_precision, value)] if isinstance(value, list) else value


def encode_value(value: Value, version: int) -> bytes:
    if isinstance(value, list):
        return resp.array([encode_value(item, version) for item in value])
    return resp.encode(None if value is None else to_bytes(to_text(value)), version)


def encode_reply(rows: list[Row], version: int) -> bytes:
    """Encodes the rows as a RESP2 or RESP3 reply."""
    parts = []
    for row in rows:
        found = {name: value for name, value in row.items() if value is not None or version == 2}
        pairs = b"".join(resp.bulk(to_bytes(name)) + encode_value(value, version) for name, value in found.items())
        parts.append(resp.encode_map_header(len(found), version) + pairs)
    if version == 2:
        return resp.array([b":%d\r\n" % len(parts), *parts])
    results = b"".join(
        resp.encode_map_header(2, 3) + resp.bulk(b"extra_attributes") + part + resp.bulk(b"values") + b"*0\r\n"
        for part in parts
    )
    head = resp.encode_map_header(5, 3) + resp.bulk(b"attributes") + b"*0\r\n" + resp.bulk(b"total_results")
    body = b":%d\r\n" % len(parts) + resp.bulk(b"results") + resp.encode_array_header(len(parts)) + results
    return head + body + resp.bulk(b"format") + resp.bulk(b"STRING") + resp.bulk(b"warning") + b"*0\r\n"
