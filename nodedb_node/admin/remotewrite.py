"""POST /api/v1/write: stores Prometheus remote-write samples as time series. Does I/O: it waits for workers and for
request bodies.

Invariant: a 2xx means that all samples are on disk. Senders retry after a 5xx and never after a 4xx, so temporary
errors get the former and permanent ones the latter. Sending a body twice changes nothing. Web pages cannot write here,
because the content type triggers a CORS preflight, which the node never approves.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

from starlette.requests import ClientDisconnect, Request
from starlette.responses import PlainTextResponse, Response

from nodedb_node.acl.messages import HttpLoginRequest
from nodedb_node.admin import users
from nodedb_node.admin.door import NO_SERIES, LoginRefused, WorkerClient
from nodedb_node.admin.users import HttpError
from nodedb_node.native.remotewrite import BYTES_MAX, SampleCommands, TooLarge, decode_request_body

PATH = "/api/v1/write"
AT_ONCE = 4  # requests processed concurrently; the others wait
SECONDS_MAX = 25.0  # senders time out after 30 s
KIND = re.compile(r"application/x-protobuf(?:;\s*proto=(prometheus\.WriteRequest|io\.prometheus\.write\.v2\.Request))?")
SPAN = re.compile(r"(\d{1,9})(ms|s|m|h|d|w|y)")
SPANS_MS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000, "y": 31_536_000_000}
TOO_LARGE = f"a body may hold {BYTES_MAX >> 20} MiB: send fewer samples per request"
GONE = b"TRYAGAIN the series has just been deleted"
NEVER = ("ERR ", "WRONGTYPE ", "NOPERM ")  # permanent errors, which a retry would repeat


Enter = Callable[[HttpLoginRequest], AbstractAsyncContextManager[WorkerClient]]


class RemoteWrite:
    """The remote-write endpoint. `enter` logs the sender in at a worker, and raises LoginRefused or OSError."""

    def __init__(self, enter: Enter, only_tls: bool) -> None:
        """only_tls: passwords are accepted over HTTPS alone."""
        self._enter, self._only_tls = enter, only_tls
        self._room = asyncio.Semaphore(AT_ONCE)
        self._under_way = 0
        self.no_writes = asyncio.Event()  # large reads give way while it is clear
        self.no_writes.set()

    async def write(self, request: Request) -> Response:
        self._under_way += 1
        self.no_writes.clear()
        try:
            return await self._write(request)
        finally:
            self._under_way -= 1
            if not self._under_way:
                self.no_writes.set()

    async def _write(self, request: Request) -> Response:
        try:
            second, retention_ms = _is_version_2(request), _retention_ms(request)
            visit = users.parse_credentials(request, self._only_tls)
            async with asyncio.timeout(SECONDS_MAX), self._enter(visit) as client, self._room:
                metrics = _decode_body(await users.read_body(request, BYTES_MAX, TOO_LARGE), second, retention_ms)
                errors = await _write_samples(client, metrics)
                return _build_response(errors, metrics, min(client.numbers, metrics.samples))
        except LoginRefused as error:
            return users.login_error_response(str(error))
        except HttpError as answer:
            return answer.response()
        except ClientDisconnect:
            return Response(status_code=400)  # the client has gone and will not read this
        except (TimeoutError, OSError) as error:
            why = str(error) or "it took too long"
            return PlainTextResponse(
                f"not all samples were stored, send them again: {why}\n", 503, {"retry-after": "1"}
            )


def _build_response(errors: list[bytes], metrics: SampleCommands, stored: int) -> Response:
    """Builds the response, which is 204 only if everything was stored. Its headers count the stored samples."""
    counts = {"samples": stored, "histograms": 0, "exemplars": 0}
    headers = {f"x-prometheus-remote-write-{what}-written": str(count) for what, count in counts.items()}
    failed = [error.decode(errors="replace") for error in errors if error]
    if later := [error for error in failed if not error.startswith(NEVER)]:
        text = f"{len(later)} series could not be written, send them again: {later[0]}\n"
        return PlainTextResponse(text, 503, headers)
    problems = [f"{what} cannot be stored: {count}" for what, count in metrics.left_out.items()]
    problems += [f"samples of {len(failed)} series were refused: {error}" for error in failed[:1]]
    if problems:
        return PlainTextResponse(f"{'; '.join(problems)}; all other samples are stored\n", 400, headers)
    return Response(status_code=204, headers=headers)


async def _write_samples(client: WorkerClient, metrics: SampleCommands) -> list[bytes]:
    """Runs each TS.MADD and returns its error. It creates missing series, and resends their samples."""
    errors = await client.run_commands(metrics.adds, metrics.commands)
    new = [number for number, error in enumerate(errors) if error == NO_SERIES]
    if new:
        creates = [create for create in map(metrics.create, new) if create]
        made = await client.run_commands(b"".join(creates), len(creates))
        refused = next((error for error in made if error and b"already exists" not in error), GONE)
        again = await client.run_commands(b"".join(map(metrics.add, new)), len(new))
        for number, error in zip(new, again, strict=True):
            errors[number] = refused if error == NO_SERIES else error
    return errors


def _is_version_2(request: Request) -> bool:
    """Whether the body is of version 2 of the protocol."""
    kind = KIND.fullmatch(request.headers.get("content-type", ""))
    if kind is None or request.headers.get("content-encoding") != "snappy":
        raise HttpError(415, "the body must be application/x-protobuf, compressed with snappy")
    return (kind[1] or "").startswith("io.")


def _decode_body(body: bytes, second: bool, retention_ms: int) -> SampleCommands:
    try:
        return decode_request_body(body, second, retention_ms)
    except TooLarge:
        raise HttpError(413, TOO_LARGE) from None
    except ValueError:
        raise HttpError(400, "the body is not a Prometheus write request, or is damaged") from None


def _retention_ms(request: Request) -> int:
    """Returns the retention for new series, from a query parameter such as ?retention=30d."""
    if unknown := request.query_params.keys() - {"retention"}:  # not 400, at which senders drop their samples
        raise HttpError(501, f"the only parameter is retention: remove {min(unknown)!r} from the URL")
    text = request.query_params.get("retention")
    span = SPAN.fullmatch(text or "0s")
    if span is None:
        raise HttpError(400, "retention is a number and one of ms, s, m, h, d, w, y, as in ?retention=30d")
    return int(span[1]) * SPANS_MS[span[2]]
