"""The SCRIPT command, and the fetching of what a script needs before it can run: its source, and key lists.

A script is cached by the workers that received it. Invariant: after SCRIPT LOAD or EVAL its hash works on every
connection to the node, and after SCRIPT FLUSH on none.
"""

from workers import resp
from workers.frontend.context import Context
from workers.frontend.requests import ForgetScripts, KnownScripts, ScriptText


async def supplied(ctx: Context) -> bool:
    """The script has the list of keys that it waits for, if it waits for one (csrc/groups/scripts/keyspace.h)."""
    wanted = ctx.scripts.wanted(ctx.conn, ctx.session.gen)
    if wanted is None:
        return False
    db, argv = wanted
    ctx.scripts.give(ctx.conn, ctx.session.gen, await ctx.answer(argv[0].decode(), argv, db))
    return True


async def find(ctx: Context, argv: list[bytes]) -> None:
    """This worker has what the script needs by now, if any has it, and does the command."""
    if await supplied(ctx):
        return
    try:
        texts = await ctx.ask_all(ScriptText(argv[1]), bytes | None)
    except resp.ReplyError:  # a worker that starts anew has none; clients send the text again
        texts = []
    text = next((text for text in texts if text is not None), None)
    if text is not None:
        ctx.scripts.load(text)


async def load(ctx: Context, argv: list[bytes]) -> bytes:
    sha = ctx.scripts.load(argv[2])
    return resp.error(sha.error) if sha.error else resp.bulk(sha.text)


async def show(ctx: Context, argv: list[bytes]) -> bytes:
    found = [text for text in await ctx.ask_all(ScriptText(argv[2]), bytes | None) if text is not None]
    return resp.bulk(found[0]) if found else resp.error("NOSCRIPT No matching script.")


async def exists(ctx: Context, argv: list[bytes]) -> bytes:
    found = await ctx.ask_all(KnownScripts(argv[2:]), list[bool])
    return resp.encode([int(any(of_one)) for of_one in zip(*found, strict=True)], ctx.resp)


async def flush(ctx: Context, argv: list[bytes]) -> bytes:
    if len(argv) > 3 or (len(argv) == 3 and argv[2].lower() not in (b"sync", b"async")):
        return resp.error("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    await ctx.ask_all(ForgetScripts(), None)
    return resp.OK


async def kill(ctx: Context, argv: list[bytes]) -> bytes:
    return resp.error("NOTBUSY No scripts in execution right now.")


UNKNOWN = dict.fromkeys(("eval", "eval_ro", "evalsha", "evalsha_ro"), find)
HANDLERS = {
    "script|load": load,
    "script|exists": exists,
    "script|show": show,
    "script|flush": flush,
    "script|kill": kill,
}
