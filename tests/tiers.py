"""Divides the Python tests between `tools/test` (the standard tier) and the rest of `tools/test full`.

A test is standard unless it is marked `slow` or `cluster`, or is in a file of process/ that is not listed here. The two
tiers are complements, so together they run every test once.
"""

from pathlib import Path

import pytest

PROCESS = Path(__file__).resolve().parent / "process"

# Files of process/ that start few nodes, and need neither root nor a download.
STANDARD_PROCESS_FILES = {
    f"test_{name}.py"
    for name in """
    admin blocking cluster_life engines eviction functions lost_rights moments monitor multikey operators planned_stop
    postgresql pubsub recorder refusals remotewrite script_calls scripts search series sql_blocks sql_owned sql_plans
    sql_races sql_writes streams tracking transactions
    """.split()  # noqa: SIM905
}
# These tests are in the standard tier despite their marks.
ALSO_STANDARD = (
    "tests/process/test_cluster_life.py",
    "tests/sim/test_sim.py::test_a_run_of_every_spec",
    "tests/sim/test_sim.py::test_two_hash_seeds_give_one_digest",
)
# Node starts dominate the tier's cost, and unlike its duration their number does not depend on the machine's load.
STANDARD_STARTS_MAX = 80


def has_standard_tests(path: Path) -> bool:
    return path.parent != PROCESS or path.name in STANDARD_PROCESS_FILES


def is_standard(item: pytest.Item) -> bool:
    if item.nodeid.startswith(ALSO_STANDARD):
        return True
    return has_standard_tests(item.path) and not any(map(item.get_closest_marker, ("slow", "cluster")))
