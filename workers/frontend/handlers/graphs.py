"""The GRAPH.* commands: checks their arguments, and hands them to the graph service.

A user's rights to a graph are those to its name, which C has checked. Does I/O: it waits.
"""

from __future__ import annotations

import re
from functools import partial
from typing import Any

from nodedb_node.errors import Kind
from nodedb_node.native.access import OK
from workers import resp
from workers.engines.graph import registry, wire
from workers.frontend.context import HandlerContext
from workers.frontend.handlers.auth import AsyncHandler
from workers.frontend.handlers.keyspace import call_each_group
from workers.sidecar.wire import HIDDEN

NAME_BYTES_MAX = 1024
OWN_PREFIX = HIDDEN[:-1]  # No client may use a key with this prefix.
SEARCHED_BYTES_MAX = 1 << 16  # A longer query is routed as a write, without a search for keywords.
PROPERTIES_MAX = 255
# Every query that writes has one of these words. A false match only routes a read to the graph's writer.
WRITES = re.compile(rb"(?<![a-z_])(?:create(?:\w*index)?|merge|set|delete|remove|drop)(?![a-z_])")
SYNTAX = Kind.SYNTAX.value
SECTIONS = {
    b"runningqueries": (True, b"# Running queries", b"Execution duration"),
    b"waitingqueries": (False, b"# Waiting queries", b"Wait duration"),
}


def _check_graph_usable(ctx: HandlerContext, name: bytes = b"") -> bytes:
    """Returns the graph's name. Raises ReplyError if graphs cannot be used here, or not under this name."""
    if ctx.db:
        raise resp.ReplyError("ERR graphs are available only in database 0")
    if len(name) > NAME_BYTES_MAX or name.startswith(OWN_PREFIX):
        raise resp.ReplyError(f"ERR the name of a graph may have {NAME_BYTES_MAX} bytes, and no reserved prefix")
    if why := ctx.graphs.missing_package():
        raise resp.ReplyError(why)
    return name


def _parse_count(word: bytes, what: str) -> int:
    number = resp.integer(word)
    if number is None or not 0 <= number < 1 << 40:
        raise resp.ReplyError(f"ERR {what} must be a non-negative integer")
    return number


async def graph_query_command(mode: wire.Mode, ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """GRAPH.QUERY, RO_QUERY, EXPLAIN and PROFILE: graph query [--compact] [TIMEOUT ms] [VERSION n]."""
    name, text, options = _check_graph_usable(ctx, argv[1]), argv[2], iter(argv[3:])
    compact, timeout_ms, version = False, 0, None
    for option in options:
        if option.lower() == b"--compact":
            compact = True
        elif option.lower() == b"timeout":
            timeout_ms = _parse_count(next(options, b""), "the query's timeout")
        elif option.lower() == b"version":
            version = _parse_count(next(options, b""), "the schema's version")
        else:
            return resp.error(SYNTAX)
    allows_writes = mode in (wire.Mode.QUERY, wire.Mode.PROFILE)
    may_write = allows_writes and (len(text) > SEARCHED_BYTES_MAX or bool(WRITES.search(text.lower())))
    return await ctx.graphs.run(wire.RunQuery(name, text, mode, compact, ctx.resp, timeout_ms, version), may_write)


async def graph_delete_command(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    return await ctx.graphs.run(wire.Delete(_check_graph_usable(ctx, argv[1])), may_write=True)


async def graph_copy_command(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """GRAPH.COPY graph destination [PARTITION]"""
    names, options = (_check_graph_usable(ctx, argv[1]), _check_graph_usable(ctx, argv[2])), argv[3:]
    if [option.lower() for option in options] not in ([], [b"partition"]):
        return resp.error(SYNTAX)
    request = wire.CopyPartitioned(*names) if options else wire.Copy(*names)
    return await ctx.graphs.run(request, may_write=True)


async def graph_memory_command(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """GRAPH.MEMORY USAGE graph [SAMPLES count]. It reads the whole graph, so the count makes no difference."""
    name, options = _check_graph_usable(ctx, argv[2]), argv[3:]
    if argv[1].lower() != b"usage" or (options and (len(options) != 2 or options[0].lower() != b"samples")):
        return resp.error(SYNTAX)
    if options:
        _parse_count(options[1], "the number of samples")
    return await ctx.graphs.run(wire.MeasureMemory(name), may_write=False)


def _may_read_graph(ctx: HandlerContext, name: bytes) -> bool:
    user, commands = ctx.access.find_user(ctx.user), (b"graph.ro_query", b"graph.query")
    return user is not None and any(
        ctx.access.check_command_permission(user, [command, name, b""])[0] == OK for command in commands
    )


async def list_graphs(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """GRAPH.LIST: the graphs that the user may read."""
    _check_graph_usable(ctx)
    counts: list[Any] = await call_each_group(ctx, ctx.graphs.vshards_by_group, registry.COUNT_ROWS)
    found = await ctx.graphs.graph_names(vshard for pairs in counts for vshard in pairs[::2])
    return resp.encode([name for name in found if _may_read_graph(ctx, name)], ctx.resp)


async def graph_info_command(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """GRAPH.INFO [RunningQueries] [WaitingQueries]: the queries of this node, on graphs that the user may read."""
    _check_graph_usable(ctx)
    wanted = [word.lower() for word in argv[1:]] or list(SECTIONS)
    if not SECTIONS.keys() >= set(wanted):
        return resp.error("ERR GRAPH.INFO has the sections RunningQueries and WaitingQueries")
    queries = [one for one in await ctx.graphs.list_queries() if _may_read_graph(ctx, one.name)]
    reply: list[Any] = []
    for running, title, duration in (section for word, section in SECTIONS.items() if word in wanted):
        rows = [
            [
                b"Received at",
                one.received_ms,
                b"Graph name",
                one.name,
                b"Query",
                one.text,
                duration,
                b"%.3f" % one.milliseconds,
            ]
            for one in queries
            if one.running == running
        ]
        reply += title, rows
    return resp.encode(reply, ctx.resp)


async def graph_constraint_command(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """GRAPH.CONSTRAINT CREATE|DROP graph UNIQUE|MANDATORY NODE|RELATIONSHIP label PROPERTIES count key…"""
    name = _check_graph_usable(ctx, argv[2])
    verb, kind, entity, word = (argv[at].decode("latin-1").upper() for at in (1, 3, 4, 6))
    if verb not in ("CREATE", "DROP") or kind not in ("UNIQUE", "MANDATORY"):
        return resp.error(SYNTAX)
    if entity not in ("NODE", "RELATIONSHIP") or word != "PROPERTIES":
        return resp.error(SYNTAX)
    try:
        label, keys = argv[5].decode(), tuple(key.decode() for key in argv[8:])
    except UnicodeDecodeError:
        return resp.error("ERR labels and property keys must be valid UTF-8")
    if resp.integer(argv[7]) != len(keys) or len(set(keys)) != len(keys) or len(keys) > PROPERTIES_MAX:
        return resp.error(f"ERR a constraint needs 1 to {PROPERTIES_MAX} different properties, as many as it announces")
    if not label or not all(keys):
        return resp.error("ERR labels and property keys must not be empty")
    request = wire.ChangeConstraint(name, verb == "CREATE", kind, entity, label, keys)
    return await ctx.graphs.run(request, may_write=True)


async def bulk_load(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """GRAPH.BULK graph [BEGIN] nodes edges node-tables edge-tables table…"""
    name, begins = _check_graph_usable(ctx, argv[1]), argv[2].upper() == b"BEGIN"
    counts, tables = argv[2 + begins : 6 + begins], argv[6 + begins :]
    if len(counts) < 4:
        return resp.error(SYNTAX)
    nodes, edges, node_tables, edge_tables = (_parse_count(word, "each count of GRAPH.BULK") for word in counts)
    if node_tables + edge_tables != len(tables):
        return resp.error(f"ERR GRAPH.BULK announces {node_tables + edge_tables} tables, but has {len(tables)}")
    request = wire.Load(name, begins, nodes, edges, tables[:node_tables], tables[node_tables:])
    return await ctx.graphs.run(request, may_write=True)


async def graph_config_command(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """GRAPH.CONFIG GET name, or * for all."""
    if argv[1].lower() == b"set":
        return resp.error("ERR GRAPH.CONFIG SET is not supported: change the [graph] settings and restart the node")
    if argv[1].lower() != b"get" or len(argv) != 3:
        return resp.error(SYNTAX)
    timeout_ms = ctx.graphs.settings.timeout_ms
    values = {b"TIMEOUT": timeout_ms, b"TIMEOUT_DEFAULT": timeout_ms, b"TIMEOUT_MAX": 0, b"RESULTSET_SIZE": -1}
    if argv[2] == b"*":
        return resp.encode([[name, value] for name, value in values.items()], ctx.resp)
    if (name := argv[2].upper()) not in values:
        return resp.error("ERR Unknown configuration field")
    return resp.encode([name, values[name]], ctx.resp)


HANDLERS: dict[str, AsyncHandler] = {
    "graph.query": partial(graph_query_command, wire.Mode.QUERY),
    "graph.ro_query": partial(graph_query_command, wire.Mode.READ_ONLY),
    "graph.explain": partial(graph_query_command, wire.Mode.EXPLAIN),
    "graph.profile": partial(graph_query_command, wire.Mode.PROFILE),
    "graph.delete": graph_delete_command,
    "graph.copy": graph_copy_command,
    "graph.memory": graph_memory_command,
    "graph.info": graph_info_command,
    "graph.list": list_graphs,
    "graph.constraint": graph_constraint_command,
    "graph.bulk": bulk_load,
    "graph.config": graph_config_command,
}
