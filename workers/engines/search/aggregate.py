"""Executes FT.AGGREGATE. Pure: other processes, documents and threads are reached through `AggregationContext`.

Each index process reads the columns of its matches and runs the first steps on them (see steps.py). The process
that has the command runs the other steps on their results. Fields that the index does not hold are read from the
documents as late as possible. Invariant: the rows are those of all processes, or there is an error.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import takewhile
from typing import NamedTuple, Protocol, TypeVar

import numpy as np

from nodedb_node._native import lib
from nodedb_node.native.index import ResultOptions
from workers import resp
from workers.engines.search import scorers, steps
from workers.engines.search.aggregation import SCORE, Aggregation, ColumnSources, Parser
from workers.engines.search.evaluation import Check
from workers.engines.search.execute import (
    QueryContext,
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
from workers.engines.search.plan import QueryPlan, with_synonyms
from workers.engines.search.query import Node, parse
from workers.engines.search.reducers import SELECTING
from workers.engines.search.request import field_path
from workers.engines.search.schema import Schema, SchemaError, to_bytes, to_str
from workers.engines.search.steps import INTERNAL, Apply, Group, Step
from workers.engines.search.table import Column, Table, column_from_index, column_from_values, concat_tables, from_wire
from workers.engines.search.wire import NOT_HELD, ROWS_MAX, Aggregate, MatchList

KEY = INTERNAL + "key"  # the column of the documents' keys
JSON_NUMBER_CHARS_MAX = 24
Row = dict[str, Value]
Computed = Mapping[bytes, Row]  # computed values, such as distances, by document key
T = TypeVar("T")


class PartialResult(NamedTuple):
    """One process's partial result: its number of matches, and its rows after the local steps."""

    total: int
    table: Table


class AggregationContext(QueryContext, Protocol):
    """An aggregation's access to the index processes, the documents and the thread pool."""

    @property
    def supports_columnar(self) -> bool:
        """Whether all index processes support the Aggregate request."""

    async def gather_partials(self, schema: Schema, question: Aggregate) -> list[PartialResult]:
        """Returns the partial results of all index processes."""

    async def offload(self, rows: int, work: Callable[[Check], T]) -> T:
        """Runs `work`, in a thread if `rows` is large, so that other queries are not delayed."""


# ---- in each process ----


def partial_aggregation(
    schema: Schema, question: Aggregate, matches: MatchedColumns | MatchList, check: Check
) -> PartialResult:
    """Runs the local steps on one process's matches. For an older process, the coordinator does
    so."""
    if isinstance(matches, MatchList):
        columns = [column_from_values([*map(from_wire, values)]) for values in matches.columns]
        keys, scores = column_from_values([*map(to_str, matches.keys)]), column_from_values(matches.scores)
    else:
        columns, keys, scores = (
            [*map(column_from_index, matches.columns)],
            column_from_index(matches.keys),
            column_from_index(matches.scores),
        )
    wanted = Parser([b"*", *question.argv]).found
    layout = ColumnSources(schema, wanted, question.json_texts)
    named = dict(zip(layout.held, columns, strict=True))
    named |= dict.fromkeys((KEY, *layout.keys), keys) if question.keys else {}
    named |= {SCORE: scores} if wanted.scores else {}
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
        distances = await nearest_neighbours(others, schema, tree, nearest, *options)
        beside = {key: {nearest.name: distance} for key, distance in distances.items()}
        tree = restrict_to_keys([*distances], tree)
        ranges.pop(nearest.name, None)
    for name, node in ranges.items():
        inside = Node("and", children=(tree, node))
        for key, distance in (await nearest_neighbours(others, schema, inside, range_search(node), *options)).items():
            beside.setdefault(key, {})[name] = distance
    return await aggregate_matches(others, schema, wanted, tree, beside)


async def aggregate_matches(
    others: AggregationContext, schema: Schema, wanted: Aggregation, tree: Node, beside: Computed
) -> list[Row]:
    """Runs the steps on the matching documents. beside: computed values by key, which also set the rows' order."""
    try:
        return await _aggregate_with_layout(
            others, schema, wanted, ColumnSources(schema, wanted, others.supports_columnar), tree, beside
        )
    except resp.ReplyError as error:
        if str(error) != NOT_HELD:
            raise
    return await _aggregate_with_layout(
        others, schema, wanted, ColumnSources(schema, wanted, json_texts=False), tree, beside
    )


async def _aggregate_with_layout(
    others: AggregationContext, schema: Schema, wanted: Aggregation, layout: ColumnSources, tree: Node, beside: Computed
) -> list[Row]:
    made = {name: None for values in beside.values() for name in values}
    fetched = {label: name for label, name in layout.fetched.items() if label not in made}
    early = _count_index_only_steps(layout.steps, fetched)
    is_grouped = any(isinstance(step, Group) for step in layout.steps)
    reads_documents = early < len(layout.steps) or (not is_grouped and bool(fetched or wanted.everything))
    pushed = 0 if beside or wanted.scores else early
    keys = reads_documents or bool(beside or layout.keys)
    parts = await others.gather_partials(
        schema, await _build_request(others, schema, wanted, tree, layout, keys, pushed)
    )
    if sum(part.total for part in parts) > ROWS_MAX:
        raise SchemaError(f"ERR more than {ROWS_MAX} documents match, which is too many to aggregate: narrow the query")
    rest, late = steps.split_shard_and_merge_steps(layout.steps[:early], pushed)[1], layout.steps[early:]

    def combine(check: Check) -> Table:
        table = concat_tables([part.table for part in parts])
        table = _scale_scores(table, wanted.scorer) if wanted.scores else table
        return steps.run_steps(rest, _add_computed_columns(table, beside, [*made]) if beside else table, check)

    table = await others.offload(sum(part.table.size for part in parts), combine)
    if reads_documents:
        table = await _add_document_fields(others, schema, table, fetched)
        table = await others.offload(table.size, partial(steps.run_steps, late, table))
    whole = await others.fetch_documents(_document_keys(table), None) if wanted.everything and not is_grouped else None
    applied = {step.name for step in layout.steps if isinstance(step, Apply)}
    optional = set() if is_grouped else {*layout.optional, *made} - applied
    shape = RowBuilder(
        [] if is_grouped else [*layout.names], optional, _full_precision_columns(layout.steps, {*layout.held, *fetched})
    )
    return await others.offload(table.size, partial(shape.rows, table, whole))


def _count_index_only_steps(all_steps: Sequence[Step], fetched: Mapping[str, str]) -> int:
    """How many steps can run before the fields that only the documents have are read."""

    def is_early(step: Step) -> bool:
        return fetched.keys().isdisjoint([*step.reads, step.name] if isinstance(step, Apply) else step.reads)

    early = [*takewhile(is_early, all_steps)]
    return len(all_steps if any(isinstance(step, Group) for step in early) else early)


async def _build_request(
    others: AggregationContext,
    schema: Schema,
    wanted: Aggregation,
    tree: Node,
    layout: ColumnSources,
    keys: bool,
    pushed: int,
) -> Aggregate:
    by_words = wanted.scores and wanted.scorer in scorers.BY_WORDS
    plan = QueryPlan(schema, tree, (), by_words, wanted.verbatim, wanted.language, wanted.scorer)
    totals = await collect_term_stats(others, schema, plan)
    by = lib.ND_BY_SCORE if wanted.scores else lib.ND_BY_NOTHING
    limits = ResultOptions(by, hits_max=ROWS_MAX, average=totals.average_length, now_ms=others.now_ms())
    how, fields = scorers.BY_WORDS.get(wanted.scorer, 0), [*layout.held.values()]
    return Aggregate(
        schema.number, plan.conditions(totals), limits, fields, how, keys, wanted.argv, pushed, layout.json_texts
    )


def _document_keys(table: Table) -> list[bytes]:
    return [to_bytes(to_text(key)) for key in table.column(KEY).tolist()]


def _scale_scores(table: Table, scorer: str) -> Table:
    scores = table.column(SCORE).numbers().tolist()
    return table.with_columns(
        {SCORE: column_from_values([*map(scorers.score_scaler(scorer, max(scores, default=0.0)), scores)])}
    )


def _add_computed_columns(table: Table, beside: Computed, names: list[str]) -> Table:
    place = {key: at for at, key in enumerate(beside)}
    table = table.take(np.argsort([place.get(key, len(place)) for key in _document_keys(table)], kind="stable"))
    rows = [beside.get(key, {}) for key in _document_keys(table)]
    return table.with_columns({name: column_from_values([row.get(name) for row in rows]) for name in names})


async def _add_document_fields(
    others: AggregationContext, schema: Schema, table: Table, names: Mapping[str, str]
) -> Table:
    """Adds the fields that the index does not store, by reading the documents. Drops the rows of deleted documents."""
    if not names:
        return table
    documents = await others.fetch_documents(
        _document_keys(table), [to_bytes(field_path(schema, name)) for name in names.values()]
    )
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
            table.select_columns(name for name in table.columns if name != KEY and name not in first.columns),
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
