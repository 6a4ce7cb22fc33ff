"""Ghosts and range indexes that are filled in steps: what queries see meanwhile, and what is left afterwards."""

import numpy as np
import pytest

from tests.graph.memory import Process
from tests.graph.session import Session
from tests.graph.test_partitioning import partitioned
from workers.engines.graph.model import Constraint, EntityKind, GraphError, Index, IndexKind
from workers.engines.graph.storage import ghosts, layout
from workers.engines.graph.storage.graph import StoredGraph
from workers.engines.graph.storage.store import read_anchor

HUBS = f"""CREATE (a:Hub)-[:R]->(b:Hub), (a)-[:R {{w: 1}}]->(a) WITH a, b UNWIND range(1, 300) AS k
    CREATE (a)-[:R {{w: k, text: '{"x" * 300}'}}]->(:P {{k: k}})-[:S {{w: k}}]->(b)"""


@pytest.fixture
def graph(monkeypatch):
    monkeypatch.setattr(ghosts, "EDGES_MIN", 10)
    monkeypatch.setattr(ghosts, "STEP_EDGES", 100)
    monkeypatch.setattr("workers.engines.graph.storage.graph.FILL_STEP", 50)
    return Session(HUBS)


def anchor(graph):
    return read_anchor(graph.process.store, b"g")


def declare(graph, automatic=False):
    index = Index(IndexKind.RANGE, EntityKind.NODE, "P", "k", automatic=automatic)
    graph.process.write(lambda stored: stored.create_index(index, in_steps=True))


def test_the_edges_of_ghosts_are_never_seen_and_leave_no_cells(graph):
    graph("MATCH (h:Hub) DELETE h")
    graph("MATCH (p:P) WHERE p.k > 290 DELETE p")
    graph.process.write(lambda stored: stored.create_index(Index(IndexKind.RANGE, EntityKind.EDGE, "R", "w")))
    assert (anchor(graph).ghosts, anchor(graph).ghost_references, anchor(graph).edges) == (2, 604, 0)
    while anchor(graph).ghosts:
        assert graph("MATCH (p)-[e]-() RETURN e") == graph("MATCH ()-[e:R {w: 1}]->() RETURN e") == []
        assert graph.value("CALL algo.WCC(null) YIELD componentId RETURN count(DISTINCT componentId)") == 290
        graph.process.write(StoredGraph.run_deferred_step)
    kinds = {cell[:1] for key, part in graph.process.rows.hashes.items() if layout.STAMP in part for cell in part}
    assert kinds == {layout.STAMP, layout.SCHEMA, layout.COUNTERS, layout.MARK, layout.NODE, layout.LABEL}


def test_the_deleting_query_knows_that_the_edges_are_gone(graph):
    with pytest.raises(GraphError, match="that it has deleted"):
        graph("MATCH (h:Hub)-[e]->() DELETE h SET e.w = 0")
    assert (anchor(graph).ghosts, anchor(graph).edges) == (0, 602)
    graph("MATCH (h:Hub)-[e]->() DELETE h DELETE e")
    assert (anchor(graph).ghosts, anchor(graph).edges) == (1, 300)


def test_a_ghost_does_not_make_a_hop_read_all_edges_of_another_node(graph):
    graph.process.write(lambda stored: stored.load_edges("FAN", np.tile([2, 3], (20_000, 1)), None))
    graph("MATCH (h:Hub) DELETE h")
    graph.process = Process(graph.process.rows)
    assert graph.value("MATCH (p)-[:FAN]->(q) WHERE id(p) = 2 RETURN id(q) LIMIT 1") == 3
    assert anchor(graph).ghosts and graph.process.store.cells_read < 40


def test_a_partitioned_copy_has_no_ghosts_and_complete_indexes(graph):
    graph("MATCH (h:Hub) WHERE id(h) = 0 DELETE h")
    declare(graph)
    copy, split = partitioned(graph)
    assert (anchor(graph).ghosts, anchor(graph).unfilled_indexes) == (1, 1)
    assert (anchor(copy).ghosts, anchor(copy).unfilled_indexes, split.edges) == (0, 0, 300)
    assert copy("MATCH (p:P)-[e]-() WHERE p.k > 299 RETURN type(e), e.w") == [("S", 300)]


def test_indexed_edges_are_deleted_at_once(graph):
    graph("CREATE INDEX FOR ()-[e:S]-() ON (e.w)")
    graph("MATCH (h:Hub) DELETE h")
    assert anchor(graph).ghosts == 1 and graph("MATCH ()-[e:S {w: 1}]->() RETURN e") == []


@pytest.mark.parametrize("automatic_steps", [0, 2, 9])
def test_an_index_follows_the_writes_between_its_steps(graph, automatic_steps):
    if automatic_steps:
        declare(graph, automatic=True)
    for _ in range(automatic_steps):
        graph.process.write(StoredGraph.run_deferred_step)
    declare(graph)
    assert graph.value("CALL db.indexes() YIELD status") == "UNDER CONSTRUCTION"
    while anchor(graph).unfilled_indexes:
        graph("MATCH (p:P) WHERE p.k % 7 = 0 SET p.k = p.k + 7 WITH count(*) AS n CREATE (:P {k: 7})")
        graph.process.write(StoredGraph.run_deferred_step)
        for condition in ("> 0", "IN range(1, 400)"):
            found = graph.column(f"MATCH (p:P) WHERE p.k {condition} RETURN p")
            assert sorted(found) == graph.column("MATCH (p:P) RETURN p")
    assert "Index Scan" in graph.plan("MATCH (p:P) WHERE p.k > 299 RETURN p")[-1]


def test_merge_and_constraints_complete_the_index_that_they_need(graph):
    declare(graph)
    assert graph.value("MERGE (p:P {k: 300}) RETURN id(p)") == 301
    graph("DROP INDEX FOR (p:P) ON (p.k)")
    graph("CREATE (:P {k: 300})")
    declare(graph)
    with pytest.raises(GraphError, match="unique constraint violation"):
        graph.process.write(lambda stored: stored.create_constraint(Constraint("UNIQUE", EntityKind.NODE, "P", ("k",))))
    graph("DROP INDEX FOR (p:P) ON (p.k)")
    assert anchor(graph).unfilled_indexes == 0
