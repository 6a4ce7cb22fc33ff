"""The one seed of all random tests. It is fixed, so one commit gives one result; NODEDB_TEST_SEED chooses another."""

import os
import random
import time
import warnings
from collections.abc import Iterator

SEED = int(os.environ.get("NODEDB_TEST_SEED") or 1)


def run_seed() -> int:
    """The run's seed; printed, so that pytest shows it with whatever fails."""
    print(f"NODEDB_TEST_SEED={SEED}")
    return SEED


def chosen(parameter: str) -> int:
    """The seed that a test's parameter names: a number, or "run" for the run's.

    Tests are parametrised by that word, so their names do not depend on the seed.
    """
    return run_seed() if parameter == "run" else int(parameter)


def rounds(most: int) -> Iterator[random.Random]:
    """Yields the random generator `most` times, or for FUZZ_SECONDS. Warnings become errors meanwhile, because a peer
    must not be able to flood standard error."""
    random_ = random.Random(run_seed())
    seconds = float(os.environ.get("FUZZ_SECONDS", "0"))
    deadline, done = time.monotonic() + seconds, 0
    with warnings.catch_warnings(action="error"):
        while time.monotonic() < deadline if seconds else done < most:
            yield random_
            done += 1
    print(f"{done} mutations")
