"""Job queues hold a large backlog and drain it, while the group of their keys splits and its leader is killed.

Each library runs unchanged, as tests/clients/applications/backlog.py. The fault comes once while the queue fills and
once while it drains. Invariant: every job runs at least once, with its data intact. A consumer that ends or makes no
progress is replaced by one that first recovers the jobs of stopped consumers.

Celery drops a job if its connection breaks between BRPOP and its note of the job, on Redis too. So its consumer is held
inside a job during the fault.

With `--full`, the faults are shortages instead: memory and then the disk fill up and are freed again, both while the
queue fills and while it drains. Celery is left out, since it drops a job whose note is refused.

With `--kills`, a producer and a consumer work steadily at one node, while the leader of their queue is killed again and
again. Neither may exit or repeat a request, and every job runs exactly once.
"""

from __future__ import annotations

import os
import random
import re
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from pathlib import Path
from typing import NamedTuple

from nodedb_node.cli.ask import AdminClient
from nodedb_node.errors import StartError
from nodedb_node.routing.table import vshard_of_slot
from nodedb_node.rpc.orders import SplitGroup, SplitStarted, SuccessReply, TransferLeadership
from tests.process import installs
from tests.process.loopfs import LoopFilesystem
from tools.support.cluster import HOST, MIB, ROOT, Failed, LocalCluster, wait_for
from tools.support.wire import Connection, slot

APPLICATIONS = ROOT / "tests/clients/applications"
KEYS = {
    "rq": "rq:queue:default",
    "celery": "celery",
    "dramatiq": "dramatiq:default",
    "bullmq": "bull:backlog:wait",
    "docket": "backlog:stream",
}
SHAPES = ((1, 4), (3, 1))  # nodes, and workers of each
STALLED_S = 30.0  # without a finished job, after which the consumer is replaced
REPLACEMENTS_MAX = 3  # in a row without a finished job
TIMEOUT_S = 180.0
POLL_S = 0.1
SPLIT_S_MAX = 0.05
WHEN_FULL = ("bullmq", "rq", "dramatiq")
UNDER_KILLS = ("celery", "rq", "bullmq")
JOBS_BETWEEN_KILLS = 20
DISK_MIB, FLOOR_MIB = 4096, 128
SHORTAGE_S = 2.0  # how long a shortage lasts once the library has met it


def python_with_library(library: str) -> Path:
    """Returns a Python interpreter that has the library. The first call installs it, which needs the network."""
    return installs.python_with(
        APPLICATIONS / ("requirements-docket.txt" if library == "docket" else "requirements.txt")
    )


class BacklogSize(NamedTuple):
    """The backlog of each queue."""

    jobs: int
    job_bytes: int


class JobQueueDrill:
    """One library's queue on one cluster. `wait_healthy` waits until every replica serves."""

    ENVIRONMENT: Mapping[str, str] = {}  # for backlog.py

    def __init__(
        self,
        cluster: LocalCluster,
        library: str,
        load: BacklogSize,
        rng: random.Random,
        wait_healthy: Callable[[], None],
    ) -> None:
        self._cluster, self._library, self._rng, self._wait_healthy = cluster, library, rng, wait_healthy
        self._jobs, self._job_bytes = load
        self._directory = Path(cluster.directory) / library
        self._directory.mkdir()

    def run(self) -> str:
        """Fills and drains the queue, and returns a summary. Raises Failed if a job is lost."""
        began = time.monotonic()
        self._fill()
        filled = time.monotonic()
        replaced = self._drain()
        repeated = len(self._read_lines("done")) - self._jobs
        times = f"added in {filled - began:.0f} s, drained in {time.monotonic() - filled:.0f} s"
        placement = "in a key family" if self._key_family() else "without a key family"
        return f"{self._jobs} jobs {placement} {times}; none lost, {repeated} ran again, {replaced} consumers replaced"

    def _fill(self) -> None:
        with self._run_application("produce", str(self._jobs)) as producer:
            self._inject_faults_while_filling(producer)
            self._wait_for_added(producer, self._jobs)
            waiting = producer.communicate(timeout=TIMEOUT_S)[0].strip()
        if not waiting.isdigit() or int(waiting) < self._jobs:
            raise self._make_failure(f"{self._jobs} jobs were acknowledged, but {waiting.decode() or 'none'} wait")

    def _inject_faults_while_filling(self, producer: subprocess.Popen[bytes]) -> None:
        self._wait_for_added(producer, self._jobs * 3 // 4)
        self._split_and_kill_leader()

    def _wait_for_added(self, producer: subprocess.Popen[bytes], count: int) -> None:
        while (added := len(self._read_lines("added"))) < count:
            deadline = time.monotonic() + TIMEOUT_S
            while len(self._read_lines("added")) == added:
                if time.monotonic() > deadline or producer.poll():
                    raise self._make_failure(f"no job can be added after {added}")
                time.sleep(POLL_S)

    def _drain(self) -> int:
        """Runs consumers until all jobs are done, and returns how many had to be replaced."""
        replaced = in_vain = 0
        is_fault_due = True
        while True:
            before = len(self._done_jobs())
            with self._run_application("recover" if replaced else "consume") as consumer:
                if is_fault_due and self._wait_for_done(consumer, self._jobs // 10):
                    with self._consumer_paused():
                        self._split_and_kill_leader()
                    is_fault_due = False
                if not is_fault_due and self._wait_for_done(consumer, self._jobs):
                    return replaced
            replaced, in_vain = replaced + 1, in_vain + 1 if len(self._done_jobs()) == before else 0
            self._fail_if_stuck(in_vain)

    def _fail_if_stuck(self, replaced_in_vain: int) -> None:
        if replaced_in_vain == REPLACEMENTS_MAX:
            lost = sorted(set(range(self._jobs)) - self._done_jobs())
            raise self._make_failure(f"{len(lost)} jobs never ran, such as {lost[:5]}")

    def _wait_for_done(self, consumer: subprocess.Popen[bytes], count: int) -> bool:
        """Waits until `count` jobs are done. Returns False if the consumer ends or stalls first."""
        seen, deadline = len(self._done_jobs()), time.monotonic() + TIMEOUT_S  # the consumer may be slow to start
        while (done := len(self._done_jobs())) < count:
            if done > seen:
                seen, deadline = done, time.monotonic() + STALLED_S
            if consumer.poll() is not None or time.monotonic() > deadline:
                return False
            time.sleep(POLL_S)
        return True

    @contextmanager
    def _consumer_paused(self) -> Iterator[None]:
        hold, held = self._directory / "hold", self._directory / "held"
        if self._library == "celery":
            hold.touch()
            wait_for(
                lambda: held.exists() or len(self._done_jobs()) == self._jobs,
                lambda: "Celery takes no job",
                time.monotonic() + TIMEOUT_S,
            )
        yield
        hold.unlink(missing_ok=True)

    def _split_and_kill_leader(self) -> None:
        """Splits the queue's group, so that the queue goes to the new one if it can, and kills its leader meanwhile."""
        cluster, vshard, leaders = self._cluster, self._queue_vshard(), list[int]()

        def request_split() -> bool:
            try:
                row = next(row for row in cluster.overview(1).groups if row.vshards[0] <= vshard <= row.vshards[1])
                leaders.append(cluster.places(cluster.document(1)).get(row.leader, 1))
                first, last = row.vshards
                if first < last:
                    order = SplitGroup(row.group, max(first + 1, (first + vshard + 1) // 2))
                    AdminClient(data_dir=str(cluster.data_dir(1))).send_request(order, SplitStarted)
            except StartError:  # the group is moving, or control answers late
                return False
            return True

        wait_for(request_split, lambda: f"the group of vShard {vshard} cannot be split", time.monotonic() + TIMEOUT_S)
        time.sleep(self._rng.uniform(0, SPLIT_S_MAX))
        cluster.signal(leaders[-1], signal.SIGKILL)
        cluster.spawn(leaders[-1])
        self._wait_healthy()

    def _key_family(self) -> bytes | None:
        with Connection(self._cluster.port(1), TIMEOUT_S) as link:
            family = link.call("CLUSTER", "KEYFAMILY", KEYS[self._library])
        return family if isinstance(family, bytes) else None

    def _queue_vshard(self) -> int:
        return vshard_of_slot(slot(self._key_family() or KEYS[self._library].encode()))

    @contextmanager
    def _run_application(self, *words: str) -> Iterator[subprocess.Popen[bytes]]:
        argv = [python_with_library(self._library), APPLICATIONS / "backlog.py", self._library, *words]
        own = {"REDIS_URL": f"redis://{HOST}:{self._cluster.port(1)}/0", "JOB_BYTES": str(self._job_bytes)}
        with open(self._directory / "log", "ab") as log:
            output = subprocess.PIPE if words[0] == "produce" else log
            with subprocess.Popen(
                argv, cwd=self._directory, env={**os.environ, **own, **self.ENVIRONMENT}, stdout=output, stderr=log
            ) as process:
                try:
                    yield process
                finally:
                    process.kill()

    def _read_lines(self, name: str) -> list[str]:
        file = self._directory / name
        return file.read_text().split("\n")[:-1] if file.exists() else []

    def _done_jobs(self) -> set[int]:
        return set(map(int, self._read_lines("done")))

    def _make_failure(self, why: str) -> Failed:
        return Failed(f"{self._library}: {why}; see {self._directory / 'log'}")


class FailoverQueueDrill(JobQueueDrill):
    """A queue whose applications use node 1, while the other nodes lead it in turn and are killed."""

    ENVIRONMENT: Mapping[str, str] = {"JOB_S": "0.005"}

    def __init__(
        self, cluster: LocalCluster, library: str, load: BacklogSize, kills: int, wait_healthy: Callable[[], None]
    ) -> None:
        super().__init__(cluster, library, load, random.Random(0), wait_healthy)
        self._kills = kills

    def run(self) -> str:
        with self._run_application("consume") as consumer:
            with self._run_application("produce", str(sys.maxsize)) as producer:
                for number in range(self._kills):
                    self._await_jobs(consumer, len(self._done_jobs()) + JOBS_BETWEEN_KILLS)
                    self._kill_leader(self._cluster.numbers[1 + number % (self._cluster.nodes - 1)])
                self._wait_for_added(producer, len(self._read_lines("added")) + 1)
            added = len(self._read_lines("added"))
            self._await_jobs(consumer, added)
        if "trying again after" in (self._directory / "log").read_text():
            raise self._make_failure("the producer got an error")
        runs = Counter(map(int, self._read_lines("done")))
        if wrong := {number: runs[number] for number in range(added) if runs[number] != 1}:
            raise self._make_failure(f"these jobs did not run once: {wrong}")
        return f"{added} jobs ran once each through {self._kills} kills"

    def _await_jobs(self, consumer: subprocess.Popen[bytes], count: int) -> None:
        if not self._wait_for_done(consumer, count):
            raise self._make_failure(f"the consumer exits or stalls after {len(self._done_jobs())} of {count} jobs")

    def _kill_leader(self, node: int) -> None:
        """Lets the node lead the queue's group and coordinate transactions, and kills it."""
        cluster, vshards = self._cluster, {0, self._queue_vshard()}
        number = next(number for number, place in cluster.places(cluster.document(1)).items() if place == node)

        def leads() -> bool:
            groups = cluster.overview(1).groups
            rows = [row for row in groups if any(row.vshards[0] <= at <= row.vshards[1] for at in vshards)]
            for row in rows:
                order = TransferLeadership(row.group, number)
                AdminClient(data_dir=str(cluster.data_dir(1))).send_request(order, SuccessReply)
            return all(row.leader == number for row in rows)

        wait_for(leads, lambda: f"node {node} does not lead the queue", time.monotonic() + TIMEOUT_S, 0.5)
        cluster.signal(node, signal.SIGKILL)
        cluster.spawn(node)
        self._wait_healthy()


@contextmanager
def small_disk(cluster: LocalCluster) -> Iterator[LoopFilesystem]:
    """Puts the data of all nodes, which have not started yet, on one file system of their own."""
    disk = LoopFilesystem(DISK_MIB)
    cluster.settings = cluster.settings | {"NODEDB_WAL_FLOOR_BYTES": str(FLOOR_MIB * MIB)}
    try:
        for node in cluster.numbers:
            (disk.path / str(node)).mkdir(mode=0o700)
            cluster.data_dir(node).symlink_to(disk.path / str(node))
        yield disk
    finally:
        disk.close()


class FullStorageQueueDrill(JobQueueDrill):
    """A queue on a cluster whose memory and disk fill up. Jobs take some time, so that the shortages meet them."""

    ENVIRONMENT: Mapping[str, str] = {"JOB_S": "0.02", "DELAY_MS": "1000"}

    def __init__(
        self,
        cluster: LocalCluster,
        library: str,
        load: BacklogSize,
        disk: LoopFilesystem,
        wait_healthy: Callable[[], None],
    ) -> None:
        super().__init__(cluster, library, load, random.Random(0), wait_healthy)
        self._disk, self._refusals = disk, 0

    def run(self) -> str:
        return f"{super().run()}, {self._refusals} refusals"

    def _inject_faults_while_filling(self, producer: subprocess.Popen[bytes]) -> None:
        step = self._jobs // 10
        self._wait_for_added(producer, step)
        with self._memory_limit(self._info_counter("used_memory_dataset") + step * self._job_bytes // 2):
            self._wait_for_refusal("added")
        self._wait_for_added(producer, min(self._jobs, len(self._read_lines("added")) + step))
        with self._exhaust_disk():
            self._wait_for_refusal("added")

    def _drain(self) -> int:
        """The first consumer starts above maxmemory, and so meets it with all delayed jobs due."""
        shortages: list[Callable[[], AbstractContextManager[None]]] = [self._exhaust_disk, self._exhaust_memory]
        replaced = in_vain = 0
        while True:
            before = len(self._done_jobs())
            with ExitStack() as running:
                with nullcontext() if replaced else self._exhaust_memory():
                    consumer = running.enter_context(self._run_application("recover" if replaced else "consume"))
                    if not replaced:
                        self._wait_for_refusal("done", or_until=self._jobs // 10)
                while shortages and self._wait_for_done(
                    consumer, min(self._jobs, len(self._done_jobs()) + self._jobs // 20)
                ):
                    with shortages.pop(0)():
                        self._wait_for_refusal("done", or_until=len(self._done_jobs()) + self._jobs // 10)
                if not shortages and self._wait_for_done(consumer, self._jobs):
                    return replaced
            replaced, in_vain = replaced + 1, in_vain + 1 if len(self._done_jobs()) == before else 0
            self._fail_if_stuck(in_vain)

    def _wait_for_refusal(self, file: str, or_until: int = sys.maxsize) -> None:
        """Waits until the library is refused, or has so many jobs in the file in spite of the shortage."""
        before = self._info_counter("total_error_replies")

        def has_met_shortage() -> bool:
            count = len(set(self._read_lines(file)))
            if count == self._jobs:
                raise self._make_failure(f"all jobs were {file} before a shortage began: give more --megabytes")
            return count >= or_until or self._info_counter("total_error_replies") > before

        wait_for(has_met_shortage, lambda: f"{self._library} meets no shortage", time.monotonic() + TIMEOUT_S)
        time.sleep(SHORTAGE_S)
        self._refusals += self._info_counter("total_error_replies") - before

    def _exhaust_memory(self) -> AbstractContextManager[None]:
        return self._memory_limit(1)

    @contextmanager
    def _memory_limit(self, size: int) -> Iterator[None]:
        self._call("CONFIG", "SET", "maxmemory", str(size))
        yield
        self._call("CONFIG", "SET", "maxmemory", "0")

    @contextmanager
    def _exhaust_disk(self) -> Iterator[None]:
        ballast = self._disk.path / "ballast"
        with ballast.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, self._disk.free_bytes() - FLOOR_MIB * MIB * 3 // 4)
        yield
        ballast.unlink()
        self._wait_healthy()

    def _info_counter(self, name: str) -> int:
        found = re.search(rf"{name}:(\d+)", self._call("INFO", "memory", "stats").decode())
        assert found, name
        return int(found[1])

    def _call(self, *words: str) -> bytes:
        with Connection(self._cluster.port(1), TIMEOUT_S) as link:
            reply = link.call(*words)
        if not isinstance(reply, bytes):
            raise self._make_failure(f"{' '.join(words)} got {reply!r}")
        return reply
