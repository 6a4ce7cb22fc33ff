"""The keyspace notification of each write command: the event's name, its class and its condition. Data only.

Names and classes are Redis's. csrc/channels/notify.c publishes the events, and adds `new`, `del`, `expire` and
`expired` where they apply.
"""

from enum import IntEnum, IntFlag
from typing import NamedTuple


class EventClass(IntFlag):
    """The ND_NOTIFY_* bits of csrc/channels/notify.h, checked against them by a test."""

    KEYSPACE = 1
    KEYEVENT = 2
    GENERIC = 4
    STRING = 8
    LIST = 16
    SET = 32
    HASH = 64
    ZSET = 128
    EXPIRED = 256
    MISS = 512
    NEW = 1024
    EVICTED = 2048
    STREAM = 4096
    MODULE = 8192


class Trigger(IntEnum):
    """When an event is published: the ND_TELL_* numbers of csrc/commands/cmd.h, which explains them."""

    ALWAYS = 1
    DONE = 2
    EACH = 3
    STORED = 4
    SET = 5
    TIMED = 6
    GETEX = 7
    CHANGED = 8
    BYTES = 9
    POPPED = 10
    PAIR = 11
    ADDED = 12
    JOINED = 13


class Event(NamedTuple):
    """The event of one command. `other`: the second event of PAIR and ADDED."""

    of: EventClass
    when: Trigger
    name: str
    other: str = ""


def _events_by_command(of: EventClass, when: Trigger, **names: str) -> dict[str, Event]:
    """Builds the events of commands, given as command=event name."""
    return {command: Event(of, when, name) for command, name in names.items()}


def _same_name_events(of: EventClass, when: Trigger, names: str) -> dict[str, Event]:
    """Events that have the names of their commands."""
    return {name: Event(of, when, name) for name in names.split()}


EVENTS: dict[str, Event] = {
    "set": Event(EventClass.STRING, Trigger.SET, "set"),
    **_events_by_command(EventClass.STRING, Trigger.TIMED, setex="set", psetex="set"),
    **_events_by_command(EventClass.STRING, Trigger.EACH, mset="set", msetnx="set", msetex="set"),
    "increx": Event(EventClass.STRING, Trigger.CHANGED, "incrby"),
    **_events_by_command(
        EventClass.STRING, Trigger.ALWAYS, getset="set", incr="incrby", decr="incrby", decrby="incrby", pfmerge="pfadd"
    ),
    **_same_name_events(EventClass.STRING, Trigger.ALWAYS, "append incrby incrbyfloat"),
    **_events_by_command(EventClass.STRING, Trigger.CHANGED, setbit="setbit", bitfield="setbit"),
    **_events_by_command(EventClass.STRING, Trigger.DONE, setnx="set", pfadd="pfadd"),
    "setrange": Event(EventClass.STRING, Trigger.BYTES, "setrange"),
    "bitop": Event(EventClass.STRING, Trigger.STORED, "set"),
    **_events_by_command(
        EventClass.HASH, Trigger.ALWAYS, hset="hset", hmset="hset", hincrby="hincrby", hincrbyfloat="hincrbyfloat"
    ),
    **_events_by_command(EventClass.HASH, Trigger.DONE, hsetnx="hset", hdel="hdel"),
    **_events_by_command(
        EventClass.HASH, Trigger.CHANGED, hgetdel="hdel", hgetex="hexpire", hsetex="hset", hpersist="hpersist"
    ),
    **_events_by_command(
        EventClass.HASH,
        Trigger.CHANGED,
        hexpire="hexpire",
        hpexpire="hexpire",
        hexpireat="hexpire",
        hpexpireat="hexpire",
    ),
    "nd.evict": Event(EventClass.EVICTED, Trigger.DONE, "evicted"),
    "nd.sql.restore": Event(EventClass.GENERIC, Trigger.DONE, "restore"),
    "nd.hexpire": Event(EventClass.HASH, Trigger.CHANGED, "hexpired"),
    **_same_name_events(EventClass.SET, Trigger.DONE, "sadd srem spop"),
    **_same_name_events(EventClass.SET, Trigger.STORED, "sinterstore sunionstore sdiffstore"),
    "nd.popped": Event(EventClass.SET, Trigger.DONE, "spop"),
    "smove": Event(EventClass.SET, Trigger.PAIR, "srem", "sadd"),
    **_events_by_command(EventClass.ZSET, Trigger.CHANGED, zadd="zadd", geoadd="zadd", zincrby="zincr"),
    **_same_name_events(
        EventClass.ZSET, Trigger.DONE, "zrem zremrangebyrank zremrangebyscore zremrangebylex zpopmin zpopmax"
    ),
    **_same_name_events(
        EventClass.ZSET, Trigger.STORED, "zrangestore zunionstore zinterstore zdiffstore geosearchstore"
    ),
    **_events_by_command(
        EventClass.ZSET, Trigger.STORED, georadius="georadiusstore", georadiusbymember="georadiusstore"
    ),
    **_events_by_command(
        EventClass.ZSET, Trigger.POPPED, bzpopmin="zpopmin", bzpopmax="zpopmax", zmpop="zpopmin", bzmpop="zpopmin"
    ),
    **_same_name_events(EventClass.LIST, Trigger.ALWAYS, "lpush rpush lset ltrim"),
    **_events_by_command(EventClass.LIST, Trigger.DONE, lpushx="lpush", rpushx="rpush"),
    **_same_name_events(EventClass.LIST, Trigger.DONE, "linsert lrem lpop rpop"),
    **_events_by_command(EventClass.LIST, Trigger.POPPED, blpop="lpop", brpop="rpop", lmpop="lpop", blmpop="lpop"),
    **{name: Event(EventClass.LIST, Trigger.PAIR, "lpop", "lpush") for name in ("lmove", "blmove")},
    **{name: Event(EventClass.LIST, Trigger.PAIR, "rpop", "lpush") for name in ("rpoplpush", "brpoplpush")},
    "xadd": Event(EventClass.STREAM, Trigger.ADDED, "xadd", "xtrim"),
    **_same_name_events(EventClass.STREAM, Trigger.DONE, "xdel xtrim xsetid"),
    **_events_by_command(EventClass.STREAM, Trigger.CHANGED, xdelex="xdel", xackdel="xdel"),
    **_events_by_command(
        EventClass.STREAM, Trigger.DONE, **{"xgroup|create": "xgroup-create", "xgroup|setid": "xgroup-setid"}
    ),
    **_events_by_command(EventClass.STREAM, Trigger.DONE, **{"xgroup|destroy": "xgroup-destroy"}),
    **_events_by_command(EventClass.STREAM, Trigger.CHANGED, **{"xgroup|delconsumer": "xgroup-delconsumer"}),
    **{
        name: Event(EventClass.STREAM, Trigger.JOINED, "xgroup-createconsumer")
        for name in ("xgroup|createconsumer", "xreadgroup", "xclaim", "xautoclaim")
    },
    "sort": Event(EventClass.LIST, Trigger.STORED, "sortstore"),
    **{name: Event(EventClass.GENERIC, Trigger.EACH, "del") for name in ("del", "unlink", "delex", "delifeq")},
    **_events_by_command(EventClass.GENERIC, Trigger.DONE, getdel="del", persist="persist", restore="restore"),
    **_events_by_command(
        EventClass.GENERIC, Trigger.DONE, expire="expire", pexpire="expire", expireat="expire", pexpireat="expire"
    ),
    "getex": Event(EventClass.GENERIC, Trigger.GETEX, "expire"),
    "rename": Event(EventClass.GENERIC, Trigger.PAIR, "rename_from", "rename_to"),
    "renamenx": Event(EventClass.GENERIC, Trigger.PAIR, "rename_from", "rename_to"),
    "move": Event(EventClass.GENERIC, Trigger.PAIR, "move_from", "move_to"),
    "copy": Event(EventClass.GENERIC, Trigger.PAIR, "", "copy_to"),
    **{
        f"json.{name}": Event(EventClass.MODULE, Trigger.CHANGED, f"json.{name}")
        for name in (
            *("set", "mset", "merge", "del", "numincrby", "nummultby", "strappend", "arrappend", "arrinsert", "arrpop"),
            *("arrtrim", "toggle", "clear"),
        )
    },
    **{
        f"ts.{name}": Event(EventClass.MODULE, Trigger.CHANGED, f"ts.{name}")
        for name in ("create", "alter", "add", "incrby", "decrby", "del")
    },
    **{
        f"ts.{name}": Event(EventClass.MODULE, Trigger.PAIR, f"ts.{name}:src", f"ts.{name}:dest")
        for name in ("createrule", "deleterule")
    },
    "ts.madd": Event(EventClass.MODULE, Trigger.CHANGED, "ts.add"),
    "ft.sugadd": Event(EventClass.MODULE, Trigger.CHANGED, "ft.sugadd"),
    "ft.sugdel": Event(EventClass.MODULE, Trigger.DONE, "ft.sugdel"),
    **_same_name_events(EventClass.MODULE, Trigger.CHANGED, "vadd vsetattr vrem"),
    **_same_name_events(EventClass.MODULE, Trigger.CHANGED, "bf.reserve bf.add bf.madd bf.insert bf.loadchunk"),
    "json.forget": Event(EventClass.MODULE, Trigger.CHANGED, "json.del"),
}
