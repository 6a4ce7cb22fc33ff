"""Rows of the commands on graphs; workers/frontend/handlers/graphs.py takes them to the graph processes. Data only."""

from functools import partial

from workers.commands.order import ENGINE, NO_DATA, SCAN, STEP
from workers.commands.row import Flag, KeySpec, make_row

row = partial(make_row, family="graph", level=8)

# fmt: off
ROWS = (
    row("graph.query", 942, ENGINE, -3, "write denyoom", "1.0.0",
        "Runs a Cypher query, and creates the graph if need be.", keys="RW access update"),
    row("graph.ro_query", 943, ENGINE, -3, "readonly", "1.0.0", "Runs a Cypher query that only reads.",
        keys="RO access"),
    row("graph.explain", 944, ENGINE, -3, "readonly", "1.0.0", "Returns the plan of a Cypher query.", keys="RO access"),
    row("graph.delete", 945, ENGINE, 2, "write", "1.0.0", "Deletes a graph.", keys="RM delete"),
    row("graph.list", 946, SCAN, 1, "readonly", "1.0.0", "Returns the names of all graphs."),
    row("graph.constraint", 947, ENGINE, -9, "write denyoom", "1.0.0",
        "Creates or drops a unique or mandatory constraint.", keys="RW access update", at=(2, 2, 1)),
    row("graph.bulk", 948, ENGINE, -6, "write denyoom", "1.0.0",
        "Adds the nodes and relationships that the bulk loader sends.", keys="RW insert"),
    row("graph.config", 949, NO_DATA, -3, "readonly", "1.0.0", "Returns the limits of graph queries."),
    row("graph.profile", 1012, ENGINE, -3, "write denyoom", "1.0.0",
        "Runs a Cypher query, and returns its measured plan.", keys="RW access update"),
    row("graph.copy", 1013, ENGINE, -3, "write denyoom", "1.0.0", "Copies a graph to a new key.",
        specs=(KeySpec(1, 1, 1, "RO access"), KeySpec(2, 2, 1, "OW insert"))),
    row("graph.memory", 1014, ENGINE, -3, "readonly", "1.0.0", "Returns the size of a graph.", keys="RO", at=(2, 2, 1)),
    row("graph.info", 1015, NO_DATA, -1, "readonly", "1.0.0",
        "Returns the graph queries that run or wait on this node."),
    row("nd.graph.get", 940, STEP, 2, "readonly fast", "1.0.0", "Internal: returns the anchor of a graph.",
        function="nd_graph_get", keys="RO access", more_flags=Flag.INTERNAL | Flag.SIDECAR | Flag.LEADER),
    row("nd.graph.set", 941, STEP, 3, "write fast", "1.0.0", "Internal: replaces the anchor of a graph.",
        function="nd_graph_set", keys="RW update", more_flags=Flag.INTERNAL | Flag.SIDECAR),
    row("nd.graph.hset", 1010, STEP, -4, "write fast", "1.0.0",
        "Internal: HSET for undoing and receipts, above maxmemory.", function="hset", keys="RW update",
        more_flags=Flag.INTERNAL | Flag.SIDECAR | Flag.LEADER, level=9),
    row("nd.graph.xadd", 1011, STEP, -5, "write fast", "1.0.0",
        "Internal: XADD that undoes a write, also above maxmemory.", function="xadd", keys="RW update",
        more_flags=Flag.INTERNAL | Flag.SIDECAR, level=9),
)
# fmt: on
