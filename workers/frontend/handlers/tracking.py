"""Client-side caching: CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO.

Invariant: a rejected command leaves the connection unchanged. csrc/channels/tracking.h describes which invalidations
are sent, and when.
"""

from dataclasses import dataclass, field

from nodedb_node.errors import Kind
from nodedb_node.native.tracking import Receiver, Tracks
from workers import resp
from workers.frontend.context import Context
from workers.frontend.handlers.auth import AsyncHandler
from workers.frontend.handlers.clients import Wrong
from workers.frontend.requests import FindClient

OPTIONS = {b"bcast": Tracks.BCAST, b"optin": Tracks.OPTIN, b"optout": Tracks.OPTOUT, b"noloop": Tracks.NOLOOP}
CHOICES = Tracks.OPTIN | Tracks.OPTOUT
SWITCHED = "before disabling tracking for this client, and then re-enabling it with a different mode."


@dataclass(slots=True)
class Asked:
    """The options of CLIENT TRACKING."""

    how: Tracks = Tracks.ON
    to: int = 0  # the client that is told; 0 = itself
    receiver: Receiver = field(default_factory=Receiver)
    prefixes: list[bytes] = field(default_factory=list)


async def _read(ctx: Context, options: list[bytes]) -> Asked:
    asked, words = Asked(), iter(options)
    for word in words:
        name = word.lower()
        if name in OPTIONS:
            asked.how |= OPTIONS[name]
            continue
        value = next(words, None)
        if name not in (b"redirect", b"prefix") or value is None:
            raise Wrong(Kind.SYNTAX.value)
        if name == b"prefix":
            asked.prefixes.append(value)
        elif asked.to:
            raise Wrong("ERR A client can only redirect to a single other client")
        else:
            asked.to, asked.receiver = await _receiver(ctx, value)
    return asked


async def _receiver(ctx: Context, text: bytes) -> tuple[int, Receiver]:
    number = resp.integer(text)
    if number is None:
        raise Wrong("ERR value is not an integer or out of range")
    worker = number >> 40
    conn = await ctx.ask_one(worker, FindClient(number), int) if number > 0 and worker < ctx.workers else -1
    if conn < 0:
        raise Wrong("ERR The client ID you want redirect to does not exist")
    return number, Receiver(worker, conn, number & 0xFFFFFFFF)


def _overlap(new: list[bytes], present: list[bytes]) -> None:
    """Raises Wrong where a key could have two prefixes of the client."""
    for i, prefix in enumerate(new):
        for kind, others in (("an existing", present), ("another provided", new[i + 1 :])):
            for other in others:
                if prefix.startswith(other) or other.startswith(prefix):
                    shown = prefix.decode("latin-1"), other.decode("latin-1")
                    raise Wrong(
                        f"ERR Prefix '{shown[0]}' overlaps with {kind} prefix '{shown[1]}'. "
                        "Prefixes for a single client must not overlap."
                    )


def _check(asked: Asked, before: Tracks, present: list[bytes]) -> None:
    how = asked.how
    if asked.prefixes and Tracks.BCAST not in how:
        raise Wrong("ERR PREFIX option requires BCAST mode to be enabled")
    if before and (before ^ how) & Tracks.BCAST:
        raise Wrong(f"ERR You can't switch BCAST mode on/off {SWITCHED}")
    if Tracks.BCAST in how and how & CHOICES:
        raise Wrong("ERR OPTIN and OPTOUT are not compatible with BCAST")
    if how & CHOICES == CHOICES:
        raise Wrong("ERR You can't specify both OPTIN mode and OPTOUT mode")
    if (before | how) & CHOICES == CHOICES:
        raise Wrong(f"ERR You can't switch OPTIN/OPTOUT mode {SWITCHED}")
    _overlap(asked.prefixes, present)


async def client_tracking(ctx: Context, argv: list[bytes]) -> bytes:
    session = ctx.session
    asked = await _read(ctx, argv[3:])
    if argv[2].lower() == b"off":
        ctx.track(Tracks(0), Receiver(), [])
        session.told, session.prefixes = 0, []
        return resp.OK
    if argv[2].lower() != b"on":
        raise Wrong(Kind.SYNTAX.value)
    _check(asked, ctx.tracks(), session.prefixes)
    ctx.track(asked.how, asked.receiver, asked.prefixes)
    session.told, session.prefixes = asked.to, sorted({*session.prefixes, *asked.prefixes})
    return resp.OK


async def client_caching(ctx: Context, argv: list[bytes]) -> bytes:
    how, word = ctx.tracks(), argv[2].lower()
    if not how:
        return resp.error(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode "
            "enabled"
        )
    if word not in (b"yes", b"no"):
        return resp.error(Kind.SYNTAX.value)
    mode = "OPTIN" if word == b"yes" else "OPTOUT"
    if Tracks[mode] not in how:
        said = word.decode().upper()
        return resp.error(f"ERR CLIENT CACHING {said} is only valid when tracking is enabled in {mode} mode.")
    ctx.cache_next()
    return resp.OK


async def client_getredir(ctx: Context, argv: list[bytes]) -> bytes:
    return resp.encode(ctx.session.told if ctx.tracks() else -1, ctx.resp)


async def client_trackinginfo(ctx: Context, argv: list[bytes]) -> bytes:
    how = ctx.tracks()
    words = ["on" if how else "off"]
    words += [name for name in ("bcast", "optin", "optout", "noloop") if Tracks[name.upper()] in how]
    if Tracks.CACHING in how:
        words.insert(2, "caching-yes" if Tracks.OPTIN in how else "caching-no")
    words += ["broken_redirect"] if Tracks.BROKEN in how else []
    prefixes = ctx.session.prefixes if how else []
    return b"".join(
        (
            resp.map_head(3, ctx.resp),
            resp.bulk(b"flags"),
            resp.set_head(len(words), ctx.resp),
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
