"""What a mutation is: see mutations.py."""

from typing import NamedTuple


class Mutation(NamedTuple):
    """edits: (module or C file, old text, new text). specs: where it is looked for first. A bug that the random
    runs cannot reach, or reach too seldom, has none, and names the `scenarios` that must fail instead: tests of real
    workers on a simulated clock and network."""

    why: str
    specs: tuple[str, ...]
    edits: tuple[tuple[str, str, str], ...]
    scenarios: str = ""
