"""The FUNCTION command; csrc/turn/eval.c runs the functions. An invalid library raises ReplyError."""

from nodedb_node.native.kernels import glob_matches
from workers import resp
from workers.frontend.context import HandlerContext
from workers.frontend.function_libraries import Libraries, describe_library, dump_libraries, load_library, parse_dump
from workers.frontend.handlers.scripts import script_kill, supply_key_list


async def prepare_fcall_retry(ctx: HandlerContext, argv: list[bytes]) -> None:
    """Supplies what an FCALL lacks, so that the engine can run it again: a key list, or the latest libraries if the
    function is unknown."""
    if not await supply_key_list(ctx):
        await ctx.libraries.refresh()


async def function_load(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    options = argv[2:-1]
    if unknown := next((option for option in options if option.lower() != b"replace"), None):
        return resp.error(f"ERR Unknown option given: {unknown.decode('latin-1')}")
    library = load_library(argv[-1], ctx.scripts)
    await ctx.libraries.change(lambda all_: all_.with_libraries([library], bool(options)))
    return resp.encode(library.name, 2)


async def function_delete(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    await ctx.libraries.change(lambda all_: all_.without_library(argv[2].decode("latin-1")))
    return resp.OK


async def function_flush(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    if len(argv) > 3 or (len(argv) == 3 and argv[2].lower() not in (b"sync", b"async")):
        return resp.error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
    await ctx.libraries.change(lambda _: Libraries())
    return resp.OK


async def function_dump(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    return resp.bulk(dump_libraries(await _current_libraries(ctx)))


async def function_restore(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    if len(argv) > 4:
        return resp.error("ERR unknown subcommand or wrong number of arguments for 'restore'. Try FUNCTION HELP.")
    policy = argv[3].lower() if len(argv) == 4 else b"append"
    if policy not in (b"append", b"replace", b"flush"):
        return resp.error("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.")
    libraries = [load_library(code, ctx.scripts) for code in parse_dump(argv[2])]
    await ctx.libraries.change(
        lambda all_: (Libraries() if policy == b"flush" else all_).with_libraries(libraries, policy == b"replace", "")
    )
    return resp.OK


async def _current_libraries(ctx: HandlerContext) -> Libraries:
    await ctx.libraries.wait_until_loaded()
    return ctx.functions.libraries


async def function_list(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    pattern, code, at = "", False, 2
    while at < len(argv):
        word = argv[at].lower()
        if word == b"withcode" and not code:
            code = True
        elif word == b"libraryname" and not pattern:
            at += 1
            if at == len(argv):
                return resp.error("ERR library name argument was not given")
            pattern = argv[at].decode("latin-1").lower()
        else:
            return resp.error(f"ERR Unknown argument {argv[at].decode('latin-1')}")
        at += 1
    found = [
        one
        for one in (await _current_libraries(ctx)).all
        if not pattern or glob_matches(pattern.encode(), one.name.lower().encode())
    ]
    return resp.array([describe_library(one, code, ctx.resp) for one in found])


async def function_stats(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    libraries = (await _current_libraries(ctx)).all
    counts: resp.Value = {
        "libraries_count": len(libraries),
        "functions_count": sum(len(library.functions) for library in libraries),
    }
    return resp.encode({"running_script": None, "engines": {"LUA": counts}}, ctx.resp)


UNKNOWN = {"fcall": prepare_fcall_retry, "fcall_ro": prepare_fcall_retry}
HANDLERS = {
    "function|load": function_load,
    "function|delete": function_delete,
    "function|flush": function_flush,
    "function|restore": function_restore,
    "function|dump": function_dump,
    "function|list": function_list,
    "function|stats": function_stats,
    "function|kill": script_kill,
}
