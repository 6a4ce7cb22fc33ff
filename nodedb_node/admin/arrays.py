"""GET and HEAD /arrays/NAME[@VERSION]/KEY: a dataset as plain Zarr files. Does I/O: it waits for workers.

Invariant: 404 means that the dataset has no such key. Zarr readers take it for a tile of fill values, so every other
failure has another status. Each request is served as its user, by a connection to a worker.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import AsyncIterator

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from nodedb_node.admin import users
from nodedb_node.admin.door import Connect, LoginRefused
from nodedb_node.admin.users import HttpError
from nodedb_node.arrays import documents, layout
from nodedb_node.arrays.client import Client
from nodedb_node.arrays.dataset import NEWEST, Dataset, ReadView
from nodedb_node.arrays.errors import ArrayError, Unavailable
from nodedb_node.arrays.layout import Blob
from nodedb_node.async_client import AsyncConnection

PATIENCE_S = 10.0
PIECE_BYTES = 4 * layout.PART_BYTES  # a response body is read and sent in pieces of this size
TARGET = re.compile(r"([^@/]*)(?:@([0-9]{1,15}))?(?:/(.*))?", re.DOTALL)
RANGE = re.compile(r"bytes=([0-9]{0,18})-([0-9]{0,18})")
STATUS = {"NOPERM": 403, "TOOOLD": 410, "NOVERSION": 400}


def _parse_range(header: str, size: int) -> tuple[int, int] | None:
    """The one range that a Range header asks for. Other forms get the whole body, as RFC 9110 allows."""
    found = RANGE.fullmatch(header)
    if found is None or not any(found.groups()):
        return None
    first, last = found.groups()
    start = int(first) if first else max(0, size - int(last))
    stop = min(size, int(last) + 1) if first and last else size
    if start >= stop:
        raise HttpError(416, f"the range is outside the {size} bytes", **{"content-range": f"bytes */{size}"})
    return start, stop


class ArrayRequest:
    """One request, as an ASGI response. connect: makes the user a client of a worker."""

    def __init__(self, request: Request, connect: Connect, only_tls: bool) -> None:
        self._request, self._connect, self._only_tls = request, connect, only_tls
        self._client = Client(self._connect_as_user, PATIENCE_S)

    async def _connect_as_user(self) -> AsyncConnection:
        return await AsyncConnection.from_socket(
            await self._connect(users.parse_credentials(self._request, self._only_tls))
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            await (await self._response_or_error())(scope, receive, send)
        finally:
            self._client.close()

    async def _response_or_error(self) -> Response:
        try:
            return await self._look_up_key()
        except LoginRefused as error:
            return users.login_error_response(str(error))
        except HttpError as answer:
            return answer.response()
        except Unavailable as error:
            return PlainTextResponse(f"{str(error).partition(' ')[2]}\n", 503, {"retry-after": "1"})
        except ArrayError as error:
            return PlainTextResponse(f"{error}\n", STATUS.get(error.code, 503 if error.code == "LOADING" else 500))

    async def _look_up_key(self) -> Response:
        target = TARGET.fullmatch(self._request.path_params["target"])
        try:
            if target is None:
                raise ArrayError("ERR the path must be /arrays/NAME/KEY or /arrays/NAME@VERSION/KEY")
            dataset, key = Dataset(self._client, target[1]), target[3] or ""
            layout.encode_zarr_key(key)
        except ArrayError as error:
            raise HttpError(400, str(error).partition(" ")[2]) from None

        async def respond(view: ReadView, blobs: list[Blob | None]) -> Response:
            if blobs[0] is None:
                raise HttpError(404, f"the dataset {dataset.name} has no key {key!r}")
            return await self._blob_response(dataset, view, key, blobs[0])

        return await dataset.read_consistently(ReadView(int(target[2])) if target[2] else NEWEST, [key], respond)

    async def _blob_response(self, dataset: Dataset, view: ReadView, key: str, blob: Blob) -> Response:
        """Builds the response for a blob. A failure after the first piece ends the connection before the announced
        length."""
        document = await documents.read_zarr_json(dataset, view, key, blob) if layout.is_metadata(key) else None
        size, name = (blob.size, blob.id) if document is None else (len(document), hashlib.sha256(document).hexdigest())
        asked, tag = self._request.headers, f'"{name}"'
        headers = {"accept-ranges": "bytes", "etag": tag, "cache-control": "private, no-cache"}
        headers["x-content-type-options"] = "nosniff"  # a browser must not run a stored value as a page
        if asked.get("if-none-match") == tag:
            return Response(status_code=304, headers=headers)
        span = _parse_range(asked.get("range", ""), size) if asked.get("if-range", tag) == tag else None
        start, stop = span or (0, size)
        headers["content-length"] = str(stop - start)
        if span:
            headers["content-range"] = f"bytes {start}-{stop - 1}/{size}"
        kind = "application/json" if layout.is_metadata(key) else "application/octet-stream"
        status = 206 if span else 200
        if self._request.method == "HEAD":
            return Response(None, status, headers, kind)
        if document is not None:
            return Response(document[start:stop], status, headers, kind)
        first = await dataset.read(view, key, blob, start, min(stop, start + PIECE_BYTES))
        if stop - start <= PIECE_BYTES:
            return Response(first, status, headers, kind)

        async def stream_body() -> AsyncIterator[bytes]:
            yield first
            for offset in range(start + PIECE_BYTES, stop, PIECE_BYTES):
                yield await dataset.read(view, key, blob, offset, min(stop, offset + PIECE_BYTES))

        return StreamingResponse(stream_body(), status, headers, kind)
