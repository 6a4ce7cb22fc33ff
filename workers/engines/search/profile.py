"""FT.PROFILE: how many documents each part of a query matches across all nodes, and how long it takes.

Each part is run separately, after the query itself. Pure: the clock is an argument.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from nodedb_node._native import lib
from nodedb_node.native.index import ResultOptions
from workers import resp
from workers.engines.search.aggregation import Parser
from workers.engines.search.execute import collect_term_stats
from workers.engines.search.plan import QueryPlan
from workers.engines.search.query import KnnClause, Node, parse
from workers.engines.search.recheck import QueryContext
from workers.engines.search.request import parse_search
from workers.engines.search.schema import ArgumentReader, Schema, SchemaError, to_str
from workers.engines.search.wire import FindHits, TopHits

PARTS_MAX = 50  # the most query nodes that are profiled
TYPES = {
    "and": "INTERSECT",
    "or": "UNION",
    "not": "NOT",
    "optional": "OPTIONAL",
    "phrase": "EXACT",
    "term": "TEXT",
    "all": "WILDCARD",
    "tag": "TAG",
    "range": "NUMERIC",
    "geo": "GEO",
    "near": "METRIC",
    "shape": "GEOSHAPE",
    "keys": "ID-LIST",
    "missing": "MISSING",
}
Clock = Callable[[], int]  # microseconds
Profile = dict[resp.Value, resp.Value]


@dataclass
class ProfileRequest:
    """The query that is to be profiled."""

    searches: bool  # True for SEARCH, False for AGGREGATE
    limited: bool  # LIMITED: count the expansions of a pattern instead of listing them
    argv: list[bytes]  # the query and its options


def parse_profile(argv: list[bytes]) -> ProfileRequest:
    """Parses `SEARCH|AGGREGATE [LIMITED] QUERY query …`. Raises SchemaError."""
    words = ArgumentReader(map(to_str, argv))
    kind = words.accept_keyword("SEARCH", "AGGREGATE")
    limited = bool(words.accept_keyword("LIMITED"))
    if not kind or not words.accept_keyword("QUERY"):
        raise SchemaError("ERR FT.PROFILE expects SEARCH or AGGREGATE, then QUERY and the query")
    return ProfileRequest(kind == "SEARCH", limited, argv[2 + limited :])


class Profiler:
    """The profile of one query."""

    def __init__(self, others: QueryContext, schema: Schema, clock: Clock) -> None:
        self._others, self._schema, self._clock = others, schema, clock
        self._limited = self._verbatim = self._cut = False
        self._left = PARTS_MAX

    async def profile(self, wanted: ProfileRequest) -> Profile:
        """Measures the query's parsing and planning, and each of its conditions."""
        begun = self._clock()
        if wanted.searches:
            request = parse_search(wanted.argv)
            self._verbatim = not request.uses_stemming
            tree, nearest = request.parse_query(self._schema)
        else:
            found = Parser(wanted.argv).found
            self._verbatim = found.verbatim
            tree, nearest = parse(found.query, found.parameters, self._schema.tokenizer_flags)
        parsed = self._clock()
        plan = QueryPlan(self._schema, tree, (), True, self._verbatim)
        plan.conditions(await collect_term_stats(self._others, self._schema, plan))
        times: Profile = {
            "Parsing time": us_to_ms(parsed - begun),
            "Pipeline creation time": us_to_ms(self._clock() - parsed),
        }
        self._limited = wanted.limited
        whole = await self.profile_node(tree, nearest)
        warning = f"Only the first {PARTS_MAX} parts of the query are listed" if self._cut else "None"
        return times | {"Warning": warning, "Iterators profile": [whole]}

    async def profile_node(self, node: Node, nearest: KnnClause | None = None) -> Profile:
        """Profiles one condition and its children."""
        self._left -= 1
        begun = self._clock()
        plan = QueryPlan(self._schema, node, (), False, self._verbatim)
        totals = await collect_term_stats(self._others, self._schema, plan)
        wanted = ResultOptions(lib.ND_BY_NOTHING, hits_max=0, now_ms=self._others.now_ms())
        answers = await self._others.query_all(FindHits(self._schema.number, plan.conditions(totals), wanted), TopHits)
        count, spent = sum(answer.total for answer in answers), self._clock() - begun
        if nearest is not None:
            inside: list[resp.Value] = [await self.profile_node(node)]
            return self._profile_entry("VECTOR", {}, spent, min(count, nearest.count), inside)
        terms = [to_str(term) for found in totals.terms for term in found] if node.op not in ("and", "or") else []
        children: list[resp.Value] = [await self.profile_node(child) for child in node.children if self._left > 0]
        self._cut |= len(children) < len(node.children)
        if node.op in TYPES and (node.op != "term" or len(terms) < 2):
            named: Profile = {"Term": to_str(self._schema.fold_word(node.words[0]))} if node.op == "term" else {}
            return self._profile_entry(TYPES[node.op], named, spent, count, children)
        about: Profile = {"Query type": f"{node.op.upper()} - {node.words[0]}"}
        found: list[resp.Value] | str = [{"Type": "TEXT", "Term": term} for term in terms]
        if self._limited:
            found = f"The number of iterators in the union is {len(terms)}"
        return self._profile_entry("UNION", about, spent, count, found)

    @staticmethod
    def _profile_entry(kind: str, about: Profile, spent: int, count: int, inside: list[resp.Value] | str) -> Profile:
        shown: Profile = {"Type": kind, **about, "Time": us_to_ms(spent), "Counter": count}
        return shown | {"Child iterators": inside} if inside else shown


def us_to_ms(us: int) -> float:
    return us / 1000


def encode_reply(answer: bytes, profile: Profile, whole_us: int, version: int) -> bytes:
    """Encodes FT.PROFILE's reply from the query's own reply and its profile."""
    profile = {"Total profile time": us_to_ms(whole_us), **profile}
    if version == 3:
        return (
            resp.encode_map_header(2, 3)
            + resp.bulk(b"Results")
            + answer
            + resp.bulk(b"Profile")
            + resp.encode(profile, 3)
        )
    return b"*2\r\n" + answer + resp.encode([flatten_for_resp2({name: value}) for name, value in profile.items()], 2)


def flatten_for_resp2(parts: Profile) -> list[resp.Value]:
    """Flattens a profile into alternating names and values for RESP2. Nested profiles become nested lists."""
    found = list[resp.Value]()
    for name, value in parts.items():
        inside = value if isinstance(value, list) else [value]
        found += [name, *(flatten_for_resp2(one) if isinstance(one, dict) else one for one in inside)]
    return found
