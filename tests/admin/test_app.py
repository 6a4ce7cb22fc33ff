"""The endpoints, asked through ASGI without a socket."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

import httpx
import msgspec
import pytest

from nodedb_node.acl.messages import HttpLoginRequest
from nodedb_node.admin.app import HttpEndpoints, build_asgi_app
from nodedb_node.admin.door import WorkerClient
from nodedb_node.admin.facts import NodeFacts
from nodedb_node.admin.guard import RequestGuard
from nodedb_node.admin.loops import LoopRegistry
from nodedb_node.admin.status import StatusDocument, build_status_document
from nodedb_node.membership.rules import Refused
from nodedb_node.rpc.orders import AnyOrder, DrainNode, RevokeToken, SuccessReply
from tests.admin.example import node

Ask = Callable[..., httpx.Response]


def nobody(visit: HttpLoginRequest) -> AbstractAsyncContextManager[WorkerClient]:
    raise ConnectionRefusedError("no worker")


def asking(facts: NodeFacts) -> Ask:
    async def order(what: AnyOrder) -> SuccessReply:
        if isinstance(what, DrainNode):
            raise Refused("there is no node 9")
        return SuccessReply()

    async def placement() -> SuccessReply:
        return SuccessReply()

    loops = LoopRegistry().all
    endpoints = HttpEndpoints(
        lambda: facts,
        lambda: facts,
        lambda: build_status_document(facts, None),
        loops,
        order,
        nobody,
        placement,
        nobody,
    )

    def ask(path: str, **options: object) -> httpx.Response:
        import asyncio

        async def once() -> httpx.Response:
            guarded = RequestGuard(build_asgi_app(endpoints), lambda shown: shown == b"secret", lambda _: None)
            transport = httpx.ASGITransport(app=guarded)  # its client is 127.0.0.1
            async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1") as client:
                method, headers, content = (options.get(name) for name in ("method", "headers", "content"))
                return await client.request(str(method or "GET"), path, headers=headers, content=content)  # type: ignore[arg-type]

        return asyncio.run(once())

    return ask


def test_live_even_when_not_ready() -> None:
    assert asking(node(draining=True))("/livez").status_code == 200


def test_ready_is_short_unless_asked() -> None:
    ask = asking(node())
    assert ask("/readyz").text == "ok\n"
    lines = ask("/readyz?verbose").text.splitlines()
    assert lines[0] == "[+] drain ok"
    assert lines[-1] == "ready"
    assert "[+] worker-1 ok" in lines


def test_not_ready_is_503_with_reasons() -> None:
    answer = asking(node(draining=True))("/readyz")
    assert answer.status_code == 503
    assert answer.text.splitlines()[0].startswith("[-] drain failed: the node is draining")
    assert answer.text.splitlines()[-1] == "not ready"


@pytest.mark.parametrize(
    ("facts", "plain", "with_flag"),
    [
        (node(draining=True), 503, 404),
        (node(disk=None, started_us=90_000_000), 503, 404),
        (node(disk=None), 503, 503),
        (node(started_us=90_000_000), 200, 200),
    ],
)
def test_only_a_start_or_stop_gives_404_and_only_on_request(facts, plain, with_flag):
    assert asking(facts)("/readyz").status_code == plain
    assert asking(facts)("/readyz?transient-404").status_code == with_flag


@pytest.mark.parametrize("query", ["exclude=drain&exclude=disk", "exclude=drain,disk", "exclude=disk,drain,&verbose"])
def test_excluded_checks_do_not_count(query: str) -> None:
    answer = asking(node(draining=True, disk=None))(f"/readyz?{query}")
    assert answer.status_code == 200


def test_excluding_is_shown_and_an_unknown_name_is_told() -> None:
    lines = asking(node(draining=True))("/readyz?verbose&exclude=drain&exclude=typo").text.splitlines()
    assert "[ ] drain excluded" in lines
    assert "[?] typo is not a check" in lines


def test_metrics_in_the_format_asked_for() -> None:
    ask = asking(node())
    plain = ask("/metrics")
    assert plain.headers["content-type"].startswith("text/plain")
    assert 'nodedb_commands_total{core="0"} 0.0' in plain.text
    opened = ask("/metrics", headers={"accept": "application/openmetrics-text;version=1.0.0"})
    assert opened.headers["content-type"].startswith("application/openmetrics-text")
    assert opened.text.endswith("# EOF\n")


def test_status_is_the_document() -> None:
    answer = asking(node())("/status")
    assert answer.headers["content-type"] == "application/json"
    assert msgspec.json.decode(answer.content, type=StatusDocument).clients_port == 6379


def test_index_names_the_endpoints() -> None:
    text = asking(node())("/").text
    assert all(path in text for path in ("/livez", "/readyz", "/metrics", "/status"))


@pytest.mark.parametrize(("method", "path", "code"), [("GET", "/nothing", 404), ("POST", "/livez", 405)])
def test_anything_else_is_refused(method: str, path: str, code: int) -> None:
    assert asking(node())(path, method=method).status_code == code


def test_an_order_needs_the_token_and_is_answered_with_the_reason_when_it_is_refused() -> None:
    ask, shown = asking(node()), {"authorization": "Bearer secret"}
    drain, revoke = msgspec.json.encode(DrainNode(9)), msgspec.json.encode(RevokeToken("a"))
    assert ask("/cluster", method="POST", content=revoke).status_code == 401, "a web page on this machine could do it"
    assert ask("/cluster", method="POST", content=revoke, headers=shown).status_code == 200
    refused = ask("/cluster", method="POST", content=drain, headers=shown)
    assert (refused.status_code, refused.text) == (409, "there is no node 9\n")
    for nonsense in (b"", b"{}", b'{"type": "drain node", "node": "x"}', b"[" * 100_000):
        assert ask("/cluster", method="POST", content=nonsense, headers=shown).status_code == 400
