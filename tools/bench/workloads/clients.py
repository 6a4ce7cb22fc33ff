"""The clients of one workload: `clients.py WORKLOAD PORT COUNTERS`. They run until their process group is killed.

Each client is a process. It counts the operations that it completes in its own word of the file COUNTERS, which the
benchmark reads. No key has a hash tag, and the libraries have their default settings, except that RQ and Celery do not
fork for each job. This file runs in the environment of requirements.txt, so it imports nothing of the project.
"""

import functools
import itertools
import logging
import mmap
import multiprocessing
import multiprocessing.connection
import os
import random
import signal
import socket
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import redis

HOST = "127.0.0.1"
CLIENTS = 8
KEYS = 10_000
VALUE = b"x" * 100
WAITING_MAX = 100  # producers pause when this many jobs are unfinished


class Client:
    """One process of a workload. The counters' first half counts completed operations, and the second added jobs."""

    def __init__(self, number: int, port: int, counters: memoryview) -> None:
        self.number, self.port, self._counters = number, port, counters
        self.url = f"redis://{HOST}:{port}/0"
        self.redis = redis.Redis(HOST, port)

    def count(self, operations: int = 1) -> None:
        self._counters[self.number] += operations

    def repeat(self, operation: Callable[[], object]) -> None:
        while True:
            operation()
            self.count()

    def produce_jobs(self, add_job: Callable[[], object]) -> None:
        while True:
            if sum(self._counters[CLIENTS:]) - sum(self._counters[:CLIENTS]) < WAITING_MAX:
                add_job()
                self._counters[CLIENTS + self.number] += 1
            else:
                time.sleep(0.005)


def random_keys(n: int) -> list[str]:
    return [f"item:{number}" for number in random.choices(range(KEYS), k=n)]


def send_set(client: Client) -> None:
    client.repeat(lambda: client.redis.set(random_keys(1)[0], VALUE))


def send_pipeline(client: Client) -> None:
    def pipeline() -> None:
        with client.redis.pipeline(transaction=False) as commands:
            for key in random_keys(32):
                commands.set(key, VALUE)
            commands.execute()

    client.repeat(pipeline)


def encode(*words: str | bytes) -> bytes:
    parts = [word.encode() if isinstance(word, str) else word for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts)


def stream_commands(client: Client, commands: list[bytes], burst: int, depth: int) -> None:
    """Sends the commands again and again in bursts, with up to `depth` unanswered, at little cost to the client."""
    bursts = [b"".join(commands[at : at + burst]) for at in range(0, len(commands) - burst + 1, burst)]
    unanswered = 0
    with socket.create_connection((HOST, client.port)) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for request in itertools.cycle(bursts):
            connection.sendall(request)
            unanswered += burst
            while unanswered + burst > depth:
                replies = connection.recv(1 << 16)
                if not replies or b"-" in replies.replace(b"$-1", b""):
                    raise RuntimeError(replies)
                answered = sum(map(replies.count, b"+:$"))
                unanswered -= answered
                client.count(answered)


def fill_keys(client: Client) -> None:
    client.redis.mset({f"item:{number}": VALUE for number in range(client.number, KEYS, CLIENTS)})


def pipeline_sets(client: Client) -> None:
    stream_commands(client, [encode("SET", key, VALUE) for key in random_keys(KEYS)], 32, 32)


def pipeline_gets(client: Client) -> None:
    fill_keys(client)
    stream_commands(client, [encode("GET", key) for key in random_keys(KEYS)], 32, 32)


def stream_one_key(client: Client) -> None:
    stream_commands(client, [encode("INCR", "counter")] * 16, 16, 512)


def share_connection(client: Client) -> None:
    """As 200 callers, of which each waits for its reply. A fifth of them write, and some keys are hot."""
    keys = [f"item:{int(KEYS ** random.random())}" for _ in range(KEYS)]
    commands = [encode("SET", key, VALUE) if random.random() < 0.2 else encode("GET", key) for key in keys]
    stream_commands(client, commands, 4, 200)


def send_mget(client: Client) -> None:
    fill_keys(client)
    client.repeat(lambda: client.redis.mget(random_keys(20)))


def send_mset(client: Client) -> None:
    client.repeat(lambda: client.redis.mset(dict.fromkeys(random_keys(10), VALUE)))


def send_multi(client: Client) -> None:
    def transaction() -> None:
        with client.redis.pipeline(transaction=True) as commands:
            for key in random_keys(5):
                commands.set(key, VALUE, ex=300)
            commands.execute()

    client.repeat(transaction)


def list_producer(client: Client) -> None:
    client.produce_jobs(lambda: client.redis.lpush("waiting", os.urandom(len(VALUE))))


def list_consumer(client: Client) -> None:
    working = f"working:{client.number}"
    client.repeat(lambda: client.redis.lrem(working, 1, client.redis.blmove("waiting", working, 0, "RIGHT", "LEFT")))


def rq_producer(client: Client) -> None:
    import rq

    client.produce_jobs(functools.partial(rq.Queue(connection=client.redis).enqueue, "time.time"))


def rq_consumer(client: Client) -> None:
    import rq

    class Worker(rq.SimpleWorker):
        def execute_job(self, job: Any, queue: Any) -> None:
            super().execute_job(job, queue)
            client.count()

    Worker(["default"], connection=client.redis).work(logging_level="ERROR")


def celery_task(client: Client) -> Any:
    import celery

    def count() -> None:
        client.count()

    return celery.Celery(broker=client.url, backend=client.url).task(count, name="count")


def celery_producer(client: Client) -> None:
    client.produce_jobs(celery_task(client).delay)


def celery_consumer(client: Client) -> None:
    options = ["--pool", "solo", "--without-mingle", "--hostname", f"consumer{client.number}"]
    celery_task(client).app.start(["--quiet", "worker", *options])


def dramatiq_actor(client: Client) -> Any:
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    return dramatiq.actor(client.count, actor_name="count", broker=RedisBroker(url=client.url))


def dramatiq_producer(client: Client) -> None:
    client.produce_jobs(dramatiq_actor(client).send)


def dramatiq_consumer(client: Client) -> None:
    import dramatiq

    dramatiq.Worker(dramatiq_actor(client).broker).start()
    signal.pause()


WORKLOADS: dict[str, list[Callable[[Client], None]]] = {
    "SET": [send_set] * CLIENTS,
    "pipeline": [send_pipeline] * CLIENTS,
    "SET-32": [pipeline_sets] * CLIENTS,
    "GET-32": [pipeline_gets] * CLIENTS,
    "stream": [stream_one_key],
    "shared": [share_connection],
    "MGET": [send_mget] * CLIENTS,
    "MSET": [send_mset] * CLIENTS,
    "MULTI": [send_multi] * CLIENTS,
    "BLMOVE": [list_producer] * 4 + [list_consumer] * 4,
    "RQ": [rq_producer] + [rq_consumer] * 4,
    "Celery": [celery_producer] + [celery_consumer] * 2,
    "Dramatiq": [dramatiq_producer] * 2 + [dramatiq_consumer] * 2,
}
LIBRARIES = {"RQ": "rq", "Celery": "celery.app.base", "Dramatiq": "dramatiq.brokers.redis"}


def main(workload: str, port: str, path: str) -> None:
    logging.disable(logging.WARNING)
    if workload in LIBRARIES:
        __import__(LIBRARIES[workload])  # once, before the forks
    with Path(path).open("r+b") as file:
        counters = memoryview(mmap.mmap(file.fileno(), 2 * CLIENTS * 8)).cast("q")
    fork = multiprocessing.get_context("fork")
    clients = [
        fork.Process(target=role, args=[Client(number, int(port), counters)])
        for number, role in enumerate(WORKLOADS[workload])
    ]
    for client in clients:
        client.start()
    multiprocessing.connection.wait([client.sentinel for client in clients])
    os._exit(1)  # a client has failed; a normal exit would wait for the others


if __name__ == "__main__":
    main(*sys.argv[1:])
