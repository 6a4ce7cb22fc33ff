"""A graph does not pay for the parts whose nodes have all been deleted."""

import random
from contextlib import closing

import pytest

from tests.graph.session import Session
from workers.engines.graph.model import PART_NODES, GraphError
from workers.engines.graph.storage import emptied

CHURN = f"UNWIND range(1, {PART_NODES}) AS i CREATE (n) DELETE n"


def visited_parts(graph):
    return graph.process.read(lambda stored: stored.parts_with_nodes())


def test_scans_and_algorithms_leave_out_emptied_parts():
    graph = Session("CREATE (:User {i: 1})-[:OWNS]->(:Device)")
    for _ in range(3):
        graph(CHURN)
    graph("MATCH (device:Device) CREATE (:User {i: 2})-[:OWNS]->(device)")
    assert visited_parts(graph) == [0, 3]
    assert graph.column("MATCH (n:User) RETURN n.i") == [1, 2]
    assert graph.column("CALL algo.WCC() YIELD componentId RETURN componentId") == [0, 0, 0]
    with pytest.raises(GraphError):
        graph("MATCH (n) DETACH DELETE n WITH count(*) AS deleted RETURN deleted / 0")
    assert visited_parts(graph) == [0, 3]
    graph("MATCH (n) DETACH DELETE n")
    assert visited_parts(graph) == [3], "its other ids are still to be used"


def test_the_writer_caches_nothing_of_what_it_has_deleted():
    graph = Session("CREATE (:Kept)")
    for _ in range(100):
        graph("CREATE (:User {i: 1})-[:OWNS]->(:Device)")
        graph("MATCH (user:User)-->(device) DETACH DELETE user, device")
    with closing(graph.process.view()) as view:
        assert len(view.cache.young) < 50, list(view.cache.young.items())[-20:]


def test_parts_that_an_older_version_has_emptied_are_found_later(monkeypatch):
    graph = Session()
    with monkeypatch.context() as older:
        older.setattr(emptied, "with_parts", lambda runs, parts: ())
        graph(CHURN)
        graph(CHURN)
    assert visited_parts(graph) == [0, 1]
    graph("CREATE ()")
    assert visited_parts(graph) == [2]


def test_the_list_is_bounded_and_never_hides_another_part():
    chance, runs, added = random.Random(1), (), set()
    for _ in range(300):
        parts = chance.sample(range(2000), 4)
        runs = emptied.with_parts(runs, parts)
        added.update(parts)
        assert len(runs) <= emptied.RUNS_MAX
        assert added.union(emptied.other_parts(runs, 2000)) == set(range(2000))
    assert len(runs) == emptied.RUNS_MAX
