"""Applications that people run on Redis run on the node, unchanged, each with the worker program that comes with it."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.process import installs
from tests.process.node import ROOT, Node

pytestmark = pytest.mark.process

HERE = ROOT / "tests/clients/applications"


@pytest.fixture(scope="module")
def python() -> Path:
    return installs.python_with(HERE / "requirements.txt")


APPLICATIONS = ["locks", "flask", "django", "rq", "huey", "arq", "bullmq", "dramatiq", "celery"]
APPLICATIONS += ["redisvl", "langchain", "llama_index", "redis_om"]  # that search


@pytest.mark.parametrize("application", APPLICATIONS)
def test_runs_unchanged(node: Node, python: Path, application: str) -> None:
    node.client().flushall()
    environment = os.environ | {"REDIS_URL": f"redis://127.0.0.1:{node.port}/0", "PYTHONPATH": str(HERE)}
    argv = [python, HERE / "use.py", application]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=180, env=environment)
    assert done.returncode == 0, f"{done.stdout[-3000:]}{done.stderr[-3000:]}"
