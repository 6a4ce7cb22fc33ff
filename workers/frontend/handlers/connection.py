"""Commands about the client's own connection: CLIENT, SELECT, RESET, QUIT and READONLY."""

import re
from collections.abc import Callable

from nodedb_node.config import STALE_MS_MAX
from nodedb_node.errors import Kind
from workers import resp
from workers.frontend.context import HandlerContext, Login, Session

Handler = Callable[[HandlerContext, list[bytes]], bytes]

BAD_NAME = "ERR Client names cannot contain spaces, newlines or special characters."


def reset(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    ctx.set_resp(2)
    ctx.set_reply_mode(0)
    ctx.set_readonly(False)
    ctx.set_pipeline_order(None)
    ctx.select(0)
    ctx.reset_authentication()
    ctx.session.told, ctx.session.prefixes = 0, []
    ctx.session.name = b""  # the client library's name and version are kept
    return b"+RESET\r\n"


def quit_(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    ctx.closing = True
    return resp.OK


def select(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    index = resp.integer(argv[1])
    if index is None:
        return resp.error("ERR value is not an integer or out of range")
    if not -(1 << 31) <= index < 1 << 31:
        return resp.error("ERR value is out of range, value must between -2147483648 and 2147483647")
    if not 0 <= index < 16:
        return resp.error("ERR DB index is out of range")
    ctx.select(index)
    return resp.OK


def readonly(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """READONLY [milliseconds]: lets the connected node serve reads locally, within this maximum staleness."""
    stale_ms = resp.integer(argv[1]) if len(argv) > 1 else ctx.stale_ms
    if len(argv) > 2:
        return resp.error(Kind.SYNTAX.value)
    if stale_ms is None or not 0 <= stale_ms <= STALE_MS_MAX:
        return resp.error(f"ERR READONLY takes a maximum staleness in milliseconds, up to {STALE_MS_MAX}")
    ctx.set_readonly(True, stale_ms)
    return resp.OK


def readwrite(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    ctx.set_readonly(False)
    return resp.OK


def client_id(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    return resp.encode(client_id_of(ctx), 2)


def client_getname(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    return resp.encode(ctx.session.name or None, ctx.resp)


def client_setname(ctx: Login, argv: list[bytes]) -> bytes:
    if not is_valid_client_name(argv[2]):
        return resp.error(BAD_NAME)
    ctx.session.name = argv[2]
    return resp.OK


def client_setinfo(ctx: Login, argv: list[bytes]) -> bytes:
    field, value = argv[2].lower(), argv[3]
    if field not in (b"lib-name", b"lib-ver"):
        return resp.error(f"ERR Unrecognized option '{argv[2].decode('latin-1')}'")
    if not is_valid_client_name(value):
        word = field.decode()
        return resp.error(f"ERR {word} cannot contain spaces, newlines or special characters.")
    if field == b"lib-name":
        ctx.session.lib_name = value
    else:
        ctx.session.lib_ver = value
    return resp.OK


def client_on_off(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """Accepts CLIENT NO-EVICT and NO-TOUCH without effect: buffer limits apply to all clients, and idle times are
    coarse."""
    return resp.OK if argv[2].lower() in (b"on", b"off") else resp.error(Kind.SYNTAX.value)


def client_order(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    order = argv[2].lower()
    if order not in (b"strict", b"slot"):
        return resp.error(Kind.SYNTAX.value)
    ctx.set_pipeline_order(order.decode())
    return resp.OK


def client_line_for(reader: Session, line: str) -> str:
    """Drops the fields after `lib-ver` for go-redis before 9.19, which fails on those that Redis 7.4 lacks."""
    version = re.match(rb"9\.(\d{1,4})\.", reader.lib_ver)
    is_strict = reader.lib_name.startswith(b"go-redis") and version is not None and int(version[1]) < 19
    return line.partition(" tot-net-in=")[0] if is_strict else line


def client_info(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    return resp.verbatim(client_line_for(ctx.session, ctx.client_line()) + "\n", ctx.resp)


def is_valid_client_name(name: bytes) -> bool:
    return all(33 <= byte <= 126 for byte in name)


def client_id_of(ctx: HandlerContext) -> int:
    return (ctx.worker << 40) | (ctx.session.gen & 0xFFFFFFFF)


HANDLERS: dict[str, Handler] = {
    "reset": reset,
    "quit": quit_,
    "select": select,
    "readonly": readonly,
    "readwrite": readwrite,
    "client|id": client_id,
    "client|getname": client_getname,
    "client|setname": client_setname,
    "client|setinfo": client_setinfo,
    "client|no-evict": client_on_off,
    "client|no-touch": client_on_off,
    "client|order": client_order,
    "client|info": client_info,
}
