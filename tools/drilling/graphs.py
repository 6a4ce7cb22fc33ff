"""Clients that move sums between the nodes of one graph, which lie in several vShards, and check what they read.

Invariant: whatever happens to the cluster, the accounts keep their total, a client's counter has every write that was
answered and none that was refused, MERGE makes no duplicates, each edge is seen from both ends, and a write of several
commits is seen whole or not at all. A hub has so many edges that its deletion leaves a ghost, whose edges nobody sees.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Sequence
from functools import partial

from nodedb_node.errors import NOT_APPLIED
from tools.drilling.histories import RECONNECT_S, call_with_retries
from tools.drilling.threads import ClientThreads
from tools.support.wire import Connection, ErrorReply, Reply
from workers.engines.graph.storage import ghosts

GRAPH = "drill-graph"
NODES, ACCOUNT_EVERY, BALANCE = 9000, 500, 100  # The nodes fill three parts.
ACCOUNTS, TAGS = NODES // ACCOUNT_EVERY, 10
HUB_EDGES = ghosts.EDGES_MIN // ACCOUNTS + 1  # A hub has this many edges to each account.
REPLY_S = 60.0
PATIENCE_S = 120.0
THINK_S_MAX = 0.1
REFUSALS = (*NOT_APPLIED, "ERR Query timed out")  # Errors after which a write has had no effect.

SETUP = f"""
    OPTIONAL MATCH (old:Account) WITH count(old) AS found WHERE found = 0
    UNWIND range(0, {NODES - 1}) AS i CREATE (n:Item {{round: 0}})
    WITH n, i WHERE i % {ACCOUNT_EVERY} = 0 SET n:Account, n.id = i / {ACCOUNT_EVERY}, n.balance = {BALANCE}"""
COUNT = "MERGE (c:Client {id: $client}) SET c.writes = coalesce(c.writes, 0) + 1 WITH c"
WRITES = {  # The weight and the query of each kind of write.
    "transfers": (
        60,
        "MATCH (a:Account {id: $a}), (b:Account {id: $b}) SET a.balance = a.balance - 7 SET b.balance = b.balance + 7",
    ),
    "merges": (25, "MATCH (a:Account {id: $a}) MERGE (t:Tag {id: $tag}) MERGE (a)-[:HAS]->(t)"),
    "deletions": (8, "MATCH (t:Tag {id: $tag}) DETACH DELETE t"),
    "large writes": (1, "MATCH (n:Item) SET n.round = n.round + 1, n.text = $text"),
    "hub creations": (
        1,
        f"""OPTIONAL MATCH (old:Hub) WITH count(old) AS found WHERE found = 0 CREATE (h:Hub)
        WITH h MATCH (a:Account) UNWIND range(1, {HUB_EDGES}) AS i CREATE (h)-[:FEEDS]->(a)""",
    ),
    "hub deletions": (3, "MATCH (h:Hub) DETACH DELETE h"),
}
AUDIT = """
    MATCH (a:Account) WITH count(a) AS accounts, sum(a.balance) AS total
    OPTIONAL MATCH (t:Tag) WITH accounts, total, count(t) - count(DISTINCT t.id) AS duplicates
    CALL { MATCH (a:Account) WITH a MATCH (a)-[e]->() RETURN count(e) AS outgoing }
    CALL { MATCH (t:Tag) WITH t MATCH (t)<-[e]-() RETURN count(e) AS incoming }
    CALL { MATCH (n:Account) RETURN count(DISTINCT n.round) AS rounds }
    CALL { MATCH (h:Hub) RETURN count(h) AS hubs }
    CALL { MATCH (a:Account) RETURN sum(indegree(a)) AS listed }
    CALL { MATCH ()-[e:FEEDS]->() RETURN count(e) AS counted }
    OPTIONAL MATCH (c:Client {id: $client})
    RETURN accounts, total, duplicates, outgoing - incoming, rounds,
        listed - counted, listed - hubs * $hub_edges, coalesce(c.writes, 0)"""
EXPECTED = [ACCOUNTS, ACCOUNTS * BALANCE, 0, 0, 1, 0, 0]
# No edge joins two items, so each has the same rank. The parts are read by several processes, whichever of them die.
RANKS = f"CALL algo.pageRank('Item', null) YIELD score RETURN count(*), sum(toInteger(round(score * {NODES})))"


class GraphWriter:
    """One graph client. It counts its acknowledged and uncertain writes, which bound its counter in the graph."""

    def __init__(self, number: int, rng: random.Random) -> None:
        self.number, self.rng = number, rng
        self.answered = self.unknown = 0
        self.audit = f"CYPHER client={number} hub_edges={ACCOUNTS * HUB_EDGES} {AUDIT}"

    def write(self, link: Connection) -> tuple[str, Reply]:
        (kind,) = self.rng.choices(list(WRITES), [weight for weight, _ in WRITES.values()])
        (a, b), tag = self.rng.sample(range(ACCOUNTS), 2), self.rng.randrange(TAGS)
        header = f"CYPHER client={self.number} a={a} b={b} tag={tag} text='{'x' * 100}'"
        self.unknown += 1  # The write stays uncertain if the connection breaks.
        reply = link.call("GRAPH.QUERY", GRAPH, f"{header} {COUNT} {WRITES[kind][1]}")
        self.unknown -= not (isinstance(reply, ErrorReply) and str(reply).startswith("UNKNOWN"))
        self.answered += not isinstance(reply, ErrorReply)
        return kind, reply

    def read(self, link: Connection) -> Reply:
        return link.call("GRAPH.RO_QUERY", GRAPH, self.audit)

    def find_violations(self, reply: Reply) -> list[str]:
        assert isinstance(reply, list) and isinstance(reply[1], list)
        match reply[1]:
            case [[*found, int(writes)]] if found == EXPECTED and 0 <= writes - self.answered <= self.unknown:
                return []
        expected = f"{EXPECTED} and {self.answered} to {self.answered + self.unknown} writes"
        return [f"client {self.number} reads {reply[1]} in the graph; expected {expected}"]


class GraphClients(ClientThreads):
    """The clients of the graph."""

    def __init__(self, ports: Sequence[int], count: int, seed: int) -> None:
        self.done = Counter[str]()
        self._ports = ports
        self._writers = [GraphWriter(number, random.Random(f"{seed} graph {number}")) for number in range(count)]
        super().__init__(partial(self._run_client, writer) for writer in self._writers)

    def start(self) -> None:
        if self._writers and self._query_with_retries("GRAPH.QUERY", SETUP) is not None:
            super().start()

    def read_all(self) -> None:
        """After the faults, every client must find the graph as it left it."""
        for writer in self._writers:
            if reply := self._query_with_retries("GRAPH.RO_QUERY", writer.audit):
                self.strange += writer.find_violations(reply)

    def _query_with_retries(self, command: str, query: str) -> Reply:
        reply = call_with_retries(self._ports[:1], (command, GRAPH, query), PATIENCE_S, REPLY_S)
        if isinstance(reply, ErrorReply):
            self.strange.append(f"{command} fails: {reply}")
            return None
        return reply

    def _record_outcome(self, kind: str, reply: Reply) -> bool:
        if not isinstance(reply, ErrorReply):
            self.done[f"graph {kind}"] += 1
        elif not str(reply).startswith((*REFUSALS, "UNKNOWN")):
            self.strange.append(f"one of the graph's {kind} got {reply}")
        return not isinstance(reply, ErrorReply)

    def _run_client(self, writer: GraphWriter) -> None:
        while not self._stopping.is_set():
            try:
                with Connection(writer.rng.choice(self._ports), REPLY_S) as link:
                    if self._record_outcome("algorithms", reply := link.call("GRAPH.RO_QUERY", GRAPH, RANKS)):
                        assert isinstance(reply, list)
                        self.strange += [f"PageRank gives {reply[1]}"] * (reply[1] != [[NODES, NODES]])
                    for _ in range(10):  # Afterwards the client reconnects to a random node.
                        self._record_outcome(*writer.write(link))
                        if self._record_outcome("audits", reply := writer.read(link)):
                            self.strange += writer.find_violations(reply)
                        if self._stopping.wait(writer.rng.uniform(0, THINK_S_MAX)):
                            return
            except OSError:
                self._stopping.wait(RECONNECT_S)
