"""Compares the memory that keys take: the growth of the PSS of all the node's processes, against the growth of
redis-server's RSS.

Invariant: the pages of the LMDB map do not count (they are the kernel's page cache), everything else does:
processes, shared memory, rings, other mapped files. Peak means the largest sample while all keys are overwritten and
checkpoints run.
"""

from __future__ import annotations

import threading
import time
from dataclasses import dataclass

from tools.bench import proc
from tools.bench.cells import LoadSettings
from tools.bench.scrape import scrape
from tools.bench.servers import NodeServer, RedisServer, fill_keys

SAMPLE_EVERY_S = 0.03
STEADY_SECONDS_MAX = 60.0
STEADY_SAMPLES = 10
OVERWRITES = 2


@dataclass(frozen=True)
class MemoryUse:
    keys: int
    redis_growth_bytes: int
    node_empty_bytes: int
    node_steady_bytes: int
    node_peak_bytes: int
    checkpoints: int

    @property
    def steady_ratio(self) -> float:
        return (self.node_steady_bytes - self.node_empty_bytes) / self.redis_growth_bytes

    @property
    def peak_ratio(self) -> float:
        return (self.node_peak_bytes - self.node_empty_bytes) / self.redis_growth_bytes


def measure(node: NodeServer, redis: RedisServer, load: LoadSettings) -> MemoryUse:
    """Fills both servers and measures their memory. They must be running and empty."""
    redis_empty = proc.rss_bytes(redis.pid)
    fill_keys(redis.port, load.keys, load.value_bytes)
    growth = proc.rss_bytes(redis.pid) - redis_empty
    node_empty = wait_for_stable_memory(node)
    before = scrape(node.http_port).total("store_checkpoints_total")
    peak = PeakMemorySampler(node.pid)
    peak.start()
    for _ in range(1 + OVERWRITES):
        fill_keys(node.port, load.keys, load.value_bytes)
    settled = wait_for_stable_memory(node)
    peak.stop()
    done = scrape(node.http_port).total("store_checkpoints_total") - before
    return MemoryUse(load.keys, growth, node_empty, settled, peak.largest, int(done))


def wait_for_stable_memory(node: NodeServer) -> int:
    """Returns the node's total PSS once ten samples are within 1 %, or after STEADY_SECONDS_MAX."""
    deadline, samples = time.monotonic() + STEADY_SECONDS_MAX, [proc.tree_pss_bytes(node.pid)]
    while time.monotonic() < deadline:
        time.sleep(0.2)
        samples.append(proc.tree_pss_bytes(node.pid))
        recent = samples[-STEADY_SAMPLES:]
        if len(recent) == STEADY_SAMPLES and max(recent) <= 1.01 * min(recent):
            break
    return samples[-1]


class PeakMemorySampler:
    """Samples a process tree's memory on a thread until stopped."""

    def __init__(self, root: int) -> None:
        self.root, self.largest = root, 0
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.sample_until_stopped, daemon=True)

    def start(self) -> None:
        self.thread.start()

    def stop(self) -> None:
        self.stopping.set()
        self.thread.join()

    def sample_until_stopped(self) -> None:
        while not self.stopping.wait(SAMPLE_EVERY_S):
            self.largest = max(self.largest, proc.tree_pss_bytes(self.root))
