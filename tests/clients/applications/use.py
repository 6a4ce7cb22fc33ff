"""python use.py APPLICATION: uses the node at $REDIS_URL as programs with this application do.

Fails if something is wrong. The application's worker runs beside it, where it has one.
"""

import asyncio
import contextlib
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import jobs

JOBS = range(20)
SUMS = [number + 1 for number in JOBS]
SECONDS_MAX = 60


@contextlib.contextmanager
def worker(*command: str) -> Iterator[None]:
    """The application's own worker program, until the block ends."""
    program = Path(sys.executable).parent / command[0]
    process = subprocess.Popen([program, *command[1:]], cwd=Path(__file__).parent)
    try:
        yield
    finally:
        process.terminate()
        try:
            process.wait(10)
        except subprocess.TimeoutExpired:
            process.kill()


def wait_for(condition: Callable[[], bool]) -> None:
    until = time.monotonic() + SECONDS_MAX
    while not condition():
        assert time.monotonic() < until, "not in time"
        time.sleep(0.05)  # between looks at the condition


def in_threads(work: Callable[[], object]) -> None:
    with ThreadPoolExecutor(5) as pool:
        for done in [pool.submit(work) for _ in range(50)]:
            done.result()


def celery() -> None:
    from celery import chord

    with worker("celery", "-A", "jobs:celery", "worker", "-c", "2", "-l", "warning"):
        results = [jobs.celery_plus.delay(number, 1) for number in JOBS]
        assert [result.get(timeout=SECONDS_MAX) for result in results] == SUMS
        joined = chord(jobs.celery_plus.s(number, 1) for number in JOBS)(jobs.celery_total.s())
        assert joined.get(timeout=SECONDS_MAX) == sum(SUMS)


def rq() -> None:
    from rq import Queue, SimpleWorker

    queue = Queue(connection=jobs.CLIENT)
    queued = [queue.enqueue(jobs.plus, number, 1) for number in JOBS]
    SimpleWorker([queue], connection=jobs.CLIENT).work(burst=True)
    assert [job.return_value(refresh=True) for job in queued] == SUMS


def dramatiq() -> None:
    with worker("dramatiq", "jobs", "-p", "1", "-t", "4"):
        for _ in JOBS:
            jobs.count.send(1)
        wait_for(lambda: int(jobs.CLIENT.get("counted") or 0) == len(JOBS))


def huey() -> None:
    with worker("huey_consumer", "jobs.huey", "-w", "2"):
        results = [jobs.huey_plus(number, 1) for number in JOBS]
        assert [result(blocking=True, timeout=SECONDS_MAX) for result in results] == SUMS


def arq() -> None:
    async def ask() -> None:
        from arq import create_pool

        pool = await create_pool(jobs.WorkerSettings.redis_settings)
        asked = [await pool.enqueue_job("arq_plus", number, 1) for number in JOBS]
        assert [await job.result(timeout=SECONDS_MAX, poll_delay=0.1) for job in asked] == SUMS

    with worker("arq", "jobs.WorkerSettings"):
        asyncio.run(ask())


def bullmq() -> None:
    """Its scripts touch up to fourteen keys that lie anywhere, and others that they do not name."""

    async def ask() -> None:
        from bullmq import Queue, Worker

        async def plus(job: object, _token: str) -> int:
            return job.data["number"] + 1

        done: dict[int, int] = {}
        queue = Queue("sums", {"connection": jobs.URL})
        await queue.addBulk([{"name": "plus", "data": {"number": number}, "opts": {}} for number in JOBS])
        worker = Worker("sums", plus, {"connection": jobs.URL, "concurrency": 10})
        worker.on("completed", lambda job, result: done.update({job.data["number"]: result}))
        async with asyncio.timeout(SECONDS_MAX):
            while len(done) < len(JOBS):
                await asyncio.sleep(0.05)  # between looks at the condition
        assert [done[number] for number in JOBS] == SUMS
        await worker.close()
        assert (await queue.getJobCounts("completed", "failed")) == {"completed": len(JOBS), "failed": 0}
        await queue.obliterate(force=True)
        assert not jobs.CLIENT.keys("bull:sums:*")
        await queue.close()

    asyncio.run(ask())


def django() -> None:
    import django
    from django.conf import settings
    from django.core.cache import caches

    backends = ("django_redis.cache.RedisCache", "django.core.cache.backends.redis.RedisCache")
    named = dict(zip(("default", "own"), backends, strict=True))
    settings.configure(CACHES={name: {"BACKEND": backend, "LOCATION": jobs.URL} for name, backend in named.items()})
    django.setup()
    values = {f"value{number}": number for number in JOBS}
    for name in named:
        cache = caches[name]
        cache.set_many(values)
        assert cache.get_many(values) == values
        cache.set(name, 0)
        in_threads(lambda name=name: caches[name].incr(name))
        assert cache.get(name) == 50
    with caches["default"].lock("lock", timeout=5):
        caches["default"].delete_pattern("value*")
    assert not caches["default"].get_many(values)


def flask() -> None:
    from flask import Flask
    from flask_limiter import Limiter

    for strategy in ("fixed-window", "moving-window", "sliding-window-counter"):
        app = Flask(strategy)
        limiter = Limiter(lambda strategy=strategy: strategy, app=app, storage_uri=jobs.URL, strategy=strategy)
        app.route("/")(limiter.limit("5/hour")(lambda: "served"))
        client = app.test_client()
        assert [client.get("/").status_code for _ in range(7)] == [200] * 5 + [429] * 2


def redisvl() -> None:
    import struct

    from redisvl.index import SearchIndex
    from redisvl.query import FilterQuery, VectorQuery, VectorRangeQuery
    from redisvl.query.filter import Num, Tag, Text

    vector = {"dims": 2, "distance_metric": "cosine", "algorithm": "hnsw", "datatype": "float32"}
    fields = [{"name": name, "type": kind} for name, kind in (("user", "tag"), ("job", "text"), ("age", "numeric"))]
    for storage in ("hash", "json"):
        schema: dict[str, object] = {"index": {"name": storage, "prefix": storage, "storage_type": storage}}
        schema["fields"] = [*fields, {"name": "v", "type": "vector", "attrs": vector}]
        index = SearchIndex.from_dict(schema, redis_url=jobs.URL)
        index.create(overwrite=True)
        people = (("ann", "a doctor", 30, (1.0, 0.0)), ("bob", "an engineer", 50, (0.0, 1.0)))
        for user, job, age, place in people:
            written = struct.pack("2f", *place) if storage == "hash" else list(place)
            index.load([{"user": user, "job": job, "age": age, "v": written}])
        near = VectorQuery([0.1, 1.0], "v", return_fields=["user"], num_results=2)
        assert [found["user"] for found in index.query(near)] == ["bob", "ann"]
        near.set_filter((Tag("user") == "ann") | (Num("age") > 60))
        assert [found["user"] for found in index.query(near)] == ["ann"]
        close = VectorRangeQuery([0.1, 1.0], "v", distance_threshold=0.2, return_fields=["user"])
        assert [found["user"] for found in index.query(close)] == ["bob"]
        written = FilterQuery(return_fields=["user"], filter_expression=Text("job") % "doct*")
        assert [found["user"] for found in index.query(written)] == ["ann"]
        assert SearchIndex.from_existing(storage, redis_url=jobs.URL).schema.fields.keys() == index.schema.fields.keys()


def langchain() -> None:
    from langchain_core.embeddings import DeterministicFakeEmbedding
    from langchain_redis import RedisConfig, RedisVectorStore

    for storage in ("hash", "json"):
        schema = [{"name": "about", "type": "tag"}]
        config = RedisConfig(index_name=storage, redis_url=jobs.URL, storage_type=storage, metadata_schema=schema)
        store = RedisVectorStore(DeterministicFakeEmbedding(size=8), config)
        texts = ["cats purr", "dogs bark"]
        ids = store.add_texts(texts, [{"about": "cats"}, {"about": "dogs"}])
        assert store.similarity_search("dogs bark", k=1)[0].metadata == {"about": "dogs"}
        assert [document.page_content for document in store.get_by_ids(ids)] == texts
        store.delete(ids[:1])
        assert len(store.similarity_search("cats purr", k=5)) == 1


def llama_index() -> None:
    from llama_index.core.schema import NodeRelationship, RelatedNodeInfo, TextNode
    from llama_index.core.vector_stores.types import MetadataFilter, MetadataFilters, VectorStoreQuery
    from llama_index.vector_stores.redis import RedisVectorStore
    from redis.asyncio import Redis
    from redisvl.schema import IndexSchema

    vector = {"dims": 2, "algorithm": "hnsw", "distance_metric": "cosine"}
    kinds = {"id": "tag", "doc_id": "tag", "text": "text", "about": "tag"}
    fields = [{"name": name, "type": kind} for name, kind in kinds.items()]
    fields += [{"name": "vector", "type": "vector", "attrs": vector}]
    schema = IndexSchema.from_dict({"index": {"name": "notes", "prefix": "note"}, "fields": fields})
    # Left to itself, it would make this client with options that redis-py 8.2 refuses.
    async_client = Redis.from_url(jobs.URL)
    store = RedisVectorStore(schema=schema, redis_url=jobs.URL, redis_client_async=async_client, overwrite=True)
    notes = [
        TextNode(text=f"{about} text", id_=about, embedding=place, metadata={"about": about})
        for about, place in (("cats", [1.0, 0.1]), ("dogs", [0.1, 1.0]))
    ]
    for note in notes:
        note.relationships = {NodeRelationship.SOURCE: RelatedNodeInfo(node_id=f"source {note.node_id}")}
    assert store.add(notes) == ["cats", "dogs"]
    near = VectorStoreQuery(query_embedding=[0.0, 1.0], similarity_top_k=2)
    assert [note.get_content() for note in store.query(near).nodes] == ["dogs text", "cats text"]
    near.filters = MetadataFilters(filters=[MetadataFilter(key="about", value="cats")])
    assert [note.get_content() for note in store.query(near).nodes] == ["cats text"]
    store.delete("source cats")
    assert store.query(near).nodes == [] and store.get_nodes(["dogs"])[0].metadata == {"about": "dogs"}
    store.persist("")
    store.delete_index()


def redis_om() -> None:
    os.environ["REDIS_OM_URL"] = jobs.URL
    from redis_om import EmbeddedJsonModel, Field, HashModel, JsonModel, Migrator

    class Customer(HashModel, index=True):
        name: str = Field(index=True)
        age: int = Field(index=True, sortable=True)
        about: str = Field(index=True, full_text_search=True)

    class Address(EmbeddedJsonModel, index=True):
        city: str = Field(index=True)

    class Person(JsonModel, index=True):
        name: str = Field(index=True)
        address: Address
        tongues: list[str] = Field(index=True)

    Migrator().run()
    ann, bob = (Customer(name=name, age=age, about=f"likes {name}").save() for name, age in (("Ann", 30), ("Bob", 40)))
    assert Customer.find((Customer.age > 35) | (Customer.name == "Ann")).sort_by("-age").all() == [bob, ann]
    assert Customer.find(Customer.about % "bob").first() == bob and Customer.find(Customer.age != 30).count() == 1
    zoe = Person(name="Zoe", address=Address(city="Rome"), tongues=["it", "en"]).save()
    assert Person.find((Person.address.city == "Rome") & (Person.tongues << ["en"])).all() == [zoe]


def locks() -> None:
    def add() -> None:
        with jobs.CLIENT.lock("lock", timeout=20):
            jobs.CLIENT.set("sum", int(jobs.CLIENT.get("sum") or 0) + 1)

    in_threads(add)
    assert jobs.CLIENT.get("sum") == b"50"


APPLICATIONS = (
    celery,
    rq,
    dramatiq,
    huey,
    arq,
    bullmq,
    django,
    flask,
    redisvl,
    langchain,
    llama_index,
    redis_om,
    locks,
)

if __name__ == "__main__":
    assert "REDIS_URL" in os.environ
    {one.__name__: one for one in APPLICATIONS}[sys.argv[1]]()
