"""Counts the nodes that this process starts, for the summary of a test run."""

_count = 0


def count_node_start() -> None:
    global _count
    _count += 1


def take_node_start_count() -> int:
    """Returns the number of starts since the last call."""
    global _count
    count, _count = _count, 0
    return count
