"""Commands about the server: COMMAND, CONFIG GET, CLUSTER, TIME and WAIT. Does I/O: TIME reads the clock."""

import time
from collections.abc import Callable, Sequence
from typing import cast

from nodedb_node.errors import Kind
from nodedb_node.membership.cluster import REPLICAS
from nodedb_node.native.kernels import family_of, glob, hash_slot
from nodedb_node.routing import view
from nodedb_node.routing.table import SLOTS
from workers import resp
from workers.commands import table
from workers.commands.row import Flag, KeySpec, Row
from workers.frontend import command_syntax
from workers.frontend.context import Context
from workers.frontend.server_info import MODULES

Handler = Callable[[Context, list[bytes]], bytes]

# The longest pattern of a command: all of them are held against each name, and the loop stands still meanwhile.
PATTERN_BYTES_MAX = 1 << 14
PATTERN_TOO_LONG = resp.error(f"ERR patterns have at most {PATTERN_BYTES_MAX} bytes here")


def command(ctx: Context, argv: list[bytes]) -> bytes:
    rows = list(table.public_rows())
    return resp.array([_describe(row, ctx.resp) for row in rows])


def command_count(ctx: Context, argv: list[bytes]) -> bytes:
    return resp.encode(sum(1 for _ in table.public_rows()), ctx.resp)


def command_list(ctx: Context, argv: list[bytes]) -> bytes:
    """Subcommands too, as in Redis, which counts them in no COMMAND COUNT."""
    rows = [child for row in table.public_rows() for child in (row, *table.subcommands(row))]
    if len(argv) != 2:
        if len(argv) != 5 or argv[2].lower() != b"filterby":
            return resp.error(Kind.SYNTAX.value)
        kind, value = argv[3].lower(), argv[4].decode("latin-1").lower()
        if kind == b"pattern":
            if len(value) > PATTERN_BYTES_MAX:
                return PATTERN_TOO_LONG
            rows = [row for row in rows if _takes(value, row.name)]
        elif kind == b"aclcat":
            rows = [row for row in rows if f"@{value}" in row.categories]
        elif kind == b"module":
            rows = []
        else:
            return resp.error(Kind.SYNTAX.value)
    return resp.encode([row.name for row in rows], ctx.resp)


def module_list(ctx: Context, argv: list[bytes]) -> bytes:
    """There is no file behind a module here, and nothing to load."""
    found: list[resp.Value] = [
        {"name": name, "ver": version, "path": "", "args": []} for name, version in MODULES.items()
    ]
    return resp.encode(found, ctx.resp)


def command_info(ctx: Context, argv: list[bytes]) -> bytes:
    if len(argv) == 2:
        return command(ctx, argv)
    told = {"": resp.encode(None, ctx.resp)}  # each command once: a million names may be asked for
    parts = []
    for row in map(_public, argv[2:]):
        name = row.name if row else ""
        if row and name not in told:
            told[name] = _describe(row, ctx.resp)
        parts.append(told[name])
    if sum(map(len, parts)) > ctx.output_bytes_max:
        return resp.error("ERR these commands exceed output_bytes_max: ask for fewer at a time")
    return resp.array(parts)


def command_docs(ctx: Context, argv: list[bytes]) -> bytes:
    rows = list(table.public_rows()) if len(argv) == 2 else [row for row in map(_public, argv[2:]) if row]
    return resp.encode({row.name: _docs(row) for row in rows}, ctx.resp)


def _docs(row: Row) -> dict[resp.Value, resp.Value]:
    told: dict[resp.Value, resp.Value] = {"summary": row.summary, "since": row.since, "group": row.family}
    if complexity := command_syntax.complexity(row.name):
        told["complexity"] = complexity
    if arguments := command_syntax.arguments(row.name):
        told["arguments"] = arguments
    if children := table.subcommands(row):
        told["subcommands"] = {child.name: _docs(child) for child in children}
    return told


def command_getkeys(ctx: Context, argv: list[bytes]) -> bytes:
    found = _keys_of(argv[2:])
    return found if isinstance(found, bytes) else resp.encode([key for key, _ in found], ctx.resp)


def command_getkeysandflags(ctx: Context, argv: list[bytes]) -> bytes:
    found = _keys_of(argv[2:])
    if isinstance(found, bytes):
        return found
    parts = [b"*2\r\n" + resp.bulk(key) + resp.status_set(access.split(), ctx.resp) for key, access in found]
    return resp.array(parts)


def config_get(ctx: Context, argv: list[bytes]) -> bytes:
    """A parameter named in full comes back in the spelling it was asked for, as Redis does it."""
    if sum(map(len, argv[2:])) > PATTERN_BYTES_MAX:
        return PATTERN_TOO_LONG
    settings, found = ctx.settings(), dict[resp.Value, resp.Value]()
    for pattern in (argument.decode("latin-1") for argument in argv[2:]):
        if pattern.lower() in settings:
            found[pattern] = settings[pattern.lower()]
        elif set(pattern) & set("*?["):
            found |= {name: value for name, value in settings.items() if _takes(pattern.lower(), name)}
    return resp.encode(found, ctx.resp)


def config_rewrite(ctx: Context, argv: list[bytes]) -> bytes:
    return resp.error(
        "ERR the node does not write its configuration file: CONFIG SET lasts until it stops, so edit the file yourself"
    )


def now(ctx: Context, argv: list[bytes]) -> bytes:
    us = time.time_ns() // 1000
    return resp.encode([b"%d" % (us // 1_000_000), b"%d" % (us % 1_000_000)], ctx.resp)


def save(ctx: Context, argv: list[bytes]) -> bytes:
    """SAVE, BGSAVE [SCHEDULE], BGREWRITEAOF, LASTSAVE: a write is on disk before its answer, so it is done."""
    match [word.lower() for word in argv]:
        case [b"save"]:
            return resp.OK
        case [b"bgsave"] | [b"bgsave", b"schedule"]:
            return b"+Background saving started\r\n"
        case [b"bgrewriteaof"]:
            return b"+Background append only file rewriting started\r\n"
        case [b"lastsave"]:
            return resp.encode(time.time_ns() // 1_000_000_000, ctx.resp)
    return resp.error(Kind.SYNTAX.value)


def wait(ctx: Context, argv: list[bytes]) -> bytes:
    """The writes before it were answered, so a majority has them: that many replicas at once, and no more later."""
    timeout_ms = resp.integer(argv[2])
    if resp.integer(argv[1]) is None:
        return resp.error("ERR value is not an integer or out of range")
    if timeout_ms is None:
        return resp.error("ERR timeout is not an integer or out of range")
    if timeout_ms < 0:
        return resp.error("ERR timeout is negative")
    return resp.encode(ctx.copies(), ctx.resp)


def waitaof(ctx: Context, argv: list[bytes]) -> bytes:
    """They are on this node's disk too."""
    local, others, timeout_ms = map(resp.integer, argv[1:])
    if local is None:
        return resp.error("ERR value is not an integer or out of range")
    if not 0 <= local <= 1:
        return resp.error("ERR value is out of range, value must between 0 and 1")
    if others is None or others < 0:
        return resp.error("ERR value is out of range, must be positive")
    if timeout_ms is None:
        return resp.error("ERR timeout is not an integer or out of range")
    if timeout_ms < 0:
        return resp.error("ERR timeout is negative")
    return resp.encode([1, ctx.copies()], ctx.resp)


def memory_purge(ctx: Context, argv: list[bytes]) -> bytes:
    return resp.OK


def swapdb(ctx: Context, argv: list[bytes]) -> bytes:
    return resp.error("ERR SWAPDB is not allowed in cluster mode")


def _mapped(ctx: Context, shown: Callable[[Sequence[view.Member]], view.Value]) -> bytes:
    """The reply that tells who serves which slots. Clients keep what they are told for a minute, also an empty list: a
    node that has just started refuses until it has heard of all, and a client asks the next one."""
    members = ctx.members()
    told = sum(last - first + 1 for member in members for first, last in member.slots)
    if told == 0 or (told < SLOTS and ctx.is_new):
        return resp.error(Kind.NO_VIEW.value)
    return resp.encode(cast(resp.Value, shown(members)), ctx.resp)


def cluster_slots(ctx: Context, argv: list[bytes]) -> bytes:
    anywhere = ctx.stale_ms and sum(member.worker == 0 for member in ctx.members()) <= REPLICAS
    return _mapped(ctx, view.slots_read_anywhere if anywhere else view.slots)


def cluster_shards(ctx: Context, argv: list[bytes]) -> bytes:
    return _mapped(ctx, view.shards)


def cluster_nodes(ctx: Context, argv: list[bytes]) -> bytes:
    return resp.verbatim(view.nodes(ctx.members(), ctx.myself), ctx.resp)


def cluster_info(ctx: Context, argv: list[bytes]) -> bytes:
    """A cluster that is well says `standalone` on the shared port: clients that find `ok` refuse databases and several
    keys, and there they need not."""
    told = view.info(ctx.members(), ctx.myself)
    return resp.verbatim(told.replace("state:ok", "state:standalone") if ctx.shared_port else told, ctx.resp)


def role(ctx: Context, argv: list[bytes]) -> bytes:
    return resp.encode(cast(resp.Value, ctx.role()), ctx.resp)


def cluster_myid(ctx: Context, argv: list[bytes]) -> bytes:
    return resp.encode(ctx.myself, ctx.resp)


def cluster_myshardid(ctx: Context, argv: list[bytes]) -> bytes:
    """A shard has its master's name."""
    return resp.encode(next((m.master for m in ctx.members() if m.id == ctx.myself), "") or ctx.myself, ctx.resp)


def cluster_replicas(ctx: Context, argv: list[bytes]) -> bytes:
    """Their lines of CLUSTER NODES."""
    members, name = ctx.members(), argv[2].decode("latin-1")
    master = next((member for member in members if member.id == name), None)
    if master is None:
        return resp.error(f"ERR Unknown node {name}")
    if master.master:
        return resp.error("ERR The specified node is not a master")
    known = {member.id for member in view.replicas(members, master)}
    lines = view.nodes(members, ctx.myself).splitlines()
    return resp.encode([line.encode() for line in lines if line.split(" ", 1)[0] in known], ctx.resp)


def client_capa(ctx: Context, argv: list[bytes]) -> bytes:
    """What a client can do beside the protocol, as being sent elsewhere: nothing of it is asked for here."""
    return resp.OK


def cluster_keyslot(ctx: Context, argv: list[bytes]) -> bytes:
    return resp.encode(hash_slot(argv[2]), ctx.resp)


def cluster_families(ctx: Context, argv: list[bytes]) -> bytes:
    return resp.encode([rule.encode() for rule in ctx.families], ctx.resp)


def cluster_keyfamily(ctx: Context, argv: list[bytes]) -> bytes:
    """The key is stored in the slot that CLUSTER KEYSLOT gives for this name."""
    return resp.encode(family_of(argv[2]), ctx.resp)


def cluster_links(ctx: Context, argv: list[bytes]) -> bytes:
    return resp.encode([], ctx.resp)


def _takes(pattern: str, name: str) -> bool:
    return glob(pattern.encode("latin-1"), name.encode())


def _public(name: bytes) -> Row | None:
    row = table.BY_NAME.get(name.decode("latin-1").lower())
    return None if row is None or Flag.INTERNAL in row.flags else row


def _describe(row: Row, version: int) -> bytes:
    first, last, step = row.keys
    children = table.subcommands(row)

    head = resp.bulk(row.name.encode()) + b":%d\r\n" % row.arity + resp.status_set(list(row.marks), version)
    keys = b":%d\r\n:%d\r\n:%d\r\n" % (first, last, step)
    specs = b"".join(_spec(spec, version) for spec in row.specs)
    return (
        b"*10\r\n"
        + head
        + keys
        + resp.status_set(list(row.categories), version)
        + resp.set_head(len(row.tips), version)
        + b"".join(resp.bulk(tip.encode()) for tip in row.tips)
        + resp.set_head(len(row.specs), version)
        + specs
        + (resp.array_head(len(children)) if children else resp.set_head(0, version))
        + b"".join(_describe(child, version) for child in children)
    )


def _spec(spec: KeySpec, version: int) -> bytes:
    last = spec.last - spec.first if spec.last > 0 else spec.last
    begin: resp.Value = {"type": "index", "spec": {"index": spec.first}}
    find: resp.Value = {"type": "range", "spec": {"lastkey": last, "keystep": spec.step, "limit": 0}}
    if spec.word:
        begin = {"type": "keyword", "spec": {"keyword": "STORE", "startfrom": spec.first}}
        find = {"type": "range", "spec": {"lastkey": 0, "keystep": 1, "limit": 0}}
    if spec.streams:
        begin = {"type": "keyword", "spec": {"keyword": "STREAMS", "startfrom": spec.first}}
        find = {"type": "range", "spec": {"lastkey": -1, "keystep": 1, "limit": 2}}
    if spec.counted:
        find = {"type": "keynum", "spec": {"keynumidx": 0, "firstkey": 1, "keystep": spec.step}}
    head = b"%3\r\n" if version == 3 else b"*6\r\n"
    return (
        head
        + resp.bulk(b"flags")
        + resp.status_set(spec.access.split(), version)
        + resp.bulk(b"begin_search")
        + resp.encode(begin, version)
        + resp.bulk(b"find_keys")
        + resp.encode(find, version)
    )


def _keys_of(argv: list[bytes]) -> list[tuple[bytes, str]] | bytes:
    row = table.find(argv)
    if row is None:
        return resp.error("ERR Invalid command specified")
    if Flag.ONCE in row.flags:
        argv = argv[2:]
        row = table.find(argv) if argv else None
        if row is None or Flag.ONCE in row.flags:
            return resp.error("ERR Invalid command specified")
    if not row.specs:
        return resp.error("ERR The command has no key arguments")
    if len(argv) < abs(row.arity) or (row.arity > 0 and len(argv) != row.arity):
        return resp.error("ERR Invalid number of arguments specified for command")
    found = []
    for spec in row.specs:
        first, last = spec.first, spec.last if spec.last >= 0 else len(argv) + spec.last
        if spec.counted:
            number = argv[first] if len(argv) > first else b""
            count = int(number) if number.isdigit() and len(number) < 10 else 0
            if not 0 < count * spec.step < len(argv) - first:
                return resp.error("ERR Invalid arguments specified for command")
            first, last = first + 1, first + count * spec.step
        if spec.word:
            words = [i for i in range(first, len(argv) - 1) if argv[i].upper() in (b"STORE", b"STOREDIST")]
            first = last = words[-1] + 1 if words else len(argv)
        if spec.streams:
            words = [i for i in range(first, len(argv)) if argv[i].upper() == b"STREAMS"]
            count = (len(argv) - words[0] - 1) if words else 0
            if count == 0 or count % 2:
                return resp.error("ERR Invalid arguments specified for command")
            first, last = words[0] + 1, words[0] + count // 2
        found += [(argv[i], spec.access) for i in range(first, min(last, len(argv) - 1) + 1, spec.step)]
    return found


def help_(ctx: Context, argv: list[bytes]) -> bytes:
    """The subcommands of any container."""
    name = argv[0].decode("latin-1").lower()
    children = [row.name.partition("|")[2].upper() for row in table.subcommands(table.BY_NAME[name])]
    first = f"{name.upper()} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"
    return resp.encode([first, *children], ctx.resp)


HELPERS = "acl client cluster command config function latency memory pubsub script slowlog"
HANDLERS: dict[str, Handler] = {
    **{f"{name}|help": help_ for name in HELPERS.split()},
    "command": command,
    "command|count": command_count,
    "command|list": command_list,
    "command|info": command_info,
    "command|docs": command_docs,
    "command|getkeys": command_getkeys,
    "command|getkeysandflags": command_getkeysandflags,
    "config|get": config_get,
    "module|list": module_list,
    "config|rewrite": config_rewrite,
    "role": role,
    "time": now,
    **dict.fromkeys(("save", "bgsave", "bgrewriteaof", "lastsave"), save),
    "wait": wait,
    "waitaof": waitaof,
    "memory|purge": memory_purge,
    "swapdb": swapdb,
    "cluster|slots": cluster_slots,
    "cluster|shards": cluster_shards,
    "cluster|nodes": cluster_nodes,
    "cluster|info": cluster_info,
    "cluster|myid": cluster_myid,
    "cluster|myshardid": cluster_myshardid,
    "cluster|replicas": cluster_replicas,
    "client|capa": client_capa,
    "cluster|families": cluster_families,
    "cluster|keyfamily": cluster_keyfamily,
    "cluster|keyslot": cluster_keyslot,
    "cluster|links": cluster_links,
}
