"""Executes FT.SEARCH: queries all index processes, merges their results, and reads the best documents.

Invariant: the reply is complete, or an error. Documents that were deleted after they matched are left out.
"""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from typing import Any, Protocol

from msgspec import structs

from nodedb_node._native import lib
from nodedb_node.native.index import TAG_MARK, Wanted
from workers import resp
from workers.search import scorers
from workers.search.highlight import meant_by
from workers.search.lexicon import Synonyms
from workers.search.plan import Plan, joined, vector_for, with_synonyms
from workers.search.query import Nearest, Node, QueryError
from workers.search.request import Request, path_of
from workers.search.schema import Schema, raw, text
from workers.search.wire import HITS_MAX, Count, Find, Found, Hit, Known, Pattern, Question, Value

TAGS_MAX = 100_000


class Others(Protocol):
    """The rest of the node, as a query needs it."""

    async def ask(self, question: Question, answer: Any) -> list[Any]:
        """The answers of all index processes, this one's too."""

    async def fetch(self, keys: list[bytes], names: list[bytes] | None) -> list[list[bytes | None] | None]:
        """Fields and values of documents, or the values of named fields; null = it has gone."""

    def now_ms(self) -> int: ...


class Row:
    """A document of the answer."""

    def __init__(self, hit: Hit, fields: list[bytes]) -> None:
        self.key, self.score, self.fields = hit.key, hit.score, fields
        self.order = hit.order if hit.beside is None else hit.beside


async def known(others: Others, schema: Schema, plan: Plan) -> Known:
    """The counts of the query's words in all processes; nothing is asked when nothing depends on it."""
    if not plan.patterns:
        return Known()
    return joined(await others.ask(Count(schema.number, plan.patterns), Known))


async def neighbours(others: Others, schema: Schema, tree: Node, nearest: Nearest) -> dict[bytes, float]:
    """The keys of the nearest documents of all, with their distances."""
    plan = Plan(schema, tree, scored=False)
    totals = await known(others, schema, plan)
    wanted = chosen(schema, Request("", count=HITS_MAX), nearest, totals, others.now_ms())
    question = Find(schema.number, plan.conditions(totals), wanted, -1, reach(schema, nearest))
    parts = await others.ask(question, Found)
    hits = merged(parts, wanted.by, wanted.down, wanted.hits_max)
    return {hit.key: hit.order for hit in hits if isinstance(hit.order, float)}


async def tags(others: Others, schema: Schema, name: str) -> list[bytes]:
    """All that documents have in the field."""
    head = bytes([TAG_MARK, field_of(schema, name, "TAG") + 1])
    pattern = Pattern(lib.ND_EXPAND_PREFIX, head, len(head), TAGS_MAX)
    answers = await others.ask(Count(schema.number, [pattern]), Known)
    return sorted({tag[2:] for answer in answers for tag, count in answer.terms[0].items() if count and tag[2:]})


def chosen(schema: Schema, request: Request, nearest: Nearest | None, totals: Known, now_ms: int) -> Wanted:
    """The documents that come first, and how many each process is to name."""
    count = request.offset + request.count
    if nearest is not None:
        number = field_of(schema, nearest.field, "VECTOR")
        vector = vector_for(schema.fields[number], nearest.vector)
        return Wanted(lib.ND_BY_DISTANCE, number, False, nearest.count or count, vector, now_ms=now_ms)
    if not request.sortby:
        return Wanted(hits_max=count, average=totals.average, now_ms=now_ms)
    number = sortable(schema, request.sortby)
    by = lib.ND_BY_NUMBER if schema.fields[number].kind in ("NUMERIC", "GEO") else lib.ND_BY_TEXT
    return Wanted(by, number, request.down, count, b"", totals.average, now_ms)


def reach(schema: Schema, nearest: Nearest | None) -> int:
    """How many near vectors each process looks at in its graph; 0: the nearest ones are found exactly."""
    if nearest is None or nearest.exact or not nearest.count:
        return 0
    field = schema.fields[schema.number_of(nearest.field)]
    return (nearest.reach or field.reach) if field.graphed else 0


def sortable(schema: Schema, name: str) -> int:
    """The number of a field that documents can be sorted by."""
    number = field_of(schema, name)
    field = schema.fields[number]
    if field.kind in ("NUMERIC", "TAG") or (field.kind in ("TEXT", "GEO") and field.sortable):
        return number
    raise QueryError(f"Property `{name}` not loaded nor in schema as SORTABLE")


def field_of(schema: Schema, name: str, kind: str = "") -> int:
    try:
        number = schema.number_of(name)
    except KeyError:
        raise QueryError(f"Unknown field `{name}`") from None
    if kind and schema.fields[number].kind != kind:
        raise QueryError(f"Field `{name}` is {schema.fields[number].kind}, and this needs {kind}")
    return number


def merged(parts: Sequence[Found], by: int, down: bool, most: int) -> list[Hit]:
    """The first ones of all, in the order in which each part is sorted."""

    def order(hit: Hit) -> tuple[bool, Any, bytes]:
        return (False, -hit.score, hit.key) if by == lib.ND_BY_SCORE else place(hit.order, down, hit.key)

    return list(heapq.merge(*(part.hits for part in parts), key=order))[:most]


def place(value: Value, down: bool, key: bytes) -> tuple[bool, Any, bytes]:
    """To sort by: documents without a value come last, and the key decides between equal ones."""
    if value is None:
        return True, 0, key
    if isinstance(value, bytes):
        return False, Backwards(value) if down else value, key
    return False, -value if down else value, key


class Backwards:
    """A text that sorts the other way round."""

    __slots__ = ("text",)

    def __init__(self, text: bytes) -> None:
        self.text = text

    def __lt__(self, other: Backwards) -> bool:
        return other.text < self.text

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Backwards) and other.text == self.text


async def search(others: Others, schema: Schema, request: Request, synonyms: Synonyms) -> tuple[int, list[Row]]:
    """How many documents match, and those that were asked for."""
    tree, nearest = request.parsed()
    tree = tree if request.verbatim else with_synonyms(tree, synonyms)
    nearest = nearest or yielded(tree)
    beside = sortable(schema, request.sortby) if nearest and request.sortby not in ("", nearest.name) else -1
    if request.keys is not None:
        tree = Node("and", children=(Node("keys", tuple(request.keys)), tree))
    by_words = request.scorer in scorers.BY_WORDS
    scored = nearest is None and by_words and (not request.sortby or request.scores)
    plan = Plan(schema, tree, request.infields, scored, request.verbatim, request.language, request.scorer)
    totals = await known(others, schema, plan)
    wanted = chosen(schema, request, nearest, totals, others.now_ms())
    how = scorers.BY_WORDS.get(request.scorer, 0)
    question = Find(schema.number, plan.conditions(totals), wanted, beside, reach(schema, nearest), how)
    parts = await others.ask(question, Found)
    hits = merged(parts, wanted.by, wanted.down, wanted.hits_max)
    if request.scorer != scorers.USUAL:
        scale = scorers.scaled(request.scorer, max((hit.score for hit in hits), default=0.0))
        hits = [structs.replace(hit, score=scale(hit.score)) for hit in hits]
    total = sum(part.total for part in parts)
    if nearest is not None:
        total = len(hits) if nearest.count else total
        if beside >= 0:
            hits.sort(key=lambda hit: place(hit.beside, request.down, hit.key))
        elif request.down and request.sortby:
            hits.reverse()
    hits = hits[request.offset : request.offset + request.count]
    if request.nocontent:
        return total, [Row(hit, []) for hit in hits]
    rows = await contents(others, schema, request, nearest, hits)
    if request.highlight or request.summary:
        mark(rows, schema, request, tree)
    return total, rows


def mark(rows: list[Row], schema: Schema, request: Request, tree: Node) -> None:
    """Texts get shorter, and show what was found."""
    meant, texts = meant_by(schema, tree, request.verbatim, request.language), schema.texts()
    for row in rows:
        for at in range(0, len(row.fields), 2):
            name = text(row.fields[at])
            for change in (request.summary, request.highlight):
                if change is not None and (name in texts if change.fields is None else name in change.fields):
                    row.fields[at + 1] = raw(change.apply(text(row.fields[at + 1]), meant))


async def contents(
    others: Others, schema: Schema, request: Request, nearest: Nearest | None, hits: list[Hit]
) -> list[Row]:
    """The documents with their fields."""
    distance = nearest.name if nearest else ""
    returned = request.returned
    asked = None if returned is None else [name for name, _ in returned if name != distance]
    names = None if asked is None else [raw(path_of(schema, name)) for name in asked]
    documents: list[list[bytes | None] | None] = [[] for _ in hits]
    if hits and names != []:
        documents = await others.fetch([hit.key for hit in hits], names)
    rows = []
    for hit, values in zip(hits, documents, strict=True):
        if values is None:
            continue
        fields = list[bytes]()
        told = returned is None or any(name == distance for name, _ in returned)
        if distance and told and isinstance(hit.order, float):
            fields += [distance.encode(), short(hit.order)]
        if returned is None:
            if schema.json and request.sortby and not nearest and hit.order is not None:  # beside the document
                fields += [raw(request.sortby), hit.order if isinstance(hit.order, bytes) else short(hit.order)]
            fields += [value for value in values if value is not None]
        else:
            called = [label for name, label in returned if name != distance]
            for label, value in zip(called, values, strict=True):
                if value is not None:
                    fields += [raw(label), value]
        rows.append(Row(hit, fields))
    return rows


def short(value: float) -> bytes:
    """As few digits as tell it apart: 12 of them, like the distances and numbers of other servers."""
    return b"%d" % int(value) if abs(value) < 1e15 and value == int(value) else b"%.12g" % value


def yielded(node: Node) -> Nearest | None:
    """The VECTOR_RANGE whose distances are to be told, or None: its nearest documents come first."""
    if node.op == "near" and (name := node.attributes.get("$yield_distance_as")):
        return Nearest(0, node.fields[0], node.vector, name)
    found = (yielded(child) for child in node.children if node.op == "and")
    return next((nearest for nearest in found if nearest), None)


def sort_key(order: Value) -> bytes | None:
    if order is None:
        return None
    return b"$" + order if isinstance(order, bytes) else b"#" + short(order)


def reply(total: int, rows: list[Row], request: Request, version: int) -> bytes:
    """As RESP2 or RESP3 has it."""
    if version == 3:
        return _reply3(total, rows, request)
    parts = [
        b"*%d\r\n:%d\r\n"
        % (
            1 + len(rows) * (1 + request.scores + request.payloads + request.sortkeys + (not request.nocontent)),
            total,
        )
    ]
    for row in rows:
        parts.append(resp.bulk(row.key))
        if request.scores:
            parts.append(resp.bulk(b"%.17g" % row.score))
        if request.payloads:
            parts.append(resp.encode(None, 2))  # no index keeps any
        if request.sortkeys:
            parts.append(resp.encode(sort_key(row.order) if request.sortby else None, 2))
        if not request.nocontent:
            parts.append(b"*%d\r\n" % len(row.fields))
            parts += [b"$%d\r\n%b\r\n" % (len(value), value) for value in row.fields]
    return b"".join(parts)


def _reply3(total: int, rows: list[Row], request: Request) -> bytes:
    results = []
    for row in rows:
        pairs = [resp.bulk(b"id") + resp.bulk(row.key)]
        if request.scores:
            pairs.append(resp.bulk(b"score") + resp.double(row.score, 3))
        if request.payloads:
            pairs.append(resp.bulk(b"payload") + resp.encode(None, 3))
        if request.sortkeys:
            pairs.append(resp.bulk(b"sortkey") + resp.encode(sort_key(row.order) if request.sortby else None, 3))
        if not request.nocontent:
            fields: dict[resp.Value, resp.Value] = dict(zip(row.fields[::2], row.fields[1::2], strict=True))
            pairs.append(resp.bulk(b"extra_attributes") + resp.encode(fields, 3))
        pairs.append(resp.bulk(b"values") + resp.encode([], 3))
        results.append(resp.map_head(len(pairs), 3) + b"".join(pairs))
    head = resp.map_head(5, 3) + resp.bulk(b"attributes") + resp.encode([], 3) + resp.bulk(b"total_results")
    body = resp.bulk(b"results") + b"*%d\r\n" % len(results) + b"".join(results)
    tail = resp.bulk(b"format") + resp.bulk(b"STRING") + resp.bulk(b"warning") + resp.encode([], 3)
    return head + resp.encode(total, 3) + body + tail
