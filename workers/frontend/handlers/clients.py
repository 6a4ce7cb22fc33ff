"""Commands about other connections: CLIENT LIST, KILL, PAUSE, UNPAUSE and UNBLOCK, and also CLIENT REPLY.

Each sends a request to all workers of the node, and a pause also to other nodes. Invariant: a client that kills itself
gets its reply first. Does I/O: it waits.
"""

import asyncio

from nodedb_node.errors import Kind
from nodedb_node.membership import levels
from nodedb_node.native import clients as native
from workers import resp
from workers.engines.sql.wire import Disconnect
from workers.frontend.context import HandlerContext
from workers.frontend.handlers.auth import AsyncHandler
from workers.frontend.handlers.connection import client_id_of
from workers.frontend.requests import ClientFilter, KillClients, ListClients, PauseNode, Unblock
from workers.sidecar.wire import Share

TYPES = {b"normal": "normal", b"pubsub": "pubsub", b"master": "master", b"replica": "replica", b"slave": "replica"}
SYNTAX = resp.error(Kind.SYNTAX.value)


class ArgumentError(resp.ReplyError):
    """A command has invalid arguments. The message is the error reply."""


def _parse_client_type(word: bytes) -> str:
    if word.lower() not in TYPES:
        raise ArgumentError(f"ERR Unknown client type '{word.decode('latin-1')}'")
    return TYPES[word.lower()]


def _list_filter(argv: list[bytes]) -> ClientFilter:
    if len(argv) == 2:
        return ClientFilter()
    if len(argv) == 4 and argv[2].lower() == b"type":
        return ClientFilter(kind=_parse_client_type(argv[3]))
    if len(argv) > 3 and argv[2].lower() == b"id":
        numbers = [resp.integer(argument) for argument in argv[3:]]
        if None in numbers:
            raise ArgumentError("ERR Invalid client ID")
        return ClientFilter(ids=[number for number in numbers if number is not None])
    raise ArgumentError(Kind.SYNTAX.value)


async def client_list_lines(ctx: HandlerContext, wanted: ClientFilter) -> dict[int, str]:
    """Returns the lines of CLIENT LIST by client id. It fetches them in batches, so other clients are served
    meanwhile."""
    found: dict[int, str] = {}
    for worker in range(ctx.workers):
        first = -1
        while first:
            some, first = await ctx.query_worker(
                worker, ListClients(wanted, max(0, first)), tuple[list[tuple[int, str]], int]
            )
            found.update(some)
    return found


async def client_list(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    found = await client_list_lines(ctx, _list_filter(argv))
    return resp.verbatim("".join(f"{found[number]}\n" for number in sorted(found)), ctx.resp)


def _kill_filter(ctx: HandlerContext, options: list[bytes]) -> ClientFilter:
    """Parses the name-value options of CLIENT KILL."""
    found: dict[str, object] = {"but": client_id_of(ctx)}
    if len(options) % 2:
        raise ArgumentError(Kind.SYNTAX.value)
    for word, value in zip(options[::2], options[1::2], strict=True):
        match word.lower():
            case b"id":
                number = resp.integer(value)
                if number is None or number < 1:
                    raise ArgumentError("ERR client-id should be greater than 0")
                found["ids"] = [number]
            case b"type":
                found["kind"] = _parse_client_type(value)
            case b"addr":
                found["address"] = value.decode("latin-1")
            case b"laddr":
                found["local_address"] = value.decode("latin-1")
            case b"user":
                if ctx.access.find_user(value) is None:
                    raise ArgumentError(f"ERR No such user '{value.decode('latin-1')}'")
                found["user"] = value
            case b"maxage":
                age_s = resp.integer(value)
                if age_s is None or age_s < 1:
                    wrong = "not an integer or out of range" if age_s is None else ""
                    raise ArgumentError(f"ERR maxage is {wrong}" if wrong else "ERR maxage should be greater than 0")
                found["age_s"] = age_s
            case b"skipme" if value.lower() in (b"yes", b"no"):
                found["but"] = client_id_of(ctx) if value.lower() == b"yes" else 0
            case _:
                raise ArgumentError(Kind.SYNTAX.value)
    return ClientFilter(**found)  # type: ignore[arg-type]


async def client_kill(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    own, by_address = client_id_of(ctx), len(argv) == 3
    wanted = ClientFilter(address=argv[2].decode("latin-1")) if by_address else _kill_filter(ctx, argv[2:])
    found = await ctx.query_all_workers(KillClients(wanted, own), tuple[int, bool])
    ended = sum(count for count, _ in found)
    ctx.closing = any(itself for _, itself in found)
    names_other_port = not ended and bool(wanted.address or wanted.local_address)
    if (wanted.user is not None or names_other_port) and wanted.ids is None and wanted.kind in ("", "normal"):
        disconnect = Disconnect(wanted.user, wanted.address, wanted.local_address, wanted.age_s)
        try:
            ended += await ctx.sql.kill_clients(disconnect)
        except resp.ReplyError:
            return resp.error("UNKNOWN an SQL process did not answer, so only its connections may remain: try again")
    if by_address:
        return resp.OK if ended else resp.error("ERR No such client")
    return resp.encode(ended, ctx.resp)


async def client_pause(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    timeout_ms = resp.integer(argv[2])
    if len(argv) > 4 or (len(argv) == 4 and argv[3].lower() not in (b"write", b"all")):
        return resp.error("ERR CLIENT PAUSE mode must be WRITE or ALL") if len(argv) == 4 else SYNTAX
    if timeout_ms is None:
        return resp.error("ERR timeout is not an integer or out of range")
    if timeout_ms < 0:
        return resp.error("ERR timeout is negative")
    what = native.PAUSE_WRITES if len(argv) == 4 and argv[3].lower() == b"write" else native.PAUSE_ALL
    return await _set_pause(ctx, what, timeout_ms)


async def client_unpause(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    return await _set_pause(ctx, native.PAUSE_NONE, 0)


async def _set_pause(ctx: HandlerContext, what: int, duration_ms: int) -> bytes:
    """The shared port stands for one Redis, so its pause covers all nodes."""
    covers_all = ctx.shared_port and ctx.search.sidecar.cluster_apply_level >= levels.PAUSED_NODES
    nodes = [ctx.node, *(other.number for other in ctx.snapshots.boot.others if covers_all)]
    requests = (ctx.query_worker(0, PauseNode(what, duration_ms, Share(node, 0, b"")), None) for node in nodes)
    outcomes = await asyncio.gather(*requests, return_exceptions=True)
    if isinstance(outcomes[0], BaseException):
        raise outcomes[0]
    if silent := [node for node, outcome in zip(nodes, outcomes, strict=True) if outcome is not None]:
        return resp.error(f"ERR {levels.format_nodes(silent)} did not answer: only the other nodes have obeyed")
    return resp.OK


async def client_unblock(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    number = resp.integer(argv[2])
    if len(argv) > 4:
        return SYNTAX
    if len(argv) == 4 and argv[3].lower() not in (b"timeout", b"error"):
        return resp.error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    if number is None:
        return resp.error("ERR value is not an integer or out of range")
    waited = await ctx.query_all_workers(Unblock(number, len(argv) == 4 and argv[3].lower() == b"error"), bool)
    return resp.encode(int(any(waited)), ctx.resp)


async def client_reply(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    match argv[2].lower():
        case b"on":
            ctx.set_reply_mode(0)
            return resp.OK
        case b"off":
            ctx.set_reply_mode(native.QUIET_OFF)
            return b""
        case b"skip":
            ctx.set_reply_mode(native.QUIET_NEXT)
            return b""
        case _:
            return SYNTAX


HANDLERS: dict[str, AsyncHandler] = {
    "client|list": client_list,
    "client|kill": client_kill,
    "client|pause": client_pause,
    "client|unpause": client_unpause,
    "client|unblock": client_unblock,
    "client|reply": client_reply,
}
