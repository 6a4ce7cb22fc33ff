"""Commands for operators: INFO, CONFIG SET, SLOWLOG, LATENCY and SHUTDOWN.

They cover all workers of the node, except that INFO on a worker's own port covers only that worker.
"""

from nodedb_node.errors import Kind
from nodedb_node.native.clients import SLOW_ARGUMENT_BYTES, SLOW_ARGUMENTS_MAX
from nodedb_node.native.metrics import read_error_counts
from nodedb_node.routing.table import groups_of_slots
from workers import resp
from workers.acl.user import READ
from workers.commands import table
from workers.commands.row import Flag
from workers.frontend import live_settings
from workers.frontend.context import HandlerContext
from workers.frontend.handlers.auth import AsyncHandler
from workers.frontend.handlers.clients import client_list_lines
from workers.frontend.handlers.keyspace import keyspace_stats
from workers.frontend.handlers.server import extract_keys
from workers.frontend.requests import (
    ChangeSettings,
    ClientFilter,
    GetCommandStats,
    GetLatencyEvents,
    GetSlowlog,
    ResetStats,
    SlowCommand,
)
from workers.frontend.server_info import CommandStats, command_stats, error_stats, sum_stats

SLOW_COUNT = 10
SHUTDOWN_WORDS = {b"nosave", b"save", b"now", b"force"}


async def info(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    wanted = {name.decode("latin-1").lower() for name in argv[1:]}
    everything = not wanted or wanted & {"default", "all", "everything"}
    databases = await keyspace_stats(ctx, ctx.served_groups()) if everything or "keyspace" in wanted else []
    sections = dict(ctx.info(ctx.worker_stats(), databases))
    sections["errorstats"] = error_stats([read_error_counts(ctx.metrics_of(one)) for one in ctx.workers_in_scope()])
    sections["keyspace"] = sections.pop("keyspace")  # it stays the last of the default sections
    if wanted & {"commandstats", "all", "everything"}:
        sections["commandstats"] = command_stats(
            await ctx.query_workers_in_scope(GetCommandStats(), dict[str, CommandStats])
        )
    parts = []
    for name, facts in sections.items():
        if everything or name in wanted:
            lines = "".join(f"{key}:{value}\r\n" for key, value in facts.items())
            parts.append(f"# {name.capitalize() if len(name) > 3 else name.upper()}\r\n{lines}")
    return resp.verbatim("\r\n".join(parts), ctx.resp)


async def memory_stats(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """MEMORY STATS, with those of Redis's fields that apply here."""
    counted, rows = ctx.worker_stats(), await keyspace_stats(ctx, ctx.served_groups())
    all_, keys = sum_stats(counted), sum(number for number, _, _ in rows)
    overhead = max(0, all_.memory_bytes - all_.data_bytes)
    facts: dict[str, int | float] = {
        "total.allocated": all_.memory_bytes,
        "overhead.total": overhead,
        "keys.count": keys,
        "keys.bytes-per-key": all_.data_bytes // max(1, keys),
        "dataset.bytes": all_.data_bytes,
        "dataset.percentage": 100 * all_.data_bytes / max(1, all_.data_bytes + overhead),
        "allocator.resident": all_.resident_bytes,
        "fragmentation": all_.resident_bytes / max(1, all_.memory_bytes),
        "fragmentation.bytes": all_.resident_bytes - all_.memory_bytes,
    }
    parts = [
        resp.bulk(name.encode())
        + (resp.encode(value, ctx.resp) if isinstance(value, int) else resp.double(value, ctx.resp))
        for name, value in facts.items()
    ]
    return resp.encode_map_header(len(facts), ctx.resp) + b"".join(parts)


async def config_set(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """CONFIG SET: changes all of the given settings, or none."""
    present, values = ctx.settings(), dict[str, int]()
    names = [name.decode("latin-1").lower() for name in argv[2::2]]
    for name, text in zip(names, argv[3::2], strict=False):
        if name not in present and name not in live_settings.USERS:
            return resp.error(f"ERR Unknown option or number of arguments for CONFIG SET - '{name}'")
        try:
            if names.count(name) > 1:
                raise live_settings.Refused("duplicate parameter")
            value = live_settings.parse_setting(name, text.decode("latin-1"), present)
        except live_settings.Refused as error:
            return resp.error(f"ERR CONFIG SET failed (possibly related to argument '{name}') - {error}")
        if value is not None:
            values[name] = value
    if len(argv) % 2:
        return resp.error(Kind.WRONG_ARITY.value.format(name="config|set"))
    if values:
        await ctx.query_all_workers(ChangeSettings(values), None)
    return resp.OK


async def config_resetstat(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """Resets INFO's counters in the workers that the port covers. `/metrics` is not reset."""
    await ctx.query_workers_in_scope(ResetStats(), None)
    return resp.OK


async def _collect_slowlog(ctx: HandlerContext, reset: bool) -> list[SlowCommand]:
    """The slow commands, the newest first. A worker's port lists only its own, since cluster clients ask them all."""
    found = await (ctx.query_all_workers if reset else ctx.query_workers_in_scope)(GetSlowlog(reset), list[SlowCommand])
    return sorted(
        (slow for of_worker in found for slow in of_worker), key=lambda slow: (slow.at_s, slow.id), reverse=True
    )


def _all_named_keys(argv: list[bytes]) -> list[bytes]:
    """Returns the keys of a logged command, or [] if its arguments may also concern others."""
    row = table.find_command(argv)
    if row and Flag.ONCE in row.flags and len(argv) > 2:
        row = table.find_command(argv[2:])
    if row is None or row.flags & (Flag.SCRIPT | Flag.PATTERNS | Flag.PUBSUB) or len(argv) >= SLOW_ARGUMENTS_MAX:
        return []
    found = extract_keys(argv)
    return [key for key, _ in found] if isinstance(found, list) else []


def _readable_arguments(ctx: HandlerContext, argv: list[bytes]) -> list[bytes]:
    """Hides the arguments unless the user may read the command's keys. If those are unknown, it must read all."""
    known = ctx.access.find_user(ctx.user)
    if len(argv) == 1 or (known and known.user.may_access_prefix(b"", READ, "slowlog|get")):
        return argv
    keys = _all_named_keys(argv)
    if (
        known
        and keys
        and all(len(key) <= SLOW_ARGUMENT_BYTES and known.user.may_read(key, "slowlog|get") for key in keys)
    ):
        return argv
    return [argv[0], b"(redacted)"]


async def slowlog_get(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    count = resp.integer(argv[2]) if len(argv) > 2 else SLOW_COUNT
    if len(argv) > 3:
        return resp.error("ERR unknown subcommand or wrong number of arguments for 'GET'. Try SLOWLOG HELP.")
    if count is None or count < -1:
        return resp.error("ERR count should be greater than or equal to -1")
    found = await _collect_slowlog(ctx, reset=False)
    found = found if count < 0 else found[:count]
    elsewhere = [slow.client for slow in found if slow.client and not slow.address]  # clients of other workers
    known = await client_list_lines(ctx, ClientFilter(ids=elsewhere)) if elsewhere else {}
    clients = {number: dict(field.split("=", 1) for field in line.split(" ")) for number, line in known.items()}
    entries: list[resp.Value] = []
    for slow in found:
        client = clients.get(slow.client, {"addr": slow.address, "name": slow.name.decode("latin-1")})
        arguments: list[resp.Value] = [*_readable_arguments(ctx, slow.arguments)]
        entries.append([slow.id, slow.at_s, slow.took_us, arguments, client["addr"], client["name"]])
    return resp.encode(entries, ctx.resp)


async def slowlog_len(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    return resp.encode(len(await _collect_slowlog(ctx, reset=False)), ctx.resp)


async def slowlog_reset(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    await _collect_slowlog(ctx, reset=True)
    return resp.OK


Samples = list[tuple[int, int]]


async def _latency_events(ctx: HandlerContext, reset: list[str] | None = None) -> dict[str, tuple[int, Samples]]:
    """Merges all workers' LATENCY events into {event: (largest latency, samples in time order)}."""
    joined: dict[str, tuple[int, Samples]] = {}
    for of_worker in await ctx.query_all_workers(GetLatencyEvents(reset), dict[str, tuple[int, Samples]]):
        for event, (largest, samples) in of_worker.items():
            before, others = joined.get(event, (0, []))
            joined[event] = (max(before, largest), sorted([*others, *samples]))
    return joined


async def latency_latest(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    rows: list[resp.Value] = []
    for event, (largest, samples) in (await _latency_events(ctx)).items():
        rows.append([event, *samples[-1], largest])
    return resp.encode(rows, ctx.resp)


async def latency_history(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    _, samples = (await _latency_events(ctx)).get(argv[2].decode("latin-1"), (0, []))
    return resp.encode([[*sample] for sample in samples], ctx.resp)


async def latency_reset(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    names = [name.decode("latin-1") for name in argv[2:]]
    known = await _latency_events(ctx, reset=names)
    return resp.encode(len([event for event in known if not names or event in names]), ctx.resp)


async def shutdown(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """SHUTDOWN closes the connection without a reply, as in Redis. Acknowledged writes are durable with any option."""
    words = [word.lower() for word in argv[1:]]
    if words == [b"abort"]:
        return resp.error("ERR No shutdown in progress.")
    if set(words) - SHUTDOWN_WORDS or {b"save", b"nosave"} <= set(words):
        return resp.error(Kind.SYNTAX.value)
    ctx.stop_node()
    ctx.closing = True
    return b""


async def cluster_failover(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """CLUSTER FAILOVER: after OK, this worker takes over the groups once it has caught up. A majority always elects the
    leader, so FORCE only skips the master's consent, and TAKEOVER is refused."""
    how = [word.lower() for word in argv[2:]]
    if how not in ([], [b"force"], [b"takeover"]):
        return resp.error(Kind.SYNTAX.value)
    if how == [b"takeover"]:
        return resp.error(
            "ERR a node cannot lead without a majority: use FORCE, or nodedb-node recover if the others are lost "
            "for good"
        )
    members = {member.id: member for member in ctx.members()}
    if ctx.member_id not in members or not (own := members[ctx.member_id]).master:
        return resp.error(
            "ERR You should send CLUSTER FAILOVER to a replica; this worker already leads keys, so use "
            "nodedb-node group transfer"
        )
    master = members[own.master]
    if not master.up and not how:
        return resp.error("ERR Master is down or failed, please use CLUSTER FAILOVER FORCE")
    refused = await ctx.access.request_leadership(groups_of_slots(master.slots, ctx.routes()))
    return resp.error(f"ERR {refused}") if refused else resp.OK


HANDLERS: dict[str, AsyncHandler] = {
    "info": info,
    "config|set": config_set,
    "config|resetstat": config_resetstat,
    "cluster|failover": cluster_failover,
    "slowlog|get": slowlog_get,
    "slowlog|len": slowlog_len,
    "slowlog|reset": slowlog_reset,
    "memory|stats": memory_stats,
    "latency|latest": latency_latest,
    "latency|history": latency_history,
    "latency|reset": latency_reset,
    "shutdown": shutdown,
}
