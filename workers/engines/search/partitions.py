"""Chooses the index processes that a query asks, and divides the effort of a KNN search among them. Pure.

Vectors are placed by their keys, and not by similarity. A query would have to ask two thirds of such partitions to
find 98 % of its neighbours, and would compute about as many distances as the divided search does for 99 %.
"""

from __future__ import annotations

import heapq
import math
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import reduce
from operator import and_, or_

from nodedb_node._native import lib
from nodedb_node.native.index import EXACT_MAX, TAG_MARK, QueryCondition
from nodedb_node.partition import VSHARDS
from nodedb_node.routing.table import vshard_of_slot
from workers.engines.search.schema import Schema, to_bytes
from workers.engines.search.wire import TopHits

ALL_VSHARDS = (1 << VSHARDS) - 1
EXACT_LEAST = 2000  # so few vectors are always compared one by one
REACH_LEAST = 32  # with fewer candidates, recall falls below 0.99
HASH_TAG = re.compile(rb"[^{]*\{([^}]+)\}")


def _vshard_of_hash_tag(text: bytes) -> int:
    """The bit of the vShard of all keys that begin with this text; all bits if it has no whole hash tag."""
    return 1 << vshard_of_slot(lib.nd_hash_slot(text, len(text))) if HASH_TAG.match(text) else ALL_VSHARDS


def vshards_of_index(schema: Schema) -> int:
    """The vShards that can have documents of the index, as bits."""
    return reduce(or_, (_vshard_of_hash_tag(to_bytes(prefix)) for prefix in schema.prefixes))


def vshards_of_matches(schema: Schema, conditions: Sequence[QueryCondition]) -> int:
    """The vShards to which the conditions on partition keys confine the matches, as bits."""
    heads = {bytes([TAG_MARK, number + 1]) for number, field in enumerate(schema.fields) if field.partitions}

    def children(at: int) -> Iterator[int]:
        child = at + 1
        while child < at + conditions[at].size:
            yield vshards(child)
            child += conditions[child].size

    def vshards(at: int) -> int:
        op, text = conditions[at].op, conditions[at].text
        if op == lib.ND_NODE_AND:
            return reduce(and_, children(at), ALL_VSHARDS)
        if op == lib.ND_NODE_OR:
            return reduce(or_, children(at), 0)
        if op == lib.ND_NODE_TERM and text[:2] in heads and b"}" not in text[2:]:
            return _vshard_of_hash_tag(b"{%b}" % text[2:])
        return ALL_VSHARDS

    return vshards(0) if heads else ALL_VSHARDS


def exact_search_limit(processes: int) -> int:
    """The number of vectors from which each of so many processes uses a graph."""
    return max(EXACT_LEAST, EXACT_MAX // processes)


def divided_reach(reach: int, processes: int) -> int:
    """The candidates that each of so many processes needs for the recall that one has with `reach`."""
    return min(reach, max(REACH_LEAST, math.ceil(reach / math.pow(processes, 2 / 3))))


def crowded_parts(parts: Sequence[TopHits], count: int) -> list[int]:
    """The positions of the processes that must repeat a divided search for `count` neighbours with the full effort.

    The division assumes that neighbours are spread evenly, but hash tags can gather them. A process is crowded if it
    has twice its share of the matches, or if its share of the neighbours is three standard deviations above the mean.
    """
    share, matches = 1 / len(parts), sum(part.total for part in parts)
    nearest = heapq.nsmallest(count, ((hit.order or 0, at) for at, part in enumerate(parts) for hit in part.hits))
    supplied = Counter(at for _, at in nearest)
    usual = count * share + 3 * math.sqrt(count * share * (1 - share))
    return [
        at
        for at, part in enumerate(parts)
        if part.total >= exact_search_limit(len(parts)) and (part.total >= 2 * share * matches or supplied[at] > usual)
    ]
