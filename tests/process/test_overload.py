"""Nodes with slow disks and default deadlines. The first test is `tools/drill overload` in short, without timings."""

import asyncio
import itertools
import os
import random
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.process.node import BUSY_MACHINE
from tests.seeds import run_seed
from tools.drilling.limited_cluster import running
from tools.drilling.loads import WORKS
from tools.drilling.measurement import measure
from tools.support.delays import InjectedDelays
from tools.support.wire import Connection, ErrorReply

pytestmark = [
    pytest.mark.process,
    pytest.mark.cluster,
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root to give the nodes a memory limit"),
]

SYNC_MS = 200  # so that the disks are the bottleneck, also on a busy machine
SECONDS = 6  # longer than the default deadline
BATCHES_PER_S = 20  # more than the nodes can take of each kind
SCANNERS = 32  # as many as four workers run at once


@pytest.mark.parametrize(("setup", "without"), [("four-workers", {"sql", "documents"}), ("three-nodes", {"logins"})])
def test_overloaded_nodes_give_no_error_and_keep_their_leaders(tmp_path: Path, setup: str, without: set[str]) -> None:
    delays, works = InjectedDelays(tmp_path), {name: work for name, work in WORKS.items() if name not in without}
    with running(tmp_path, setup, BUSY_MACHINE | delays.settings) as cluster:
        cluster.set_up([command for work in works.values() for command in work.setup])
        terms = cluster.terms()
        delays.set(SYNC_MS)
        peaks = {name: float(BATCHES_PER_S * work.batch) for name, work in works.items()}
        problems = asyncio.run(measure(cluster, peaks, SECONDS)).problems
        assert not problems, "\n".join(problems)
        assert cluster.terms() == terms


def test_many_scans_finish_beside_many_transactions(tmp_path: Path) -> None:
    """Each scan pauses the transactions. If the two took turns one by one, the last scans would miss their deadline."""
    delays, count = InjectedDelays(tmp_path), ("SQL", "SELECT count(*) FROM t")
    with running(tmp_path, "four-workers", BUSY_MACHINE | delays.settings) as cluster:
        cluster.set_up([("SQL", "CREATE TABLE t (v text) WITH (prefix = 't:')"), count])
        delays.set(SYNC_MS)

        def repeat(client: int) -> list[object]:
            rng, replies = random.Random(run_seed() + client), list[object]()
            write = ("MSET", *itertools.chain(*((f"{client}:{n}", 1) for n in range(3))))
            with Connection(cluster.port(1, 10 + client % 4) if client < SCANNERS else cluster.port(1), 60) as link:
                while len(replies) < 4:
                    time.sleep(rng.random())  # think time, so that scans and transactions arrive interleaved
                    replies.append(link.call(*(count if client < SCANNERS else write)))
            return replies

        with ThreadPoolExecutor(2 * SCANNERS) as pool:
            replies = [*itertools.chain(*pool.map(repeat, range(2 * SCANNERS)))]
        assert not Counter(str(reply) for reply in replies if isinstance(reply, ErrorReply))
