"""POST /query: the commands of the console, run as a user of the node. Does I/O: it is a client of a worker.

Invariant: the admin token gives no access to data; each request logs in, and has a connection of its own. Another web
page cannot send one, because a browser asks before it sends JSON to another origin, and the node never agrees.
"""

from __future__ import annotations

import asyncio
import codecs
import re
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import closing
from socket import socket
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta, Struct
from starlette.requests import Request
from starlette.responses import Response

from nodedb_node.acl.messages import HttpLoginRequest
from nodedb_node.admin.door import LoginRefused
from nodedb_node.admin.users import LOCAL, NEEDS_TLS, HttpError, read_body
from nodedb_node.client import PATIENCE_S, Connection, ErrorReply, TooLong
from nodedb_node.errors import UNREADABLE

REQUEST_BYTES_MAX = 1 << 20
REPLY_BYTES_MAX = 2 << 20
UNCUT_BYTES_MAX = 17 << 20  # size limit of replies before truncation; the largest value fits
COMMANDS_MAX = 1000
REQUESTS_MAX = 4  # concurrent requests
SAFE_INTEGER = 1 << 53  # JavaScript rounds larger integers
REMEMBERED_IDS = 1000
# These commands change the connection's protocol, or never stop replying.
UNSUPPORTED = {b"SUBSCRIBE", b"PSUBSCRIBE", b"SSUBSCRIBE", b"MONITOR", b"SYNC", b"PSYNC", b"HELLO", b"RESET", b"QUIT"}
# These change only the connection, which ends with the request.
CONNECTION_SETTINGS = {b"READONLY"} | {
    b"CLIENT " + name for name in b"CACHING CAPA NO-EVICT NO-TOUCH ORDER REPLY SETINFO SETNAME TRACKING".split()
}
SQL_TRANSACTION_WORDS = ("BEGIN", "START", "SAVEPOINT", "ROLLBACK", "ABORT")
SQL_PIECE = re.compile(r"[\s;]+|--[^\n\r]*|/\*|(\w+|.)")
SQL_COMMENT_MARK = re.compile(r"/\*|\*/")
STAYS_OPEN = "a transaction cannot stay open in the console"


class HexBytes(Struct, frozen=True):
    """Bytes that are not UTF-8."""

    hex: Annotated[str, Meta(pattern="^([0-9a-f]{2})*$")]


class QueryRequest(Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request. The password is not in a header, because a browser puts the admin token there."""

    commands: Annotated[list[Annotated[list[str | HexBytes], Meta(min_length=1)]], Meta(max_length=COMMANDS_MAX)]
    db: int = 0
    user: str = "default"
    password: str | None = None
    cut: Annotated[int, Meta(ge=1)] | None = None  # a string with more bytes becomes {"beginning": …, "bytes": …}
    protocol: Literal[2, 3] = 2  # with RESP3, booleans differ from numbers
    # A browser sends a request again by itself if a reused connection is cut, so one with a known id is refused.
    id: Annotated[str, Meta(max_length=64)] = ""


def _decode_truncated(data: bytes) -> str | HexBytes:
    """Decodes a truncated string as text, even if its last character is incomplete, or else as hex."""
    try:
        return codecs.getincrementaldecoder("utf-8")().decode(data)
    except UnicodeDecodeError:
        return HexBytes(data.hex())


def _reply_to_json(reply: Any, cut: int | None) -> Any:
    """Converts a reply to its JSON form."""
    if isinstance(reply, dict):
        reply = [part for pair in reply.items() for part in pair]
    if isinstance(reply, float):
        return repr(reply)
    if isinstance(reply, list | set):
        return [_reply_to_json(one, cut) for one in reply]
    if isinstance(reply, ErrorReply):
        return {"error": str(reply)}
    if isinstance(reply, int):
        return reply if abs(reply) < SAFE_INTEGER else str(reply)
    if cut is not None and reply is not None and len(reply) > cut:
        return {"beginning": _decode_truncated(reply[:cut]), "bytes": len(reply)}
    try:
        return None if reply is None else reply.decode()
    except UnicodeDecodeError:
        return HexBytes(reply.hex())


def _first_sql_keyword(statement: str) -> str:
    """Returns the statement's first word in upper case, skipping comments, which may nest."""
    at = 0
    while (piece := SQL_PIECE.match(statement, at)) and not piece[1]:
        at, depth = piece.end(), int(piece[0] == "/*")
        while depth and (mark := SQL_COMMENT_MARK.search(statement, at)):
            at, depth = mark.end(), depth + (1 if mark[0] == "/*" else -1)
        if depth:
            return ""
    return piece[1].upper() if piece else ""


def _validate_commands(query: QueryRequest) -> list[list[bytes]]:
    """Returns the query's commands as bytes. Raises HttpError for commands that need a connection which outlives the
    request."""
    commands = [
        [bytes.fromhex(w.hex) if isinstance(w, HexBytes) else w.encode() for w in one] for one in query.commands
    ]
    begun = watches = False
    for name, *arguments in commands:
        name = name.upper()
        _reject_lost_effect(name, arguments[0] if arguments else b"")
        if name in (b"MULTI", b"EXEC", b"DISCARD"):
            begun = name == b"MULTI"
        if name in (b"WATCH", b"UNWATCH", b"EXEC", b"DISCARD"):
            watches = name == b"WATCH"
    if begun or watches:
        raise HttpError(400, f"{STAYS_OPEN}: send {'WATCH, ' * watches}MULTI, its commands and EXEC together")
    return commands


def _reject_lost_effect(name: bytes, argument: bytes) -> None:
    """Raises HttpError for a command whose effect would end with the request."""
    full_name = b"CLIENT " + argument.upper() if name == b"CLIENT" else name
    if name == b"AUTH":
        raise HttpError(400, "AUTH would last only for this run: use Log in")
    if name in UNSUPPORTED or full_name in CONNECTION_SETTINGS:
        raise HttpError(400, f"{full_name.decode()} does not work in the console: use redis-cli")
    keyword = _first_sql_keyword(argument.decode(errors="replace")) if name == b"SQL" else ""
    if keyword in SQL_TRANSACTION_WORDS:
        raise HttpError(400, f"{STAYS_OPEN}: each SQL statement takes effect at once, and ROLLBACK undoes nothing")
    if keyword == "SET":
        raise HttpError(400, "SET would have no effect, because each SQL statement has its own session: use psql")


async def _parse_query(request: Request) -> QueryRequest:
    origin = request.headers.get("origin")
    if origin is not None and origin.partition("://")[2] != request.headers.get("host"):
        raise HttpError(403, "queries from other web pages are refused")
    if request.headers.get("content-type", "").partition(";")[0].strip() != "application/json":
        raise HttpError(415, "send application/json")
    body = await read_body(request, REQUEST_BYTES_MAX, f"a request can have at most {REQUEST_BYTES_MAX >> 20} MiB")
    try:
        return msgspec.json.decode(body, type=QueryRequest)
    except UNREADABLE as error:
        raise HttpError(400, f"invalid request: {error}") from None


class QueryEndpoint:
    """The handler of POST /query."""

    def __init__(self, connect: Callable[[HttpLoginRequest], Awaitable[socket]], only_tls: bool) -> None:
        self._connect, self._only_tls = connect, only_tls
        self._running = 0
        self._recent_ids = deque[str](maxlen=REMEMBERED_IDS)

    async def handle_request(self, request: Request) -> Response:
        """Runs the request's commands, and returns their replies as a JSON array."""
        self._running += 1
        try:
            if self._running > REQUESTS_MAX:
                raise HttpError(429, f"{REQUESTS_MAX} queries are running already: try again")
            query = await _parse_query(request)
            if query.id in self._recent_ids:
                raise HttpError(409, "the connection was cut, and the commands may have run: check before you repeat")
            if query.id:
                self._recent_ids.append(query.id)
            body = await self._run(request, query)
            return Response(body, media_type="application/json", headers={"cache-control": "no-store"})
        except HttpError as answer:
            return answer.response()
        finally:
            self._running -= 1

    async def _run(self, request: Request, query: QueryRequest) -> bytes:
        if query.password is not None and self._only_tls and request.scope["scheme"] != "https":
            raise HttpError(403, NEEDS_TLS)
        commands, address = _validate_commands(query), request.client.host if request.client else ""
        try:
            connected = await self._connect(
                HttpLoginRequest(query.user, query.password, address, request.scope.get(LOCAL, False))
            )
            with closing(Connection(connected, UNCUT_BYTES_MAX if query.cut else REPLY_BYTES_MAX)) as connection:
                return await asyncio.to_thread(_run_and_encode, connection, query, commands)
        except LoginRefused as refused:  # not 401, at which the browser would ask for the admin token
            raise HttpError(403 if str(refused).startswith("WRONGPASS") else 503, str(refused)) from None
        except TooLong:
            raise HttpError(413, f"the commands ran, but their replies exceed {REPLY_BYTES_MAX >> 20} MiB") from None
        except TimeoutError:
            raise HttpError(504, f"no reply came within {PATIENCE_S:.0f} s; the commands may have run") from None
        except OSError:
            raise HttpError(503, "the worker's connection ended; the commands may have run") from None


def _run_and_encode(connection: Connection, query: QueryRequest, commands: list[list[bytes]]) -> bytes:
    if query.db and isinstance(selected := connection.values([(b"SELECT", b"%d" % query.db)])[0], ErrorReply):
        raise HttpError(400, str(selected))
    if query.protocol == 3:
        connection.values([(b"HELLO", b"3")])
    body = msgspec.json.encode(_reply_to_json(connection.values(commands), query.cut))
    if query.cut and len(body) > REPLY_BYTES_MAX:
        raise TooLong
    return body
