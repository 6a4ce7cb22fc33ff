"""`tools/drill mirror`: breaks a source and its mirror in turn while clients move money, and swaps their roles.

Checked are: the accounts have the same sum whenever either cluster is read, no acknowledged transfer is lost, both
clusters have the same hash of all keys after each switch, and the replicas within each cluster agree at the end.
`mirror verify` runs under load before each switch. After every fourth switch, and after the first, the source returns
from an older copy of its disks, which the mirror must notice. The load is light, because all nodes share a machine.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import os
import random
import shutil
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tools.support import live
from tools.support.cluster import Failed, LocalCluster, run_verb, wait_for

ACCOUNTS = [f"account:{number}" for number in range(40)]
RECEIPTS = 8  # number of sets that record the ids of all money transfers
SCRIPT = "redis.call('decrby', KEYS[1], 7); redis.call('incrby', KEYS[2], 7); redis.call('sadd', KEYS[3], ARGV[1])"
FAULTS_PER_SWITCH = 5
SWITCHES_PER_ROLLBACK = 4
WRITERS = 3
WAIT_S = 180
PAUSE_S = 0.08  # a client's average pause between operations
PER_CONNECTION = 30
Fault = Callable[[LocalCluster], str]
Work = Callable[[redis.Redis, random.Random], None]


def connect_to_random_node(cluster: LocalCluster, rng: random.Random) -> redis.Redis:
    return redis.Redis(port=cluster.port(rng.choice(cluster.numbers)), retry=Retry(NoBackoff(), 0), socket_timeout=30)


def dump_all_keys(client: redis.Redis) -> dict[bytes, tuple[bytes, int]]:
    """Returns each key's dump and expiry time. State hashes would differ, as they also cover locks and metadata."""
    keys, pipe = sorted(set(client.scan_iter(count=1000))), client.pipeline(transaction=False)
    for key in keys:
        pipe.dump(key).pexpiretime(key)
    found = pipe.execute()
    return dict(zip(keys, zip(found[::2], found[1::2], strict=True), strict=True))


class BankWorkload:
    """Clients that move money and check the total. Writers change clusters on errors; each cluster has a reader."""

    def __init__(self, source: LocalCluster, mirror: LocalCluster, seed: int) -> None:
        self.source, self.mirror, self._seed = source, mirror, seed
        self.acknowledged: list[str] = []
        self.wrong: list[str] = []
        self.reads = self.mirror_reads = 0
        self._names = itertools.count()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        stop, both = threading.Event(), [self.source, self.mirror]
        works = [(self._write, both)] * WRITERS + [(partial(self._read, cluster), [cluster]) for cluster in both]
        threads = [threading.Thread(target=self._run_client, args=(*work, stop)) for work in works]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            stop.set()
            for thread in threads:
                thread.join()

    def _run_client(self, work: Work, clusters: Sequence[LocalCluster], stop: threading.Event) -> None:
        rng, turns = random.Random(f"{self._seed} {next(self._names)}"), itertools.cycle(clusters)
        cluster = next(turns)
        while not stop.wait(PAUSE_S):
            try:
                with connect_to_random_node(cluster, rng) as client:
                    for _ in range(PER_CONNECTION):
                        work(client, rng)
                        if stop.wait(rng.uniform(0, 2 * PAUSE_S)):
                            break
            except redis.RedisError:
                cluster = next(turns)

    def _write(self, client: redis.Redis, rng: random.Random) -> None:
        (one, other), name = rng.sample(ACCOUNTS, 2), str(next(self._names))
        key = f"receipts:{rng.randrange(RECEIPTS)}"
        if rng.random() < 0.3:
            client.eval(SCRIPT, 3, one, other, key, name)
        else:
            client.pipeline().decrby(one, 5).incrby(other, 5).sadd(key, name).execute()
        self.acknowledged.append(name)
        client.xadd(f"events:{one}", {"name": name}, maxlen=50)
        client.set(f"padding:{one}", rng.randbytes(rng.choice((10, 20_000))), px=rng.choice((100, 10**9)))

    def _read(self, cluster: LocalCluster, client: redis.Redis, _: random.Random) -> None:
        if total := sum(int(value or 0) for value in client.mget(ACCOUNTS)):
            self.wrong.append(f"the accounts sum to {total} at {client}")
        self.reads += 1
        self.mirror_reads += cluster is self.mirror


def kill_mirror_process(cluster: LocalCluster) -> str:
    for node in cluster.numbers:
        for parent in cluster.pids(node)[1:]:
            for pid, name in live.children(parent).items():
                if name == "nodedb-mirror":
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)
    return "all mirror processes killed"


def data_dir_option(cluster: LocalCluster) -> tuple[str, str]:
    return "--data-dir", str(cluster.data_dir(1))


def switch_to_mirror(source: LocalCluster) -> None:
    """Runs `mirror switch`, retrying while a busy machine keeps the lag above a second."""
    end_s = time.monotonic() + WAIT_S
    while True:
        began_s = time.monotonic()
        try:
            run_verb("mirror", "switch", *data_dir_option(source))
            print(f"switched in {time.monotonic() - began_s:.1f} s", flush=True)
            return
        except Failed as error:
            if "nothing was changed" not in str(error) or began_s > end_s:
                raise


def await_transfers(bank: BankWorkload) -> None:
    enough = len(bank.acknowledged) + 2 * WRITERS
    wait_for(lambda: len(bank.acknowledged) > enough, lambda: "no cluster takes writes", time.monotonic() + WAIT_S)


def read_transfer_receipts(cluster: LocalCluster, rng: random.Random) -> set[str]:
    with connect_to_random_node(cluster, rng) as client:
        return {name.decode() for number in range(RECEIPTS) for name in client.smembers(f"receipts:{number}")}


def compare(bank: BankWorkload, rng: random.Random) -> str:
    """Returns the hash of both clusters' keys, while no client writes. Keys may expire, so a difference has to last."""
    for _ in range(5):
        run_verb("mirror", "wait", "--timeout", str(WAIT_S), *data_dir_option(bank.mirror))
        try:
            with connect_to_random_node(bank.source, rng) as one, connect_to_random_node(bank.mirror, rng) as other:
                found, ours, theirs = read_transfer_receipts(bank.mirror, rng), dump_all_keys(one), dump_all_keys(other)
        except redis.RedisError as error:
            why = f"the keys cannot be read: {error}"
            continue
        if lost := set(bank.acknowledged) - found:
            raise Failed(f"the mirror lacks {len(lost)} acknowledged transfers, such as {min(lost)}")
        if ours == theirs:
            return hashlib.sha256(repr(ours).encode()).hexdigest()
        why = f"the source and the mirror differ in {sorted({key for key, _ in ours.items() ^ theirs.items()})[:10]}"
    raise Failed(why)


def change_data_while_stopped(cluster: LocalCluster, change: Callable[[Path, Path], object]) -> None:
    """Kills all nodes, calls change(data directory, path for its copy) for each, and restarts them."""
    for node in cluster.numbers:
        cluster.signal(node, signal.SIGKILL)
    for node in cluster.numbers:
        change(cluster.data_dir(node), cluster.data_dir(node).with_suffix(".snapshot"))
    cluster.up()


def roll_back(bank: BankWorkload, rng: random.Random) -> None:
    """Rolls the source back to a copy of its disks, and checks that the mirror keeps its rows until `--discard`."""

    def put_back(directory: Path, snapshot: Path) -> None:
        shutil.rmtree(directory)
        snapshot.rename(directory)

    change_data_while_stopped(bank.source, partial(shutil.copytree, ignore=shutil.ignore_patterns("*.sock")))
    kept = len(bank.acknowledged)
    with bank.running():
        await_transfers(bank)
    compare(bank, rng)
    lost, before = len(bank.acknowledged) - kept, read_transfer_receipts(bank.mirror, rng)
    del bank.acknowledged[kept:]
    change_data_while_stopped(bank.source, put_back)
    with bank.running():
        for _ in range(rng.randint(1, 8)):  # the new log may end up shorter or longer than the lost one
            await_transfers(bank)

    def has_diverged() -> bool:
        return '"state":"diverged"' in run_verb("mirror", "status", "--json", *data_dir_option(bank.mirror))

    wait_for(has_diverged, lambda: "the mirror follows a source that was rolled back", time.monotonic() + WAIT_S)
    if read_transfer_receipts(bank.mirror, rng) != before:
        raise Failed("the mirror has joined the histories before and after a rollback")
    run_verb(
        "mirror",
        "follow",
        *run_verb("mirror", "token", *data_dir_option(bank.source)).split()[3:],
        "--discard",
        *data_dir_option(bank.mirror),
    )
    print(
        f"the source lost {lost} transfers; after a new copy both have the hash {compare(bank, rng)[:16]}", flush=True
    )


def drill(
    source: LocalCluster, mirror: LocalCluster, faults: Sequence[Fault], over: Callable[[int], bool], seed: int
) -> list[str]:
    """Runs the drill on a running source, and returns its findings. Each fault returns once its cluster has recovered.
    over(number of faults so far) ends the drill."""
    rng, bank, began_s = random.Random(seed), BankWorkload(source, mirror, seed), time.monotonic()
    done = switches = 0
    Path(mirror.directory).mkdir()
    while not (over(done) or bank.wrong):
        with bank.running():
            if not switches:
                mirror.up(*run_verb("mirror", "token", *data_dir_option(source)).split()[2:])
            for _ in range(FAULTS_PER_SWITCH):
                side = rng.choice(("source", "mirror"))
                what = rng.choice(faults)(getattr(bank, side))
                print(f"{done + 1:4}  {time.monotonic() - began_s:5.0f} s  {side}: {what}", flush=True)
                if over(done := done + 1):
                    break
            run_verb("mirror", "wait", "--timeout", str(WAIT_S), *data_dir_option(bank.mirror))
            run_verb("mirror", "verify", *data_dir_option(bank.mirror))
            print(
                run_verb("mirror", "status", *data_dir_option(bank.mirror)), end="", flush=True
            )  # names the transport
            switch_to_mirror(bank.source)
            bank.source, bank.mirror, switches = bank.mirror, bank.source, switches + 1
            await_transfers(bank)
        print(f"both have the hash {compare(bank, rng)[:16]} after {len(bank.acknowledged)} transfers", flush=True)
        if switches % SWITCHES_PER_ROLLBACK == 1:
            roll_back(bank, rng)
    for cluster in (source, mirror) if source.nodes > 1 else ():
        run_verb("hash", "compare", *data_dir_option(cluster))
    sums = f"{bank.reads} sums read, {bank.mirror_reads} of them at the mirror"
    print(f"{done} faults, {switches} switches, {len(bank.acknowledged)} transfers, {sums}")
    return bank.wrong[:5]
