"""What a mutation is: see mutant.py and hunt.py."""

from typing import NamedTuple


class Mutation(NamedTuple):
    """edits: (module or C file, old text, new text). specs: where it is looked for. A bug that the random
    runs cannot reach, or reach too seldom, has none, and names the `scenarios` that must fail instead: scripted
    tests on a simulated clock and network."""

    why: str
    specs: tuple[str, ...]
    edits: tuple[tuple[str, str, str], ...]
    scenarios: str = ""
