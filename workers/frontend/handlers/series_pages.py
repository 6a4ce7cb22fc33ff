"""The two forms of TS.MRANGE by which remote read (nodedb_node/admin/remoteread.py) lists series and reads their
samples, a bounded amount at a time. Does I/O: it calls the groups' leaders.

    TS.MRANGE nd.match vshard first LABELS [label count value ...] ...
    TS.MRANGE nd.page samples resume first last key [key ...]

csrc/commands/series/table.h describes the arguments and replies. Invariant: a user gets neither the labels nor the
samples of a key that they may not read.
"""

from itertools import takewhile

from nodedb_node._native import lib
from nodedb_node.client import ReplyParser
from nodedb_node.errors import Kind
from nodedb_node.routing.table import vshard_of_slot
from workers import resp
from workers.frontend.context import HandlerContext
from workers.frontend.handlers.connection import client_line_for
from workers.frontend.handlers.keyspace import DIGITS_MAX, call_leader

DENIED = "NOPERM current user doesn't have read permission to one or more keys that match the specified filter"
SYNTAX = Kind.SYNTAX.value
ARGUMENTS_MAX = 1024
HEAD = (b"nd.series", b"0", b"2")


async def run(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    if ctx.db or len(argv) > ARGUMENTS_MAX:
        raise resp.ReplyError(SYNTAX)
    return await FORMS[argv[1]](ctx, argv)


async def _match(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    vshard, first, keyword, *labels = argv[2:]
    if keyword != b"LABELS" or not vshard.isdigit() or len(vshard) > DIGITS_MAX:
        raise resp.ReplyError(SYNTAX)
    group, parser = _group_of(ctx, int(vshard)), ReplyParser()
    reply = await call_leader(ctx, group.start, [*HEAD, b"matchsets", vshard, first, *labels], group.stop)
    parser.feed(reply)
    (listed,) = parser.take(1) or []
    _check_access(ctx, argv[0], listed[:-1:2])
    return reply


async def _page(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """The page ends before the first key of another group, which a split may have made since the listing."""
    numbers, keys = argv[2:6], argv[6:]
    if not keys:
        raise resp.ReplyError(SYNTAX)
    _check_access(ctx, argv[0], keys)
    group = _group_of(ctx, _vshard_of(keys[0]))
    in_group = takewhile(lambda key: _vshard_of(key) in group, keys)
    return await call_leader(ctx, group.start, [*HEAD, b"page", *numbers, *in_group], group.stop)


def _vshard_of(key: bytes) -> int:
    return vshard_of_slot(lib.nd_slot_of(key, len(key)))


def _group_of(ctx: HandlerContext, vshard: int) -> range:
    for group in ctx.covered_groups():
        if vshard in group:
            return group
    raise resp.ReplyError("ERR this port does not serve that vShard")


def _check_access(ctx: HandlerContext, command: bytes, keys: list[bytes]) -> None:
    known, name = ctx.access.find_user(ctx.user), command.decode().lower()
    if known is None:
        raise resp.ReplyError(DENIED)
    for key in keys:
        if not known.user.may_read(key, name):
            ctx.access.note_denial("key", key, ctx.user, client_line_for(ctx.session, ctx.client_line()))
            raise resp.ReplyError(DENIED)


FORMS = {b"nd.match": _match, b"nd.page": _page}
