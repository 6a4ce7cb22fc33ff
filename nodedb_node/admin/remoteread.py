"""POST /api/v1/read: returns samples to Prometheus, which evaluates PromQL on them. Does I/O: it waits for workers and
for its client.

Invariant: a 200 has all matching samples, so the response is complete before it begins; a large one waits in a file.
The work is done in small steps, here and in the workers (workers/frontend/handlers/series_pages.py), between which
other clients are served.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from typing import Any

from starlette.requests import ClientDisconnect, Request
from starlette.responses import PlainTextResponse, Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from nodedb_node.admin import remoteread_wire as wire
from nodedb_node.admin import users
from nodedb_node.admin.door import Connect, LoginRefused
from nodedb_node.admin.remoteread_responses import ChunkResponse, ReadResponse, SampleResponse
from nodedb_node.admin.spool import Spool, SpoolFull, SpoolPlace
from nodedb_node.admin.users import HttpError
from nodedb_node.async_client import AsyncConnection
from nodedb_node.client import ErrorReply
from nodedb_node.errors import NOT_APPLIED
from nodedb_node.native.remotewrite import TooLarge, decompress
from nodedb_node.partition import VSHARDS

PATH = "/api/v1/read"
CONTENT_TYPE = "application/x-protobuf"
AT_ONCE = 32  # requests whose responses are in memory; the others wait
LARGE_AT_ONCE = 2  # responses that are being built in files; the others wait
LARGE_MAX = 64  # those, with the ones that wait or are being sent; further ones are refused
SERIES_MAX = 1_000_000  # of a query, which takes about 70 bytes of memory for each
PAUSE_PER_STEP = 2  # while samples are written, a large read pauses so many times as long as it has worked
SECONDS_MAX = 55.0  # Prometheus times out after a minute
# A client that takes nothing for so long loses its response. Prometheus sends the reads of all of an expression's
# selectors before it takes the first response.
STALLED_S = 60.0
RETRIES, RETRY_S = 50, 0.1
TEMPORARY = (*NOT_APPLIED, "UNKNOWN", "SPLIT")
REQUEST_BYTES_MAX = 1 << 20
PAGE_SAMPLES, PAGE_KEYS = 8192, 128
LONG_REQUEST = f"a request may hold {REQUEST_BYTES_MAX >> 20} MiB"
THREADS = ThreadPoolExecutor(4)  # for regular expressions, which must not occupy the threads of other work

Series = tuple[bytes, dict[bytes, bytes]]  # a key and its labels


class RemoteRead:
    """The remote-read endpoint, as an ASGI application. only_tls: passwords are accepted over HTTPS alone.
    no_writes: is set while no remote write is under way."""

    def __init__(
        self, connect: Connect, only_tls: bool, place: Callable[[], SpoolPlace], no_writes: asyncio.Event
    ) -> None:
        self._place = place
        self._no_writes = no_writes
        self._connect, self._only_tls = connect, only_tls
        self._admission = Admission()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async with AsyncExitStack() as until_sent:
            with suppress(ClientDisconnect, TimeoutError):  # the client has gone or stalled
                response = await self._response_or_error(Request(scope, receive), until_sent)
                await response(scope, receive, lambda message: asyncio.wait_for(send(message), STALLED_S))

    async def _response_or_error(self, request: Request, until_sent: AsyncExitStack) -> Response:
        try:
            async with asyncio.timeout(SECONDS_MAX):
                return await self._read(request, until_sent)
        except LoginRefused as error:
            return users.login_error_response(str(error))
        except HttpError as answer:
            return answer.response()
        except SpoolFull as limit:
            return HttpError(
                413, f"the response would exceed {limit}: ask for fewer series or a shorter time"
            ).response()
        except OSError as error:
            return PlainTextResponse(f"the samples could not be read: {str(error) or 'it took too long'}\n", 503)

    async def _read(self, request: Request, until_sent: AsyncExitStack) -> Response:
        kind = request.headers.get("content-type", "").partition(";")[0]
        if kind != CONTENT_TYPE or request.headers.get("content-encoding", "snappy") != "snappy":
            raise HttpError(415, f"the body must be {CONTENT_TYPE}, compressed with snappy")
        if request.query_params:
            raise HttpError(400, "a read takes no parameters: remove them from the URL")
        connected = await self._connect(users.parse_credentials(request, self._only_tls))
        with closing(await AsyncConnection.from_socket(connected)) as worker:
            body = await users.read_body(request, REQUEST_BYTES_MAX, LONG_REQUEST)
            spool = until_sent.enter_context(closing(Spool(self._place)))
            async with self._admission.admit(spool, until_sent) as become_large:
                queries, response_type = await asyncio.wrap_future(THREADS.submit(_decode_body, body))
                response = (ChunkResponse if response_type == wire.STREAMED_CHUNKS else SampleResponse)(spool)
                reader = SeriesReader(worker, request, response, Pacer(spool, self._no_writes, become_large))
                for query in queries:
                    await reader.add_result(query)
                return StreamingResponse(response.body(), headers=response.headers)


def _decode_body(body: bytes) -> wire.ReadRequest:
    try:
        return wire.decode_request(decompress(body, REQUEST_BYTES_MAX))
    except TooLarge:
        raise HttpError(413, LONG_REQUEST) from None
    except wire.Unsupported as error:
        raise HttpError(400, str(error)) from None
    except ValueError:
        raise HttpError(400, "the body is not a Prometheus read request, or is damaged") from None


def _select_series(query: wire.Query, listed: list[Any]) -> list[Series]:
    """Applies all matchers. It runs in a thread, since a regular expression may be slow."""
    labels = (dict(zip(words[::2], words[1::2], strict=True)) for words in listed[1::2])
    return [series for series in zip(listed[::2], labels, strict=True) if query.selects(series[1])]


class Admission:
    """Bounds the memory of all reads. A small read never waits for a large one, and a large one never for a client."""

    def __init__(self) -> None:
        self._small = asyncio.Semaphore(AT_ONCE)
        self._large = asyncio.Semaphore(LARGE_MAX)
        self._building = asyncio.Semaphore(LARGE_AT_ONCE)

    @asynccontextmanager
    async def admit(self, spool: Spool, until_sent: AsyncExitStack) -> AsyncIterator[Callable[[], Awaitable[None]]]:
        """The block builds a response. It gets the function to await when that outgrows memory."""
        while_small = await until_sent.enter_async_context(AsyncExitStack())
        await while_small.enter_async_context(self._small)

        async def become_large() -> None:
            if self._large.locked():
                raise HttpError(503, f"{LARGE_MAX} large reads are under way: try again later")
            await until_sent.enter_async_context(self._large)
            await spool.spill()
            await while_small.aclose()
            await until_built.enter_async_context(self._building)

        async with AsyncExitStack() as until_built:
            yield become_large


class Pacer:
    """Keeps a large read from taking the memory of control, or its time from remote write. It awaits `become_large`
    once, when the response outgrows memory."""

    def __init__(self, spool: Spool, no_writes: asyncio.Event, become_large: Callable[[], Awaitable[None]]) -> None:
        self._spool = spool
        self._no_writes = no_writes
        self._become_large = become_large
        self._is_large = False
        self._step_began_s = time.thread_time()

    async def end_step(self) -> None:
        if not self._spool.is_large:
            return
        if not self._is_large:
            self._is_large = True
            await self._become_large()
        elif not self._no_writes.is_set():
            with suppress(TimeoutError):
                async with asyncio.timeout(PAUSE_PER_STEP * (time.thread_time() - self._step_began_s)):
                    await self._no_writes.wait()
        await self._spool.spill()
        self._step_began_s = time.thread_time()


class SeriesReader:
    """Fetches the series of one request from the workers, and adds them to its response."""

    def __init__(self, worker: AsyncConnection, request: Request, response: ReadResponse, pacer: Pacer) -> None:
        self._worker, self._request = worker, request
        self._response, self._pacer = response, pacer
        self._label_hashes = set[int]()  # of the present query's series

    async def add_result(self, query: wire.Query) -> None:
        self._response.begin_query()
        self._label_hashes.clear()
        vshard, labels = 0, query.required_labels()
        while vshard < VSHARDS and query.first <= query.last:
            *listed, vshard = await self._ask("nd.match", vshard, query.first, "LABELS", *labels)
            if listed:
                await self._add_series(query, await asyncio.wrap_future(THREADS.submit(_select_series, query, listed)))
        self._response.end_query()

    async def _add_series(self, query: wire.Query, series: list[Series]) -> None:
        done, resume = 0, query.first
        while done < len(series):
            keys = [key for key, _ in series[done : done + PAGE_KEYS]]
            counts, times, values = await self._ask("nd.page", PAGE_SAMPLES, resume, query.first, query.last, *keys)
            newest = int.from_bytes(times[-8:], "little")
            continues = len(times) == 8 * PAGE_SAMPLES and newest < query.last  # the page's last series may have more
            if query.lists_series:
                counts, times, values = wire.first_samples(counts, times, values)
                continues = False
            parts = [*self._response.encode_page(counts, times, values)]
            for number, samples in enumerate(parts, 1):
                if samples:
                    if number > 1 or resume == query.first:
                        self._require_new_labels(*series[done])
                    self._response.add_samples(series[done][1], samples)
                if number < len(parts) or not continues:
                    self._response.end_series()
                    done += 1
            resume = newest + 1 if continues else query.first
            await self._pacer.end_step()

    def _require_new_labels(self, key: bytes, labels: dict[bytes, bytes]) -> None:
        """RENAME or COPY can leave two keys with equal labels, and Prometheus would count both. Series that are
        no metrics often share their labels, and are all returned."""
        if b"__name__" not in labels:
            return
        labels_hash = hash(wire.label_order_key(labels))
        if labels_hash in self._label_hashes:
            name = key.decode(errors="backslashreplace")
            raise HttpError(409, f"two series have the labels of {name}: delete one, or change its labels by TS.ALTER")
        if len(self._label_hashes) == SERIES_MAX:
            raise SpoolFull(f"{SERIES_MAX:,} series")
        self._label_hashes.add(labels_hash)

    async def _ask(self, *words: str | bytes | int) -> Any:
        """Runs a form of TS.MRANGE. It outlasts a change of leaders, because Prometheus does not repeat a read."""
        for _ in range(RETRIES):
            if await self._request.is_disconnected():
                raise ClientDisconnect
            (reply,) = await self._worker.run_pipeline([("TS.MRANGE", *words)])
            if not isinstance(reply, ErrorReply):
                return reply
            if not str(reply).startswith(TEMPORARY):
                break
            await asyncio.sleep(RETRY_S)
        raise HttpError(403 if str(reply).startswith("NOPERM") else 503, str(reply))
