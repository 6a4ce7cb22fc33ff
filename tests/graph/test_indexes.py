"""Queries give the same answers with indexes as without, and those that want little read little."""

import math
import random

import pytest

from tests.graph.memory import Process
from tests.graph.session import Session
from tests.seeds import run_seed
from workers.engines.graph.cypher import runtime
from workers.engines.graph.cypher.query import prepare
from workers.engines.graph.storage import trees
from workers.engines.graph.temporal import Date, DateTime, Duration, Time

LONG = "é" * 70
VALUES = [
    *(Date(0), Date(-86_400), Time(5), DateTime(0), DateTime(7), Duration(31 * 86_400), Duration(0, 1), Duration(-1)),
    *(None, False, True, [1], [1, 2], [0], math.nan, math.inf, -math.inf, 0, -0.0, 1, 1.0, 1.5, -3, -2.5, 7),
    *(2**53, 2**53 + 1, float(2**53), -(2**63), "", "a", "a\0", "ab", "b", "\U0001f600", LONG, LONG + "a", LONG + "b"),
]
TIES_ALIKE = "CASE WHEN x IN [0, 1, 2 ^ 53] THEN toInteger(x) ELSE x END"  # 1 and 1.0 may come in any order.


def test_ranges_and_orders_agree_with_scans(monkeypatch):
    monkeypatch.setattr(trees, "PAGE_ENTRIES", 4)
    monkeypatch.setattr(runtime, "FIRST_BATCH_ROWS", 1)
    chance, plain, indexed = random.Random(run_seed()), Session(), Session("CREATE INDEX FOR (n:N) ON (n.x)")
    rows = [[at, chance.choice(VALUES), chance.randrange(3)] for at in range(120)]
    for graph in (plain, indexed):
        graph(
            "UNWIND $rows AS r CREATE (:N {at: r[0], x: r[1], y: r[2]})-[:R {at: r[0], x: r[1], y: r[2]}]->()",
            rows=rows,
        )
    indexed("CREATE INDEX FOR (n:N) ON (n.y)")
    indexed("CREATE INDEX FOR ()-[r:R]-() ON (r.x)")
    operators = ["<", "<=", ">", ">=", "STARTS WITH", "="]
    for _ in range(80):
        given = {"a": chance.choice([*VALUES, {}]), "b": chance.choice(VALUES), "at": chance.randrange(120)}
        one, other = f"n.x {chance.choice(operators)} $a", f"$b {chance.choice(operators)} n.x"
        unbounded = chance.choice(["true", "n.x IS NOT NULL"])
        where = chance.choice(
            [one, one, other, f"{one} AND {other}", f"{one} AND n.y = 1", "n.x = $a OR $b = n.x", unbounded]
        )
        match = f"MATCH {chance.choice(['(n:N)', '(n:N)', '(n:N)-->()', '()-[n:R]->()'])} WHERE {where}"
        order = f"{chance.choice(['n.x', 'x'])} {chance.choice(['ASC', 'DESC'])}"
        first = f"SKIP {chance.randrange(3)} LIMIT {chance.choice([1, 5, 30])}"
        for query in (
            f"{match} RETURN n.at ORDER BY n.at",
            f"{match} RETURN count(*)",
            f"{match} RETURN n.at, n.x AS x ORDER BY {order}, n.at {first}",
            f"{match} WITH n.x AS x ORDER BY {order} {first} RETURN {TIES_ALIKE}",
            chance.choice(["MATCH (n:N {at: $at}) SET n.x = $b", "MATCH (n {at: $at}) REMOVE n:N"]),
        ):
            assert repr(indexed(query, **given)) == repr(plain(query, **given)), (query, given)


@pytest.fixture(scope="module")
def large():
    """A chain of 4,000 nodes, whose first has 20,000 more relationships."""
    graph = Session("CREATE INDEX FOR (p:P) ON (p.kind, p.id, p.rare)")
    graph("UNWIND range(0, 3999) AS id CREATE (:P {kind: 'same', id: id, rare: CASE WHEN id < 3 THEN id END})")
    graph("UNWIND range(0, 3998) AS id MATCH (a:P {id: id}), (b:P {id: id + 1}) CREATE (a)-[:NEXT]->(b)")
    graph("MATCH (h:P {id: 0}), (p:P) WHERE 100 <= p.id < 110 UNWIND range(1, 2000) AS i CREATE (h)-[:FAN]->(p)")
    graph("MATCH (h:P {id: 0}), (p:P {id: 5}) CREATE (h)-[:FAN]->(p)")
    return graph


FEW = {
    "MATCH ()-[k]->() RETURN count(k)": (24_000, 5),
    "MATCH ()<-[:NEXT]-() RETURN count(*)": (3999, 5),
    "MATCH ()-[k]->(p) WHERE id(k) = 10000 RETURN p.id": (103, 30),
    "MATCH (p:P) WHERE p.id = 7 OR p.id = 9 RETURN sum(p.id)": (16, 10),
    "MATCH (p:P {kind: 'same', id: 7}) RETURN p.id": (7, 10),
    "MATCH (p:P) WHERE p.id >= 10 AND p.id < 20 RETURN count(p)": (10, 30),
    "MATCH (p:P {kind: 'same'}) WHERE p.id > 3998 RETURN p.id": (3999, 30),
    "MATCH (p:P) RETURN p.id ORDER BY p.id DESC LIMIT 1": (3999, 300),
    "MATCH (p:P) WHERE p.rare IS NOT NULL RETURN p.id ORDER BY p.rare DESC LIMIT 1": (2, 30),
    "MATCH (p:P) WHERE p.id > 2000 RETURN p.id AS id ORDER BY id LIMIT 1": (2001, 300),
    "MATCH (:P {id: 0})-[:FAN]->(p) RETURN p.id LIMIT 1": (100, 40),
    "MATCH (:P {id: 0})-[:NEXT]->(p) RETURN p.id": (1, 15),
    "MATCH (:P {id: 0})-[f:FAN]->(:P {id: 5}) RETURN id(f)": (23_999, 15),
    "MATCH (h:P) WHERE h.id IN [0, 1] AND (h)-[:FAN]->() RETURN h.id": (0, 40),
    "MATCH (h:P {id: 0}) RETURN outdegree(h)": (20_002, 10),
}


@pytest.mark.parametrize("query", FEW)
def test_cost_follows_the_answer(large, query):
    cold, (answer, cells_max) = Session(), FEW[query]
    cold.process = Process(large.process.rows)
    assert cold.value(query) == answer and cold.process.store.cells_read <= cells_max


def test_a_summary_of_most_nodes_reads_columns(large):
    query = "MATCH (p:P) WHERE p.id > 5 RETURN count(p)"
    assert large.value(query) == 3994
    assert large.process.read(lambda graph: graph.cached_for_part(0, ("P", "id"), lambda: (None, 0))) is not None


def test_a_wide_range_gives_way_to_the_column_of_an_equality(large):
    query = "MATCH (p:P) WHERE p.id > $least AND p.absent = 1 RETURN p"
    for least, has_column in ((3990, False), (5, True)):
        cold = Session()
        cold.process = Process(large.process.rows)
        assert cold(query, least=least) == []
        assert (
            bool(cold.process.read(lambda graph: graph.cached_for_part(0, ("P", "absent"), lambda: (None, 0))))
            == has_column
        )


def test_reachable_nodes_take_few_steps():
    graph = Session("UNWIND range(0, 29) AS id CREATE (:P {id: id})")
    graph("MATCH (a), (b) WHERE (b.id - a.id + 30) % 30 IN [1, 2, 7] CREATE (a)-[:R]->(b)")
    graph.host.checks_left = 100
    assert graph.value("MATCH ({id: 0})-[*]->(p) WITH p.id AS id RETURN count(DISTINCT id)") == 30
    assert graph.value("MATCH (a {id: 0}) RETURN exists((a)-[*]->(:Banned))") is False
    assert graph.value("MATCH unread = ({id: 0})-[unused*]->(p) RETURN count(DISTINCT p)") == 30
    assert len(graph("MATCH ({id: 0})-[*]->(p) RETURN p UNION MATCH ({id: 0})<-[*]-(p) RETURN p")) == 30


@pytest.mark.parametrize(
    ("query", "rows"),
    [
        ("MATCH (:A)-[r*]->(b) RETURN DISTINCT *", 2),
        ("MATCH p = (:A)-[*]->(b) RETURN DISTINCT b {p}", 2),
        ("MATCH p = (:A)-[*]->(b) CALL { WITH * RETURN p AS q } RETURN DISTINCT q", 2),
        ("MATCH (:A)-[r*]->(b) WHERE r[0].n = 2 RETURN DISTINCT b", 1),
        ("MATCH (:A)-[r*]->(b) MATCH ()-[r*]->(c) RETURN DISTINCT b, c", 1),
        ("MATCH ()-[e {n: 2}]->() WITH [e] AS r MATCH (a)-[r*]->() RETURN DISTINCT a", 1),
        ("MATCH (:A)-[*]->(b) RETURN b UNION ALL MATCH (:A)-[*]->(b) RETURN b", 4),
    ],
)
def test_paths_that_matter_are_all_listed(query, rows):
    graph = Session("CREATE (a:A)-[:R {n: 1}]->(b), (a)-[:R {n: 2}]->(b), (b)<-[:R]-()")
    assert len(graph(query)) == rows


def test_one_merge_leaves_a_large_index_to_a_later_job(large):
    query, _ = prepare("MERGE (p:P {name: 'new'})")

    def merge(graph):
        query.run(graph, {}, large.host)
        return [index.key for index in graph.indexes()], [index.key for index in graph.requested_indexes]

    assert Process(large.process.rows.copy()).write(merge) == (["kind", "id", "rare"], ["name"])
