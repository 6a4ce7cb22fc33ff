"""The ACL command: users, their rules, and the log of denials. Does I/O: random passwords and the age of log entries.

Invariant: a change gets its reply once it is durable and in effect in every worker. Keywords and errors are those of
Redis 7.0; replies that depend on the command set are built from the command table.
"""

import secrets
from collections.abc import Callable

from nodedb_node.clocks.system import wall_ms
from nodedb_node.metadata.limits import USER_BYTES_MAX, USER_NAME_BYTES_MAX, USERS_MAX
from nodedb_node.native import access as native
from workers import resp
from workers.acl import commandset, rules
from workers.acl.access import LoadedUser
from workers.acl.user import DEFAULT, Selector, User, encode
from workers.commands import table
from workers.commands.row import Flag
from workers.frontend.context import HandlerContext
from workers.frontend.handlers.auth import AsyncHandler
from workers.frontend.handlers.connection import client_line_for

Handler = Callable[[HandlerContext, list[bytes]], bytes]

NO_FILE = (
    "ERR This Redis instance is not configured to use an ACL file. None is needed: ACL SETUSER stores each change "
    "durably, on every node."
)
GENPASS_BITS_MAX = 4_096
GENPASS_RANGE = (
    "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to "
    f"{GENPASS_BITS_MAX}"
)
LOG_COUNT = 10


def whoami(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    return resp.bulk(ctx.user)


def acl_users(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    return resp.encode(list(ctx.access.user_names), ctx.resp)


def acl_list(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    known = [ctx.access.find_user(name) for name in ctx.access.user_names]
    return resp.encode([one.user.acl_list_line() for one in known if one is not None], ctx.resp)


def getuser(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    known = ctx.access.find_user(argv[2])
    if known is None:
        return resp.encode(None, ctx.resp)
    user = known.user
    flags = resp.encode_set_header(len(user.flags), ctx.resp) + b"".join(
        resp.bulk(flag.encode()) for flag in user.flags
    )
    root, *others = user.selectors
    parts = [resp.encode_map_header(6, ctx.resp), resp.bulk(b"flags"), flags, resp.bulk(b"passwords")]
    parts += [resp.encode(list(user.passwords), ctx.resp), _encode_selector(root), resp.bulk(b"selectors")]
    parts += [
        resp.encode_array_header(len(others)),
        *(resp.encode_map_header(3, ctx.resp) + _encode_selector(other) for other in others),
    ]
    return b"".join(parts)


def _encode_selector(selector: Selector) -> bytes:
    """Encodes a selector's name-value pairs for ACL GETUSER."""
    pairs = {
        b"commands": selector.commands_text(),
        b"keys": selector.keys_text(),
        b"channels": selector.channels_text(),
    }
    return b"".join(resp.bulk(name) + resp.bulk(text) for name, text in pairs.items())


def acl_cat(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    if len(argv) > 3:
        return _wrong_arguments_error(argv)
    if len(argv) == 2:
        return resp.encode(list(commandset.CATEGORY_NAMES), ctx.resp)
    category = argv[2].decode("latin-1").lower()
    if category not in commandset.CATEGORY_NAMES:
        return resp.error(f"ERR Unknown category '{argv[2].decode('latin-1')}'")
    return resp.encode([row.name for row in commandset.commands_in_category(category)], ctx.resp)


def genpass(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    if len(argv) > 3:
        return _wrong_arguments_error(argv)
    bits = 256
    if len(argv) == 3:
        asked = resp.integer(argv[2])
        if asked is None:
            return resp.error("ERR value is not an integer or out of range")
        if not 0 < asked <= GENPASS_BITS_MAX:
            return resp.error(GENPASS_RANGE)
        bits = asked
    digits = (bits + 3) // 4
    return resp.bulk(secrets.token_hex((digits + 1) // 2)[:digits].encode())


def dryrun(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    known = ctx.access.find_user(argv[2])
    if known is None:
        return resp.error(f"ERR User '{argv[2].decode('latin-1')}' not found")
    command = argv[3:]
    row = table.find_command(command)
    parts = [command, command[2:]] if row is not None and Flag.ONCE in row.flags and len(command) > 2 else [command]
    refusals = (_denial_reply(ctx, known, part) for part in parts)
    return next((refusal for refusal in refusals if refusal), resp.OK)


def _denial_reply(ctx: HandlerContext, known: LoadedUser, command: list[bytes]) -> bytes:
    """Returns the reply that explains why the user may not run the command, or b"" if it is allowed."""
    row = table.find_command(command)
    if row is None:
        return resp.error(f"ERR Command '{command[0].decode('latin-1')}' not found")
    if len(command) != row.arity if row.arity >= 0 else len(command) < -row.arity:
        return resp.error(f"ERR wrong number of arguments for '{row.name}' command")
    verdict, at = ctx.access.check_command_permission(known, command)
    if verdict == native.OK:
        return b""
    if verdict == native.DENIED_COMMAND:
        return resp.bulk(f"This user has no permissions to run the '{row.name}' command".encode())
    kind = b"channel" if verdict == native.DENIED_CHANNEL else b"key"
    return resp.bulk(b"This user has no permissions to access the '%s' %s" % (command[at], kind))


def refuse_acl_file(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    return resp.error(NO_FILE)


def _wrong_arguments_error(argv: list[bytes]) -> bytes:
    sent = argv[1].decode("latin-1")
    return resp.error(f"ERR unknown subcommand or wrong number of arguments for '{sent}'. Try ACL HELP.")


# ---- changes, and state that control stores ----


async def setuser(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    access, name = ctx.access, argv[2]
    if rules.SPACES.search(name):
        return resp.error("ERR Usernames can't contain spaces or null characters")
    if len(name) > USER_NAME_BYTES_MAX:
        return resp.error(f"ERR a user's name has at most {USER_NAME_BYTES_MAX} bytes")
    try:
        words = rules.join_selector_words(argv[3:])
    except rules.UnmatchedParenthesis as error:
        return resp.error(f"ERR Unmatched parenthesis in acl selector starting at '{error}'.")

    def make() -> tuple[list[User], list[bytes]]:
        known = access.find_user(name)
        user = rules.apply_rules(known.user if known else User(name), words, access.hasher(name))
        return ([] if known and known.user == user else [user]), []

    def checked() -> tuple[list[User], list[bytes]]:
        puts, drops = make()
        if any(len(encode(user)) > USER_BYTES_MAX for user in puts):
            raise rules.BadRule(words[-1], f"a user's rules take at most {USER_BYTES_MAX} bytes")
        if access.find_user(name) is None and len(access.user_names) >= USERS_MAX:
            raise rules.BadRule(words[-1] if words else b"", f"a node has at most {USERS_MAX} users")
        return puts, drops

    try:
        await access.change_users(checked, slow=rules.needs_hashing(words))
    except rules.BadRule as error:
        return resp.error(f"ERR Error in ACL SETUSER modifier '{error.rule.decode('latin-1')}': {error.why}")
    return resp.OK


async def deluser(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    access, deleted = ctx.access, 0
    if DEFAULT in argv[2:]:
        return resp.error("ERR The 'default' user cannot be removed")

    def make() -> tuple[list[User], list[bytes]]:
        nonlocal deleted
        found = [name for name in dict.fromkeys(argv[2:]) if access.find_user(name) is not None]
        deleted = len(found)
        return [], found

    await access.change_users(make, slow=False)
    return resp.encode(deleted, ctx.resp)


async def acl_log(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    if len(argv) > 3:
        return _wrong_arguments_error(argv)
    if len(argv) == 3 and argv[2].lower() == b"reset":
        await ctx.access.read_acl_log(0, reset=True)
        return resp.OK
    count = resp.integer(argv[2]) if len(argv) == 3 else LOG_COUNT
    if count is None:
        return resp.error("ERR value is not an integer or out of range")
    now_ms = wall_ms()
    entries = await ctx.access.read_acl_log(max(0, min(count, 1 << 31)))
    parts = [resp.encode_array_header(len(entries))]
    for entry in entries:
        parts += [resp.encode_map_header(10, ctx.resp), resp.bulk(b"count"), resp.encode(entry.count, ctx.resp)]
        parts += [resp.bulk(b"reason"), resp.bulk(entry.reason.encode())]
        parts += [
            resp.bulk(b"context"),
            resp.bulk(entry.context.encode()),
            resp.bulk(b"object"),
            resp.bulk(entry.object),
        ]
        parts += [resp.bulk(b"username"), resp.bulk(entry.username), resp.bulk(b"age-seconds")]
        parts += [resp.double((now_ms - entry.at_ms) / 1000, ctx.resp)]
        client = client_line_for(ctx.session, entry.client)
        parts += [resp.bulk(b"client-info"), resp.bulk(client.encode("latin-1", "replace"))]
        parts += [resp.bulk(b"entry-id"), resp.encode(entry.number, ctx.resp)]
        parts += [resp.bulk(b"timestamp-created"), resp.encode(entry.first_ms, ctx.resp)]
        parts += [resp.bulk(b"timestamp-last-updated"), resp.encode(entry.at_ms, ctx.resp)]
    return b"".join(parts)


HANDLERS: dict[str, Handler] = {
    "acl|whoami": whoami,
    "acl|users": acl_users,
    "acl|list": acl_list,
    "acl|getuser": getuser,
    "acl|cat": acl_cat,
    "acl|genpass": genpass,
    "acl|dryrun": dryrun,
    "acl|load": refuse_acl_file,
    "acl|save": refuse_acl_file,
}
ASYNC_HANDLERS: dict[str, AsyncHandler] = {"acl|setuser": setuser, "acl|deluser": deluser, "acl|log": acl_log}
