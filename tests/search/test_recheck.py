"""Every document is written before each round of a query, and the reply must still be true to its own values."""

import random
import shlex
import struct

import pytest

from tests.search.client import Client
from tests.seeds import run_seed

SCHEMA = "SCHEMA owner TAG n NUMERIC text TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
NORTH, KNN = "@owner:{north}", "'@owner:{north}=>[KNN 20 @v $v AS far]'"
HYBRID = f"ft.hybrid SEARCH {NORTH} VSIM @v $v KNN 2 K 20 FILTER {NORTH} COMBINE LINEAR 4 ALPHA 0 BETA 1"


@pytest.mark.parametrize(
    "command",
    [
        f"ft.search {NORTH} SORTBY n",
        "ft.search north* SORTBY text",
        f"ft.search {KNN}",
        f"ft.search {KNN} SORTBY n RETURN 5 id owner n text far",
        f"ft.aggregate {NORTH} LOAD 4 id owner n text SORTBY 1 @n",
        f"ft.aggregate {NORTH} LOAD * SORTBY 1 @text",
        "ft.aggregate * LOAD * FILTER \"@owner=='north'\" APPLY 0-@n AS n SORTBY 2 @n DESC APPLY 0-@n AS n",
        f"ft.aggregate {KNN} LOAD *",
        f"{HYBRID} LOAD 4 id owner n text",
        f"{HYBRID} LOAD *",
    ],
)
@pytest.mark.parametrize("share", [0.3, 1.0])
def test_rows_match_and_are_in_order_with_the_values_that_they_show(command: str, share: float) -> None:
    client, rng = Client(SCHEMA), random.Random(run_seed())

    def write(share: float) -> None:
        for key in rng.sample(range(10), int(10 * share)):
            owner, n = "north" if key < 5 else rng.choice(["north", "south"]), rng.randrange(100, 999)
            client.put(f"d{key}", id=str(key), owner=owner, n=str(n), text=f"{owner} {n}", v=struct.pack("f", n))

    write(1.0)
    client.before_request = lambda: write(share)
    for _ in range(5):
        reply = client.ask(*shlex.split(command), "PARAMS", "2", "v", bytes(4))
        found = reply[3] if "hybrid" in command else reply[2::2] if "ft.search" in command else reply[1:]
        rows = [dict(zip(row[::2], row[1::2], strict=True)) for row in found]
        numbers = [int(row[b"n"]) for row in rows]
        assert numbers == sorted(numbers) and {int(row[b"id"]) for row in rows} >= {*range(5)}
        for row, n in zip(rows, numbers, strict=True):
            assert (row[b"owner"], row[b"text"], int(row.get(b"far", n * n))) == (b"north", b"north %d" % n, n * n)


def test_the_next_match_takes_the_place_of_one_that_has_ceased_to_match() -> None:
    client = Client(SCHEMA, processes=1)
    for n in "123":
        client.put(n, owner="north", n=n)
    client.before_request = lambda: client.put("1", owner="south", n="1")
    assert client.ask("ft.search", NORTH, "SORTBY", "n", "LIMIT", "0", "1")[:2] == [2, b"2"]


@pytest.mark.parametrize("query", ["north*", "@owner:{north*}"])
def test_a_pattern_finds_a_document_whose_term_keeps_changing(query: str) -> None:
    client, words = Client(SCHEMA), (f"north{n}" for n in range(100))
    client.before_request = lambda: client.put("a", owner=(word := next(words)), text=word)
    client.before_request()
    assert client.keys(query) == ["a"]


def test_a_write_outside_the_schema_indexes_nothing() -> None:
    client, sizes = Client(SCHEMA, processes=1), set()
    for views in range(50):
        client.put("a", text="some words", views=str(views))
        sizes.add(client.processes[0].indexes.find(1).index.stats().bytes)
    assert len(sizes) == 1
