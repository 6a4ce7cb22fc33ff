"""FT.AGGREGATE: rows of all matching documents, through steps in the order in which they were given.

Invariant: the rows are those of all processes, or there is an error. A field that a step reads must have been loaded,
or made by a step before it.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from nodedb_node._native import lib
from nodedb_node.native.index import Wanted, fold
from workers import resp
from workers.engines.search import expression, reducers, scorers
from workers.engines.search.execute import Others, all_in, among, known, neighbours, required_range, yielded_ranges
from workers.engines.search.expression import Row, Value, compared, holds, shown
from workers.engines.search.lexicon import Synonyms
from workers.engines.search.plan import Plan, with_synonyms
from workers.engines.search.query import Node, parse
from workers.engines.search.request import parameters, path_of
from workers.engines.search.schema import Schema, SchemaError, Words, known_language, raw, text
from workers.engines.search.scorers import parse_scorer
from workers.engines.search.wire import ROWS_MAX, List, Listed

FETCHED_MAX = 10_000  # documents that are read at once
SCORE = "__score"  # of ADDSCORES
DEFAULT_ROWS = 10  # of SORTBY without a number, as in Redis
Computed = Mapping[bytes, dict[str, Value]]  # values of documents, by their keys
Step = Callable[[list[dict[str, Value]]], list[dict[str, Value]]]


@dataclass
class Aggregation:
    """One FT.AGGREGATE."""

    query: str
    everything: bool = False  # LOAD *
    loaded: dict[str, str] = field(default_factory=dict)  # name in rows: name in documents
    read: dict[str, None] = field(default_factory=dict)  # by steps, before one of them has made it; in order
    steps: list[Step] = field(default_factory=list)
    cursor: int = 0  # rows in one go; 0 = all at once
    idle_ms: int = 300_000
    timeout_ms: int = 0
    parameters: dict[str, bytes] = field(default_factory=dict)
    scores: bool = False
    verbatim: bool = False
    scorer: str = scorers.USUAL
    language: str = ""
    limited: bool = False
    caseless: set[str] = field(default_factory=set)  # names that SORTBY compares without regard to case


class Parser:
    """From the query on; raises SchemaError."""

    def __init__(self, argv: list[bytes]) -> None:
        self.words = Words(map(text, argv))
        self.found = Aggregation(self.words.take("the query"))
        self.made: set[str] | None = set()  # names that steps have made; None: all names are theirs
        self.limits: list[int] = []  # the end of each LIMIT since the last GROUPBY
        while self.words:
            self.option(self.words.take("an option").upper())

    def reads(self, *names: str) -> None:
        if self.made is not None:
            self.found.read |= {name: None for name in names if name not in self.made}

    def makes(self, name: str) -> None:
        if self.made is not None:
            self.made.add(name)

    def option(self, option: str) -> None:
        words, found = self.words, self.found
        match option:
            case "VERBATIM":
                found.verbatim = True
            case "ADDSCORES":
                found.scores = True
            case "LOAD":
                self.load()
            case "GROUPBY":
                self.group()
            case "SORTBY":
                self.sort()
            case "APPLY":
                compute, fields = expression.parse(words.take("the expression"))
                name = words.take("the name after AS") if words.word("AS") else "expression"
                self.reads(*fields)
                self.makes(name)
                found.steps.append(lambda rows: [{**row, name: compute(row)} for row in rows])
            case "FILTER":
                condition, fields = expression.parse(words.take("the expression"))
                self.reads(*fields)
                found.steps.append(lambda rows: [row for row in rows if holds(condition(row))])
            case "LIMIT":
                first, count = words.integer("LIMIT", 0, ROWS_MAX), words.integer("LIMIT", 0, ROWS_MAX)
                found.limited = True
                self.limits.append(first + count)
                found.steps.append(lambda rows: rows[first : first + count])
            case "WITHCURSOR":
                found.cursor = words.integer("COUNT", 1, ROWS_MAX) if words.word("COUNT") else 1000
                found.idle_ms = words.integer("MAXIDLE", 1, 300_000) if words.word("MAXIDLE") else found.idle_ms
            case "TIMEOUT":
                found.timeout_ms = words.integer("TIMEOUT", 0, 1 << 31)
            case "PARAMS":
                found.parameters |= parameters(words)
            case "DIALECT":
                words.integer("DIALECT", 1, 4)
            case "LANGUAGE":
                found.language = known_language(words)
            case "WITHCOUNT" | "WITHOUTCOUNT":
                pass  # all rows are known anyway
            case "SCORER":
                found.scorer = parse_scorer(words)
            case _:
                raise SchemaError(f"ERR FT.AGGREGATE does not support {option[:64]}")

    def load(self) -> None:
        if self.words.word("*"):
            self.found.everything = True
            return
        names = Words(self.words.several("fields"))
        while names:
            name = names.take("a field").removeprefix("@")
            self.found.loaded[names.take("the name after AS") if names.word("AS") else name] = name

    def group(self) -> None:
        names = [reducers.field(name) for name in self.words.several("fields")]
        reduced = list[tuple[str, reducers.Reducer]]()
        while self.words.word("REDUCE"):
            reduced.append(reducers.parse(self.words, self.reads))
        self.reads(*names)
        self.made, self.limits = None, []

        def grouped(rows: list[dict[str, Value]]) -> list[dict[str, Value]]:
            groups = dict[tuple[str | None, ...], list[dict[str, Value]]]()
            for row in rows:
                values = (row.get(name) for name in names)
                groups.setdefault(tuple(None if value is None else shown(value) for value in values), []).append(row)
            return [
                {name: group[0].get(name) for name in names} | {name: reduce(group) for name, reduce in reduced}
                for group in groups.values()
            ]

        self.found.steps.append(grouped)

    def sort(self) -> None:
        words = Words(self.words.several("fields and directions"))
        wanted = list[tuple[str, int]]()
        while words:
            name = reducers.field(words.take("a field"))
            wanted.append((name, -1 if words.word("ASC", "DESC") == "DESC" else 1))
        self.reads(*(name for name, _ in wanted))
        most = self.words.integer("MAX", 0, ROWS_MAX) if self.words.word("MAX") else 0
        limits, caseless = self.limits, self.found.caseless  # both are complete only when the step runs

        def order(a: Row, b: Row) -> int:
            for name, sign in wanted:
                one, other = a.get(name), b.get(name)
                if one is None or other is None:
                    found = (one is None) - (other is None)
                else:
                    found = sign * (compared(one, other) or 0)
                if found:
                    return found
            return 0

        def keys(row: Row) -> Row:
            texts = {name: value for name in caseless if isinstance(value := row.get(name), str)}
            return {**row, **{name: text(fold(value)) for name, value in texts.items()}} if texts else row

        def sort(rows: list[dict[str, Value]]) -> list[dict[str, Value]]:
            key = functools.cmp_to_key(order)
            return sorted(rows, key=lambda row: key(keys(row)))[: most or (ROWS_MAX if limits else DEFAULT_ROWS)]

        self.found.steps.append(sort)


async def aggregate(others: Others, schema: Schema, wanted: Aggregation, synonyms: Synonyms) -> list[dict[str, Value]]:
    """The rows behind the last step."""
    tree, nearest = parse(wanted.query, wanted.parameters, schema.rules)
    tree = tree if wanted.verbatim else with_synonyms(tree, synonyms, schema)
    ranges, options = dict(yielded_ranges(tree)), (wanted.verbatim, wanted.language)
    beside = dict[bytes, dict[str, Value]]()
    if nearest := nearest or required_range(tree):
        distances = await neighbours(others, schema, tree, nearest, *options)
        beside = {key: {nearest.name: distance} for key, distance in distances.items()}
        tree = among([*distances], tree)
        ranges.pop(nearest.name, None)
    for name, node in ranges.items():
        inside = Node("and", children=(tree, node))
        for key, distance in (await neighbours(others, schema, inside, all_in(node), *options)).items():
            beside.setdefault(key, {})[name] = distance
    rows = await rows_for(others, schema, wanted, tree, beside)
    for step in wanted.steps:
        rows = step(rows)
    return rows


async def rows_for(
    others: Others, schema: Schema, wanted: Aggregation, tree: Node, beside: Computed
) -> list[dict[str, Value]]:
    """The rows of all documents that match. beside: what they have beside their fields; they come in its order."""
    by_words = wanted.scores and wanted.scorer in scorers.BY_WORDS
    plan = Plan(schema, tree, (), by_words, wanted.verbatim, wanted.language, wanted.scorer)
    totals = await known(others, schema, plan)
    by = lib.ND_BY_SCORE if wanted.scores else lib.ND_BY_NOTHING
    limits = Wanted(by, hits_max=ROWS_MAX, average=totals.average, now_ms=others.now_ms())
    names = wanted.loaded | {name: name for name in wanted.read if name not in wanted.loaded}
    order, caseless = [*names], {of.name for of in schema.fields if of.caseless}
    wanted.caseless.update(label for label, name in names.items() if name in caseless)
    held = {label: number for label, name in names.items() if (number := kept(schema, name)) >= 0}
    how = scorers.BY_WORDS.get(wanted.scorer, 0)
    parts = await others.ask(List(schema.number, plan.conditions(totals), limits, list(held.values()), how), Listed)
    if sum(part.total for part in parts) > ROWS_MAX:
        raise SchemaError(f"ERR more than {ROWS_MAX} documents match, which is too many to aggregate: narrow the query")
    rows, keys = list[dict[str, Value]](), list[bytes]()
    scale = scorers.scaled(wanted.scorer, max((score for part in parts for score in part.scores), default=0.0))
    for part in parts:
        rows += rows_of(part, list(held), [*map(scale, part.scores)] if wanted.scores else None)
        keys += part.keys
    if beside:
        made = {name for values in beside.values() for name in values}
        names = {label: name for label, name in names.items() if label not in made}
        place = {key: number for number, key in enumerate(beside)}
        known_rows = dict(zip(keys, rows, strict=True))
        keys.sort(key=lambda key: place.get(key, len(place)))
        rows = [{**beside.get(key, {}), **known_rows[key]} for key in keys]
    elsewhere = {label: name for label, name in names.items() if label not in held and label != SCORE}
    return ordered(await fetched(others, schema, wanted, elsewhere, rows, keys), order)


def kept(schema: Schema, name: str) -> int:
    """The number of a field whose values the index holds; -1 = documents have to be read."""
    for number, of in enumerate(schema.fields):
        if of.name == name:
            as_text = (of.kind == "TAG" or (of.kind == "TEXT" and of.sortable)) and not schema.json
            return number if of.kind == "NUMERIC" or as_text else -1
    return -1


def rows_of(part: Listed, names: list[str], scores: list[float] | None) -> list[dict[str, Value]]:
    """The rows of one process: its columns, put side by side."""
    columns = [[text(value) if isinstance(value, bytes) else value for value in column] for column in part.columns]
    if scores is not None:
        names, columns = [*names, SCORE], [*columns, [*scores]]
    if not names:
        return [{} for _ in part.keys]
    return [dict(zip(names, values, strict=True)) for values in zip(*columns, strict=True)]


async def fetched(
    others: Others,
    schema: Schema,
    wanted: Aggregation,
    names: dict[str, str],
    rows: list[dict[str, Value]],
    keys: list[bytes],
) -> list[dict[str, Value]]:
    """With the fields that only the documents have; those that have gone are left out."""
    for label in [label for label, name in names.items() if name == "__key"]:
        del names[label]
        rows = [{**row, label: text(key)} for row, key in zip(rows, keys, strict=True)]
    if not names and not wanted.everything:
        return rows
    paths = [raw(path_of(schema, name)) for name in names.values()]
    whole = list[dict[str, Value]]()
    for at in range(0, len(rows), FETCHED_MAX):
        some = keys[at : at + FETCHED_MAX]
        found = await others.fetch(some, paths) if names else [[] for _ in some]
        more = await others.fetch(some, None) if wanted.everything else [[] for _ in some]
        for row, values, pairs in zip(rows[at : at + FETCHED_MAX], found, more, strict=True):
            if values is None or pairs is None:
                continue
            own = {name: text(value) for name, value in zip(names, values, strict=True) if value is not None}
            all_ = {text(name or b""): text(value or b"") for name, value in zip(pairs[::2], pairs[1::2], strict=True)}
            whole.append({**all_, **row, **own})
    return whole


def ordered(rows: list[dict[str, Value]], names: list[str]) -> list[dict[str, Value]]:
    """The rows with these fields first, as they were asked for."""
    if not rows or [*rows[0]][: len(names)] == names:
        return rows
    return [{name: row[name] for name in names if name in row} | row for row in rows]


def encoded(value: Value, version: int) -> bytes:
    if isinstance(value, list):
        return resp.array([encoded(item, version) for item in value])
    return resp.encode(None if value is None else raw(shown(value)), version)


def reply(rows: list[dict[str, Value]], version: int) -> bytes:
    """As RESP2 or RESP3 has it."""
    parts = []
    for row in rows:
        found = {name: value for name, value in row.items() if value is not None or version == 2}
        pairs = b"".join(resp.bulk(raw(name)) + encoded(value, version) for name, value in found.items())
        parts.append(resp.map_head(len(found), version) + pairs)
    if version == 2:
        return resp.array([b":%d\r\n" % len(parts), *parts])
    results = b"".join(
        resp.map_head(2, 3) + resp.bulk(b"extra_attributes") + part + resp.bulk(b"values") + b"*0\r\n" for part in parts
    )
    head = resp.map_head(5, 3) + resp.bulk(b"attributes") + b"*0\r\n" + resp.bulk(b"total_results")
    body = b":%d\r\n" % len(parts) + resp.bulk(b"results") + resp.array_head(len(parts)) + results
    return head + body + resp.bulk(b"format") + resp.bulk(b"STRING") + resp.bulk(b"warning") + b"*0\r\n"
