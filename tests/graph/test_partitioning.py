"""The partitioned copy of a graph has the same contents, and keeps communities together."""

from contextlib import closing
from functools import partial
from unittest.mock import Mock

import numpy as np
import pymetis
import pytest

from tests.graph.memory import graph_of
from tests.graph.session import Session
from workers.engines.graph.model import PART_BITS, PART_NODES, GraphError
from workers.engines.graph.storage.layout import GraphKeys
from workers.engines.graph.storage.partitioning import _number_by_community, copy_renumbered, plan_graph_split

KEYS = GraphKeys(b"g", b"")


def partitioned(graph, rows_max=100_000):
    copy = Session()
    with closing(graph.process.view()) as view:
        split = plan_graph_split(graph_of(view), KEYS, rows_max, lambda: None)
        copy.process.write(partial(copy_renumbered, graph_of(view), split, lambda: None))
    return copy, split


@pytest.mark.parametrize("count", [30_000, 4 * PART_NODES + 1])
def test_few_edges_of_a_shuffled_graph_cross_four_workers(count):
    rng = np.random.default_rng(1)
    sources = rng.integers(count, size=3 * count)
    targets = (sources // 100 * 100 + rng.integers(100, size=len(sources))) % count
    targets[::20] = rng.permutation(targets[::20])
    ends = rng.permutation(count)[np.stack([sources, targets])]
    new_ids = _number_by_community(count, ends, KEYS)
    workers = np.array([KEYS.vshard(part) // 256 for part in range(8)])[new_ids[ends] >> PART_BITS]
    assert np.array_equal(np.sort(new_ids), np.arange(count)) and np.mean(workers[0] != workers[1]) < 0.15


def test_small_components_stay_together_without_metis(monkeypatch):
    part_graph = Mock(wraps=pymetis.part_graph)
    monkeypatch.setattr(pymetis, "part_graph", part_graph)
    count, chain = 60_000, 10_000
    sources = np.concatenate([np.arange(chain - 1), np.arange(chain, 40_000, 2)])  # a chain, pairs and isolated nodes
    ends = np.random.default_rng(1).permutation(count)[np.stack([sources, sources + 1])]
    new_ids = _number_by_community(count, ends, KEYS)
    parts = new_ids[ends] >> PART_BITS
    assert np.array_equal(np.sort(new_ids), np.arange(count)) and np.sum(parts[0] != parts[1]) < 100
    assert len(part_graph.call_args.kwargs["eweights"]) == 2 * (chain - 1)


def test_the_copy_has_the_same_contents_and_indexes():
    graph = Session("UNWIND range(0, 4499) AS k CREATE (:P {k: k})")
    ends = np.column_stack([np.arange(400), np.arange(4100, 4500)])
    graph.process.write(lambda stored: stored.load_edges("R", ends, None))
    graph("MATCH (a)-->(b) WHERE a.k < 9 SET b:Q, b.t = $t CREATE (b)-[:S {w: a.k}]->(a)-[:S]->(a)", t="word " * 70)
    graph("MATCH (p {k: 3}) DELETE p")
    graph("CREATE INDEX FOR ()-[e:S]-() ON (e.w)")
    graph("CREATE FULLTEXT INDEX FOR (q:Q) ON (q.t)")
    copy, split = partitioned(graph)
    assert (split.edges, split.cut_before) == (415, 407) and split.cut_after < 40
    for text in (
        "MATCH (n) RETURN labels(n), properties(n) ORDER BY n.k",
        "MATCH (a)<-[e]-(b) RETURN a.k, b.k, type(e), properties(e) ORDER BY a.k, b.k",
        "MATCH (a)-[e:S]->() WHERE e.w > 5 RETURN a.k ORDER BY a.k",
        "CALL db.idx.fulltext.queryNodes('Q', 'word') YIELD node RETURN node.k ORDER BY node.k",
        "CALL db.indexes()",
    ):
        assert copy(text) == graph(text) != []
    with pytest.raises(GraphError, match="rows_max"):
        partitioned(graph, rows_max=1000)


def test_an_empty_graph_can_be_partitioned():
    copy, split = partitioned(Session())
    assert split.edges == 0 and copy("MATCH (n) RETURN n") == []
