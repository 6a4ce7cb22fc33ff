"""What people use with FalkorDB runs unchanged, on a node with two workers and on three nodes. So does the manual."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.process import installs
from tests.process.cluster import three_nodes
from tests.process.node import ROOT, Node
from tests.process.test_tutorial import session

pytestmark = [pytest.mark.process, pytest.mark.cluster]

HERE = ROOT / "tests/clients/graphs"
PAGE = ROOT / "docs/graphs.md"
NO_TELEMETRY = {"GRAPHITI_TELEMETRY_ENABLED": "false", "LANGSMITH_TRACING": "false", "LANGCHAIN_TRACING_V2": "false"}


@pytest.fixture(scope="module")
def installed():
    """The installations run while the nodes start."""
    with ThreadPoolExecutor() as pool:
        yield {
            "python": pool.submit(installs.python_with, ROOT / "tests/clients/applications/requirements.txt"),
            "PYTHONPATH": pool.submit(installs.python_packages, HERE / "requirements.txt"),
            "NODE_PATH": pool.submit(installs.javascript_packages, HERE),
        }


@pytest.fixture(scope="module")
def ports(installed, tmp_path_factory):
    """The single node, and a node of the cluster. One run of a client uses both, since imports take longest."""
    with (
        Node(tmp_path_factory.mktemp("node"), workers=2) as node,
        three_nodes(tmp_path_factory.mktemp("three")) as three,
    ):
        yield [str(node.start().port), str(three.port(2))]


def run(argv, **environment):
    done = subprocess.run(argv, capture_output=True, text=True, timeout=240, env=os.environ | environment)
    assert done.returncode == 0, f"{done.stdout[-3000:]}{done.stderr[-3000:]}"
    return done.stdout


@pytest.mark.parametrize("client", ["falkordb", "bulk_loader", "langchain", "llama_index", "graphiti"])
def test_python(installed, ports, client):
    argv = [installed["python"].result(), HERE / "use.py", client, *ports]
    run(argv, PYTHONPATH=str(installed["PYTHONPATH"].result()), **NO_TELEMETRY)


def test_javascript(installed, ports):
    run(["node", HERE / "use.cjs", *ports], NODE_PATH=str(installed["NODE_PATH"].result()))


def test_the_manual_prints_what_it_shows(ports):
    steps = session(PAGE.read_text())
    assert len(steps) > 5
    for command, shown in steps:
        printed = run(["bash", "-c", command.replace("redis-cli", f"redis-cli -p {ports[0]}", 1)])
        assert printed == shown, command
