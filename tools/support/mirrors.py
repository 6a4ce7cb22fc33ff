"""A single node that mirrors a cluster under test, and is compared with it. Does I/O."""

from __future__ import annotations

import shutil
from pathlib import Path

from tools.support.cluster import Failed, LocalCluster, down, run_verb
from tools.support.ports import free_ports

WAIT_S = "300"
SETTINGS = {"NODEDB_SUPERVISE_STALL_MS": "90000", "NODEDB_CLIENTS_DEADLINE_MS": "30000"}  # for a busy machine


class LocalMirror:
    """A one-node mirror of a local cluster, with its directory inside the source's."""

    def __init__(self, source: LocalCluster) -> None:
        self._source = source
        self.node = LocalCluster(
            f"{source.directory}/mirror", 1, 1, free_ports(100) - 100, "mtls", SETTINGS, source.checkout
        )

    def start(self) -> None:
        """Starts with an empty directory, and returns when the source's rows are copied."""
        self.stop()
        shutil.rmtree(self.node.directory, ignore_errors=True)
        Path(self.node.directory).mkdir()
        self.node.up(*run_verb("mirror", "token", "--data-dir", str(self._source.data_dir(1))).split()[2:])
        self._run("wait")

    def stop(self) -> None:
        if self.node.pid(1):
            down(self.node)

    def verify(self) -> str:
        """Waits until the mirror has caught up, and returns the verdict. Raises Failed unless all rows are equal.
        A source whose number of workers has changed lacks the log, so the mirror is then told to copy it again."""
        try:
            self._run("wait")
        except Failed as error:
            if "mirror: behind" not in str(error):
                raise
            source = run_verb("mirror", "token", "--data-dir", str(self._source.data_dir(1))).split()[3:]
            run_verb("mirror", "follow", *source, "--discard", "--data-dir", str(self.node.data_dir(1)))
            self._run("wait")
        return self._run("verify")

    def _run(self, verb: str) -> str:
        return run_verb("mirror", verb, "--timeout", WAIT_S, "--data-dir", str(self.node.data_dir(1)))
