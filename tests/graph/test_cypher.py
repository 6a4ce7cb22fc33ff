"""The Cypher language: expressions, clauses, parameters, plans, errors and limits."""

# ruff: noqa: E501 (a query and its answer stand on one line)

import itertools
import math
import random
import re

import pytest

from tests.graph.session import Session
from tests.seeds import run_seed
from workers.engines.graph.cypher import values
from workers.engines.graph.cypher.lexer import Cursor
from workers.engines.graph.cypher.parameters import split_parameters
from workers.engines.graph.cypher.query import prepare
from workers.engines.graph.model import GraphError

PEOPLE = """
CREATE (ann:Person {name: 'Ann', age: 30}), (bob:Person {name: 'Bob', age: 40}), (cy:Person:Admin {name: 'Cy', age: 30}),
       (dee:Person {name: 'Dee'}), (rome:City {name: 'Rome'}),
       (ann)-[:KNOWS {since: 2001}]->(bob), (bob)-[:KNOWS {since: 2002}]->(cy), (ann)-[:KNOWS {since: 2002}]->(cy),
       (ann)-[:LIVES_IN]->(rome)
"""


@pytest.fixture(scope="module")
def people():
    return Session(PEOPLE)


EXPRESSIONS = {
    "1 + 2 * 3 - 4 / 3": 6,
    "[-7 / 2, -7 % 2, 7 % -2, 7.0 / 2, -7.5 % 2, -2 ^ 2, 2 ^ 3 ^ 2]": [-3, -1, 1, 3.5, -1.5, 4.0, 64.0],
    "[1 / 0.0, -1 / 0.0, 0 / 0.0, sqrt(-1), log(0), 1e308 * 10]": [math.inf, -math.inf, math.nan, math.nan, -math.inf, math.inf],
    "[0x1F, 0o17, -9223372036854775808, .5, 1e3]": [31, 15, -(2**63), 0.5, 1000.0],
    r"""['a\'b', "\u00e9\n", '\uD83D\uDE00', '\d'] // a comment""": ["a'b", "é\n", "😀", r"\d"],
    "['a' + 1, 1.5 + 'b', [1] + 2, [1] + [2], null + 1, {a: 1} + {b: 2}]": ["a1", "1.5b", [1, 2], [1, 2], None, {"a": 1, "b": 2}],
    "[1 = 1.0, 1 = true, '1' = 1, null = null, [1, null] = [1, null], [1, null] = [2, null]]": [True, False, False, None, None, False],
    "[1 < 'a', [1, 2] < [1, 3], [1] < [1, 0], false < true, 1 < 2 <= 2, 3 > 2 > 2]": [None, True, True, True, True, False],
    "[null AND false, null AND true, null OR true, true XOR true XOR true, NOT null, NOT 1 = 2]": [False, None, True, True, None, True],
    "[1 IN [1.0], true IN [1], 1 IN [2, null], null IN [], null IN [1], [1] IN [[1]]]": [True, False, None, False, None, True],
    "[x IN [0, 2] WHERE x <> 0 AND 4 / x = 2]": [2],
    "[x IN [0, 2] | CASE x WHEN 0 THEN 'none' ELSE 4 / x END]": ["none", 2],
    "[coalesce(null, 1, 1 / 0), CASE WHEN null THEN 1 END]": [1, None],
    "[[1, 2, 3][-1], [1][5], [1, 2, 3][1..], [1, 2, 3][..-1], {a: {b: 1}}['a'].b]": [3, None, [2, 3], [1, 2], 1],
    "[all(x IN [] WHERE x), any(x IN [null, false] WHERE x), single(x IN [1, 2] WHERE x > 1)]": [True, None, True],
    "reduce(text = '', word IN ['a', 'b'] | word + text)": "ba",
    "['abc' STARTS WITH 'ab', 'abc' ENDS WITH 'b', 1 CONTAINS 'a', 'Élan' =~ '(?i)é.*', 'ab' =~ 'a']": [True, False, None, True, False],
    "[toInteger('1.9'), toInteger('1_0'), toInteger(-1.9), toFloat('x'), toBoolean('TRUE'), toString(true)]": [1, None, -1, None, True, "true"],
    "[toIntegerOrNull([]), toFloatList([1, 'x'])]": [None, [1.0, None]],
    "[substring('hello', 1, 3), left('ab', 5), right('abc', 0), split('a,b', ','), trim(' a ')]": ["ell", "ab", "", ["a", "b"], "a"],
    "[round(2.5), round(-2.5), round(1.005, 2), abs(-1), sign(-0.5), floor(1.5)]": [3.0, -3.0, 1.01, 1, -1, 1.0],
    "[range(5, 1, -2), range(1, 0), head([]), tail([1, 2]), reverse('ab'), size('é')]": [[5, 3, 1], [], None, [2], "ba", 1],
    "[list.sort([2, 'a', 1]), list.dedup([1, true, 1.0]), string.join(['a', 'b'], '-')]": [["a", 1, 2], [1, True], "a-b"],
    r"string.matchRegEx('a1 b2', '([a-z])\d')": [["a1", "a"], ["b2", "b"]],
    "vec.euclideanDistance(vecf32([0, 3]), vecf32([4, 0])) + vec.cosineDistance(vecf32([1, 0]), vecf32([0, 2]))": 6.0,
    "[size(randomUUID()), timestamp(), typeOf(1.0)]": [36, 1_700_000_000_000, "Float"],
}  # fmt: skip


@pytest.mark.parametrize("expression", EXPRESSIONS)
def test_expression(people, expression):
    assert repr(people.value(f"RETURN {expression}")) == repr(EXPRESSIONS[expression])


QUERIES = {
    "MATCH p = shortestPath((a {name: 'Ann'})-[r*]->(b {name: 'Cy'})) WHERE r[0].since = 2002 RETURN length(p)": [(1,)],
    "MATCH p = shortestPath((a {name: 'Ann'})-[r*]->(b {name: 'Cy'})) WHERE length(p) > 1 AND length(p) < 1 RETURN p": [],
    "MATCH p = shortestPath((a {name: 'Ann'})-[r*]->(b {name: 'Cy'})) WITH p WHERE length(p) > 1 RETURN p": [],
    "MATCH (p:Person) RETURN p.name ORDER BY p.age DESC, p.name SKIP 1 LIMIT 2": [("Bob",), ("Ann",)],
    "MATCH (p:Person) RETURN p.age, count(*), collect(p.name) ORDER BY p.age": [(30, 2, ["Ann", "Cy"]), (40, 1, ["Bob"]), (None, 1, ["Dee"])],
    "MATCH (p:Person) RETURN count(p.age), count(DISTINCT p.age), sum(p.age), min(p.name), max(p.age)": [(3, 2, 100, "Ann", 40)],
    "MATCH (p:Nobody) RETURN count(p), sum(p.age), avg(p.age), collect(p), max(p.age)": [(0, 0, None, [], None)],
    "UNWIND [1, 2, 3, 4] AS x RETURN percentileDisc(x, 0.5), percentileCont(x, 0.5), stDevP(x * 0), avg(x)": [(2, 2.5, 0.0, 2.5)],
    "UNWIND [1, true, 1.0, '1', [1], [1.0], null, null] AS x RETURN DISTINCT x": [(1,), (True,), ("1",), ([1],), (None,)],
    "UNWIND [null, 2, 'a', [1], false, {}, 1.5] AS x RETURN x ORDER BY x": [({},), ([1],), ("a",), (False,), (1.5,), (2,), (None,)],
    "MATCH (p {name: 'Ann'}) RETURN p = id(p), p IN [id(p)], p:Person, p {.age, n: 1}": [(False, False, True, {"age": 30, "n": 1})],
    "MATCH (p:Person) OPTIONAL MATCH (p)-[k:KNOWS]->(f) WHERE k.since = 2001 RETURN p.name, f.name": [("Ann", "Bob"), ("Bob", None), ("Cy", None), ("Dee", None)],
    "MATCH (p:Person) OPTIONAL MATCH (p)-[:KNOWS*2]->(f) RETURN p.name, count(f)": [("Ann", 1), ("Bob", 0), ("Cy", 0), ("Dee", 0)],
    "MATCH (p:Person) WHERE NOT (p)-[:KNOWS]-() RETURN p.name": [("Dee",)],
    "MATCH (p) WHERE EXISTS { MATCH (p)-->(x) WITH count(x) AS n WHERE n > 1 } RETURN p.name, COUNT { (p)--() }": [("Ann", 3)],
    "MATCH (p:Admin) RETURN size((p)<--()), size((p)-[:KNOWS]->()), size((p)<-[*]-())": [(2, 0, 3)],
    "MATCH ()-[k:KNOWS|LIVES_IN|NONE]->(b) RETURN count(*), count(k), count(b)": [(4, 4, 4)],
    "MATCH (a)-[k]-() WHERE id(k) IN [3, 3.5, -1, 4] RETURN a.name ORDER BY a.name": [("Ann",), ("Rome",)],
    "MATCH (p:Admin) RETURN [(p)<-[k]-(f) WHERE k.since = 2002 | f.name], indegree(p, 'KNOWS')": [(["Bob", "Ann"], 2)],
    "MATCH p = ({name: 'Ann'})-[*]->(:Admin) RETURN [n IN nodes(p) | n.name] ORDER BY length(p)": [(["Ann", "Cy"],), (["Ann", "Bob", "Cy"],)],
    "MATCH (a)-[k* {since: 2002}]->(:Admin) RETURN a.name, size(k) ORDER BY a.name": [("Ann", 1), ("Bob", 1)],
    "MATCH ()-[k:KNOWS*2]->() WITH k MATCH (a)-[k*]->(b) RETURN a.name, b.name": [("Ann", "Cy")],
    "MATCH (a:City), (b {name: 'Bob'}) RETURN length(shortestPath((a)-[*]-(b))), shortestPath((a)-[*]->(b))": [(2, None)],
    "MATCH (p:Admin)<--(f) RETURN p {.name, friends: count(f)}": [({"name": "Cy", "friends": 2},)],
    "MATCH (p:Person) WITH p.age AS age, count(*) AS n WHERE n > 1 RETURN *": [(30, 2)],
    "WITH 1 AS x WITH x + 1 AS x WHERE x + 1 = 3 RETURN x": [(2,)],
    "UNWIND [1, 2] AS x CALL { WITH x RETURN x AS y UNION RETURN 1 AS y } RETURN x, y": [(1, 1), (2, 2), (2, 1)],
    "RETURN 1 AS x UNION ALL RETURN 1 AS x;": [(1,), (1,)],
    "UNWIND ['Bob', 'Eve', null, {}] AS name MATCH (p:Person {name: name}) RETURN p.age": [(40,)],
    "MATCH (p) WHERE id(p) IN [1, 1.0, -1, 99, true] RETURN p.name": [("Bob",)],
    "UNWIND range(1, 9223372036854775806) AS x RETURN x LIMIT 1": [(1,)],
    "UNWIND range(1, 20000) AS x RETURN x ORDER BY x % 7 DESC, x DESC LIMIT 2": [(19998,), (19991,)],
    "CALL db.labels() YIELD label WHERE label STARTS WITH 'P' RETURN label": [("Person",)],
    "CALL db.meta.stats()": [({"Person": 4, "Admin": 1, "City": 1}, {"KNOWS": 3, "LIVES_IN": 1}, 4, 5, 3, 2, 3)],
    "CALL DB.RELATIONSHIPTYPES": [("KNOWS",), ("LIVES_IN",)],
}  # fmt: skip


@pytest.mark.parametrize("query", QUERIES)
def test_query(people, query):
    assert repr(people(query)) == repr(QUERIES[query])


def test_columns_are_named_as_written(people):
    assert people.result("WITH 1 AS `a b` RETURN `a b`, count( * ), 2 AS two").columns == ["a b", "count( * )", "two"]


ERRORS = {
    "MATCH p = shortestPath((a {name: 'Ann'})-[r*]->(b {name: 'Cy'})) WHERE length(p) > 1 RETURN p": "WHERE rejects a shortest path",
    "": "empty query",
    "MATCH (n)\nRETURN n n": "Invalid input 'n' at line 2, column 10",
    "RETURN 'open": "Unclosed quote",
    "RETURN 1; RETURN 2": "only one statement",
    "RETURN 9223372036854775808": "Integer overflow",
    "RETURN 9223372036854775807 + 1": "Integer overflow",
    r"RETURN '\uD83D'": "Invalid Unicode escape",
    "RETURN 1 / 0": "Division by zero",
    "RETURN x": "'x' not defined",
    "RETURN $x": "Missing parameters: x",
    "RETURN nothing(1)": "Unknown function 'nothing'",
    "RETURN datetime()": "use localdatetime()",
    "CREATE FULLTEXT INDEX FOR (p:Person) ON (p.name) OPTIONS {phonetic: 'dm:en'}": "'phonetic' is not supported",
    "RETURN size()": "Received 0 arguments to 'size'",
    "MATCH (n:Nobody) RETURN length(n)": "expected Path but was Node",
    "MATCH (n) RETURN n.name * 1": "expected Integer or Float but was String",
    "MATCH (n) WHERE n.name RETURN n": "expected Boolean but was String",
    "MATCH (n) RETURN sum(n.name)": "but was String",
    "MATCH (n) RETURN n.age + count(*)": "not a grouping key",
    "MATCH (n) WHERE count(*) > 1 RETURN n": "Invalid use of aggregating function",
    "RETURN [x IN [1] | count(*)]": "Invalid use of aggregating function",
    "MATCH (n) RETURN DISTINCT n.name ORDER BY n.age": "'n' not defined",
    "RETURN 1 LIMIT 1 - 2": "non-negative integers",
    "MATCH (n)": "cannot conclude",
    "MATCH (n)-[n]->() RETURN n": "specified for both",
    "MATCH (n) RETURN (n)-->()": "only be used as a condition",
    "MATCH (n) WHERE EXISTS { SET n.x = 1 } RETURN n": "cannot change the graph",
    "WITH 1 AS x CALL { RETURN x AS y } RETURN y": "'x' not defined",
    "RETURN 1 AS a UNION RETURN 1 AS b": "same column names",
    "CREATE ()-[:A|B]->()": "Exactly one relationship type",
    "CREATE ()-[:A]-()": "Only directed",
    "MATCH (n) CREATE (n:Other)": "can't be redeclared",
    "CREATE ({x: [{}]})": "primitive types",
    "OPTIONAL MATCH (n:Nobody) CREATE (n)-[:R]->()": "an endpoint is Null",
    "MERGE ({x: null})": "null property value",
    "MATCH (n) DELETE n RETURN n.name": "that it has deleted",
    "RETURN 'a' =~ '('": "Invalid regular expression",
    "RETURN vec.cosineDistance(vecf32([1]), vecf32([1, 2]))": "dimension mismatch",
    "RETURN vecf32([1e300])": "finite",
    "CALL db.nothing()": "not registered",
    "CALL db.labels() YIELD name RETURN name": "does not yield",
    "CALL algo.WCC({labels: []})": "Unknown option 'labels'",
    "DROP INDEX ON :Person(name)": "no such index",
    "CYPHER a=[1, RETURN 1": "Invalid parameter",
}


@pytest.mark.parametrize("query", ERRORS)
def test_error(people, query):
    with pytest.raises(GraphError, match=re.escape(ERRORS[query])):
        people(query)
    assert people.value("MATCH (n) RETURN count(n.name)") == 5


def test_parameters():
    header = r"""CYPHER `a b`=-1 s="x\"=\\" l=[1,2.5, -1e-05] m={`k`:[True,null],e:{}, v: []} big=[0x10] f=nan """
    query, parameters = split_parameters(header + "MATCH p=(n) RETURN p")
    assert query == "MATCH p=(n) RETURN p"
    expected = {"a b": -1, "s": 'x"=\\', "l": [1, 2.5, -1e-05], "m": {"k": [True, None], "e": {}, "v": []}}
    assert repr(parameters) == repr(expected | {"big": [16], "f": math.nan})
    assert prepare("CYPHER a=1 RETURN $a")[0] is prepare("CYPHER a=2 RETURN $a")[0]
    for bad in ("[9223372036854775808]", "[1e999]", "[" * 100, "{a 1}", "vecf32(1)", "other"):
        with pytest.raises(GraphError):
            split_parameters(f"CYPHER a={bad} RETURN 1")


def test_a_clause_reads_all_rows_before_it_writes():
    graph = Session("CREATE (), ()")
    assert graph("MATCH (a), (b) CREATE () WITH 1 AS one LIMIT 0 RETURN one") == []
    assert graph("MATCH (a) CREATE () WITH count(*) AS made MATCH (n) RETURN made, count(n)") == [(6, 12)]


def test_set_and_remove():
    graph = Session("CREATE (:A {x: 1, y: 2})-[:R {z: 3}]->()")
    graph("UNWIND [1, 2, 3] AS step MATCH (a:A) SET a.x = a.x + step")
    assert graph.value("MATCH (a:A) SET a += {y: null, w: [1]} RETURN properties(a)") == {"x": 7, "w": [1]}
    assert graph("MATCH (a)-[r]->() SET a = r, a:B REMOVE a:A, r.z RETURN a {.*}, labels(a), keys(r)") == [
        ({"z": 3}, ["B"], [])
    ]
    graph("FOREACH (x IN [1, 2] | CREATE (n:C $given) SET n.x = x)", given={"y": 0})
    assert graph("MATCH (n:C) CALL { WITH n SET n.y = n.x * 2 } RETURN n.y") == [(2,), (4,)]


def test_the_values_of_a_set_are_those_from_before_it():
    graph = Session("CREATE (:S {n: 1, g: 'a'})-[:R]->(:S {n: 2, g: 'b'})-[:R]->(:S {n: 3, g: 'c'})")
    assert graph("MATCH (a)-->(b) SET b.g = a.g, b.n = b.n + a.n RETURN b.g, b.n") == [("a", 3), ("b", 5)]
    assert graph("MATCH (s {n: 1}) SET s.n = s.g, s.g = s.n, s:T, s.l = labels(s) RETURN s.n, s.g, s.l") == [
        ("a", 1, ["S"])
    ]
    assert graph("MERGE (s:T) ON MATCH SET s.n = s.g, s.g = s.n RETURN s.n, s.g") == [(1, "a")]
    assert graph("MATCH (a {n: 3})-->(b) SET a = b, b = a RETURN a.n, b.n") == [(5, 3)]
    graph("UNWIND range(1, 5000) AS n CREATE (:C {n: n})")
    graph("MATCH (a:C) WITH a MATCH (b:C {n: a.n + 1}) SET b.n = a.n")
    assert graph("MATCH (c:C) RETURN max(c.n), count(DISTINCT c.n)") == [(4999, 4999)]


@pytest.mark.parametrize("times", [1, 2])
@pytest.mark.parametrize(
    "former",
    [
        "a.n",
        "a['n']",
        "properties(a).n",
        "startNode(r).n",
        "[a, b][0].n",
        "[(b)<--(other) | other.n][0]",
        "CASE WHEN a:Done THEN 0 ELSE a.n END",
        "CASE WHEN COUNT { MATCH (s:S) WHERE s.n = 10 AND s <> b } = 1 OR b.name = 'b' THEN a.n END",
    ],
)
def test_a_set_that_reads_its_target_reads_others_as_they_were(former, times):
    graph = Session("CREATE (:S {n: 1})-[:R]->(:S {n: 10, name: 'b'})-[:R]->(:S {n: 100})")
    graph(f"MATCH (a)-[r]->(b) UNWIND range(1, $times) AS i SET b.n = b.n + {former}, b:Done", times=times)
    assert graph.column("MATCH (s:S) WHERE s.n > 1 RETURN s.n") == [10 + times, 100 + 10 * times]


def test_a_set_adds_up_over_several_variables_for_one_node():
    graph = Session("CREATE ({n: 0})-[:R]->({n: 0})-[:R]->({n: 0})")
    graph("MATCH (a)-->(b) SET a.n = a.n + 1, b.n = b.n + 1")
    assert graph.column("MATCH (s) RETURN s.n") == [1, 2, 1]


@pytest.mark.parametrize(
    "assignments",
    [
        "a.coins = a.coins - t[2], b.coins = b.coins + t[2]",
        "a.coins = a.coins - t[2], a.x = a.y, b.coins = b['coins'] + t[2], a.y = a.x",
        "a += {coins: a.coins - t[2]}, b += {coins: b.coins + t[2]}",
    ],
)
def test_a_set_keeps_both_assignments_if_two_variables_are_one_node(assignments):
    rng, coins = random.Random(run_seed()), [500] * 3
    transfers = [[1, 1, 70], *([rng.randrange(3), rng.randrange(3), rng.randrange(99)] for _ in range(29))]
    graph = Session("UNWIND range(0, 2) AS id CREATE (:Purse {id: id, coins: 500, x: 1, y: 2})")
    match = "UNWIND $transfers AS t MATCH (a:Purse {id: t[0]}), (b:Purse {id: t[1]})"
    for batch in transfers[:1], transfers[1:]:
        graph(f"{match} SET {assignments}", transfers=batch)
        for source, target, amount in batch:
            coins[source] -= amount
            coins[target] += amount
        assert graph("MATCH (p:Purse) RETURN p.coins, p.x + p.y ORDER BY p.id") == [(count, 3) for count in coins]


def test_delete_takes_the_edges_of_a_node_along():
    graph = Session(PEOPLE)
    assert graph.column("MATCH (p {name: 'Ann'})-[r]->() DELETE p RETURN DISTINCT type(r)") == ["KNOWS", "LIVES_IN"]
    assert graph.value("MATCH path = ()-->() DELETE path RETURN count(*)") == 1
    assert graph.column("MATCH (n) RETURN n.name") == ["Dee", "Rome"]


def test_merge_sees_what_it_made_for_earlier_rows():
    graph = Session()
    merge = "UNWIND [1, 2, 1.0, 1] AS x MERGE (n:N {x: x}) ON CREATE SET n.seen = 1 ON MATCH SET n.seen = n.seen + 1"
    graph(merge)
    assert graph("MATCH (n) RETURN n.x, n.seen") == [(1, 3), (2, 1)]
    graph("MATCH (a), (b) MERGE (a)-[:R]-(b)")
    assert graph("MATCH (a)-->(b) RETURN a.x, b.x") == [(1, 1), (1, 2), (2, 2)]


@pytest.mark.parametrize("label", [":N", ""])
def test_merge_makes_the_index_that_it_lacks(label):
    graph, merge = Session(), f"UNWIND range(1, $n) AS x MERGE ({label} {{kind: 'same', x: x % 300}})"
    graph(merge, n=100)
    assert graph("CALL db.indexes()") == []
    graph(merge, n=700)
    assert graph("CALL db.indexes() YIELD label, properties") == [(label[1:], ["x"])]
    assert graph.value("MATCH (n) RETURN count(n)") == 300


@pytest.mark.parametrize("keys", ["tenant: row.tenant, serial: row.serial", "serial: row.serial, tenant: row.tenant"])
@pytest.mark.parametrize("declared", [[], ["tenant"]])
def test_merge_indexes_the_selective_key(keys, declared):
    graph = Session(*[f"CREATE INDEX FOR (d:Doc) ON (d.{key})" for key in declared])
    for _ in range(2):
        graph(f"UNWIND range(1, 300) AS i WITH {{tenant: 'acme', serial: i}} AS row MERGE (:Doc {{{keys}}})")
    assert graph.value("CALL db.indexes() YIELD properties") == [*declared, "serial"]
    assert graph.value("MATCH (n) RETURN count(n)") == 300


def test_plans_start_at_an_index_and_find_the_same():
    graph = Session(PEOPLE)
    queries = {
        "MATCH (f)<--(p:Person) WHERE p.name IN ['Bob', 'Bob', 7] RETURN f.name": "Node By Index Scan",
        "MATCH (p:Person {age: 30.0}) RETURN count(*)": "Node By Index Scan",
        "UNWIND [2001, null] AS y MATCH (a:Person)-[:KNOWS {since: y}]-(b) RETURN a.name ORDER BY a.name": "Edge By Index",
    }
    before = [graph(query) for query in queries]
    graph("CREATE INDEX FOR (p:Person) ON (p.name, p.age)")
    graph("CREATE INDEX FOR ()-[k:KNOWS]-() ON (k.since)")
    assert [graph(query) for query in queries] == before == [[("Cy",)], [(2,)], [("Ann",), ("Bob",)]]
    for query, start in queries.items():
        assert any(line.startswith(start) for line in graph.plan(query))
    with pytest.raises(GraphError, match="already indexed"):
        graph("CREATE INDEX ON :Person(name)")
    graph("CREATE INDEX IF NOT EXISTS FOR (p:Person) ON (p.name)")
    graph("DROP INDEX FOR (p:Person) ON (p.name)")
    assert graph.plan("MATCH (p:Person {name: 'Ann'})-->(f) RETURN f") == [
        "Results",
        "Project",
        "Conditional Traverse | (p)-[]->(f)",
        "Node By Label Scan | (p:Person) by columns name",
    ]


def test_a_profile_charges_each_operator_for_its_own_work(people):
    query, ticks = prepare("MATCH (p:Person) OPTIONAL MATCH (p)-[:KNOWS]->(f) RETURN f")[0], itertools.count()
    lines = people.process.read(lambda graph: query.profile(graph, {}, people.host, lambda: next(ticks) / 1000))
    found = [re.fullmatch(r" *(.*?) \|.* Records produced: (\d+), Execution time: (.*) ms", line) for line in lines]
    names = ["Results", "Project", "Optional", "Conditional Traverse", "Filter", "Node By Label Scan"]
    assert [(one[1], int(one[2])) for one in found] == list(zip(names, [5, 5, 5, 3, 4, 4], strict=True))
    assert 0 < sum(float(one[3]) for one in found) < next(ticks)


def test_search_procedures():
    graph = Session("CREATE (:Doc {text: 'red fox', v: vecf32([1, 0])}), (:Doc {text: 'dog', v: vecf32([0, 1])})")
    graph("CALL db.idx.fulltext.createNodeIndex('Doc', 'text')")
    graph("CREATE VECTOR INDEX FOR (d:Doc) ON (d.v) OPTIONS {dimension: 2, similarityFunction: 'euclidean'}")
    assert graph("CALL db.idx.fulltext.queryNodes('Doc', 'fox') YIELD node RETURN node.text") == [("red fox",)]
    nearest = "CALL db.idx.vector.queryNodes('Doc', 'v', 1, vecf32([0, 3])) YIELD node AS d, score RETURN d.text, score"
    assert graph(nearest) == [("dog", 2.0)]
    search = " WITH count(*) AS n CALL db.idx.fulltext.queryNodes('Doc', 'fox') YIELD node RETURN node.text"
    assert graph("MATCH (d:Doc) SET d.other = 1, d.v = vecf32([1, 1])" + search) == [("red fox",)]
    with pytest.raises(GraphError, match="an index that it has changed"):
        graph("CREATE (:Doc {text: 'grey fox'})" + search)
    graph("CALL db.idx.fulltext.drop('Doc')")
    assert graph("CALL db.indexes() YIELD types") == [({"v": ["VECTOR"]},)]


def test_a_hop_is_a_few_round_trips_however_many_rows_it_has():
    graph = Session("UNWIND range(1, 200) AS x CREATE (:A {x: x})-[:R {w: x}]->(:B {y: x})")
    cold = Session()
    cold.process = type(graph.process)(graph.process.rows)
    assert len(cold("MATCH (a:A)-[r]->(b:B) WHERE r.w = b.y RETURN a.x, [(b)<--(c) | c.x]")) == 200
    assert cold.process.store.round_trips < 15


@pytest.mark.parametrize(
    "query",
    [
        "RETURN " + "(" * 5000 + "1" + ")" * 5000,
        "RETURN " + "NOT " * 5000 + "true",
        "RETURN 1" + " + 1" * 5000,
        "CALL { " * 500 + "RETURN 1 AS x" + " } RETURN x" * 500,
        "WITH 1 AS x " * 2000 + "RETURN x",
        "RETURN reduce(deep = [], x IN range(1, 1000) | [deep])",
    ],
    ids=range(6),
)
def test_deep_nesting_is_refused(people, query):
    with pytest.raises(GraphError, match="nested"):
        people(query)


def test_long_flat_queries_run():
    graph = Session(" ".join(f"CREATE (n{x} {{x: {x}}})" for x in range(1200)))
    assert graph.value("MATCH (n) WHERE " + " OR ".join(f"n.x = {-x}" for x in range(300)) + " RETURN count(*)") == 1


@pytest.mark.parametrize(
    "expression",
    [
        "range(1, 9223372036854775807)",
        "reduce(text = 'a', x IN range(1, 99) | text + text)",
        "reduce(items = [1], x IN range(1, 99) | items + items)",
        "reduce(items = [1], x IN range(1, 60) | [items, items])",
        "reduce(text = 'aa', x IN range(1, 9) | replace(text, 'a', text))",
    ],
)
def test_values_cannot_grow_without_bound(people, monkeypatch, expression):
    monkeypatch.setattr(values, "ITEMS_MAX", 10_000)
    monkeypatch.setattr(values, "CHARACTERS_MAX", 10_000)
    with pytest.raises(GraphError, match="An expression builds"):
        people(f"RETURN {expression}")


def test_a_regular_expression_never_backtracks(people):
    assert people.value("RETURN $text =~ '(a+)+b'", text="a" * 100_000) is False


@pytest.mark.parametrize(
    "query",
    [
        "MATCH (a)-[*]-(b) RETURN count(*)",
        "MATCH (a)-[*1000..]-(b) RETURN b",
        "MATCH (a), (b), (c), (d), (e), (f), (g), (h), (i), (j) WHERE id(a) > id(j) + 99 RETURN a",
        "UNWIND range(1, 9223372036854775806) AS x WITH x WHERE x < 0 RETURN x",
        "RETURN size([x IN range(1, 9999) WHERE any(y IN range(1, 99) WHERE y = -x)])",
        "FOREACH (x IN range(1, 9999) | FOREACH (y IN range(1, 9999) | CREATE ()))",
    ],
)
def test_endless_work_meets_its_deadline(query):
    graph = Session("UNWIND range(1, 12) AS x CREATE () WITH count(*) AS made MATCH (a), (b) CREATE (a)-[:R]->(b)")
    graph.host.checks_left = 40
    with pytest.raises(GraphError, match="timed out"):
        graph(query)
    graph.host.checks_left = 40
    assert graph.value("MATCH (n) RETURN count(n)") == 12


@pytest.mark.parametrize(
    "rest",
    ["RETURN x", "WITH x ORDER BY x RETURN count(*)", "RETURN count(DISTINCT x)", "RETURN collect(x)", "CREATE ()"],
)
def test_the_rows_that_a_query_holds_are_limited(rest):
    graph = Session()
    graph.host.rows_max = 1000
    with pytest.raises(GraphError, match="more than 1000 rows"):
        graph(f"UNWIND range(1, 5000) AS x {rest}")
    assert graph("UNWIND range(1, 5000) AS x RETURN x ORDER BY -x LIMIT 1") == [(5000,)]


def test_mutated_queries_give_a_result_or_a_graph_error():
    texts = [*QUERIES, *ERRORS, *(f"RETURN {expression}" for expression in EXPRESSIONS)]
    queries = [[token.text for token in Cursor(text).tokens] for text in texts]
    words, graph = sorted({word for query in queries for word in query}), None
    chance = random.Random(1)
    for number in range(600):
        graph = graph if number % 100 else Session(PEOPLE)
        query = list(chance.choice(queries))
        position = chance.randrange(len(query))
        query[position : position + chance.randrange(2)] = chance.choices(words, k=chance.randrange(2))
        graph.host.checks_left, graph.host.rows_max = 30, 1000
        try:
            result = graph.result(" ".join(query))
        except GraphError as error:
            assert str(error)
        else:
            assert all(len(row) == len(result.columns) for row in result.rows)
