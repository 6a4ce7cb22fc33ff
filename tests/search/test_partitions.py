"""A query asks only the processes that can have matches, and they divide a KNN search without losing neighbours."""

import random

import numpy as np
import pytest

from tests.search.client import Client, vshard_of
from tests.seeds import run_seed
from workers.engines.search.partitions import crowded_parts
from workers.engines.search.schema import SchemaError, parse_fields
from workers.engines.search.wire import FindHits, Hit, TopHits

TENANTS = [f"T{number}" for number in range(12)]


def with_tenants(option):
    client = Client(f"SCHEMA t TAG {option} n NUMERIC body TEXT", processes=8)
    for n in range(120):
        tenant = TENANTS[n % 12]
        client.put(f"d:{{{tenant}}}:{n}", t=tenant, n=str(n), body="red " * (n % 3) + "green")
    client.put("d:none", n="5", body="red")
    client.put("d:empty", t="", n="6")
    return client


def random_query(rng, depth=3):
    if not depth or rng.random() < 0.2:
        tags = " | ".join(rng.sample(TENANTS, rng.randint(1, 3)))
        return rng.choice([f"@t:{{{tags}}}"] * 6 + ["@t:{T1*}", "@n:[0 60]", "red", '@t:{""}', "ismissing(@t)"])
    left, right = random_query(rng, depth - 1), random_query(rng, depth - 1)
    return rng.choice([f"({left} {right})", f"({left} | {right})", f"(-{left})", f"({left} ~{right})"])


def test_a_partition_key_changes_no_result():
    plain, partitioned, rng = with_tenants("CASESENSITIVE"), with_tenants("PARTITIONKEY"), random.Random(run_seed())
    for _ in range(60):
        query = random_query(rng)
        for command in (
            ("ft.search", query, "WITHSCORES", "NOCONTENT", "LIMIT", "0", "200"),
            ("ft.aggregate", query, "GROUPBY", "0", "REDUCE", "SUM", "1", "@n"),
        ):
            assert partitioned.ask(*command) == plain.ask(*command), command


@pytest.mark.parametrize("tenant", TENANTS[:3])
def test_a_tenants_query_asks_one_process(tenant):
    by_prefix = Client(f"PREFIX 1 d:{{{tenant}}}: SCHEMA t TAG", processes=8)
    by_prefix.put(f"d:{{{tenant}}}:1", t="x")
    for client, query, count in (with_tenants("PARTITIONKEY"), f"@t:{{{tenant}}} @n:[0 inf]", 10), (by_prefix, "*", 1):
        assert len(client.keys(query)) == count
        assert len(client.answers) == (vshard_of(b"{%b}" % tenant.encode()) % 8 != 0)


def test_a_field_may_be_named_partitionkey():
    assert [field.name for field in parse_fields(["a", "TAG", "partitionKey", "TAG"])] == ["a", "partitionKey"]
    fields = parse_fields(["a", "TAG", "PARTITIONKEY", "text", "TEXT"])
    assert [(field.name, field.partitions) for field in fields] == [("a", True), ("text", False)]
    with pytest.raises(SchemaError, match="one indexed value"):
        parse_fields(["a", "TAG", "PARTITIONKEY", "SEPARATOR", ";"])


def test_a_process_with_most_matches_or_neighbours_is_crowded():
    def part(total, nearest):
        return TopHits(total, [Hit(b"", 0, nearest + n) for n in range(10)])

    usual = [part(5000, 100.0)] * 7
    assert crowded_parts([*usual, part(5000, 100.0)], 10) == []
    assert crowded_parts([*usual, part(5000, 0.0)], 10) == [7]
    assert crowded_parts([*usual, part(15_000, 100.0)], 10) == [7]
    assert crowded_parts([*usual, part(500, 0.0)], 10) == []  # its search was exact


@pytest.mark.slow
@pytest.mark.parametrize("gathered", [False, True])
def test_a_divided_search_finds_the_neighbours(gathered):
    client = Client("SCHEMA v VECTOR HNSW 8 TYPE FLOAT32 DIM 16 DISTANCE_METRIC L2 EF_CONSTRUCTION 64", processes=6)
    rng = np.random.default_rng(1)
    vectors, queries = rng.standard_normal((18_000, 16), "f4"), rng.standard_normal((50, 16), "f4")
    tags = {vshard_of(b"{%d}" % tag) % 6: tag for tag in range(100)}
    vectors[np.arange(len(vectors)) % 6 != 1] += 10 * gathered
    for n, vector in enumerate(vectors):
        client.put(f"{{{tags[n % 6]}}}:{n}", v=vector.tobytes())
    for process in client.processes:
        process.indexes.build_hnsw_graphs(1 << 62)
        assert process.indexes.find(1).index.stats().drawn == 3000

    def nearest(query, option=""):
        keys = client.keys(f"*=>[KNN 10 @v $q {option}]", "PARAMS", "2", "q", query.tobytes())
        return {int(key.partition(":")[2]) for key in keys}

    found = sum(len(nearest(query) & {*np.argsort(((vectors - query) ** 2).sum(1))[:10]}) for query in queries)
    assert found >= 0.99 * 500
    repeated = sum(isinstance(one, FindHits) and one.divided_among == 1 for one in client.questions)
    assert repeated == 50 if gathered else repeated < 5
    client.questions.clear()
    nearest(queries[0], "EF_RUNTIME 200")
    assert [one.divided_among for one in client.questions] == [1]
