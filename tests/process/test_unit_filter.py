"""The node needs no system call that its systemd unit forbids, and says so if another filter slows it down."""

import json
import shutil
import socket
import subprocess
import sys

import pytest

from tests.process.node import BUSY_MACHINE, Node
from tests.process.seccomp import filtered
from tests.supervisor.test_unit import setting
from tools.support import trial
from tools.support.node import PROGRAM

pytestmark = pytest.mark.process


def expand(word):
    """Returns the system calls of one word of SystemCallFilter."""
    if not word.startswith("@"):
        return {word}
    lines = subprocess.check_output(["systemd-analyze", "syscall-filter", word], text=True).splitlines()[1:]
    return {call for line in map(str.strip, lines) if line and not line.startswith("#") for call in expand(line)}


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="systemd-analyze is not installed")
def test_every_engine_runs_under_the_filter_of_the_unit(tmp_path):
    allowed = {call for word in setting("SystemCallFilter").split() for call in expand(word)} - {"socket"}
    families = [getattr(socket, name) for name in setting("RestrictAddressFamilies").split()]
    with (
        filtered(allowed=allowed, families=families) as (run, refused),
        trial.InstalledNode([sys.executable, *PROGRAM], str(tmp_path / "data")) as node,
    ):
        node.extra_env = BUSY_MACHINE | {
            "NODEDB_CLIENTS_DEADLINE_MS": "60000",
            "NODEDB_INDEX_VECTOR_SET_MEMBERS_MIN": "2",
            "NODEDB_SQL_PORT": str(node.port + 9),
        }
        trial.write_with_every_engine(run(node.start))
        node.stop()
        trial.read_with_every_engine(run(node.start))  # the rows now come from the disk
        assert node.ask("ARRAY.INFO", "cells") and "greeting" in node.ask("KEYS", "*")
        run(node.verb, "backup", str(tmp_path / "backup"))
    assert not refused


def test_the_status_names_what_a_stricter_filter_slows_down(tmp_path):
    with (
        filtered(denied=["mincore", "io_uring_setup"]) as (run, _),
        Node(tmp_path) as node,
    ):
        assert run(node.start).client().set("key", 1)
        fallbacks = str(json.loads(node.verb("status", "--json"))["fallbacks"])
    assert "mincore" in fallbacks and "io_uring" in fallbacks
