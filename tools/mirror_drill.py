"""`tools/drill mirror`: breaks a source and its mirror in turn while clients move money, and swaps their roles.

Checked are: the accounts have the same sum whenever either cluster is read, no acknowledged transfer is lost, both
clusters have the same hash of all keys before each switch and at the end, and the replicas within each cluster agree.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import os
import random
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tools.cluster import Failed, Local, run_verb

ACCOUNTS = [f"account:{number}" for number in range(40)]
RECEIPTS = 8  # sets with the names of all transfers
SCRIPT = "redis.call('decrby', KEYS[1], 7); redis.call('incrby', KEYS[2], 7); redis.call('sadd', KEYS[3], ARGV[1])"
FAULTS_PER_SWITCH = 5
WRITERS = 4
WAIT_S = 180
PAUSE_S = 0.01
Fault = Callable[[Local], str]


def client_of(cluster: Local, rng: random.Random) -> redis.Redis:
    return redis.Redis(port=cluster.port(rng.choice(cluster.numbers)), retry=Retry(NoBackoff(), 0), socket_timeout=30)


def hash_of_keys(client: redis.Redis) -> str:
    """The state hashes of two clusters differ, because they also cover locks and shared documents."""
    digest = hashlib.sha256()
    for key in sorted(set(client.scan_iter(count=1000))):
        digest.update(repr((key, client.dump(key), client.pexpiretime(key))).encode())
    return digest.hexdigest()


class Bank:
    """Writers try both clusters, as clients do during a switch. Readers check both."""

    def __init__(self, clusters: Sequence[Local], seed: int) -> None:
        self._clusters, self._seed = clusters, seed
        self.acknowledged: list[str] = []
        self.wrong: list[str] = []
        self.reads = 0
        self._names = itertools.count()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        stop, works = threading.Event(), [self._write] * WRITERS + [self._read] * 2
        threads = [threading.Thread(target=self._work, args=(work, stop)) for work in works]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            stop.set()
            for thread in threads:
                thread.join()

    def _work(self, work: Callable[[redis.Redis, random.Random], None], stop: threading.Event) -> None:
        rng = random.Random(f"{self._seed} {next(self._names)}")
        while not stop.wait(PAUSE_S):
            with contextlib.suppress(redis.RedisError), client_of(rng.choice(self._clusters), rng) as client:
                for _ in range(20):
                    work(client, rng)
                    if stop.wait(PAUSE_S):
                        break

    def _write(self, client: redis.Redis, rng: random.Random) -> None:
        (one, other), name = rng.sample(ACCOUNTS, 2), str(next(self._names))
        receipts = f"receipts:{rng.randrange(RECEIPTS)}"
        if rng.random() < 0.3:
            client.eval(SCRIPT, 3, one, other, receipts, name)
        else:
            client.pipeline().decrby(one, 5).incrby(other, 5).sadd(receipts, name).execute()
        self.acknowledged.append(name)
        client.xadd(f"events:{one}", {"name": name}, maxlen=50)
        client.set(f"padding:{one}", rng.randbytes(rng.choice((10, 20_000))), px=rng.choice((100, 10**9)))

    def _read(self, client: redis.Redis, _: random.Random) -> None:
        if total := sum(int(value or 0) for value in client.mget(ACCOUNTS)):
            self.wrong.append(f"the accounts sum to {total} at {client}")
        self.reads += 1


def kill_mirror_process(cluster: Local) -> str:
    for node in cluster.numbers:
        for parent in cluster.pids(node)[1:]:
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                for pid in Path(f"/proc/{parent}/task/{parent}/children").read_text().split():
                    if Path(f"/proc/{pid}/comm").read_text().strip() == "nodedb-mirror":
                        os.kill(int(pid), signal.SIGKILL)
    return "all mirror processes killed"


def at(cluster: Local) -> tuple[str, str]:
    return "--data-dir", str(cluster.data_dir(1))


def switch(source: Local) -> None:
    """On a busy machine the lag may stay above a second for a while."""
    end_s = time.monotonic() + WAIT_S
    while True:
        began_s = time.monotonic()
        try:
            run_verb("mirror", "switch", *at(source))
            print(f"switched in {time.monotonic() - began_s:.1f} s", flush=True)
            return
        except Failed as error:
            if "nothing was changed" not in str(error) or began_s > end_s:
                raise


def compare(source: Local, mirror: Local, bank: Bank, rng: random.Random) -> None:
    """While no client writes. Keys may still expire, so a difference has to last."""
    for _ in range(5):
        run_verb("mirror", "wait", "--timeout", str(WAIT_S), *at(mirror))
        with contextlib.suppress(redis.RedisError), client_of(source, rng) as one, client_of(mirror, rng) as other:
            found = {name.decode() for number in range(RECEIPTS) for name in other.smembers(f"receipts:{number}")}
            if lost := set(bank.acknowledged) - found:
                raise Failed(f"the mirror lacks {len(lost)} acknowledged transfers, such as {min(lost)}")
            if hash_of_keys(one) == hash_of_keys(other):
                return
    raise Failed("the source and the mirror have different keys")


def drill(source: Local, mirror: Local, faults: Sequence[Fault], over: Callable[[int], bool], seed: int) -> list[str]:
    """The source serves already. Each fault returns when its cluster is whole again. over: gets the faults so far."""
    rng, bank = random.Random(seed), Bank([source, mirror], seed)
    done = switches = 0
    Path(mirror.directory).mkdir()
    while not (over(done) or bank.wrong):
        with bank.running():
            if not mirror.pid(1):
                mirror.up(*run_verb("mirror", "token", *at(source)).split()[2:])
            for _ in range(FAULTS_PER_SWITCH):
                side, cluster = rng.choice([("source", source), ("mirror", mirror)])
                print(f"{done + 1}: {side}: {rng.choice(faults)(cluster)}", flush=True)
                if over(done := done + 1):
                    break
            run_verb("mirror", "wait", "--timeout", str(WAIT_S), *at(mirror))
            switch(source)
            source, mirror, switches = mirror, source, switches + 1
            time.sleep(1.0)
        compare(source, mirror, bank, rng)
    for cluster in (source, mirror) if source.nodes > 1 else ():
        run_verb("hash", "compare", *at(cluster))
    print(f"{done} faults, {switches} switches, {len(bank.acknowledged)} transfers, {bank.reads} sums read")
    return bank.wrong[:5]
