"""Old samples of series in object storage: answers stay what they were, whatever dies meanwhile."""
# Proves: M17

import os
import random
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest
import redis

from tests.clients import remoteread
from tests.process.node import Node, wait_for
from tests.process.test_sql import sql
from tests.seeds import chosen
from tools.support.ports import free_ports

pytestmark = pytest.mark.process

KEYS = 4
LEFT_BYTES = 6000  # of a series whose old blocks have left: up to eight stay
PASSING = (redis.ConnectionError, redis.TimeoutError, redis.exceptions.TryAgainError, redis.exceptions.ClusterDownError)
Model = dict[str, dict[int, float]]


def patient(ask: Callable[[], Any]) -> Any:
    """Its answer, as soon as there is one."""

    def look() -> list[Any]:
        try:
            return [ask()]
        except PASSING:
            return []
        except redis.ResponseError as error:
            if str(error).startswith(("DEADLINE", "UNKNOWN")):
                return []
            raise

    return wait_for(look, "an answer", 90)[0]


def fill(link: redis.Redis, model: Model, rng: random.Random, samples: int, name: str = "series") -> None:
    """More samples for each series. They may be sent twice: then the second time changes nothing."""
    for key in (f"{name}{number}" for number in range(KEYS)):
        times = model.setdefault(key, {})
        begin = max(times, default=0)
        new = {begin + 1000 * at: round(rng.uniform(0, 99), 2) for at in range(1, samples + 1)}

        def add(key: str = key, new: dict[int, float] = new) -> None:
            pipe = link.pipeline(transaction=False)  # a new one, because a pipeline that fails is emptied
            for ts, value in new.items():
                pipe.execute_command("TS.ADD", key, ts, value, "ON_DUPLICATE", "LAST", "LABELS", "kind", "test")
            pipe.execute()

        patient(add)
        times |= new


def check(link: redis.Redis, model: Model) -> None:
    for key, times in model.items():
        found = patient(lambda key=key: link.execute_command("TS.RANGE", key, "-", "+"))
        assert [(ts, float(value)) for ts, value in found] == sorted(times.items())


def check_sql(node: Node, model: Model) -> None:
    """The workers are new, so that they have fetched nothing."""
    sql(node.client(), "CREATE TABLE IF NOT EXISTS samples (kind text) WITH (prefix = 'series', type = 'series')")
    for worker in range(2):
        os.kill(node.pids()[f"worker-{worker}"], signal.SIGKILL)
    totals = (
        "SELECT key, count(*), sum(epoch_ms(ts)), sum(round(value * 100)::bigint) FROM samples GROUP BY 1 ORDER BY 1"
    )
    assert sql(node.client(socket_timeout=60), totals) == [
        [key.encode(), len(times), sum(times), sum(round(value * 100) for value in times.values())]
        for key, times in sorted(model.items())
    ]


def check_remote_read(node: Node, model: Model) -> None:
    """The workers are new here too."""
    for worker in range(2):
        os.kill(node.pids()[f"worker-{worker}"], signal.SIGKILL)
    patient(node.client().dbsize)
    found = remoteread.read(node.http_port, ("kind", "=", "test"))
    assert sorted(samples for _, samples in found) == sorted(sorted(times.items()) for times in model.values())


def memory(link: redis.Redis) -> int:
    """The most bytes that a series takes on the node."""
    infos = [patient(lambda key=key: link.execute_command("TS.INFO", key)) for key in link.scan_iter("series*")]
    return max(info["memoryUsage"] for info in infos)


def check_order(link: redis.Redis, model: Model) -> None:
    """Commands of one pipeline follow each other, though the first ones wait for storage."""
    for key, times in model.items():
        early = [ts for ts in times if ts < 2_000_500]
        pipe = link.pipeline(transaction=False)
        pipe.execute_command("TS.RANGE", key, "-", 2_000_500)
        pipe.execute_command("TS.DEL", key, 0, 2_000_500)
        pipe.execute_command("TS.ADD", key, 500, 7)
        pipe.execute_command("TS.RANGE", key, "-", 2_000_500)
        before, deleted, _, after = pipe.execute()
        assert (len(before), deleted, len(after)) == (len(early), len(early), 1)
        for ts in early:
            del times[ts]
        times[500] = 7.0


class Bucket:
    """An S3 server with one bucket."""

    def __init__(self, log: Path) -> None:
        self.port = free_ports()
        argv = [sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(self.port)]
        with open(log, "wb") as out:
            self.process = subprocess.Popen(argv, stdout=out, stderr=out)
        self.url = f"http://127.0.0.1:{self.port}"
        wait_for(self._make, "the S3 server", 90)

    def _make(self) -> bool:
        try:
            return httpx.put(f"{self.url}/bucket", trust_env=False).status_code == 200
        except httpx.TransportError:
            return False

    @property
    def environment(self) -> dict[str, str]:
        keys = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": "us-east-1"}
        return keys | {"AWS_ENDPOINT_URL": self.url, "NO_PROXY": "127.0.0.1"}


@pytest.fixture(scope="module")
def bucket(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bucket]:
    made = Bucket(tmp_path_factory.mktemp("bucket") / "log")
    try:
        yield made
    finally:
        made.process.kill()
        made.process.wait()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory, bucket: Bucket) -> Iterator[Node]:
    """Samples are old as soon as there is a newer block."""
    settings = {"series.cold_url": "s3://bucket/some/prefix", "series.cold_after_s": 0, "clients.deadline_ms": 12_000}
    with Node(tmp_path_factory.mktemp("node"), workers=2, settings=settings, env=bucket.environment) as running:
        yield running.start()


def test_samples_move_and_all_answers_stay_while_workers_die(node: Node) -> None:
    link, rng, model = node.client(decode_responses=True), random.Random(chosen("run")), Model()
    for turn in range(3):
        fill(link, model, rng, 2500)
        os.kill(node.pids()[f"worker-{turn % 2}"], signal.SIGKILL)
        check(link, model)
    wait_for(lambda: memory(link) < LEFT_BYTES, "most samples to leave", 120)
    check_sql(node, model)
    check_remote_read(node, model)
    check(link, model)
    check_order(link, model)
    asked = ("TS.MRANGE", "-", "+", "AGGREGATION", "count", 10**12, "FILTER", "kind=test", "GROUPBY", "kind", "REDUCE")
    grouped = patient(lambda: link.execute_command(*asked, "sum"))
    assert str(sum(map(len, model.values()))) in str(grouped)


def test_storage_that_hangs_is_told_and_holds_up_nobody_else(node: Node, bucket: Bucket) -> None:
    link, model = node.client(decode_responses=True, socket_timeout=60), Model()  # longer than the node's deadline
    patient(link.flushall)
    fill(link, model, random.Random(1), 2500, "series-b")
    wait_for(lambda: memory(link) < LEFT_BYTES, "most samples to leave", 120)
    for name, pid in node.pids().items():  # what they have fetched goes with them
        if name.startswith("worker"):
            os.kill(pid, signal.SIGKILL)
    newest = max(model["series-b0"])
    assert patient(lambda: link.execute_command("TS.GET", "series-b0"))[0] == newest
    bucket.process.send_signal(signal.SIGSTOP)
    try:
        with pytest.raises(redis.ResponseError, match=r"object storage|DEADLINE"):
            link.execute_command("TS.RANGE", "series-b0", 0, newest)
        assert patient(lambda: link.execute_command("TS.ADD", "series-b0", newest + 1, 1)) == newest + 1
    finally:
        bucket.process.send_signal(signal.SIGCONT)
    assert len(patient(lambda: link.execute_command("TS.RANGE", "series-b0", 0, newest))) >= 2500
