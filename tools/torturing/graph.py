"""A graph beside the other keys. Each audit compares it with a model, and then changes both at random.

Some audits also lower maxmemory, and try a write that does not fit.
"""

import random
from collections.abc import Iterable, Sequence

from tools.support.raw import ERROR, elements, text
from tools.torturing.audit import data_bytes
from tools.torturing.client import Client
from tools.torturing.events import Finding

NAME = b"graph~"  # The comparison of key names passes over a name with a tilde.
FILLERS = 4090  # The first few nodes then lie in one part, and the others in a second.
IDS, CHANGES = 40, 6
WORDS = ("red", "green", "blue " * 80)  # The last one is stored apart from its node.
SQUEEZED_EVERY = 4  # audits
ROOM_BYTES, BLOB_BYTES, BLOBS = 1 << 20, 100_000, 80
TIMEOUT_MS = b"90000"

Row = tuple[str, ...]


def _query(client: Client, query: str) -> list[Row]:
    reply = client.call(b"GRAPH.QUERY", NAME, query.encode(), b"TIMEOUT", TIMEOUT_MS)
    if reply[0] == ERROR:
        raise Finding("unexpected reply", f"{query[:200]} got {reply!r}")
    parts = elements(reply)
    rows = elements(parts[1]) if len(parts) == 3 else []
    return sorted(tuple((text(value) or b"").decode() for value in elements(row)) for row in rows)


class GraphChecker:
    """The model of one round's graph, which is created by the first audit."""

    def __init__(self, seed: int) -> None:
        self._rng, self._created = random.Random(seed), False
        self._audits = seed
        self._words: dict[int, str] = {}  # By the node's property `id`.
        self._edges: list[tuple[int, int]] = []

    def audit(self, reader: Client, clients: Sequence[Client]) -> None:
        """Raises a Finding. There is a client at each node."""
        writer = clients[0]
        if not self._created:
            self._created = True
            _query(writer, "CREATE INDEX FOR (n:N) ON (n.id)")
            _query(writer, "CREATE FULLTEXT INDEX FOR (n:N) ON (n.word)")
            _query(writer, f"UNWIND range(1, {FILLERS}) AS i CREATE ()")
        self._compare_with_model(reader)
        for _ in range(CHANGES):
            _query(writer, self._apply_random_change())
        self._audits += 1
        if self._audits % SQUEEZED_EVERY == 0:
            self._write_under_memory_limit(clients)
            self._compare_with_model(reader)

    def _write_under_memory_limit(self, clients: Sequence[Client]) -> None:
        """The write changes all or nothing, wherever it meets the limit. The limit is enforced a little late."""
        writer, limit = clients[0], max(map(data_bytes, clients)) + ROOM_BYTES
        blobs = f"UNWIND range(1, {BLOBS}) AS i CREATE (:Blob {{b: '{'x' * BLOB_BYTES}'}})"
        write = f"MATCH (n:N) SET n.word = 'red' WITH count(*) AS n {blobs}"
        try:
            for client in clients:
                client.call(b"CONFIG", b"SET", b"maxmemory", b"%d" % limit)
            reply = writer.call(b"GRAPH.QUERY", NAME, write.encode(), b"TIMEOUT", TIMEOUT_MS)
        finally:
            for client in clients:
                client.call(b"CONFIG", b"SET", b"maxmemory", b"0")
        if reply[0] == ERROR and not reply.startswith(b"-OOM"):
            raise Finding("unexpected reply", f"a write under maxmemory got {reply!r}")
        if reply[0] != ERROR:
            self._words = dict.fromkeys(self._words, "red")
        found = _query(writer, "MATCH (b:Blob) DELETE b RETURN count(b)")
        if found != [("0" if reply[0] == ERROR else str(BLOBS),)]:
            raise Finding("the graph differs", f"a write under maxmemory got {reply!r}, and left {found} blobs")

    def _apply_random_change(self) -> str:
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

    def _compare_with_model(self, client: Client) -> None:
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
