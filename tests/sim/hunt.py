"""The mutation check: puts known bugs into the product, each in a process of its own, and looks for a run that fails.

Invariants: the runs depend only on the mutation's specs and the first seed, so one commit gives one result on any
machine. A run catches a mutation only if the unchanged product passes it; scenarios are ordinary tests, and pass too.

The simulator is imported late here, because it imports the product, which must get its mutation first.
"""

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from functools import cache
from typing import NamedTuple

from tests.sim import mutant
from tests.sim.mutations import MUTATIONS

TRIALS = 100  # for each mutation, at most
STEPS = 12_000
BEGINS = "trial begins"  # printed before each one, as an assertion in C ends the process


class Trial(NamedTuple):
    """One run of the simulator."""

    spec: str
    seed: int

    @property
    def is_varied(self) -> bool:
        """Two of three runs have only a part of the faults, as in the swarm."""
        return self.seed % 3 != 1

    def __str__(self) -> str:
        return f"--spec {self.spec} --seed {self.seed} --steps {STEPS}" + " --varied" * self.is_varied


def trials(specs: Sequence[str], seed: int) -> list[Trial]:
    """All mutations get the same seeds, so that few runs of the unchanged product are needed."""
    return [Trial(specs[at % len(specs)], seed + at // len(specs)) for at in range(TRIALS)]


@cache
def failure_of(trial: Trial) -> str:
    """The first line of what goes wrong with the product as this process has loaded it, or nothing."""
    from tests.sim import run, spec, swarm

    whole = spec.load(trial.spec)
    failure = run.run(swarm.varied(whole, trial.seed) if trial.is_varied else whole, trial.seed, STEPS).failure
    return "" if "quiet injector" in failure else failure.partition("\n")[0]


def failure_of_tests(scenarios: str) -> str:
    import pytest

    with tempfile.TemporaryDirectory(prefix="nodedb-mutation-") as directory:
        code = pytest.main(["-qx", "--tb=no", "-p", "no:cacheprovider", "--basetemp", f"{directory}/tests", scenarios])
    return f"{scenarios} fails" if code == pytest.ExitCode.TESTS_FAILED else ""


def hunt(name: str, seed: int) -> str:
    """Loads the product with this mutation. Returns the first failure, or nothing."""
    mutation = MUTATIONS[name]
    mutant.load(name, mutation)
    if mutation.scenarios:
        return failure_of_tests(mutation.scenarios)
    for trial in trials(mutation.specs, seed):
        print(BEGINS, flush=True)
        if failure := failure_of(trial):
            return failure
    return ""


def check(name: str, seed: int) -> tuple[bool, str]:
    """Returns whether the mutation is caught, and how."""
    command = [sys.executable, "-m", "tests.sim.hunt", name, str(seed)]
    done = subprocess.run(command, cwd=mutant.ROOT, capture_output=True, text=True, check=False)
    lines = done.stdout.splitlines()
    what = lines[-1][:160] if done.returncode == 0 else done.stderr.strip().rpartition("\n")[2]
    if done.returncode == -signal.SIGSEGV:
        what = "the engine crashes"
    elif done.returncode not in (0, -signal.SIGABRT):  # one of the engine's assertions may notice it first
        return False, what
    if MUTATIONS[name].scenarios:
        return True, what
    count = lines.count(BEGINS)
    assert count, what
    trial = trials(MUTATIONS[name].specs, seed)[count - 1]
    if failure := failure_of(trial):
        return False, f"{trial} also fails without the mutation: {failure}"
    return True, f"run {count}, {trial}: {what}"


def cpu_seconds() -> float:
    """Of this process and its children."""
    return sum(os.times()[:4])


def check_mutations(names: Sequence[str], seed: int) -> bool:
    """Prints what became of each. Returns whether all were caught."""
    missed = []
    for name in names:
        began = cpu_seconds()
        is_caught, how = check(name, seed)
        if not is_caught:
            missed.append(name)
        verdict = "caught" if is_caught else "MISSED"
        print(f"{verdict} {name} ({cpu_seconds() - began:.0f} s): {MUTATIONS[name].why}\n    {how}", flush=True)
    summary = f"{len(names) - len(missed)} of {len(names)} caught in {cpu_seconds():.0f} s of CPU time"
    print(summary + (f"; missed: {' '.join(missed)}" if missed else ""))
    return not missed


if __name__ == "__main__":
    found = hunt(sys.argv[1], int(sys.argv[2]))
    print(found)
    sys.exit(0 if found else "no run failed")
