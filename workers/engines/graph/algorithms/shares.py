"""The receiving side of a superstep: what a graph process does for a query that another process coordinates."""

from __future__ import annotations

import numpy as np

from workers.engines.graph.access import Graph, QueryEnvironment
from workers.engines.graph.algorithms import messages
from workers.engines.graph.algorithms.whole_graph import EdgePartition
from workers.engines.graph.cypher.query import prepare
from workers.engines.graph.cypher.runtime import Context
from workers.engines.graph.cypher.summaries import pack_values, unpack_values

KEPT_SHARES = 8  # A run whose coordinator died or timed out never releases its cached edges, so the oldest are evicted.


class SuperstepServer:
    """Serves superstep requests, and caches edges between the steps of PageRank. Evicted edges are read again."""

    def __init__(self) -> None:
        self._kept: dict[tuple[int, tuple[int, ...]], EdgePartition] = {}

    def handle_request(self, graph: Graph, request: bytes, host: QueryEnvironment) -> bytes:
        """Executes one superstep request. `graph` must be at the version of the coordinator's query. Thread-safe."""
        match message := messages.decode(request):
            case messages.Spread():
                key = message.run, message.parts
                share = self._kept.pop(key, None) or EdgePartition(graph, message.subgraph, key[1], host.check_deadline)
                self._kept[key] = share
                for oldest in list(self._kept)[:-KEPT_SHARES]:
                    self._kept.pop(oldest, None)
                return share.numbers.pack(share.spread_ranks(np.frombuffer(message.ranks, "<f8")), message.dense)
            case messages.Release():
                for key in list(self._kept):
                    if key[0] == message.run:
                        self._kept.pop(key, None)
                return b""
            case messages.Gather():
                return EdgePartition(graph, message.subgraph, message.parts, host.check_deadline).pack_edges()
            case messages.Connect():
                share = EdgePartition(graph, message.subgraph, message.parts, host.check_deadline)
                return share.numbers.pack(share.find_components(), message.dense)
        assert isinstance(message, messages.Summarize)
        query, _ = prepare(message.query)
        return pack_values(
            query.summarize_parts(Context(graph, unpack_values(message.parameters), host), message.parts)
        )
