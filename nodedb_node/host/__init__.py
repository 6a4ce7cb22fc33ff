"""The machine and its limits, the data directory, and process startup, for all of a node's processes."""
