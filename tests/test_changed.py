"""The choice of tests in `tools/test changed`, on this checkout."""

import pytest

from tests import changed
from tests.tiers import has_standard_tests


@pytest.fixture(scope="module")
def suite():
    return changed.read_suite()


@pytest.mark.parametrize(
    ("file", "test"),
    [
        ("tests/process/test_once.py", "process/test_once.py"),
        ("tests/sql/random_ranges.py", "process/test_postgresql_differential.py"),
        ("tests/sql/scripts/computed.sql", "process/test_postgresql_differential.py"),
        ("tools/support/ports.py", "process/test_backup.py"),
        ("docs/tutorial.md", "process/test_tutorial.py"),
        ("workers/engines/sql/plan/bounds.py", "process/test_postgresql_differential.py"),
        ("nodedb_node/follow/copying.py", "process/test_export_follow.py"),
        ("csrc/groups/scripts/run.c", "process/test_long_scripts.py"),
        ("csrc/groups/queues/forward.c", "process/test_three_nodes.py"),
        ("csrc/groups/queues/forward.c", "c/test_forward.c"),
        ("csrc/groups/coordinator/batches.c", "process/test_distributed_transactions.py"),
        ("csrc/groups/coordinator/batches.c", "sim/test_transactions.py"),
        ("csrc/groups/queues/questions.c", "c/test_receipts.c"),
        ("csrc/groups/queues/questions.c", "process/test_any_node.py"),
        ("csrc/groups/queues/questions.c", "process/test_hand_over.py"),
        ("csrc/turn/front.c", "process/test_client_tls.py"),
        ("nodedb_node/membership/swim/a_new_file.py", "process/test_liveness.py"),
        ("tests/process/conftest.py", "process/test_once.py"),
        ("tests/process/toy_child.py", "process/test_supervisor.py"),
        ("tests/clients/applications/jobs.py", "process/test_applications.py"),
        ("tests/sim/specs/calm.toml", "sim/test_sim.py"),
    ],
)
def test_a_change_selects_its_tests_and_no_unrelated_one(suite, file, test):
    found = suite.tests_for(file)
    assert f"tests/{test}" in found and "tests/clocks/test_hlc.py" not in found


@pytest.mark.parametrize(
    "file", ["csrc/a_new_layer/sql.c", "workers/a_new_file.py", "setup.py", "pyproject.toml", "tests/tiers.py"]
)
def test_a_change_of_unknown_reach_selects_every_python_test(suite, file):
    assert suite.tests_for(file) >= {test for test in suite.tests if test.endswith(".py")}


def test_every_source_file_selects_tests_and_the_product_runs_in_real_nodes(suite):
    slow_process_tests = {test for test in suite.tests if not has_standard_tests(changed.ROOT / test)}
    c_tests = {test for test in suite.tests if test.endswith(".c")}
    for file in suite.sources:
        found = suite.tests_for(file)
        assert found or file.startswith(changed.OWN_COMMANDS), file
        assert found & slow_process_tests or not file.startswith(changed.PRODUCT), file
        assert found >= c_tests or not file.startswith("csrc/"), file


def test_the_choice_is_narrow_where_the_reach_is_known(suite):
    assert "tests/host/test_cgroup.py" not in suite.tests_for("csrc/groups/coordinator/batches.c")
    assert "tests/process/test_kubernetes.py" not in suite.tests_for("workers/engines/sql/plan/bounds.py")
    assert not suite.tests_for("docs/a-new-page.md")


@pytest.mark.skipif(not (changed.ROOT / ".git").exists(), reason="needs a git checkout")
def test_an_argument_is_a_file_a_folder_or_a_commit():
    assert changed.changed_files(["README.md", ".ci"]) >= {"README.md", ".ci/run"}
    with pytest.raises(SystemExit, match="no-such-commit"):
        changed.changed_files(["no-such-commit"])
