"""The HTTP endpoints as an ASGI application: the page, the health probes, /metrics, /status, samples, arrays.

Invariant: every response is computed from facts read for that request, and only a request to /cluster changes the node.
Health responses are plain text with one line per check, so that a probe's log is readable. guard.py controls access;
this module only hides the details of readiness from untrusted clients.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable

import msgspec
from msgspec import Struct
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import CollectorRegistry
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp

from nodedb_node.admin import remoteread
from nodedb_node.admin.door import Connect
from nodedb_node.admin.exposition import NodeCollector
from nodedb_node.admin.facts import NodeFacts
from nodedb_node.admin.guard import TRUSTED
from nodedb_node.admin.loops import LoopMetrics
from nodedb_node.admin.page import build_page
from nodedb_node.admin.query import QueryEndpoint
from nodedb_node.admin.readiness import (
    ReadinessCheck,
    is_starting_or_stopping,
    run_readiness_checks,
    without_excluded_checks,
)
from nodedb_node.admin.remotewrite import PATH, Enter, RemoteWrite
from nodedb_node.admin.spool import SpoolPlace
from nodedb_node.admin.status import StatusDocument
from nodedb_node.admin.users import ARRAYS_PREFIX, QUERY_PATH
from nodedb_node.errors import UNREADABLE
from nodedb_node.membership.rules import Refused
from nodedb_node.rpc.orders import AnyOrder, CheckNodeCanStop

ORDER_BYTES_MAX = 4096

INDEX = """nodedb-node
/         the admin page (in a browser)
/console  keys and queries (in a browser)
/livez    200 while the control process is responsive
/readyz   200 while the node serves; ?verbose shows each check, ?exclude=NAME skips one
/stopz    200 while every group has a majority without this node
/metrics  Prometheus metrics
/status   the status document, JSON
/api/v1/write  Prometheus remote write
/api/v1/read   Prometheus remote read
/arrays/NAME/KEY  a dataset as Zarr files
/placement  where the groups are, their moves and the plan, JSON
"""


class HttpEndpoints:
    """The HTTP handlers. `facts` reads the node's state, `measured` adds resource usage, and `document` is
    the status."""

    def __init__(
        self,
        facts: Callable[[], NodeFacts],
        measured: Callable[[], NodeFacts],
        document: Callable[[], StatusDocument],
        loops: Callable[[], Iterable[LoopMetrics]],
        order: Callable[[AnyOrder], Awaitable[Struct]],
        enter: Enter,
        placement: Callable[[], Awaitable[Struct]],
        connect: Connect,
        only_tls: bool = False,
        fetch: Callable[[bool], Awaitable[None]] | None = None,
    ) -> None:
        """`fetch` refreshes the resource usage and the other nodes' reports; with True, those only during moves."""
        self._fetch = fetch
        self._connect, self._only_tls = connect, only_tls
        self.remote_write = RemoteWrite(enter, only_tls)
        self.remote_read = remoteread.RemoteRead(connect, only_tls, self._spool_place, self.remote_write.no_writes)
        self.queries = QueryEndpoint(connect, only_tls)
        self._order, self._placement = order, placement
        self._facts = facts
        self._document = document
        self._metrics = CollectorRegistry(auto_describe=False)
        self._metrics.register(NodeCollector(measured, loops))

    def _spool_place(self) -> SpoolPlace:
        facts = self._facts()
        return SpoolPlace(facts.data_dir, facts.limits.floor_bytes)

    async def get_index(self, request: Request) -> Response:
        """Returns the admin page, or a list of the endpoints if the client does not accept HTML."""
        if "text/html" not in request.headers.get("accept", ""):
            return PlainTextResponse(INDEX, headers={"vary": "accept"})
        body, headers = build_page("page")
        return Response(body, media_type="text/html", headers=headers)

    async def get_console(self, _: Request) -> Response:
        body, headers = build_page("console")
        return Response(body, media_type="text/html", headers=headers)

    async def get_livez(self, _: Request) -> Response:
        return PlainTextResponse("ok\n")

    async def get_readyz(self, request: Request) -> Response:
        names = frozenset(name for text in request.query_params.getlist("exclude") for name in text.split(",") if name)
        facts = self._facts()
        checks = run_readiness_checks(facts)
        counted = without_excluded_checks(checks, names)
        ok = all(check.ok for check in counted)
        verbose = request.scope.get(TRUSTED, False) and ("verbose" in request.query_params or not ok)
        text = _format_checks(checks, names, ok) if verbose else "ok\n" if ok else "not ready\n"
        is_transient = "transient-404" in request.query_params and is_starting_or_stopping(facts)
        return PlainTextResponse(text, status_code=200 if ok else 404 if is_transient else 503)

    async def get_stopz(self, _: Request) -> Response:
        try:
            await self._order(CheckNodeCanStop())
        except Refused as error:
            return PlainTextResponse(f"{error}\n", status_code=503)
        return PlainTextResponse("ok\n")

    async def get_metrics(self, request: Request) -> Response:
        if self._fetch is not None:
            await self._fetch(True)
        encode, content_type = choose_encoder(request.headers.get("accept", ""))
        return Response(encode(self._metrics), media_type=None, headers={"content-type": content_type})

    async def post_cluster_request(self, request: Request) -> Response:
        """Executes an operator's request (orders.py). A refusal has status 409 and gives the reason."""
        try:
            order = msgspec.json.decode(await _read_body(request), type=AnyOrder)
        except UNREADABLE as error:
            return PlainTextResponse(f"invalid request: {error}\n", status_code=400)
        try:
            return Response(msgspec.json.encode(await self._order(order)), media_type="application/json")
        except (Refused, TimeoutError) as error:
            why = str(error) or "the cluster did not decide in time: check nodedb-node status, and try again"
            return PlainTextResponse(f"{why}\n", status_code=409)

    async def get_status(self, _: Request) -> Response:
        if self._fetch is not None:
            await self._fetch(False)
        return Response(msgspec.json.encode(self._document()), media_type="application/json")

    async def get_placement(self, _: Request) -> Response:
        return Response(msgspec.json.encode(await self._placement()), media_type="application/json")

    async def get_array_file(self, request: Request) -> ASGIApp:
        from nodedb_node.admin.arrays import ArrayRequest  # imported late: only arrays need it

        return ArrayRequest(request, self._connect, self._only_tls)


async def _read_body(request: Request) -> bytes:
    body = b""
    async for part in request.stream():
        body += part
        if len(body) > ORDER_BYTES_MAX:
            return b""
    return body


def _format_checks(checks: tuple[ReadinessCheck, ...], names: frozenset[str], ok: bool) -> str:
    lines = []
    for check in checks:
        if check.name in names:
            lines.append(f"[ ] {check.name} excluded")
        else:
            lines.append(f"[+] {check.name} ok" if check.ok else f"[-] {check.name} failed: {check.detail}")
    lines += [f"[?] {name} is not a check" for name in sorted(names - {check.name for check in checks})]
    lines.append("ready" if ok else "not ready")
    return "\n".join(lines) + "\n"


def build_asgi_app(endpoints: HttpEndpoints) -> Starlette:
    """The ASGI application."""
    return Starlette(
        routes=[
            Route("/", endpoints.get_index),
            Route("/console", endpoints.get_console),
            Route(QUERY_PATH, endpoints.queries.handle_request, methods=["POST"]),
            Route("/livez", endpoints.get_livez),
            Route("/readyz", endpoints.get_readyz),
            Route("/stopz", endpoints.get_stopz),
            Route("/metrics", endpoints.get_metrics),
            Route("/status", endpoints.get_status),
            Route("/placement", endpoints.get_placement),
            Route("/cluster", endpoints.post_cluster_request, methods=["POST"]),
            Route(PATH, endpoints.remote_write.write, methods=["POST"]),
            Route(remoteread.PATH, endpoints.remote_read, methods=["POST"]),
            Route(ARRAYS_PREFIX + "{target:path}", endpoints.get_array_file),
        ]
    )
