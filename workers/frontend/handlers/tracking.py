"""Client-side caching: CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO.

Invariant: a rejected command leaves the connection unchanged. csrc/channels/tracking.h describes which invalidations
are sent, and when.
"""

from dataclasses import dataclass, field

from nodedb_node.errors import Kind
from nodedb_node.native.tracking import InvalidationReceiver, TrackingMode
from workers import resp
from workers.frontend.context import HandlerContext
from workers.frontend.handlers.auth import AsyncHandler
from workers.frontend.handlers.clients import ArgumentError
from workers.frontend.requests import FindClient

OPTIONS = {
    b"bcast": TrackingMode.BCAST,
    b"optin": TrackingMode.OPTIN,
    b"optout": TrackingMode.OPTOUT,
    b"noloop": TrackingMode.NOLOOP,
}
CHOICES = TrackingMode.OPTIN | TrackingMode.OPTOUT
SWITCHED = "before disabling tracking for this client, and then re-enabling it with a different mode."


@dataclass(slots=True)
class TrackingOptions:
    """The options of CLIENT TRACKING."""

    how: TrackingMode = TrackingMode.ON
    to: int = 0  # id of the client that receives the invalidations; 0 = this client
    receiver: InvalidationReceiver = field(default_factory=InvalidationReceiver)
    prefixes: list[bytes] = field(default_factory=list)


async def _parse_options(ctx: HandlerContext, options: list[bytes]) -> TrackingOptions:
    asked, words = TrackingOptions(), iter(options)
    for word in words:
        name = word.lower()
        if name in OPTIONS:
            asked.how |= OPTIONS[name]
            continue
        value = next(words, None)
        if name not in (b"redirect", b"prefix") or value is None:
            raise ArgumentError(Kind.SYNTAX.value)
        if name == b"prefix":
            asked.prefixes.append(value)
        elif asked.to:
            raise ArgumentError("ERR A client can only redirect to a single other client")
        else:
            asked.to, asked.receiver = await _find_redirect_target(ctx, value)
    return asked


async def _find_redirect_target(ctx: HandlerContext, text: bytes) -> tuple[int, InvalidationReceiver]:
    number = resp.integer(text)
    if number is None:
        raise ArgumentError("ERR value is not an integer or out of range")
    worker = number >> 40
    conn = await ctx.query_worker(worker, FindClient(number), int) if number > 0 and worker < ctx.workers else -1
    if conn < 0:
        raise ArgumentError("ERR The client ID you want redirect to does not exist")
    return number, InvalidationReceiver(worker, conn, number & 0xFFFFFFFF)


def _check_prefix_overlap(new: list[bytes], present: list[bytes]) -> None:
    """Raises ArgumentError if two of the client's prefixes overlap."""
    for i, prefix in enumerate(new):
        for kind, others in (("an existing", present), ("another provided", new[i + 1 :])):
            for other in others:
                if prefix.startswith(other) or other.startswith(prefix):
                    shown = prefix.decode("latin-1"), other.decode("latin-1")
                    raise ArgumentError(
                        f"ERR Prefix '{shown[0]}' overlaps with {kind} prefix '{shown[1]}'. "
                        "Prefixes for a single client must not overlap."
                    )


def _check_options(asked: TrackingOptions, before: TrackingMode, present: list[bytes]) -> None:
    how = asked.how
    if asked.prefixes and TrackingMode.BCAST not in how:
        raise ArgumentError("ERR PREFIX option requires BCAST mode to be enabled")
    if before and (before ^ how) & TrackingMode.BCAST:
        raise ArgumentError(f"ERR You can't switch BCAST mode on/off {SWITCHED}")
    if TrackingMode.BCAST in how and how & CHOICES:
        raise ArgumentError("ERR OPTIN and OPTOUT are not compatible with BCAST")
    if how & CHOICES == CHOICES:
        raise ArgumentError("ERR You can't specify both OPTIN mode and OPTOUT mode")
    if (before | how) & CHOICES == CHOICES:
        raise ArgumentError(f"ERR You can't switch OPTIN/OPTOUT mode {SWITCHED}")
    _check_prefix_overlap(asked.prefixes, present)


async def client_tracking(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    session = ctx.session
    asked = await _parse_options(ctx, argv[3:])
    if argv[2].lower() == b"off":
        ctx.set_tracking(TrackingMode(0), InvalidationReceiver(), [])
        session.told, session.prefixes = 0, []
        return resp.OK
    if argv[2].lower() != b"on":
        raise ArgumentError(Kind.SYNTAX.value)
    _check_options(asked, ctx.tracking_flags(), session.prefixes)
    ctx.set_tracking(asked.how, asked.receiver, asked.prefixes)
    session.told, session.prefixes = asked.to, sorted({*session.prefixes, *asked.prefixes})
    return resp.OK


async def client_caching(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    how, word = ctx.tracking_flags(), argv[2].lower()
    if not how:
        return resp.error(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode "
            "enabled"
        )
    if word not in (b"yes", b"no"):
        return resp.error(Kind.SYNTAX.value)
    mode = "OPTIN" if word == b"yes" else "OPTOUT"
    if TrackingMode[mode] not in how:
        said = word.decode().upper()
        return resp.error(f"ERR CLIENT CACHING {said} is only valid when tracking is enabled in {mode} mode.")
    ctx.apply_client_caching()
    return resp.OK


async def client_getredir(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    return resp.encode(ctx.session.told if ctx.tracking_flags() else -1, ctx.resp)


async def client_trackinginfo(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    how = ctx.tracking_flags()
    words = ["on" if how else "off"]
    words += [name for name in ("bcast", "optin", "optout", "noloop") if TrackingMode[name.upper()] in how]
    if TrackingMode.CACHING in how:
        words.insert(2, "caching-yes" if TrackingMode.OPTIN in how else "caching-no")
    words += ["broken_redirect"] if TrackingMode.BROKEN in how else []
    prefixes = ctx.session.prefixes if how else []
    return b"".join(
        (
            resp.encode_map_header(3, ctx.resp),
            resp.bulk(b"flags"),
            resp.encode_set_header(len(words), ctx.resp),
            *(resp.bulk(word.encode()) for word in words),
            resp.bulk(b"redirect"),
            resp.encode(ctx.session.told if how else -1, ctx.resp),
            resp.bulk(b"prefixes"),
            resp.encode(list(prefixes), ctx.resp),
        )
    )


HANDLERS: dict[str, AsyncHandler] = {
    "client|tracking": client_tracking,
    "client|caching": client_caching,
    "client|getredir": client_getredir,
    "client|trackinginfo": client_trackinginfo,
}
