"""The manual's example of a caller of the Raft package."""

import runpy
from pathlib import Path

EXAMPLE = Path(__file__).resolve().parents[2] / "docs" / "internals" / "raft_counter.py"


def test_the_counter_outlives_its_leader_with_one_election(capsys):
    runpy.run_path(str(EXAMPLE), run_name="__main__")
    assert capsys.readouterr().out == "term 1: [40, 40, 40]\nterm 2: [42, 42]\n"
