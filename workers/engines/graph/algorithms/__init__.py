"""Graph algorithms. Whole-graph algorithms run as supersteps, distributed over the graph processes. Traversals from
one node run in the query's process, and read each frontier from all shards at once."""
