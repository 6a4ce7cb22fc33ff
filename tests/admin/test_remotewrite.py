"""What senders of metrics are answered, so that they send again what may go well later, and only that."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx
import pytest
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.routing import Route

from nodedb_node.acl.messages import HttpLoginRequest
from nodedb_node.admin.door import LoginRefused
from nodedb_node.admin.remotewrite import NO_SERIES, PATH, RemoteWrite
from tests.clients import remotewrite as made

BODY = made.request_v1(({"__name__": "a"}, [(1, 1)]), ({"__name__": "b"}, [(1, 1)]))


class Worker:
    """Knows the series `known`, and answers every TS.MADD of these with `error`."""

    def __init__(self, *known: bytes, error: bytes = b"", refuses: str = "") -> None:
        self.known, self.error, self.refuses = set(known), error, refuses
        self.visits: list[HttpLoginRequest] = []
        self.numbers = 2  # of samples that were stored: both of BODY

    @asynccontextmanager
    async def enter(self, visit: HttpLoginRequest) -> AsyncIterator[Worker]:
        self.visits.append(visit)
        if self.refuses:
            raise LoginRefused(self.refuses)
        yield self

    async def run_commands(self, commands: bytes, count: int) -> list[bytes]:
        found = []
        for command in commands.split(b"\r\n*"):
            words = [word for word in command.split(b"\r\n") if word[:1] not in (b"$", b"*")]
            name = words[words.index(b"TS.CREATE" if b"TS.CREATE" in words else b"TS.MADD") + 1][:1]
            if b"TS.CREATE" in words:
                self.known.add(name)
                found.append(b"")
            else:
                found.append(self.error if name in self.known else NO_SERIES)
        assert len(found) == count
        return found


def send(worker: Worker, body: bytes = BODY, path: str = PATH, **headers: str) -> httpx.Response:
    async def once() -> httpx.Response:
        endpoint = RemoteWrite(worker.enter, only_tls=False)
        transport = httpx.ASGITransport(app=Starlette(routes=[Route(PATH, endpoint.write, methods=["POST"])]))
        async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1") as client:
            wanted = made.FIRST | {name.replace("_", "-"): value for name, value in headers.items()}
            return await client.post(path, content=body, headers=wanted)

    return asyncio.run(once())


def test_series_that_are_missing_are_made() -> None:
    worker = Worker(b"a")
    answer = send(worker)
    assert answer.status_code == 204 and worker.known == {b"a", b"b"}
    assert answer.headers["x-prometheus-remote-write-samples-written"] == "2"


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (b"ERR TSDB: Timestamp is older than retention", 400),
        (b"WRONGTYPE Operation against a key holding the wrong kind of value", 400),
        (b"NOPERM this user has no permissions to run the 'ts.madd' command", 400),
        (b"TRYAGAIN the key's group changes its leader; send it again", 503),
        (b"NOSPACE writes are refused until disk space is free; reads are served", 503),
        (b"UNKNOWN the outcome of this write is not known; read before writing again", 503),
    ],
)
def test_only_what_may_go_well_later_is_sent_again(error: bytes, status: int) -> None:
    answer = send(Worker(b"a", error=error))
    assert answer.status_code == status and error.decode() in answer.text


def test_who_comes() -> None:
    """A user with its password, and without one the default user, whom the worker judges."""
    worker = Worker()
    send(worker)
    send(worker, authorization="Basic cHJvbTpwOnc=")
    assert [(visit.user, visit.password) for visit in worker.visits] == [("default", None), ("prom", "p:w")]
    for wrong in ("Bearer token", "Basic ???", "Basic bm9jb2xvbg=="):
        assert send(worker, authorization=wrong).status_code == 401
    answer = send(Worker(refuses="WRONGPASS invalid username-password pair or user is disabled."))
    assert answer.status_code == 401 and answer.headers["www-authenticate"].startswith("Basic ")
    assert send(Worker(refuses="OVERLOAD retry_ms=100 too many passwords wait")).status_code == 503


def test_bodies_that_are_none_are_not_sent_again() -> None:
    assert send(Worker(), b"nothing").status_code == 400
    assert send(Worker(), made.encode_varint(1 << 30)).status_code == 413
    assert send(Worker(), b"x" * (17 << 20)).status_code == 413
    for name, value in (("content_type", "text/plain"), ("content_encoding", "zstd")):
        assert send(Worker(), **{name: value}).status_code == 415
    assert send(Worker(), path=f"{PATH}?retention=soon").status_code == 400
    assert send(Worker(), path=f"{PATH}?retention=30d").status_code == 204


def test_samples_of_a_series_that_is_deleted_meanwhile_are_sent_again() -> None:
    class Forgetful(Worker):
        async def run_commands(self, commands: bytes, count: int) -> list[bytes]:
            found = await super().run_commands(commands, count)
            self.known.clear()
            return found

    assert send(Forgetful(b"a")).status_code == 503


def test_a_sender_that_leaves_is_no_fault_of_the_node() -> None:
    async def leave() -> dict[str, str]:
        return {"type": "http.disconnect"}

    headers = [(name.encode(), value.encode()) for name, value in made.FIRST.items()]
    scope = {"type": "http", "method": "POST", "headers": headers, "query_string": b"", "client": None}
    asyncio.run(RemoteWrite(Worker(b"a").enter, only_tls=False).write(Request(scope, leave)))


def test_a_mistyped_parameter_is_refused_so_that_the_sender_keeps_its_samples() -> None:
    worker = Worker(b"a", b"b")
    answer = send(worker, path=f"{PATH}?retension=30d")
    assert answer.status_code == 501 and "retension" in answer.text and not worker.visits
