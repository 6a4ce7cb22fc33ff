"""Rows of the commands on graphs; workers/frontend/handlers/graphs.py takes them to the graph processes. Data only."""

from functools import partial

from workers.commands.row import Flag, make_row

row = partial(make_row, family="graph", level=8)

# fmt: off
ROWS = (
    row("nd.graph.get", 940, 2, "readonly fast", "1.0.0", "Internal: returns the anchor of a graph.",
        function="nd_graph_get", keys="RO access", more_flags=Flag.INTERNAL | Flag.SIDECAR | Flag.LEADER),
    row("nd.graph.set", 941, 3, "write fast", "1.0.0", "Internal: replaces the anchor of a graph.",
        function="nd_graph_set", keys="RW update", more_flags=Flag.INTERNAL | Flag.SIDECAR),
)
# fmt: on
