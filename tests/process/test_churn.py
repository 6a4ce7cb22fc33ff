"""The test of churn sees a small leak. `tools/test long` runs it on all engines."""

import pytest

from tests.process.node import Node
from tools.churn.growth import excess_growth, second_half_growth
from tools.churn.measuring import measure

pytestmark = pytest.mark.process
REPETITIONS = 500


def test_scripts_that_are_never_flushed_show_as_growth(tmp_path):
    with Node(tmp_path).start() as node, node.client() as link:
        link.execute_command("SCRIPT", "LOAD", "return 0")
        before = measure(node, node.pid, "node")
        for number in range(REPETITIONS):
            link.execute_command("SCRIPT", "LOAD", f"return '{number:200}'")
        grown = excess_growth(before, measure(node, node.pid, "node"), REPETITIONS)
        assert (f"node worker-0 ({node.pids()['worker-0']})", "malloc_bytes") in grown


def test_a_leak_grows_in_the_second_half_and_a_cache_that_empties_does_not():
    leak, cache = ("leak", "malloc_bytes"), ("cache", "malloc_bytes")
    samples = [{leak: 100_000 * number, cache: 1_000_000 * (number % 5)} for number in range(12)]
    assert second_half_growth(samples, 100) == {leak: 400_000}
