"""A bare Debian 13, with micromamba and its own ngtcp2 1.x: the quickstart, clusters and the transport's tests."""

import sys
from contextlib import ExitStack

import pytest

from tools.support import roots, trial

HERE = ["env", "NODEDB_CPU_PIN=false", sys.executable, "-m", "nodedb_node"]


@pytest.fixture(scope="module")
def root():
    system = roots.create_bare_system(13, "debian-13")
    system.copy_checkout("/src")
    system.copy_micromamba()
    return system


def program(root):
    return root.command("/src/.venv/bin/nodedb-node", env=trial.SETTINGS)


def test_the_quickstart_serves_and_installs_nothing_for_tests(root, tmp_path):
    with trial.InstalledNode(program(root), f"{tmp_path}/data") as node:
        node.start(by=root.command("tools/quickstart", cwd="/src", env=trial.SETTINGS))
        assert node.ask("SET", "greeting", "hello") and node.ask("GET", "greeting") == "hello"
    assert not root.packages() & {"postgresql", "npm", "valgrind", "cppcheck", "chromium"}
    assert not (root / "/src/.venv/bin/pytest").exists()


def test_three_nodes_serve_every_engine_with_one_from_this_system(root, tmp_path):
    root.shell("tools/setup", cwd="/src")
    with ExitStack() as stack:
        programs = enumerate([program(root), HERE, program(root)])
        first, ours, third = nodes = [
            stack.enter_context(trial.InstalledNode(one, f"{tmp_path}/{n}")) for n, one in programs
        ]
        first.start()
        ours.start(*first.join_options())
        third.start(*first.join_options())
        trial.until(lambda: "any 1 of 3 nodes may fail" in first.verb("node", "list"))
        trial.write_with_every_engine(first)
        for node in nodes:
            trial.read_with_every_engine(node)
        first.stop()
        trial.until(lambda: third.ask("SET", "greeting", "again"))
        assert trial.until(lambda: ours.ask("GET", "greeting")) == "again"


def test_the_transport_passes_its_tests(root):
    """With the tests' Python packages, tools/setup also builds with -Werror. Their programs are not needed."""
    root.install("iproute2", "iptables")
    root.shell(
        "tools/setup; .venv/bin/pip install -q --no-compile --no-deps -r constraints.txt; tools/setup", cwd="/src"
    )
    root.shell(".venv/bin/python -m pytest tests/transport tests/conformance/test_transport.py", cwd="/src")
