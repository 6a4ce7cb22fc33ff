"""An ASGI middleware that controls access to the admin endpoints.

Invariant: loopback clients need no token to read, provided that the Host header names this machine. Otherwise a foreign
web page could point its own name at 127.0.0.1 and read responses through a local browser (DNS rebinding). All other
clients need the token, except for the one-word liveness and readiness probes, because load balancers carry no secrets.

A browser is prompted for the token, as the password of any user name, but only under one of this host's names, since a
foreign page could steal it. Clients that exchange samples or arrays log in to the application as database users. A
refused request never reaches the application. Only the peer's address counts, never a forwarding header.
"""

from __future__ import annotations

import base64
import ipaddress
import re
from collections.abc import Callable, Iterable

from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Receive, Scope, Send

from nodedb_node.admin import remoteread, remotewrite, users

OPEN_PATHS = frozenset({"/livez", "/readyz"})
ASK_PASSWORD = 'Basic realm="nodedb-node: any name, the admin token as password", charset="UTF-8"'
USERS_PATHS = frozenset({remoteread.PATH, remotewrite.PATH})  # where the application authenticates database users
TRUSTED = "nodedb.trusted"  # ASGI scope key: the client may see details
HOST = re.compile(r"(?:\[(?P<v6>[^]]+)\]|(?P<name>[^:]*?)\.?)(?::\d*)?")


class RequestGuard:
    """Checks each request. `is_token` compares in constant time, `refused` receives the address of each rejected
    client, and `names` are this host's names."""

    def __init__(
        self, app: ASGIApp, is_token: Callable[[bytes], bool], refused: Callable[[str], None], names: Iterable[str] = ()
    ) -> None:
        self._app, self._is_token, self._refused = app, is_token, refused
        self._names = {"localhost", *(name.lower().removesuffix(".") for name in names if name)}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return
        client = scope.get("client")
        address = str(client[0]) if client else ""
        local, known = is_loopback(address), self._has_known_host(scope)
        asks = scope["method"] in ("GET", "HEAD")  # changes always need the token, which a web page lacks
        asks |= scope["path"] == users.QUERY_PATH  # query.py keeps other web pages out, and asks for a user
        trusted = (local and known and asks) or self._has_valid_token(scope)
        if trusted or scope["path"] in OPEN_PATHS | USERS_PATHS or scope["path"].startswith(users.ARRAYS_PREFIX):
            await self._app({**scope, TRUSTED: trusted, users.LOCAL: local and known}, receive, send)
            return
        self._refused(address)
        headers = {"www-authenticate": 'Bearer realm="nodedb-node"' + (f", {ASK_PASSWORD}" if known else "")}
        why = "under a name that is not in [http] hosts" if local else "from a remote address"
        why = why if asks else "for a change"
        text = f"{why} this needs the admin token: Authorization: Bearer TOKEN\n"
        await PlainTextResponse(text, status_code=401, headers=headers)(scope, receive, send)

    def _has_known_host(self, scope: Scope) -> bool:
        """Whether the Host header is an IP address, one of this host's names, or absent (browsers always send it)."""
        hosts = [value.decode("latin-1").lower() for name, value in scope["headers"] if name == b"host"]
        if len(hosts) != 1:
            return not hosts
        match = HOST.fullmatch(hosts[0])
        return match is not None and (match["name"] in self._names or is_address(match["v6"] or match["name"]))

    def _has_valid_token(self, scope: Scope) -> bool:
        shown = [value for name, value in scope["headers"] if name == b"authorization"]
        if len(shown) != 1:
            return False
        scheme, _, rest = shown[0].partition(b" ")
        match scheme.lower():
            case b"bearer":
                return self._is_token(rest.strip())
            case b"basic":
                return self._is_token(basic_auth_password(rest.strip()))
        return False


def basic_auth_password(credentials: bytes) -> bytes:
    """Returns the password of HTTP Basic credentials (RFC 7617), or b"", which matches no token, if they are
    malformed."""
    try:
        return base64.b64decode(credentials, validate=True).partition(b":")[2]
    except ValueError:
        return b""


def is_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def is_loopback(address: str) -> bool:
    """Whether the text is a loopback address: IPv4, IPv6 or IPv4-mapped."""
    try:
        parsed = ipaddress.ip_address(address.partition("%")[0])
    except ValueError:
        return False
    mapped = parsed.ipv4_mapped if isinstance(parsed, ipaddress.IPv6Address) else None
    return (mapped or parsed).is_loopback
