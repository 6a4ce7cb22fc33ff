"""Many vectors: a graph finds nearly all neighbours that a comparison with every vector finds, whatever is changed."""

import random
import struct

import numpy as np
import pytest

from nodedb_node._native import lib
from nodedb_node.native.index import FieldSpec, IndexSlots, QueryCondition, ResultOptions, SearchIndex
from tests.seeds import run_seed

MANY = 12_000  # more than are compared one by one
EVER = 1 << 40
L2, IP = lib.ND_METRIC_L2, lib.ND_METRIC_IP
Near = list[tuple[bytes, float]]  # keys and distances
ALL = QueryCondition(lib.ND_NODE_ALL)
GROUP = QueryCondition(lib.ND_NODE_RANGE, field=1, low=0, high=0)


class Vectors:
    """An index of vectors by number; one in ten is in group 0."""

    def __init__(self, dimension: int, metric: int = 0, seed: int | None = None) -> None:
        self.rng, self.dimension, self.metric = random.Random(seed or run_seed()), dimension, metric
        spec = FieldSpec(5, dimension=dimension, metric=metric, links=8, tries=40)
        self.index, self.places = SearchIndex([spec, FieldSpec(3)], []), IndexSlots()
        self.places.put(0, self.index)
        self._padded = set[int]()

    def drawn(self) -> list[float]:
        """Like those of texts and pictures: in few of the directions that there are."""
        few = [self.rng.gauss(0, 1) for _ in range(6)]
        return [few[i % 6] * (1 + i % 7) + few[i * 5 % 6] + 0.05 * self.rng.random() for i in range(self.dimension)]

    def put(self, number: int, vector: list[float] | None, bytes_max: int = EVER, group: int = -1) -> None:
        key, body = b"%d" % number, b""
        if vector:
            raw, digits = struct.pack(f"{self.dimension}f", *vector), b"%d" % (number % 10 if group < 0 else group)
            digits = b"0" * (number in self._padded) + digits  # the index skips a record that equals the last
            self._padded ^= {number}
            body = struct.pack("<BBHI", 0, 1, 0, len(raw)) + raw
            body += struct.pack("<BBHI", 1, 1, 0, len(digits)) + digits
        head = struct.pack("<IHHqI", 20 + len(key) + len(body), 0, number % 1024, 0, len(key))
        self.places.take(head + key + body, bytes_max)

    def tend(self, bytes_max: int = EVER) -> None:
        while self.places.maintain_graphs(bytes_max):
            pass

    def near(
        self, vector: list[float], tries: int, count: int = 10, tree: QueryCondition = ALL
    ) -> list[tuple[bytes, float]]:
        raw = struct.pack(f"{self.dimension}f", *vector)
        wanted = ResultOptions(lib.ND_BY_DISTANCE, 0, False, count, raw)
        _, hits = self.index.search([tree], wanted, lambda: True, tries)
        return [(self.index.key(hit.document), hit.order) for hit in hits]

    def recall(self, tree: QueryCondition = ALL, tries: int = 100) -> float:
        found = 0
        for _ in range(20):
            vector = self.drawn()
            found += len({*self.near(vector, 0, tree=tree)} & {*self.near(vector, tries, tree=tree)})
        return found / 200


@pytest.mark.parametrize(("dimension", "metric"), [(8, L2), (64, L2), (64, IP)])
def test_a_graph_finds_neighbours_and_so_does_whoever_asks_before_it_is_there(dimension: int, metric: int) -> None:
    vectors = Vectors(dimension, metric)
    for number in range(MANY):
        vectors.put(number, vectors.drawn())
    assert vectors.recall() == 1 and vectors.index.stats().drawn == 0
    vectors.tend()
    assert vectors.index.stats().drawn == MANY
    assert vectors.recall() > 0.8
    assert vectors.recall(GROUP) == 1
    new = vectors.drawn()
    vectors.put(MANY, new)
    if metric == L2:
        assert vectors.near(new, 100, 1) == [(b"%d" % MANY, 0)]


def test_a_graph_outlives_all_of_its_documents() -> None:
    """Each is replaced or deleted, some have another group and the same vector."""
    vectors = Vectors(8)
    held = {number: vectors.drawn() for number in range(MANY)}
    for number, vector in held.items():
        vectors.put(number, vector)
    vectors.tend()
    for turn in range(4):
        for number in [*held]:
            if number % 4 != turn:
                vectors.put(number, held[number], group=number % 10)
            elif number % 16 == turn:
                vectors.put(number, None)
                del held[number]
            else:
                held[number] = vectors.drawn()
                vectors.put(number, held[number])
            if number % 100 == 0:
                vectors.tend()
    vectors.tend()
    assert vectors.index.stats().compactions > 0
    assert vectors.recall() > 0.8
    assert len(held) <= vectors.index.stats().drawn < 2 * len(held)
    for number in [*held][:20]:
        assert vectors.near(held[number], 100, 1)[0][1] == 0


@pytest.mark.parametrize("seed", [80, 84, 88, 261037933])
def test_the_last_ones_of_many_are_found(seed) -> None:
    """Nearly all around them are deleted, and they are far from all others.

    The search is approximate and misses one of the ten for a rare seed, so the seeds are fixed. With these ones, a
    vector keeps few of its neighbours and is cut off unless it is linked anew.
    """
    vectors = Vectors(8, seed=seed)
    near = {number: [50 + vectors.rng.random() for _ in range(8)] for number in range(1500)}
    held = near | {number: vectors.drawn() for number in range(1500, MANY + 1500)}
    for number, vector in held.items():
        vectors.put(number, vector)
    vectors.tend()
    for number in range(10, 1500):
        vectors.put(number, None)
        del held[number]
    while not vectors.index.stats().compactions:
        for number, vector in held.items():
            vectors.put(number, vector)
    vectors.tend()
    assert vectors.index.stats().drawn == len(held)
    for number in range(10):
        assert vectors.near(held[number], 100, 1) == [(b"%d" % number, 0)]


def test_equal_vectors_do_not_hide_others() -> None:
    vectors = Vectors(8)
    for number in range(MANY):
        vectors.put(number, [0.0] * 7 + [1.0] if number % 3 else vectors.drawn())
    vectors.tend()
    assert vectors.recall() > 0.8
    assert [far for _, far in vectors.near([0.0] * 7 + [1.0], 100, 50)] == [0] * 50


def record(number: int, *vectors: np.ndarray) -> bytes:
    key = b"%d" % number
    body = b"".join(struct.pack("<BBHI", 0, 1, 0, vector.nbytes) + vector.tobytes() for vector in vectors)
    return struct.pack("<IHHqI", 20 + len(key) + len(body), 0, 0, 0, len(key)) + key + body


def filled(spec: FieldSpec, documents: np.ndarray) -> tuple[SearchIndex, IndexSlots]:
    index, places = SearchIndex([spec], []), IndexSlots()
    places.put(0, index)
    places.take(b"".join(record(number, *vectors) for number, vectors in enumerate(documents)), EVER)
    while places.maintain_graphs(EVER):
        pass
    return index, places


def nearest(index: SearchIndex, vector: np.ndarray, tries: int) -> list[int]:
    _, hits = index.search(
        [ALL], ResultOptions(lib.ND_BY_DISTANCE, 0, False, 10, vector.tobytes()), lambda: True, tries
    )
    return [int(index.key(hit.document)) for hit in hits]


def test_vectors_of_zeros_do_not_hide_others() -> None:
    """The nearest ones are more than 60 degrees away, which is how far a point at the origin would seem."""
    vectors = np.random.default_rng(1).standard_normal((MANY, 1, 96)).astype("f4")
    vectors /= np.linalg.norm(vectors, axis=2, keepdims=True)
    vectors[::20] = 0
    index, _ = filled(FieldSpec(5, dimension=96, metric=lib.ND_METRIC_COSINE, links=8, tries=20), vectors)
    found = [{*nearest(index, vector, 300)} & {*nearest(index, vector, 0)} for vector in vectors[1:20, 0]]
    assert index.stats().drawn == MANY and sum(map(len, found)) > 80


def test_a_document_is_as_near_as_its_nearest_vector() -> None:
    vectors = np.random.default_rng(1).standard_normal((MANY, 3, 4)).astype("f4")
    vectors[:, 2] = vectors[:, 1] + 0.01
    index, places = filled(FieldSpec(5, lib.ND_INDEX_MULTI, dimension=4, links=6, tries=12), vectors)
    assert index.stats().drawn == 3 * MANY
    vectors[:5, 1:] += 1  # their first vectors stay
    places.take(b"".join(record(number, *vectors[number]) for number in range(5)), EVER)
    while places.maintain_graphs(EVER):
        pass
    for vector in vectors[:8].reshape(-1, 4):
        distances = ((vectors - vector) ** 2).sum(axis=2).min(axis=1)
        right = np.argsort(distances)[:10].tolist()
        assert nearest(index, vector, 0) == right
        assert len({*nearest(index, vector, 100)} & {*right}) > 7 and nearest(index, vector, 100)[0] == right[0]
        assert len({*nearest(index, vector, 10)}) == 10
        near = QueryCondition(lib.ND_NODE_NEAR, radius=0.1, vector=vector.tobytes())
        assert index.search([near], ResultOptions(), lambda: True)[0] == (distances <= 0.1).sum()


def test_documents_take_the_memory_of_a_graph() -> None:
    vectors = Vectors(8)
    for number in range(MANY):
        vectors.put(number, vectors.drawn())
    enough = 10 * vectors.index.stats().bytes
    vectors.tend(enough)
    assert vectors.index.stats().drawn == MANY
    before = vectors.index.stats().bytes
    vectors.put(0, vectors.drawn(), before - 1)
    stats = vectors.index.stats()
    assert (stats.drawn, stats.full) == (0, 0) and stats.bytes < before
    vectors.tend(before)
    assert vectors.index.stats().drawn == 0 and vectors.recall() == 1
