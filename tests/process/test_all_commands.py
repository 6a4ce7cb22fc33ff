"""`nodedb-bench check --all-commands` passes a node, and finds the faults that are put back into one."""

from contextlib import contextmanager

import pytest

from tests.process.edited_program import version
from tests.process.node import PATIENT, Node, wait_for
from tests.seeds import SEED
from tools.drilling.bench_check import BenchCheck

pytestmark = pytest.mark.process

KEYSPACE = "workers/frontend/handlers/keyspace.py"
FAULTS = {  # the commands that show it, and the edit
    "listings": (("DBSIZE", "KEYS"), KEYSPACE, "ctx.shared_port and ctx.snapshots.are_available", "False"),
    "queries": (("TS.", "SORT", "RANDOMKEY"), KEYSPACE, "moments.patiently(partial(moments.read, query))", "query()"),
    "searches": (
        ("FT.",),
        "workers/engines/search/dispatch.py",
        "self._peers.moments.read(run, None if self._host.boot.others else self._local_reads)",
        "run()",
    ),
    "flushes": (("GET", "DBSIZE", "KEYS", "MGET"), "workers/frontend/handlers/flush.py", "min(costs) < 0", "True"),
}


@contextmanager
def checking(node):
    check = BenchCheck([node.port], SEED, pipelines=0, gap_s=0.001, all_commands=True)
    try:
        check.start()
        yield check
    finally:
        check.stop()


def test_a_node_passes(node):
    with checking(node) as check:
        wait_for(lambda: check.strange or check.done.total() > 10_000, "enough operations", 300)
    check.check_all()
    assert not check.strange
    check.delete_keys()
    assert node.client().info("keyspace") == {}


@pytest.mark.parametrize("name", FAULTS)
def test_a_fault_that_is_put_back_is_found(tmp_path, name):
    commands, *edit = FAULTS[name]
    env = {"PYTHONPATH": str(version(tmp_path / "program", *edit))}
    with Node(tmp_path, PATIENT, workers=2, env=env) as node, checking(node.start()) as check:
        wait_for(lambda: check.strange, "a violation", 300)
    assert not check.failure
    assert check.examples[0].split(": ")[2].startswith(commands), check.examples
