"""The SCRIPT command, and the fetching of what a script needs before it can run: its source, and key lists.

A script is cached by the workers that received it. Invariant: after SCRIPT LOAD or EVAL its hash works on every
connection to the node, and after SCRIPT FLUSH on none.
"""

from workers import resp
from workers.frontend.context import HandlerContext
from workers.frontend.requests import FlushScripts, ScriptsExist, ScriptText


async def supply_key_list(ctx: HandlerContext) -> bool:
    """Supplies the key list that a script waits for (csrc/groups/scripts/keyspace.h). Returns False if it
    needs none."""
    wanted = ctx.scripts.requested_key_list(ctx.conn, ctx.session.gen)
    if wanted is None:
        return False
    db, argv = wanted
    ctx.scripts.supply_key_list(ctx.conn, ctx.session.gen, await ctx.run_nested(argv[0].decode(), argv, db))
    return True


async def prepare_eval_retry(ctx: HandlerContext, argv: list[bytes]) -> None:
    """Fetches a script's key list, or its source from another worker, so that the engine can run the command again."""
    if await supply_key_list(ctx):
        return
    try:
        texts = await ctx.query_all_workers(ScriptText(argv[1]), bytes | None)
    except resp.ReplyError:  # a restarting worker has no scripts; the client will resend the source
        texts = []
    text = next((text for text in texts if text is not None), None)
    if text is not None:
        ctx.scripts.load(text)


async def script_load(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    sha = ctx.scripts.load(argv[2])
    return resp.error(sha.error) if sha.error else resp.bulk(sha.text)


async def script_show(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    found = [text for text in await ctx.query_all_workers(ScriptText(argv[2]), bytes | None) if text is not None]
    return resp.bulk(found[0]) if found else resp.error("NOSCRIPT No matching script.")


async def script_exists(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    found = await ctx.query_all_workers(ScriptsExist(argv[2:]), list[bool])
    return resp.encode([int(any(of_one)) for of_one in zip(*found, strict=True)], ctx.resp)


async def script_flush(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    if len(argv) > 3 or (len(argv) == 3 and argv[2].lower() not in (b"sync", b"async")):
        return resp.error("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    await ctx.query_all_workers(FlushScripts(), None)
    return resp.OK


async def script_kill(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    return resp.error("NOTBUSY No scripts in execution right now.")


UNKNOWN = dict.fromkeys(("eval", "eval_ro", "evalsha", "evalsha_ro"), prepare_eval_retry)
HANDLERS = {
    "script|load": script_load,
    "script|exists": script_exists,
    "script|show": script_show,
    "script|flush": script_flush,
    "script|kill": script_kill,
}
