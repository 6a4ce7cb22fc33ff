"""The choice of tests in `tools/test changed`, on this checkout."""

import pytest

from tests import changed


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
    ],
)
def test_a_change_selects_its_tests_and_no_unrelated_one(suite, file, test):
    found = suite.tests_for(file)
    assert f"tests/{test}" in found and "tests/clocks/test_hlc.py" not in found


def test_most_files_of_the_product_select_a_small_part_of_the_process_tests(suite):
    files = sorted(path for folder in changed.PRODUCT for path in (changed.ROOT / folder).rglob("*.[pc]*"))
    sample = [str(one.relative_to(changed.ROOT)) for one in files if one.suffix in (".py", ".c")][::20]
    counts = sorted(sum("/process/" in test for test in suite.tests_for(one)) for one in sample)
    assert 0 < counts[len(counts) // 2] < 20


@pytest.mark.skipif(not (changed.ROOT / ".git").exists(), reason="needs a git checkout")
def test_an_argument_is_a_file_a_folder_or_a_commit():
    assert changed.changed_files(["README.md", ".ci"]) >= {"README.md", ".ci/run"}
    with pytest.raises(SystemExit, match="no-such-commit"):
        changed.changed_files(["no-such-commit"])
