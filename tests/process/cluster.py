"""Real clusters as tests use them."""

import contextlib
import signal
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from redis.backoff import ConstantBackoff
from redis.cluster import RedisCluster
from redis.retry import Retry

from tests.process.node import BUSY_MACHINE, wait_for
from tools.support.cluster import LocalCluster, down
from tools.support.ports import free_ports

EQUAL = "8 of 8 groups are equal on all replicas\n"


@contextlib.contextmanager
def three_nodes(
    directory: Path,
    workers: int = 1,
    disk: Path | None = None,
    kind: type[LocalCluster] = LocalCluster,
    nodes: int = 3,
    **settings: str,
) -> Iterator[LocalCluster]:
    """Starts a cluster, and stops it after the block. disk: where node 1 has its data."""
    base = free_ports(100 * (nodes + 1)) - 100
    named = {f"NODEDB_{name}": text for name, text in settings.items()}
    cluster = kind(str(directory), nodes, workers, base, "mtls", BUSY_MACHINE | named)
    if disk is not None:
        (disk / "node-1").mkdir()
        cluster.data_dir(1).symlink_to(disk / "node-1")
    try:
        cluster.up()
        yield cluster
    finally:
        down(cluster)


@dataclass
class Mixed(LocalCluster):
    """A cluster whose nodes run different versions. A change of `programs` applies at a node's next start."""

    programs: dict[int, Path] = field(default_factory=dict)

    def environment(self, node: int) -> dict[str, str]:
        return super().environment(node) | {"PYTHONPATH": str(self.programs[node])}

    def restart(self, node: int, program: Path) -> None:
        self.signal(node, signal.SIGTERM)
        self.start(node, program)

    def start(self, node: int, program: Path) -> None:
        self.programs[node] = program
        self.spawn(node)
        self.wait_until_serving(node, time.monotonic() + 120)
        wait_for(lambda: not self.missing(), f"node {node} to be back", 120)


def client(cluster: LocalCluster) -> RedisCluster:
    """Returns a cluster client that retries for long enough to outlast an election."""
    host, port = cluster.clients[0].split(":")
    return RedisCluster(host=host, port=int(port), retry=Retry(ConstantBackoff(0.2), 5000))
