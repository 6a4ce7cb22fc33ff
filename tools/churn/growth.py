"""Compares the measurements between rounds of equal work. Pure."""

from collections.abc import Mapping
from typing import NamedTuple

Sizes = Mapping[tuple[str, str], int]  # by process and quantity


class Allowance(NamedTuple):
    """What a quantity may gain in one round."""

    noise: int
    per_repetition: float


ALLOWANCES = {
    "malloc_bytes": Allowance(16_384, 100),
    "python_blocks": Allowance(150, 0.4),
    "descriptors": Allowance(0, 0),
    "threads": Allowance(0, 0),
    "store_rows": Allowance(0, 0.05),
    "store_hidden_rows": Allowance(0, 0.05),
    "store_data_bytes": Allowance(4096, 10),
}


def excess_growth(before: Sizes, after: Sizes, repetitions: int) -> dict[tuple[str, str], int]:
    """Returns the gain of each quantity that has exceeded its allowance."""
    grown = {}
    for name in before.keys() & after.keys():
        allowance = ALLOWANCES[name[1]]
        if after[name] - before[name] > allowance.noise + allowance.per_repetition * repetitions:
            grown[name] = after[name] - before[name]
    return grown
