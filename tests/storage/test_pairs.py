"""No pair of an interruption and a later operation loses a write or makes replicas differ: see pairs/."""

# Proves: R34

import subprocess
import sys

import pytest

from tests.storage.pairs.steps import SEQUELS


def run_pairs(*arguments: str) -> None:
    command = [sys.executable, "-m", "tests.storage.pairs", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-20_000:] + done.stderr


def test_a_sample_of_the_pairs() -> None:
    run_pairs("--sample", "40")


@pytest.mark.slow
@pytest.mark.parametrize("sequel", [one.__name__ for one in SEQUELS])
def test_all_pairs(sequel: str) -> None:
    run_pairs(f".*/{sequel}$")
