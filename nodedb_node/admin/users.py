"""How a user of the node authenticates over HTTP, for the endpoints that act as its client. Pure."""

from __future__ import annotations

import base64

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response

from nodedb_node.acl.messages import Visit

LOCAL = "nodedb.local"  # in the scope: asked from loopback, under a name that means this host
QUERY_PATH = "/query"
ARRAYS_PREFIX = "/arrays/"
ASK_PASSWORD = 'Basic realm="nodedb-node: a user of the node", charset="UTF-8"'
NEEDS_TLS = "with [clients] tls = only a password must come over HTTPS: set [http] tls_cert and tls_key"


class Answer(Exception):
    """The request ends with this status."""

    def __init__(self, status: int, text: str, **headers: str) -> None:
        super().__init__(text)
        self.status, self.headers = status, headers

    def response(self) -> Response:
        return PlainTextResponse(f"{self}\n", self.status, self.headers)


def visit(request: Request, only_tls: bool) -> Visit:
    """The user that the request names. only_tls: passwords are accepted over HTTPS alone. Raises Answer."""
    address = request.client.host if request.client else ""
    shown = request.headers.get("authorization")
    if shown is None:
        return Visit("default", None, address, request.scope.get(LOCAL, False))
    if only_tls and request.scope["scheme"] != "https":
        raise Answer(403, NEEDS_TLS)
    scheme, _, rest = shown.partition(" ")
    try:
        user, colon, password = base64.b64decode(rest.strip(), validate=True).decode().partition(":")
    except ValueError:
        user = colon = password = ""
    if scheme.lower() != "basic" or not colon:
        raise Answer(401, "send the name and password of a user (basic_auth)", **{"www-authenticate": ASK_PASSWORD})
    return Visit(user, password, address, request.scope.get(LOCAL, False))


def refusal(error: str) -> Response:
    """The response for a user whom a worker did not let in."""
    word, _, why = error.partition(" ")
    if word != "WRONGPASS":
        return PlainTextResponse(f"{error}\n", 503, {"retry-after": "1"})
    return PlainTextResponse(f"{why}\n", 401, {"www-authenticate": ASK_PASSWORD})
