"""Compares the measurements between rounds of equal work. Pure."""

from collections.abc import Mapping, Sequence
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


def second_half_growth(samples: Sequence[Sizes], repetitions: int) -> dict[tuple[str, str], int]:
    """Compares the lowest size in the last quarter of the rounds with the highest in the first half, because a cache
    may fill and empty. Each round between the two periods has the allowance of so many repetitions."""
    half = len(samples) // 2
    last_quarter = len(samples) * 3 // 4
    names = [name for name in samples[-1] if all(name in sizes for sizes in samples[half - 1 :])]
    highest = {name: max(sizes.get(name, 0) for sizes in samples[:half]) for name in names}
    lowest = {name: min(sizes[name] for sizes in samples[last_quarter:]) for name in names}
    return excess_growth(highest, lowest, repetitions * (last_quarter - half + 1))
