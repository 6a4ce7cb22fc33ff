"""python backlog.py LIBRARY ROLE [JOBS]: a producer or consumer of `tools/drill queues`, for the node at $REDIS_URL.

    produce JOBS    adds the jobs 0 to JOBS - 1, each again until it is acknowledged, and prints how many wait
    consume         runs jobs until it is stopped
    recover         the same, after giving back the jobs that stopped consumers had taken, by the library's own means

The numbers of added and finished jobs are appended to the files `added` and `done` in the current directory.
$JOB_S is the time that adding or running a job takes, and $DELAY_MS delays every other job of BullMQ.
A job waits while the file `hold` exists, and says so with the file `held`.
"""

import asyncio
import os
import random
import signal
import sys
import time
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import NoReturn

import redis

URL = os.environ["REDIS_URL"]
JOB_BYTES = int(os.environ["JOB_BYTES"])
JOB_S = float(os.environ.get("JOB_S", "0"))
DELAY_MS = int(os.environ.get("DELAY_MS", "0"))
RETRY_S = 0.1


def note(file: str, number: int) -> None:
    with open(file, "a") as lines:
        lines.write(f"{number}\n")
    time.sleep(JOB_S)


def payload(number: int) -> str:
    return random.Random(number).randbytes(JOB_BYTES // 2).hex()


def job(number: int, data: str | bytes) -> None:
    assert data in (payload(number), random.Random(number).randbytes(JOB_BYTES)), f"job {number} was changed"
    while os.path.exists("hold"):
        Path("held").touch()
        time.sleep(RETRY_S)
    note("done", number)


def insist(action: Callable[[], object]) -> object:
    while True:
        try:
            return action()
        except Exception as error:  # noqa: BLE001 - each library has its own types for the errors of a failover
            print(f"trying again after {error!r}", file=sys.stderr, flush=True)
            time.sleep(RETRY_S)


def produce(add: Callable[[int], object], waiting: Callable[[], int]) -> NoReturn:
    for number in range(int(sys.argv[3])):
        insist(lambda number=number: add(number))
        note("added", number)
    print(insist(waiting))
    sys.exit()


def rq(role: str) -> None:
    from rq import Queue, SimpleWorker

    queue = Queue(connection=redis.Redis.from_url(URL))
    if role == "produce":  # RQ compresses its jobs, so they hold random bytes
        produce(
            lambda number: queue.enqueue(
                "backlog.job", number, random.Random(number).randbytes(JOB_BYTES), result_ttl=0
            ),
            queue.__len__,
        )
    if role == "recover":
        holders = queue.intermediate_queue, queue.started_job_registry, queue.failed_job_registry
        for taken in filter(None, map(queue.fetch_job, {id for holder in holders for id in holder.get_job_ids()})):
            queue.enqueue_job(taken)
    SimpleWorker([queue], connection=queue.connection).work(logging_level="WARNING")


def celery(role: str) -> None:
    from celery import Celery

    app = Celery("backlog", broker=URL)
    app.conf.update(task_acks_late=True, broker_connection_retry_on_startup=True)
    if role == "recover":
        app.conf.broker_transport_options = {"visibility_timeout": 5}
    task = app.task(name="job")(job)
    if role == "produce":
        produce(lambda n: task.delay(n, payload(n)), lambda: redis.Redis.from_url(URL).llen("celery"))
    os.environ["C_FORCE_ROOT"] = "1"
    app.start(["--quiet", "worker", "--pool=solo", "--without-mingle", "--without-gossip"])


def dramatiq(role: str) -> None:
    from dramatiq import Worker, actor
    from dramatiq.brokers.redis import RedisBroker

    eager = {"heartbeat_timeout": 3000, "maintenance_chance": 200_000} if role == "recover" else {}
    broker = RedisBroker(url=URL, **eager)
    task = actor(job, broker=broker)
    if role == "produce":
        produce(lambda n: task.send(n, payload(n)), lambda: broker.client.llen("dramatiq:default"))
    Worker(broker, worker_threads=2).start()
    signal.pause()


def bullmq(role: str) -> None:
    from bullmq import Queue, Worker

    async def run(taken, _token: str) -> None:
        job(**taken.data)

    async def consume() -> None:
        options = {"connection": URL, "concurrency": 4, "lockDuration": 6000, "stalledInterval": 2000}
        Worker("backlog", run, options | {"maxStalledCount": 1000, "runRetryDelay": 200})
        await asyncio.Event().wait()

    async def open_queue() -> Queue:
        return Queue("backlog", {"connection": URL})

    with asyncio.Runner() as loop:
        if role != "produce":
            loop.run(consume())  # never returns
        queue, options = loop.run(open_queue()), {"removeOnComplete": True, "attempts": 1000}
        produce(
            lambda n: loop.run(
                queue.add("job", {"number": n, "data": payload(n)}, options | {"delay": n % 2 * DELAY_MS})
            ),
            lambda: loop.run(queue.getJobCountByTypes("waiting", "delayed")),
        )


def docket(role: str) -> None:
    from docket import Docket, Worker

    async def run(number: int, data: str) -> None:
        job(number, data)

    async def consume(queue: Docket) -> None:
        async with Worker(queue, concurrency=4, redelivery_timeout=timedelta(seconds=10)) as worker:
            await worker.run_forever()

    with asyncio.Runner() as loop:
        queue = loop.run(Docket("backlog", URL).__aenter__())
        queue.register(run)
        if role != "produce":
            loop.run(consume(queue))  # never returns
        produce(
            lambda n: loop.run(queue.add(run)(n, payload(n))), lambda: redis.Redis.from_url(URL).xlen(queue.stream_key)
        )


if __name__ == "__main__":
    {"rq": rq, "celery": celery, "dramatiq": dramatiq, "bullmq": bullmq, "docket": docket}[sys.argv[1]](sys.argv[2])
