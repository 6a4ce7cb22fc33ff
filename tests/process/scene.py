"""Helpers of the fault tests: a node with fixed worker ports, a recorded load, and keys and connections by worker."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

from tests.process.node import Node
from tests.process.recorder import Recorder, shared_targets, worker_targets
from tools.support.wire import Connection, slot, slot_ports

CONNECTS_MAX = 200


def new_node(directory: Path, workers: int = 2, **settings: object) -> Node:
    """Creates a node without starting it. Settings are spelled section__key. Its worker ports never change."""
    spelled = {name.replace("__", "."): value for name, value in settings.items()}
    node = Node(directory, spelled, workers=workers)
    node.worker_ports = [node.worker_ports[0] + worker for worker in range(workers)]
    directory.mkdir(parents=True, exist_ok=True)
    return node


def start_recorded_load(node: Node, seed: int, prefix: bytes = b"") -> Recorder:
    """Starts a recorded load, with three clients on the shared port and one on each worker's port."""
    recorder = Recorder(shared_targets(node.port, 3, prefix) + worker_targets(node.port, 1, prefix), seed)
    recorder.start()
    recorder.wait_acked(300)
    return recorder


def key_of_worker(node: Node, worker: int) -> bytes:
    owners = slot_ports(node.port)
    return next(key for key in (b"key:%d" % i for i in range(10_000)) if owners[slot(key)] == node.worker_ports[worker])


def shared_connection(node: Node, worker: int, timeout_s: float) -> Connection:
    """Opens connections to the shared port until this worker gets one, and closes the others."""
    with ExitStack() as others:
        for _ in range(CONNECTS_MAX):
            link = Connection(node.port, timeout_s)
            nodes = link.call("CLUSTER", "NODES")
            assert isinstance(nodes, bytes), nodes
            mine = next(line for line in nodes.decode().splitlines() if "myself" in line)
            if f":{node.worker_ports[worker]}@" in mine:
                return link
            others.callback(link.close)
    raise AssertionError("the node never chose that worker")
