"""Runs Debian's HAProxy before a local cluster, with the manual's configuration at other addresses. Does I/O."""

from __future__ import annotations

import csv
import os
import re
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tools.support.cluster import SQL_PORT_OFFSET, LocalCluster, wait_for
from tools.support.node import HOST, ROOT, Failed

UNPACKED = ROOT / "build/haproxy"  # by tools/setup --full
PROGRAM = UNPACKED / "usr/sbin/haproxy"
OFFSETS = {"6379": 0, "6480": 1, "5432": SQL_PORT_OFFSET}  # of the manual's ports, within a node's range
CHECK_S = 120.0


class HAProxy:
    """The proxy has the ports that a node with number 0 would have."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self._socket = Path(cluster.directory) / "haproxy.sock"
        self.redis_port = cluster.port(0)
        self.sql_port = cluster.port(0, SQL_PORT_OFFSET)

    @contextmanager
    def running(self) -> Iterator[None]:
        file = self._socket.with_suffix(".cfg")
        file.write_text(self._configuration())
        libraries = ":".join(map(str, UNPACKED.glob("usr/lib/*-linux-gnu")))
        env = os.environ | {"LD_LIBRARY_PATH": libraries}
        with (
            file.with_suffix(".log").open("w") as log,
            subprocess.Popen([PROGRAM, "-db", "-f", file], env=env, stdout=log, stderr=log) as process,
        ):
            try:
                wait_for(lambda: self._is_listening() or process.poll() is not None, str, time.monotonic() + CHECK_S)
                if process.poll() is not None:
                    raise Failed(f"HAProxy does not start; see {log.name}")
                for node in self._cluster.numbers:  # until one check has passed, a single failure marks a node down
                    self.wait_for_status(node, "UP")
                yield
            finally:
                process.kill()

    def wait_for_status(self, node: int, status: str) -> None:
        """Waits for a status of HAProxy's statistics: UP once the node's latest checks have passed, or NOLB."""
        wait_for(
            lambda: all(row["status"] == status for row in self._server_rows(node)),
            lambda: f"HAProxy does not show node {node} as {status}",
            time.monotonic() + CHECK_S,
        )

    def connections(self, node: int) -> dict[str, int]:
        """Returns the node's open connections, by the name of the `listen` section."""
        return {row["# pxname"]: int(row["scur"]) for row in self._server_rows(node)}

    def _is_listening(self) -> bool:
        with socket.socket(socket.AF_UNIX) as link:
            return link.connect_ex(str(self._socket)) == 0

    def _server_rows(self, node: int) -> list[dict[str, str]]:
        with socket.socket(socket.AF_UNIX) as link:
            link.connect(str(self._socket))
            link.sendall(b"show stat\n")
            with link.makefile() as reply:
                return [row for row in csv.DictReader(reply) if row["svname"] == f"node{node}"]

    def _configuration(self) -> str:
        def port(node: str, original: str) -> int:
            return self._cluster.port(int(node), OFFSETS[original])

        text = (ROOT / "docs/haproxy.cfg").read_text().replace("/run/haproxy/admin.sock", str(self._socket))
        text = re.sub(r"bind :(\d+)", lambda match: f"bind {HOST}:{port('0', match[1])}", text)
        return re.sub(
            r"10\.0\.0\.(\d):(\d+) port (\d+)",
            lambda match: f"{HOST}:{port(match[1], match[2])} port {port(match[1], match[3])}",
            text,
        )
