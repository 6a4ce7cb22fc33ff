"""The ARRAY.* commands: checks the user's permissions, and passes the command to the array process."""

from __future__ import annotations

from workers import resp
from workers.acl.user import READ, WRITE
from workers.commands.arrays import ROWS
from workers.frontend.context import HandlerContext
from workers.frontend.handlers.auth import AsyncHandler

WRITES = frozenset(row.name for row in ROWS if "write" in row.marks)


async def array_command(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """Runs an ARRAY.* command. The user needs access to all keys of the dataset, as a zarr client does."""
    name = argv[0].decode().lower()
    if ctx.db:
        return resp.error("ERR arrays are available only in database 0")
    prefix, known = b"array:%s:" % argv[1].partition(b"/")[0], ctx.access.find_user(ctx.user)
    if known is None or not known.user.may_access_prefix(prefix, WRITE if name in WRITES else READ, name):
        needs = "write" if name in WRITES else "read"
        return resp.error(f"NOPERM this user has no permissions to {needs} the keys {prefix[:300].decode('latin-1')}*")
    return await ctx.arrays.command(argv, ctx.resp, name in WRITES)


HANDLERS: dict[str, AsyncHandler] = {row.name: array_command for row in ROWS}
