"""HOTKEYS and LATENCY TOP, which merge the workers' profiles (workers/frontend/profiler.py). Does I/O: a timer."""

import asyncio
from collections.abc import Iterable, Iterator
from itertools import groupby, islice
from typing import Any

import msgspec

from nodedb_node.admin.activity import (
    NO_BOTTLENECK,
    BlockingSession,
    Consumer,
    TopReport,
    busiest_commands,
    find_wait_bottleneck,
    worker_activity,
)
from nodedb_node.clocks.system import now_us, wall_ms
from nodedb_node.errors import Kind
from nodedb_node.native.costs import Cost
from nodedb_node.native.kernels import slot_of_key
from nodedb_node.native.metrics import read_command_counters, read_counters
from nodedb_node.routing.table import SLOTS, vshard_of_slot
from workers import resp
from workers.acl.user import READ
from workers.engines.sql.locks.listing import root_blockers
from workers.engines.sql.wire import ListSessions
from workers.frontend.context import HandlerContext
from workers.frontend.handlers.auth import AsyncHandler
from workers.frontend.handlers.clients import client_list_lines
from workers.frontend.local_admin import client_id
from workers.frontend.profiler import HOTKEYS_ID, add_costs
from workers.frontend.requests import ClientFilter, Profile, ReadProfile, StartProfile

TOP_MS, TOP_MS_MAX, TOP_COUNT = 1000, 20_000, 10
TOP_RATIO = 16  # on a busy worker; a quiet one times every command
TOP_GRACE_MS = 30_000  # a profile that nobody has read by then is dropped
SHOWN_KEY_BYTES = 200


def _integer_between(word: bytes | None, least: int, most: int, error: str) -> int:
    if word is None:
        raise resp.ReplyError(Kind.SYNTAX.value)
    if (number := resp.integer(word)) is None or not least <= number <= most:
        raise resp.ReplyError(f"ERR {error}")
    return number


def _ranked[K](costs: Iterable[tuple[K, Cost]], by: str, count: int) -> list[tuple[K, Cost]]:
    return sorted(add_costs({}, costs).items(), key=lambda item: -getattr(item[1], by))[:count]


# ---- HOTKEYS ----


def _parse_metrics(words: Iterator[bytes]) -> list[str]:
    if next(words, b"").lower() != b"metrics":
        raise resp.ReplyError("ERR METRICS parameter is required")
    count = _integer_between(next(words, None), 1, 2, "METRICS count must be > 0 and <= 2")
    metrics = [word.decode("latin-1").upper() for word in islice(words, count)]
    if len(metrics) < count:
        raise resp.ReplyError("ERR METRICS count does not match number of metric types provided")
    if set(metrics) - {"CPU", "NET"}:
        raise resp.ReplyError("ERR METRICS no valid metrics passed. Supported: CPU|NET")
    if len(set(metrics)) < count:
        raise resp.ReplyError(f"ERR METRICS {metrics[0]} defined more than once!")
    return metrics


def _parse_slots(count_word: bytes, words: Iterator[bytes]) -> set[int]:
    count = _integer_between(count_word, 1, SLOTS, f"SLOTS count must be between 1 and {SLOTS}")
    slots = {_integer_between(next(words, None), 0, SLOTS - 1, "Invalid or out of range slot") for _ in range(count)}
    if len(slots) < count:
        raise resp.ReplyError("ERR duplicate slot number")
    return slots


def _parse_start(words: Iterator[bytes], standalone: bool) -> StartProfile:
    metrics, count, seconds, ratio, slots = _parse_metrics(words), 10, 0, 1, set[int]()
    for word in words:
        match word.lower(), next(words, None):
            case b"count", value:
                count = _integer_between(value, 1, 64, "COUNT must be between 1 and 64")
            case b"duration", value:
                seconds = _integer_between(value, 1, 1_000_000, "DURATION must be between 1 and 1000000")
            case b"sample", value:
                ratio = _integer_between(value, 1, 2**31 - 1, "SAMPLE ratio must be positive")
            case b"slots", bytes(value):
                if standalone:
                    raise resp.ReplyError("ERR SLOTS parameter cannot be used in non-cluster mode")
                if slots:
                    raise resp.ReplyError("ERR SLOTS parameter already specified")
                slots = _parse_slots(value, words)
            case _:
                raise resp.ReplyError(Kind.SYNTAX.value)
    return StartProfile(HOTKEYS_ID, ratio, seconds * 1000, count, metrics, frozenset(slots))


async def _read_hotkeys(ctx: HandlerContext, stops: bool = False, drops: bool = False) -> list[Profile]:
    request = ReadProfile(HOTKEYS_ID, ctx.user, "hotkeys|get", stops, drops)
    return [one for one in await ctx.query_workers_in_scope(request, Profile | None) if one]


async def _is_tracking(ctx: HandlerContext, stops: bool = False) -> bool:
    return any(one.was_running for one in await _read_hotkeys(ctx, stops))


async def hotkeys_start(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    request = _parse_start(iter(argv[2:]), ctx.standalone)
    if await _is_tracking(ctx) or not any(await ctx.query_workers_in_scope(request, bool)):
        return resp.error("ERR hotkey tracking session already in progress")
    return resp.OK


async def hotkeys_stop(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    return resp.OK if await _is_tracking(ctx, stops=True) else resp.encode(None, ctx.resp)


async def hotkeys_reset(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    if await _is_tracking(ctx):
        return resp.error("ERR hotkey tracking session in progress, stop tracking first")
    await _read_hotkeys(ctx, drops=True)
    return resp.OK


def _slot_ranges(slots: frozenset[int]) -> list[resp.Value]:
    runs = ([slot for _, slot in run] for _, run in groupby(enumerate(sorted(slots)), lambda pair: pair[1] - pair[0]))
    return [[run[0], run[-1]] if len(run) > 1 else [run[0]] for run in runs] or [[0, SLOTS - 1]]


async def hotkeys_get(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    if not (profiles := await _read_hotkeys(ctx)):
        return resp.encode(None, ctx.resp)
    first, keys = profiles[0], [(name, cost) for one in profiles for (_, name), cost in one.keys]
    options, total = first.options, {name: sum(one.totals[name] for one in profiles) for name in first.totals}
    by_time, by_size = _ranked(keys, "ns", options.count), _ranked(keys, "size", options.count)
    fields: list[tuple[str, str, Any]] = [  # each with the metric that it needs
        ("", "tracking-active", int(any(one.was_running for one in profiles))),
        ("", "sample-ratio", options.ratio),
        ("", "selected-slots", _slot_ranges(options.slots)),
        ("", "all-commands-all-slots-us", total["commands_us"]),
        ("", "net-bytes-all-commands-all-slots", total["net_bytes"]),
        ("", "collection-start-time-unix-ms", first.began_ms),
        ("", "collection-duration-ms", first.totals["ms"]),
        ("CPU", "total-cpu-time-user-ms", total["user_ms"]),
        ("CPU", "total-cpu-time-sys-ms", total["system_ms"]),
        ("NET", "total-net-bytes", total["net_bytes"]),
        ("CPU", "by-cpu-time-us", [part for name, cost in by_time for part in (name, cost.ns // 1000)]),
        ("NET", "by-net-bytes", [part for name, cost in by_size for part in (name, cost.size)]),
    ]
    return resp.encode([{name: value for metric, name, value in fields if metric in ("", *options.metrics)}], ctx.resp)


# ---- LATENCY TOP ----


def _consumer(name: str, detail: str, cost: Cost, seconds: float) -> Consumer:
    return Consumer(name, cost.calls / seconds, cost.ns / 1e9 / seconds, cost.size / seconds, detail)


def _busiest_keys(profiles: list[Profile], seconds: float) -> Iterator[Consumer]:
    for (db, key), cost in _ranked((item for one in profiles for item in one.keys), "ns", TOP_COUNT):
        name = key[:SHOWN_KEY_BYTES].decode(errors="backslashreplace") + "…" * (len(key) > SHOWN_KEY_BYTES)
        yield _consumer(name, f"db={db} vshard={vshard_of_slot(slot_of_key(key))}", cost, seconds)


async def _busiest_clients(ctx: HandlerContext, profiles: list[Profile], seconds: float) -> list[Consumer]:
    ranked = _ranked((item for one in profiles for item in one.clients), "ns", TOP_COUNT)
    ids = [client for client, _ in ranked if isinstance(client, int)]
    lines = await client_list_lines(ctx, ClientFilter(ids=ids)) if ids and len(profiles) == ctx.workers else {}
    found = []
    for client, cost in ranked:
        if isinstance(client, str):
            address, _, detail = client.partition(" ")
        else:
            fields = dict(field.partition("=")[::2] for field in lines.get(client, f"id={client}").split(" "))
            address = fields.get("addr", "(closed)").replace("http:0", "(internal)")
            detail = " ".join(f"{name}={fields[name]}" for name in ("name", "user", "cmd", "id") if fields.get(name))
        found.append(_consumer(address, detail, cost, seconds))
    return found


async def _blocking_sessions(ctx: HandlerContext, notes: list[str]) -> list[BlockingSession]:
    """Adds to `notes` what it cannot show."""
    listing = await ctx.sql.directory.list_sessions(ListSessions(ctx.user))
    notes += listing.gaps
    sessions = {session.owner: session for session in listing.sessions}
    blocking = list[BlockingSession]()
    for owner, waiters in root_blockers(listing.locks or ()).most_common(TOP_COUNT):
        if (session := sessions.get(owner)) is None:
            notes.append(f"an SQL command, or a session that is not listed, keeps {waiters} waiting")
        elif not listing.shows(session):
            notes.append(f"another user's SQL session keeps {waiters} waiting")
        else:
            began_s = session.transaction_began_s
            blocking.append(
                BlockingSession(
                    pid=session.pid,
                    node=session.node,
                    waiters=waiters,
                    transaction_seconds=max(0, wall_ms() / 1000 - began_s) if began_s else 0,
                    state=session.state,
                    user=session.user,
                    application=session.application,
                    address=f"{session.host}:{session.port}",
                    query=session.query,
                )
            )
    return blocking


async def _profile_worker(ctx: HandlerContext, worker: int, duration_ms: int) -> Profile | None:
    """Returns None if the worker does not answer."""
    own = client_id(ctx.worker, ctx.session.gen)
    try:
        await ctx.query_worker(worker, StartProfile(own, TOP_RATIO, duration_ms + TOP_GRACE_MS, TOP_COUNT), bool)
        await asyncio.sleep(duration_ms / 1000)
        request = ReadProfile(own, ctx.user, "latency|top", stops=True, drops=True)
        profile: Profile | None = await ctx.query_worker(worker, request, Profile | None)
    except resp.ReplyError:
        return None
    return profile


async def latency_top(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """LATENCY TOP [milliseconds]: watches the whole node for that long, and returns a TopReport as JSON."""
    if len(argv) > 3:
        return resp.error(Kind.SYNTAX.value)
    error = f"milliseconds must be between 100 and {TOP_MS_MAX}"
    duration_ms = _integer_between(argv[2], 100, TOP_MS_MAX, error) if argv[2:] else TOP_MS
    ctx.note_voluntary_wait()
    workers, began_us = range(ctx.workers), now_us()
    blocks = [ctx.metrics_of(worker) for worker in workers]
    counters, calls = [*map(read_counters, blocks)], [*map(read_command_counters, blocks)]
    answers = await asyncio.gather(*(_profile_worker(ctx, worker, duration_ms) for worker in workers))
    seconds, profiles = (now_us() - began_us) / 1e6, [one for one in answers if one]
    activity = [worker_activity(n, ctx.cores_of(n), counters[n], read_counters(blocks[n]), seconds) for n in workers]
    commands = busiest_commands([(calls[n], read_command_counters(blocks[n])) for n in workers], seconds)
    notes = [f"worker-{n} does not answer, so its clients and keys are missing" for n in workers if not answers[n]]
    if not (known := ctx.access.find_user(ctx.user)) or not known.user.may_access_prefix(b"", READ, "latency|top"):
        notes.append("keys that this user may not read are left out")
    profiled_s = max((one.totals["ms"] for one in profiles), default=duration_ms) / 1000
    awaits_locks = ctx.sql.has_port and any("locks" in worker.waiting for worker in activity)
    blocking_sessions = await _blocking_sessions(ctx, notes) if awaits_locks else []
    report = TopReport(
        seconds=seconds,
        limited_by=find_wait_bottleneck(activity, commands) or NO_BOTTLENECK,
        workers=activity,
        commands=commands[:TOP_COUNT],
        clients=await _busiest_clients(ctx, profiles, profiled_s),
        keys=list(_busiest_keys(profiles, profiled_s)),
        notes=notes,
        blocking_sessions=blocking_sessions,
    )
    return resp.bulk(msgspec.json.encode(report))


HANDLERS: dict[str, AsyncHandler] = {
    "hotkeys|start": hotkeys_start,
    "hotkeys|stop": hotkeys_stop,
    "hotkeys|get": hotkeys_get,
    "hotkeys|reset": hotkeys_reset,
    "latency|top": latency_top,
}
