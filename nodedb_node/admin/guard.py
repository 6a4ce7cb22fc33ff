"""An ASGI layer before the application that decides who may ask the admin endpoints what.

Invariant: from loopback everything may be asked, under a name that means this machine: a web page elsewhere may have
its own name mean 127.0.0.1 and read the answers in a browser that runs here (DNS rebinding). Everybody else needs the
token, but for whether the node lives and is ready, which is one word: load balancers ask it, and carry no secrets. A
browser asks its user for it, as the password of any name, but only at a name that means this host: at another one the
page may be after it. Senders of samples and readers of arrays are users of the node, and show their passwords to the
application. A refused request never reaches that. The peer's own address counts, never a header that says where a
request came from.
"""

from __future__ import annotations

import base64
import ipaddress
import re
from collections.abc import Callable, Iterable

from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Receive, Scope, Send

from nodedb_node.admin import remotewrite, users

OPEN_PATHS = frozenset({"/livez", "/readyz"})
ASK_PASSWORD = 'Basic realm="nodedb-node: any name, the admin token as password", charset="UTF-8"'
USERS_PATHS = frozenset({remotewrite.PATH})  # for users of the node: the application asks for their passwords
TRUSTED = "nodedb.trusted"  # in the scope: details may be told
HOST = re.compile(r"(?:\[(?P<v6>[^]]+)\]|(?P<name>[^:]*?)\.?)(?::\d*)?")


class Guard:
    """`is_token` compares in constant time; `refused` is told the address of who was; `names` are this host's."""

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
        local, known = loopback(address), self._is_known(scope)
        asks = scope["method"] in ("GET", "HEAD")  # whoever changes something shows the token: a web page cannot
        asks |= scope["path"] == users.QUERY_PATH  # query.py keeps other web pages out, and asks for a user
        trusted = (local and known and asks) or self._shows_token(scope)
        if trusted or scope["path"] in OPEN_PATHS | USERS_PATHS or scope["path"].startswith(users.ARRAYS_PREFIX):
            await self._app({**scope, TRUSTED: trusted, users.LOCAL: local and known}, receive, send)
            return
        self._refused(address)
        headers = {"www-authenticate": 'Bearer realm="nodedb-node"' + (f", {ASK_PASSWORD}" if known else "")}
        why = "under a name that is not in [http] hosts" if local else "from a remote address"
        why = why if asks else "for a change"
        text = f"{why} this needs the admin token: Authorization: Bearer TOKEN\n"
        await PlainTextResponse(text, status_code=401, headers=headers)(scope, receive, send)

    def _is_known(self, scope: Scope) -> bool:
        """Whether it is asked as this host: by an address, by one of its names, or by none, as no browser does."""
        hosts = [value.decode("latin-1").lower() for name, value in scope["headers"] if name == b"host"]
        if len(hosts) != 1:
            return not hosts
        match = HOST.fullmatch(hosts[0])
        return match is not None and (match["name"] in self._names or is_address(match["v6"] or match["name"]))

    def _shows_token(self, scope: Scope) -> bool:
        shown = [value for name, value in scope["headers"] if name == b"authorization"]
        if len(shown) != 1:
            return False
        scheme, _, rest = shown[0].partition(b" ")
        match scheme.lower():
            case b"bearer":
                return self._is_token(rest.strip())
            case b"basic":
                return self._is_token(password(rest.strip()))
        return False


def password(credentials: bytes) -> bytes:
    """The password in a name and password as browsers send them (RFC 7617); b"", which is no token, when they are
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


def loopback(address: str) -> bool:
    """Returns true for a loopback address: IPv4, IPv6 or mapped. Anything that is no address is none."""
    try:
        parsed = ipaddress.ip_address(address.partition("%")[0])
    except ValueError:
        return False
    mapped = parsed.ipv4_mapped if isinstance(parsed, ipaddress.IPv6Address) else None
    return (mapped or parsed).is_loopback
