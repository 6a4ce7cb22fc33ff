"""A graph beside the other keys. Each audit compares it with a model, and then changes both at random."""

import random
from collections.abc import Iterable

from tools.torturing.client import Client
from tools.torturing.events import Finding
from tools.torturing.link import ERROR, elements, text

NAME = b"graph~"  # The comparison of key names passes over a name with a tilde.
FILLERS = 4090  # The first few nodes then lie in one part, and the others in a second.
IDS, CHANGES = 40, 6
WORDS = ("red", "green", "blue " * 80)  # The last one is stored apart from its node.
TIMEOUT_MS = b"90000"

Row = tuple[str, ...]


def _query(client: Client, query: str) -> list[Row]:
    reply = client.call(b"GRAPH.QUERY", NAME, query.encode(), b"TIMEOUT", TIMEOUT_MS)
    if reply[0] == ERROR:
        raise Finding("unexpected reply", f"{query[:200]} got {reply!r}")
    parts = elements(reply)
    rows = elements(parts[1]) if len(parts) == 3 else []
    return sorted(tuple((text(value) or b"").decode() for value in elements(row)) for row in rows)


class Graph:
    """The model of one round's graph, which is created by the first audit."""

    def __init__(self, seed: int) -> None:
        self._rng, self._created = random.Random(seed), False
        self._words: dict[int, str] = {}  # By the node's property `id`.
        self._edges: list[tuple[int, int]] = []

    def audit(self, reader: Client, writer: Client) -> None:
        """Raises a Finding."""
        if not self._created:
            self._created = True
            _query(writer, "CREATE INDEX FOR (n:N) ON (n.id)")
            _query(writer, "CREATE FULLTEXT INDEX FOR (n:N) ON (n.word)")
            _query(writer, f"UNWIND range(1, {FILLERS}) AS i CREATE ()")
        self._compare(reader)
        for _ in range(CHANGES):
            _query(writer, self._change())

    def _change(self) -> str:
        rng, known = self._rng, sorted(self._words)
        draw, ids = rng.random(), rng.sample(range(IDS), 8)
        if draw < 0.4 or not known:
            word = rng.choice(WORDS)
            self._words |= dict.fromkeys(ids, word)
            return f"UNWIND {ids} AS id MERGE (n:N {{id: id}}) SET n.word = '{word}'"
        if draw < 0.85:  # Half of the edges leave one node, whose list gets chunks.
            pairs = [[rng.choice((known[0], rng.choice(known))), rng.choice(known)] for _ in range(60)]
            self._edges += [(source, target) for source, target in pairs]
            return f"UNWIND {pairs} AS pair MATCH (a:N {{id: pair[0]}}), (b:N {{id: pair[1]}}) CREATE (a)-[:E]->(b)"
        self._words = {id_: word for id_, word in self._words.items() if id_ not in ids}
        self._edges = [edge for edge in self._edges if not set(edge) & set(ids)]
        return f"MATCH (n:N) WHERE n.id IN {ids} DETACH DELETE n"

    def _compare(self, client: Client) -> None:
        red = [(id_,) for id_, word in self._words.items() if word == "red"]
        expected: dict[str, Iterable[tuple[object, ...]]] = {
            "MATCH (n:N) RETURN n.id, n.word": self._words.items(),
            f"UNWIND range(0, {IDS}) AS id MATCH (n:N {{id: id}}) RETURN id, n.word": self._words.items(),
            "MATCH (a:N) WITH a MATCH (a)-->(b) RETURN a.id, b.id": self._edges,
            "MATCH (b:N) WITH b MATCH (b)<--(a) RETURN a.id, b.id": self._edges,
            "CALL db.idx.fulltext.queryNodes('N', 'red') YIELD node RETURN node.id": red,
        }
        for query, rows in expected.items():
            found, wanted = _query(client, query), sorted(tuple(map(str, row)) for row in rows)
            if found != wanted:
                raise Finding("the graph differs", f"{query} has {str(found)[:300]}; expected {str(wanted)[:300]}")
