"""The algorithms against networkx, also while the processes that share the work die."""

import itertools
import random

import networkx as nx
import pytest

from tests.graph.random_graphs import random_graph
from tests.graph.session import Session
from tests.seeds import run_seed
from workers.engines.graph.model import GraphError


def restricted(model, label, kind):
    nodes = [node for node, its in model.nodes(data="label") if label in (None, its)]
    return nx.subgraph_view(
        model.subgraph(nodes), filter_edge=lambda *edge: kind in (None, model.edges[edge]["type"])
    ).copy()


@pytest.mark.parametrize(("label", "kind"), [(None, None), ("A", "R")])
@pytest.mark.parametrize(
    ("deaths", "gathers"), [((), True), ((0,), True), ((0,), False), ((3, 4), False), ((1, 1, 2), False)], ids=str
)
def test_page_rank_and_components(label, kind, deaths, gathers):
    """`deaths` are the supersteps before which a process dies."""
    graph, model = random_graph(random.Random(run_seed()), nodes=160, edges=220, parts=8, peers=3)
    model, steps, host = restricted(model, label, kind), itertools.count(), graph.host

    def kill():
        for _ in range(deaths.count(next(steps))):
            host.peers.popitem()

    host.before_exchange = kill
    host.gathered_bytes_max *= gathers
    ranks = graph("CALL algo.pageRank($label, $kind) YIELD node, score RETURN id(node), score", label=label, kind=kind)
    assert dict(ranks) == pytest.approx(nx.pagerank(model, weight=None, tol=1e-12, max_iter=1000), abs=1e-5)
    assert len(host.peers) == 3 - len(deaths) and host.answered > 0
    assert (next(steps) <= 2) == gathers
    assert all(not shares._kept for _, shares in host.peers.values())

    host.before_exchange = lambda: deaths and host.peers and host.peers.popitem()
    options = {"nodeLabels": [label], "relationshipTypes": [kind]} if label else None
    found = graph("CALL algo.WCC($options) YIELD node, componentId RETURN id(node), componentId", options=options)
    assert dict(found) == {node: min(nodes) for nodes in nx.weakly_connected_components(model) for node in nodes}


@pytest.mark.parametrize(
    "rest",
    [
        "RETURN id(node) ORDER BY score DESC SKIP 1 LIMIT 5",
        "WHERE id(node) % 2 = 0 WITH node, score ORDER BY score DESC LIMIT 5 RETURN id(node)",
        "RETURN id(node) ORDER BY score LIMIT 5",
        "RETURN id(node) AS score ORDER BY score DESC LIMIT 5",
        "RETURN score, count(*) ORDER BY score DESC",
    ],
)
def test_ranks_are_sorted_only_if_the_query_wants_another_order(rest):
    graph, _ = random_graph(random.Random(run_seed()), nodes=30, edges=60)
    call = "CALL algo.pageRank(null, null) YIELD node, score"
    assert graph(f"{call} {rest}") == graph(f"{call} WITH node, score {rest}")


def test_algorithms_on_nothing():
    graph = Session()
    assert graph("CALL algo.pageRank(null, null)") == graph("CALL algo.WCC()") == []
    graph("CREATE (:A), (:A)")
    assert graph.column("CALL algo.pageRank('A', 'NONE') YIELD score") == [0.5, 0.5]
    assert graph.column("CALL algo.WCC(null) YIELD componentId") == [0, 1]


@pytest.mark.parametrize(("depth", "kind"), [(0, None), (2, "R")])
def test_breadth_first_search(depth, kind):
    graph, model = random_graph(random.Random(run_seed()), nodes=30, edges=60)
    search = "MATCH (n) CALL algo.BFS(n, $depth, $kind) YIELD nodes, edges RETURN n, nodes, edges"
    found = {source: rest for source, *rest in graph(search, depth=depth, kind=kind)}
    model = restricted(model, None, kind)
    for source in model:
        levels = nx.single_source_shortest_path_length(model, source, depth or None)
        nodes, edges = found.get(source, ([], []))
        assert sorted(nodes) == sorted(levels.keys() - {source})
        assert [(levels[edge.source] + 1, edge.target) for edge in edges] == [(levels[node], node) for node in nodes]


def test_weighted_paths():
    chance = random.Random(run_seed())
    graph, model = random_graph(chance, nodes=10, edges=17)
    views = {"outgoing": model, "incoming": model.reverse(), "both": nx.MultiGraph()}
    views["both"].add_nodes_from(model)
    views["both"].add_edges_from(model.edges(keys=True, data=True))
    for _ in range(80):
        a, b = chance.sample(list(model), 2)
        options = {"relDirection": chance.choice(list(views)), "pathCount": chance.choice([0, 1, 1, 4])}
        options |= {"maxLen": chance.choice([None, 2, 4]), "maxCost": chance.choice([None, 4])}
        view, to_any = views[options["relDirection"]], chance.random() < 0.2
        expected = {}
        for path in nx.all_simple_edge_paths(view, a, set(model) - {a} if to_any else b, options["maxLen"]):
            weight, cost = (sum(view.edges[edge][key] for edge in path) for key in ("weight", "cost"))
            if cost <= (options["maxCost"] or cost):
                expected[tuple(key for *_, key in path)] = weight, cost
        call = "SSpaths({sourceNode: a}" if to_any else "SPpaths({sourceNode: a, targetNode: b}"
        found = graph(
            f"""MATCH (a), (b) WHERE id(a) = $a AND id(b) = $b
            CALL algo.{call} + $options + {{weightProp: 'weight', costProp: 'cost'}}) YIELD path, pathWeight, pathCost
            RETURN [r IN relationships(path) | id(r)], pathWeight, pathCost""",
            a=a,
            b=b,
            options=options,
        )
        weights = sorted(weight for weight, _ in expected.values())
        count = options["pathCount"] or weights.count(min(weights, default=0))
        assert [weight for _, weight, _ in found] == weights[:count], options
        assert all(expected.pop(tuple(keys)) == (weight, cost) for keys, weight, cost in found)


def test_a_negative_weight_is_refused():
    graph = Session("CREATE (:A)-[:R {w: -1}]->(:B)")
    with pytest.raises(GraphError, match="non-negative"):
        graph(
            "MATCH (a:A), (b:B) CALL algo.SPpaths({sourceNode: a, targetNode: b, weightProp: 'w'}) YIELD path RETURN 1"
        )


def test_ranks_and_components_are_right_with_the_replies_of_other_processes():
    graph, model = random_graph(random.Random(run_seed()), nodes=60, edges=70, parts=4, peers=2)
    graph.host.gathered_bytes_max = 0
    ranks = graph("CALL algo.pageRank(null, null) YIELD node, score RETURN id(node), score")
    assert dict(ranks) == pytest.approx(nx.pagerank(model, weight=None, tol=1e-12, max_iter=1000), abs=1e-5)
    found = graph("CALL algo.WCC() YIELD node, componentId RETURN id(node), componentId")
    assert dict(found) == {node: min(nodes) for nodes in nx.weakly_connected_components(model) for node in nodes}
