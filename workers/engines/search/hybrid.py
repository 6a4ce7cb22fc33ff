"""FT.HYBRID: fuses the results of a text search and a vector search, by rank or by score.

Pure. Both searches cover all nodes, as in FT.SEARCH. The rows are then processed as in FT.AGGREGATE.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass, field, replace

from workers import resp
from workers.engines.search import aggregate, scorers
from workers.engines.search.aggregate import AggregationContext, Matches, encode_value
from workers.engines.search.aggregation import Aggregation, Parser
from workers.engines.search.execute import SearchExecution, field_number, nearest_neighbours
from workers.engines.search.expression import Value
from workers.engines.search.lexicon import Synonyms
from workers.engines.search.query import KnnClause, Node, parse
from workers.engines.search.recheck import ChangedDocuments, QueryContext
from workers.engines.search.request import Request
from workers.engines.search.schema import REACH_MAX, ArgumentReader, Schema, SchemaError, to_bytes, to_str
from workers.engines.search.scorers import parse_scorer

SHOWN = 10  # rows returned without LIMIT
SCORE = "__score"
VECTOR_SEARCH = {
    "KNN": ("K", "EF_RUNTIME", "SHARD_K_RATIO", "YIELD_SCORE_AS"),
    "RANGE": ("RADIUS", "EPSILON", "YIELD_SCORE_AS"),
}
AFTER_FILTER = {  # what may follow the FILTER of VSIM; "" is the end of the command
    *("", "KNN", "RANGE", "FILTER", "YIELD_SCORE_AS", "COMBINE", "LOAD", "GROUPBY", "SORTBY", "APPLY", "LIMIT"),
    *("PARAMS", "TIMEOUT", "DIALECT", "LANGUAGE", "VERBATIM", "ADDSCORES", "WITHCOUNT", "WITHOUTCOUNT"),
}


@dataclass
class HybridRequest:
    """The parsed arguments of FT.HYBRID."""

    query: str
    name: str = ""  # the name of the vector field
    vector: str = ""
    scorer: str = scorers.USUAL
    text_score: str = ""  # the names of the scores in the reply
    vector_score: str = ""
    score: str = SCORE
    count: int = 10  # K, the number of nearest neighbours
    reach: int = 0  # EF_RUNTIME
    radius: float | None = None  # RANGE: all vectors within this distance, instead of a count
    only: str = "*"  # a query that filters the neighbours
    exact: bool = False  # POLICY ADHOC: every vector that passes the filter is compared
    linear: tuple[float, float] | None = None  # the weights of the two scores; None = reciprocal rank fusion
    constant: float = 60  # the constant of reciprocal rank fusion
    window: int = 20  # results taken from each search
    after: Aggregation = field(default_factory=lambda: Aggregation("*"))  # the steps that run on the fused rows


def parse_hybrid(argv: list[bytes]) -> HybridRequest:
    """Parses `SEARCH query … VSIM @field $vector … [COMBINE …]` and any aggregation steps. Raises SchemaError."""
    words = ArgumentReader(map(to_str, argv))
    if not words.accept_keyword("SEARCH"):
        raise SchemaError("ERR FT.HYBRID expects SEARCH and a query, then VSIM, a field and a vector")
    found = HybridRequest(words.take("the query"))
    while not words.accept_keyword("VSIM"):
        if words.accept_keyword("SCORER"):
            found.scorer = parse_scorer(words)
        elif words.accept_keyword("YIELD_SCORE_AS"):
            found.text_score = words.take("the name of the score")
        else:
            raise SchemaError(f"ERR FT.HYBRID expects VSIM, not {words.take('VSIM')[:64]}")
    found.name = words.take("the vector field").removeprefix("@")
    found.vector = words.take("the vector")
    _parse_vsim_options(words, found)
    if words.accept_keyword("COMBINE"):
        _parse_combine(words, found)
    found.after = Parser([b"*", *map(to_bytes, words.take_rest())]).found
    if found.after.cursor:
        raise SchemaError("ERR FT.HYBRID does not support WITHCURSOR: use LIMIT")
    if found.after.scorer != scorers.USUAL:
        raise SchemaError("ERR the SCORER of FT.HYBRID must follow the query of SEARCH")
    return found


def _parse_vsim_options(words: ArgumentReader, found: HybridRequest) -> None:
    while option := words.accept_keyword("KNN", "RANGE", "FILTER", "YIELD_SCORE_AS"):
        if option == "FILTER":
            _parse_filter(words, found)
        elif option == "YIELD_SCORE_AS":
            found.vector_score = words.take("the name of the distance")
        else:
            _parse_vector_search(option, words.take_pairs(option, VECTOR_SEARCH[option]), found)


def _parse_filter(words: ArgumentReader, found: HybridRequest) -> None:
    """Parses `[count] query [POLICY ADHOC | BATCHES] [BATCH_SIZE n]`. A number that ends the clause is the query."""
    found.only, options = words.take("the filter"), words
    if found.only.isdecimal() and words.peek() not in AFTER_FILTER:
        count = ArgumentReader([found.only]).take_integer("the number of arguments of FILTER", 1, 5)
        options = ArgumentReader([words.take("an argument of FILTER") for _ in range(count)])
        found.only = options.take("the filter")
    while option := options.accept_keyword("POLICY", "BATCH_SIZE"):
        if option == "BATCH_SIZE":  # it tunes another search strategy, and cannot change a result
            options.take_integer(option, 1, 1 << 32)
        elif policy := options.accept_keyword("ADHOC", "ADHOC_BF", "BATCHES"):
            found.exact = policy != "BATCHES"
        else:
            raise SchemaError("ERR POLICY must be followed by ADHOC or BATCHES")
    if options is not words and options:
        raise SchemaError(f"ERR FILTER does not support {options.take('an option')[:64]}")


def _parse_vector_search(kind: str, given: dict[str, str], found: HybridRequest) -> None:
    """Parses the arguments of KNN or RANGE. A range search is exact, so EPSILON has no effect."""
    if kind == "RANGE" and "RADIUS" not in given:
        raise SchemaError("ERR RANGE needs a RADIUS")
    for name, value in given.items():
        match name:
            case "K":
                found.count = ArgumentReader([value]).take_integer(name, 1, 1_000_000)
            case "EF_RUNTIME":
                found.reach = ArgumentReader([value]).take_integer(name, 1, REACH_MAX)
            case "RADIUS":
                found.radius = ArgumentReader([value]).take_number(name)
            case "YIELD_SCORE_AS":
                found.vector_score = value
            case _:
                ArgumentReader([value]).take_number(name, 0)


def _parse_combine(words: ArgumentReader, found: HybridRequest) -> None:
    method = words.accept_keyword("RRF", "LINEAR")
    if not method:
        raise SchemaError("ERR COMBINE must be followed by RRF or LINEAR")
    weights = {"ALPHA": 0.3, "BETA": 0.7}
    given = ArgumentReader(words.take_counted_list("arguments")) if words.peek().isdecimal() else ArgumentReader(())
    while given:
        match given.take("an option").upper():
            case "ALPHA" | "BETA" as name if method == "LINEAR":
                weights[name] = given.take_number(name)
            case "CONSTANT" if method == "RRF":
                found.constant = given.take_number("CONSTANT", 0)
            case "WINDOW":
                found.window = given.take_integer("WINDOW", 1, 1_000_000)
            case "YIELD_SCORE_AS":
                found.score = given.take("the name of the score")
            case option:
                raise SchemaError(f"ERR COMBINE {method} does not support {option[:64]}")
    if method == "LINEAR":
        found.linear = weights["ALPHA"], weights["BETA"]


def similarity_function(metric: str) -> Callable[[float], float]:
    """Returns the function that converts a distance to a similarity, from 1 (identical) down to 0."""
    return (lambda distance: 1 / (1 + distance)) if metric == "L2" else (lambda distance: 1 - distance / 2)


def fuse_scores(
    wanted: HybridRequest, by_text: Mapping[bytes, float], by_vector: Mapping[bytes, float]
) -> dict[bytes, float]:
    """Fuses two ranked results, and returns the combined scores, best first."""
    parts = [dict([*part.items()][: wanted.window]) for part in (by_text, by_vector)]
    if wanted.linear is None:
        parts = [{key: 1 / (wanted.constant + rank) for rank, key in enumerate(part, 1)} for part in parts]
    weights = wanted.linear or (1.0, 1.0)
    scores = {key: 0.0 for part in parts for key in part}
    for weight, part in zip(weights, parts, strict=True):
        for key, score in part.items():
            scores[key] += weight * score
    return dict(sorted(scores.items(), key=lambda one: (-one[1], one[0])))


async def hybrid_search(
    others: AggregationContext, schema: Schema, wanted: HybridRequest, synonyms: Synonyms
) -> tuple[int, list[dict[str, Value]]]:
    """Returns the number of fused documents, and the rows of the last step."""

    async def search(source: QueryContext, asked: HybridRequest) -> list[dict[bytes, float]]:
        return [await _text_scores(source, schema, asked, synonyms), await _vector_similarities(source, schema, asked)]

    async def rematch(changed: ChangedDocuments) -> Matches:
        current = await search(changed, replace(wanted, window=len(changed.keys), count=len(changed.keys)))
        results[:] = [_updated_ranking(*one, changed.keys) for one in zip(results, current, lengths, strict=True)]
        return _fused_matches(replace(wanted, window=wanted.window + len(matches.beside)), *results)

    lengths = wanted.window, min(wanted.window, wanted.count) if wanted.radius is None else wanted.window
    results = await search(others, wanted)
    matches = _fused_matches(wanted, *results)
    found = await aggregate.aggregate_matches(others, schema, wanted.after, matches, rematch)
    return len(matches.beside), found if wanted.after.limited else found[:SHOWN]


def _updated_ranking(
    old: dict[bytes, float], new: dict[bytes, float], length: int, changed: Container[bytes]
) -> dict[bytes, float]:
    """Gives the changed documents their new scores. One enters a ranking of full length only by reaching its last."""
    least = [*old.values()][length - 1] if len(old) >= length else -math.inf
    scores = {key: score for key, score in old.items() if key not in changed}
    scores |= {key: score for key, score in new.items() if key in old or score >= least}
    return dict(sorted(scores.items(), key=lambda one: (-one[1], one[0])))


async def _text_scores(
    others: QueryContext, schema: Schema, wanted: HybridRequest, synonyms: Synonyms
) -> dict[bytes, float]:
    """Runs the text search, and returns the score of each document found."""
    after = wanted.after
    request = Request(wanted.query, nocontent=True, scores=True, count=wanted.window, parameters=after.parameters)
    request.scorer, request.verbatim, request.language = wanted.scorer, after.verbatim, after.language
    return {row.key: row.score for row in (await SearchExecution(others, schema, request, synonyms).run()).rows}


def _fused_matches(wanted: HybridRequest, by_text: Mapping[bytes, float], by_vector: Mapping[bytes, float]) -> Matches:
    after, scores = wanted.after, fuse_scores(wanted, by_text, by_vector)
    beside = dict[bytes, dict[str, Value]]()
    for key, score in scores.items():
        beside[key] = {"__key": to_str(key), wanted.score: score} if not after.loaded and not after.read else {}
        for name, part in ((wanted.text_score, by_text), (wanted.vector_score, by_vector)):
            if name and key in part:
                beside[key][name] = part[key]
        if wanted.score != SCORE or after.scores or SCORE in after.loaded or SCORE in after.read:
            beside[key][wanted.score] = score
    return Matches(Node("keys", tuple(map(to_str, scores))), beside)


async def _vector_similarities(others: QueryContext, schema: Schema, wanted: HybridRequest) -> dict[bytes, float]:
    """Runs the vector search, and returns the similarity of each document found."""
    parameters, of = wanted.after.parameters, schema.fields[field_number(schema, wanted.name, "VECTOR")]
    name = wanted.vector.removeprefix("$")
    if wanted.vector.startswith("$") and name not in parameters:
        raise SchemaError(f"No such parameter `{name}`")
    vector = parameters[name] if wanted.vector.startswith("$") else to_bytes(wanted.vector)
    tree, inner = parse(wanted.only, parameters, schema.tokenizer_flags)
    if inner is not None:
        raise SchemaError("ERR the FILTER of VSIM must not contain KNN")
    nearest = KnnClause(wanted.count, of.name, vector, "", wanted.reach, exact=wanted.exact)
    if wanted.radius is not None:
        nearest = KnnClause(0, of.name, vector, "")
        within = Node("near", numbers=(wanted.radius,), vector=vector, fields=(of.name,))
        tree = Node("and", children=(within, tree))
    near = similarity_function(of.metric)
    found = await nearest_neighbours(others, schema, tree, nearest, wanted.after.verbatim, wanted.after.language)
    return {key: near(distance) for key, distance in found.items()}


def encode_reply(total: int, rows: list[dict[str, Value]], ms: float, version: int) -> bytes:
    """Encodes the result as a RESP2 or RESP3 reply."""
    parts = [
        resp.encode_map_header(len(row), version)
        + b"".join(resp.bulk(to_bytes(name)) + encode_value(value, 2) for name, value in row.items())
        for row in rows
    ]
    results = resp.array(parts)
    head = resp.encode_map_header(4, version) + resp.bulk(b"total_results") + b":%d\r\n" % total + resp.bulk(b"results")
    tail = resp.bulk(b"warnings") + b"*0\r\n" + resp.bulk(b"execution_time") + resp.double(ms, version)
    return head + results + tail
