"""How a user of the node authenticates over HTTP, for the endpoints that act as its client. Pure."""

from __future__ import annotations

import base64

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response

from nodedb_node.acl.messages import HttpLoginRequest

LOCAL = "nodedb.local"  # ASGI scope key: the request came from loopback, with one of this host's names
QUERY_PATH = "/query"
ARRAYS_PREFIX = "/arrays/"
ASK_PASSWORD = 'Basic realm="nodedb-node: a user of the node", charset="UTF-8"'
NEEDS_TLS = "with [clients] tls = only a password must come over HTTPS: set [http] tls_cert and tls_key"


class HttpError(Exception):
    """Ends the request with an HTTP error status and a text."""

    def __init__(self, status: int, text: str, **headers: str) -> None:
        super().__init__(text)
        self.status, self.headers = status, headers

    def response(self) -> Response:
        return PlainTextResponse(f"{self}\n", self.status, self.headers)


def parse_credentials(request: Request, only_tls: bool) -> HttpLoginRequest:
    """Returns the credentials in the request. only_tls: passwords are accepted over HTTPS alone. Raises Answer."""
    address = request.client.host if request.client else ""
    shown = request.headers.get("authorization")
    if shown is None:
        return HttpLoginRequest("default", None, address, request.scope.get(LOCAL, False))
    if only_tls and request.scope["scheme"] != "https":
        raise HttpError(403, NEEDS_TLS)
    scheme, _, rest = shown.partition(" ")
    try:
        user, colon, password = base64.b64decode(rest.strip(), validate=True).decode().partition(":")
    except ValueError:
        user = colon = password = ""
    if scheme.lower() != "basic" or not colon:
        raise HttpError(401, "send the name and password of a user (basic_auth)", **{"www-authenticate": ASK_PASSWORD})
    return HttpLoginRequest(user, password, address, request.scope.get(LOCAL, False))


async def read_body(request: Request, bytes_max: int, too_large: str) -> bytes:
    """Returns the request's body. Raises HttpError with the text `too_large` as soon as it exceeds the limit."""
    body = bytearray()
    async for part in request.stream():
        body += part
        if len(body) > bytes_max:
            raise HttpError(413, too_large)
    return bytes(body)


def login_error_response(error: str) -> Response:
    """The response for a user whom a worker did not let in."""
    word, _, why = error.partition(" ")
    if word != "WRONGPASS":
        return PlainTextResponse(f"{error}\n", 503, {"retry-after": "1"})
    return PlainTextResponse(f"{why}\n", 401, {"www-authenticate": ASK_PASSWORD})
