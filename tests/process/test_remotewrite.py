"""Prometheus' remote write to a running node of two workers: samples become series, also while workers die."""
# Proves: M17

import asyncio
import os
import signal
from collections.abc import Iterator

import httpx
import pytest
import redis
from starlette.applications import Starlette
from starlette.routing import Route

from nodedb_node.admin.door import LoginRefused
from nodedb_node.admin.remotewrite import RemoteWrite
from tests.clients import remotewrite as made
from tests.process.node import Node, wait_for

pytestmark = pytest.mark.process
MINUTE = 60_000


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    """Its clients are told where keys are; HTTP has nobody to tell."""
    with Node(tmp_path_factory.mktemp("node"), {"clients.mode": "moved"}, workers=2) as running:
        yield running.start()


def send(node: Node, body: bytes, headers: dict[str, str] = made.FIRST, **options: object) -> httpx.Response:
    place = f"http://127.0.0.1:{node.http_port}/api/v1/write?retention=1h"
    return httpx.post(place, content=body, headers=headers, timeout=60, verify=False, **options)


def read(node: Node, *filters: str) -> list[list[tuple[int, str]]]:
    """The samples of the series that have these labels, by key."""
    with redis.Redis(port=node.port, decode_responses=True) as link:
        found = link.execute_command("TS.MRANGE", "-", "+", "FILTER", *filters)
        rows = found.items() if isinstance(found, dict) else [(row[0], row[1:]) for row in found]
        return [[(int(ts), str(float(value))) for ts, value in row[-1]] for _, row in sorted(rows)]


def test_samples_become_series(node: Node) -> None:
    cpus = [({"__name__": "cpu", "host": "a", "cpu": str(cpu)}, [(MINUTE, cpu)]) for cpu in range(50)]
    assert send(node, made.request_v1(*cpus)).status_code == 204
    assert sorted(read(node, "__name__=cpu", "host=a")) == sorted([[(MINUTE, str(float(cpu)))] for cpu in range(50)])
    assert send(node, made.request_v2(({"__name__": "up"}, [(2 * MINUTE, 1), (3 * MINUTE, made.STALE)])), made.SECOND)
    late = made.request_v1(({"__name__": "up"}, [(MINUTE, 0.5), (2 * MINUTE, 1)]))  # one is there already
    for _ in range(2):
        assert send(node, late).status_code == 204
    assert read(node, "__name__=up") == [[(MINUTE, "0.5"), (2 * MINUTE, "1.0"), (3 * MINUTE, "nan")]]


def test_samples_behind_the_retention_are_refused_and_all_others_kept(node: Node) -> None:
    labels = {"__name__": "old"}
    answer = send(node, made.request_v1((labels, [(100 * MINUTE, 1), (MINUTE, 2), (101 * MINUTE, 3)])))
    assert (answer.status_code, "older than retention" in answer.text) == (400, True)
    assert answer.headers["x-prometheus-remote-write-samples-written"] == "2"
    assert read(node, "__name__=old") == [[(100 * MINUTE, "1.0"), (101 * MINUTE, "3.0")]]


def test_what_is_left_out_is_not_answered_with_success(node: Node) -> None:
    body = made.request_v2(({"__name__": "far"}, [(1, float("inf")), (2, 1)]), ({}, [(1, 1)]))
    answer = send(node, body, made.SECOND)
    assert (answer.status_code, answer.headers["x-prometheus-remote-write-samples-written"]) == (400, "1")
    assert "infinite values cannot be stored: 1" in answer.text and read(node, "__name__=far") == [[(2, "1.0")]]


@pytest.mark.parametrize(("scheme", "status"), [("http", 403), ("https", 401)])
def test_with_tls_only_a_password_is_looked_at_only_over_https(scheme: str, status: int) -> None:
    def enter(_):
        raise LoginRefused("WRONGPASS no such user")

    async def post() -> int:
        app = Starlette(routes=[Route("/", RemoteWrite(enter, only_tls=True).write, methods=["POST"])])
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as client:
            return (await client.post(f"{scheme}://localhost/", headers=made.FIRST, auth=("a", "b"))).status_code

    assert asyncio.run(post()) == status


def test_users_write_what_they_may(node: Node) -> None:
    with redis.Redis(port=node.port) as link:
        link.execute_command("ACL SETUSER metrics on >geheim ~mine:* +ts.madd +ts.create")
        link.execute_command("ACL SETUSER reader on >geheim ~* +@read")
    body, other = (made.request_v1(({"__name__": name}, [(1, 1)])) for name in ("mine", "other"))
    assert send(node, body, auth=("metrics", "geheim")).status_code == 204
    for refused in (send(node, other, auth=("metrics", "geheim")), send(node, body, auth=("reader", "geheim"))):
        assert refused.status_code == 400 and "NOPERM" in refused.text
    assert send(node, body, auth=("metrics", "wrong")).status_code == 401
    assert read(node, "__name__=mine") == [[(1, "1.0")]] and read(node, "__name__=other") == []


def test_a_sender_that_tries_again_loses_nothing(node: Node) -> None:
    """While each process that has a part in it is killed once."""
    victims = [pid for _, pid in sorted(node.pids().items())]
    assert len(victims) == 3
    for at in range(1, 13):
        if at % 4 == 0:
            os.kill(victims.pop(), signal.SIGKILL)
        body = made.request_v1(*(({"__name__": "kept", "i": str(i)}, [(at, at)]) for i in range(20)))

        def stored(body: bytes = body) -> bool:
            try:
                return send(node, body).status_code == 204
            except httpx.TransportError:
                return False

        wait_for(stored, "a body that is stored", 60)
    wanted = [(at, str(float(at))) for at in range(1, 13)]
    assert wait_for(lambda: read_later(node), "all workers") == [wanted] * 20


def read_later(node: Node) -> list[list[tuple[int, str]]]:
    try:
        return read(node, "__name__=kept")
    except redis.RedisError:
        return []
