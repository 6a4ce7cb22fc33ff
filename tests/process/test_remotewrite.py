"""Prometheus' remote write and read on a running node of two workers: samples become series, also while workers die."""
# Proves: M17

import asyncio
import http.client
import os
import signal
import struct
from collections.abc import Iterator
from contextlib import ExitStack, closing

import httpx
import pytest
import redis
from starlette.applications import Starlette
from starlette.routing import Route

from nodedb_node.admin.door import LoginRefused
from nodedb_node.admin.remoteread import LARGE_AT_ONCE, PAGE_SAMPLES
from nodedb_node.admin.remotewrite import RemoteWrite
from tests.clients import remoteread
from tests.clients import remotewrite as made
from tests.process.node import Node, wait_for

pytestmark = pytest.mark.process
MINUTE = 60_000
both_responses = pytest.mark.parametrize("fetch", [remoteread.read, remoteread.read_chunks])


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
    assert (answer.status_code, answer.headers["x-prometheus-remote-write-samples-written"]) == (400, "2")
    assert "labels cannot be stored: 1" in answer.text and read(node, "__name__=far") == [[(1, "inf"), (2, "1.0")]]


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


@both_responses
def test_every_value_is_read_back_with_its_bits(node: Node, fetch) -> None:
    values = [float("inf"), made.STALE, remoteread.NAN, float("-inf"), 0.1, -0.0, 5e-324, 1.7976931348623157e308, 0.0]
    labels = {"__name__": "bits", "odd": "(a,\"b\" 'é')\n" * 20}
    assert send(node, made.request_v1((labels, enumerate(values)))).status_code == 204
    [(found, samples)] = fetch(node.http_port, ("odd", "=", labels["odd"]), first=-5)
    assert found == labels
    assert [struct.pack("<qd", *one) for one in samples] == [struct.pack("<qd", *one) for one in enumerate(values)]


@pytest.mark.parametrize(
    ("matchers", "pods"),
    [
        ([("pod", "=~", "web-.*")], ["web-1", "web-é"]),
        ([("pod", "=~", "web|(?i)WEB-\\pL")], ["web-é"]),
        ([("__name__", "=~", "busy"), ("pod", "!~", "web-.")], ["", "old-web-3"]),
        ([("__name__", "=", "busy"), ("pod", "!=", "web-1")], ["", "old-web-3", "web-é"]),
        ([("pod", "=", ""), ("__name__", "=", "busy")], [""]),
        ([("pod", "=", "web-1"), ("pod", "=", "old-web-3")], []),
        ([("__name__", "=", "busy"), ("pod", "=~", "^(old-)?web\\-(1|3)$")], ["old-web-3", "web-1"]),
        ([("__name__", "=~", "busy|idle"), ("pod", "=~", "web\\-(1|é|9)")], ["web-1", "web-é"]),
        ([("__name__", "=", "busy"), ("pod", "=~", "web-1|")], ["", "web-1"]),
    ],
)
def test_matchers_select_as_in_prometheus(node: Node, matchers: list[remoteread.Matcher], pods: list[str]) -> None:
    series = (({"__name__": "busy", "pod": pod}, [(1, 1)]) for pod in ("web-1", "web-é", "old-web-3", ""))
    assert send(node, made.request_v1(*series)).status_code == 204
    assert sorted(labels.get("pod", "") for labels, _ in remoteread.read(node.http_port, *matchers)) == pods


@both_responses
def test_series_continue_over_pages(node: Node, fetch) -> None:
    lengths = [PAGE_SAMPLES, 2 * PAGE_SAMPLES + 7, *range(1, 40)]
    written = {str(length): [(at, at / 4) for at in range(length)] for length in lengths}
    assert send(node, made.request_v1(*(({"long": name}, one) for name, one in written.items()))).status_code == 204
    for first, last in ((0, remoteread.EVER), (20, 19 + PAGE_SAMPLES), (9, 8)):
        found = fetch(node.http_port, ("long", "!=", ""), first=first, last=last)
        wanted = [(name, some) for name, one in written.items() if (some := one[first : last + 1])]
        assert sorted((labels["long"], samples) for labels, samples in found) == sorted(wanted)


def test_a_read_keeps_to_its_hints(node: Node) -> None:
    assert send(node, made.request_v1(({"__name__": "hinted"}, [(at, 1) for at in range(100)]))).status_code == 204
    for hints, times in (((20, 22), [20, 21, 22]), ((5, 11), [10, 11]), ((89, 95), [89, 90])):
        [(_, samples)] = remoteread.read(node.http_port, ("__name__", "=", "hinted"), first=10, last=90, hints=hints)
        assert [ts for ts, _ in samples] == times


def test_large_responses_are_whole_and_their_chunks_are_sorted(node: Node) -> None:
    written = [{"__name__": "wide", "text": f"{n:30000}"} for n in range(100)]
    written += [
        {"__name__": "wide", "a": "1"},
        {"__name__": "wide", "a": "1", "b": "1"},
        {"__name__": "wide", "a": "10"},
    ]
    assert send(node, made.request_v1(*((labels, [(1, 1)]) for labels in written))).status_code == 204
    written.sort(key=lambda labels: sorted(labels.items()))
    query = ("__name__", "=", "wide")
    found = remoteread.read(node.http_port, query)
    assert sorted(found, key=lambda series: sorted(series[0].items())) == [(labels, [(1, 1)]) for labels in written]
    frames = remoteread.frames(node.http_port, [query], [query, ("b", "=", "1")])
    assert [frame[:2] for frame in frames] == [*((0, labels) for labels in written), (1, written[1])]


def test_slow_clients_of_large_responses_hold_up_no_other_read(node: Node) -> None:
    """If they did, the last response would begin only when the first client has lost its own."""
    written = [({"__name__": "bulky", "text": f"{n:60000}"}, [(1, 1)]) for n in range(200)]
    assert send(node, made.request_v1(*written)).status_code == 204
    with ExitStack() as stack:
        responses = []
        for _ in range(LARGE_AT_ONCE + 1):
            link = stack.enter_context(closing(http.client.HTTPConnection("127.0.0.1", node.http_port, timeout=60)))
            link.request("POST", "/api/v1/read", remoteread.request([("__name__", "=", "bulky")]), made.FIRST)
            responses.append(link.getresponse())
        assert all(len(response.read()) > 200 * 60000 for response in responses)


@both_responses
def test_two_series_with_equal_labels_are_refused(node: Node, fetch) -> None:
    """Prometheus would count both."""
    name = f"twin_{fetch.__name__}"
    assert send(node, made.request_v1(({"__name__": name}, [(1, 10)]))).status_code == 204
    with redis.RedisCluster("127.0.0.1", node.port) as link:
        (key,) = link.keys(f"{name}:*", target_nodes=link.ALL_NODES)
        link.rename(key, b"{%s}:renamed" % key)
    assert send(node, made.request_v1(({"__name__": name}, [(2, 20)]))).status_code == 204
    with pytest.raises(httpx.HTTPStatusError) as refusal:
        fetch(node.http_port, ("__name__", "=", name))
    assert refusal.value.response.status_code == 409 and key in refusal.value.response.content
    assert fetch(node.http_port, ("__name__", "=", name), first=2) == [({"__name__": name}, [(2, 20)])]


@both_responses
def test_a_listing_of_series_gets_one_sample_of_each(node: Node, fetch) -> None:
    lengths = {"long": 2 * PAGE_SAMPLES, "short": 20, "ended": 5}
    for kind, length in lengths.items():
        samples = [(ts, ts) for ts in range(1, 1 + length)]
        assert send(node, made.request_v1(({"__name__": "listed", "kind": kind}, samples))).status_code == 204
    listed = fetch(node.http_port, ("__name__", "=", "listed"), hints=(10, remoteread.EVER), function="series")
    assert {labels["kind"]: samples for labels, samples in listed} == {"long": [(10, 10)], "short": [(10, 10)]}


def test_users_read_what_they_may(node: Node) -> None:
    with redis.Redis(port=node.port) as link:
        link.execute_command("ACL SETUSER panel on >secret %R~shown:* +ts.mrange")
        link.execute_command("ACL SETUSER sender on >secret ~* +ts.madd +ts.create")
        send(node, made.request_v1(*(({"__name__": name}, [(1, 1)]) for name in ("shown", "hidden"))))
        (hidden,) = link.keys("hidden:*")

    def status(name: str, *auth: str) -> int:
        return remoteread.post(node.http_port, remoteread.request([("__name__", "=~", name)]), auth).status_code

    assert (status("shown", "panel", "secret"), status("hidden", "panel", "secret")) == (200, 403)
    assert (status("shown", "sender", "secret"), status("shown", "panel", "wrong")) == (403, 401)
    with redis.Redis(port=node.port) as link:
        wait_for(lambda: hidden.decode() in str(link.execute_command("ACL", "LOG")), "the denial")
    with node.client(username="panel", password="secret") as link, pytest.raises(redis.exceptions.NoPermissionError):
        link.execute_command("TS.MRANGE nd.page 9 0 0 9", hidden)


def test_reads_that_are_malformed_or_too_large_are_refused(node: Node) -> None:
    long = [({"__name__": "long_labels", "text": f"{n:60000}"}, [(1, 1)]) for n in range(12)]
    assert send(node, made.request_v1(*long)).status_code == 204
    for body, status, why in (
        (b"", 400, "damaged"),
        (made.snappy_literals(b"\x0a\x7fcut off"), 400, "damaged"),
        (made.snappy_literals(b"\x10\x02"), 400, "SAMPLES"),
        (remoteread.request([("a", "=~", "(")]), 400, "regular expression"),
        (remoteread.request([("a", "=", "b")] * 101), 400, "100 matchers"),
        (made.encode_varint(1 << 30), 413, "1 MiB"),
        (remoteread.request(*[[("__name__", "=", "long_labels")]] * 100, chunks=True), 413, "64 MiB"),
    ):
        answer = remoteread.post(node.http_port, body)
        assert answer.status_code == status and why in answer.text


def test_an_ended_series_goes_away(node: Node) -> None:
    body = made.request_v1(({"__name__": "ended"}, [(1, 1)]))
    wait_for(lambda: made.post(node.http_port, body, "1s").is_success, "the write")
    wait_for(lambda: read(node, "__name__=ended") == [], "the expiry")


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
