"""Random commands on streams, for differential.py.

Ids are given, never chosen by the servers, whose clocks differ; times are far away or none. How long something has been
owed is told in milliseconds: `untimed` leaves that out of replies.
"""

import random
import re

from tests.clients.differential_types import ALL_KEYS, maybe, words
from tests.clients.generators import Made, integer, one_of, pick_from, value

KEYS = (b"{t}stream0", b"{t}stream1", b"{t}stream2")
IDS = (
    *b"0 0-0 1 1-1 1-2 2 2-0 3-3 5 9-9 40 99-1 x 1- -1 1-x 1-1-1 18446744073709551615 18446744073709551616".split(),
    b"18446744073709551615-18446744073709551615",
    b"",
)
COUNTS = b"0 1 1 2 3 10 100 -1 x".split()
GROUPS = (b"g", b"g", b"h", b"i", b"")
CONSUMERS = (b"anna", b"bert", b"carl", b"")
FAR = b"0 0 0 500000 x -1".split()  # least idle times; entries are owed since now or for 1000 s


def stream_key(rng: random.Random) -> bytes:
    return rng.choice(KEYS if rng.random() < 0.97 else ALL_KEYS)


def stream_id(rng: random.Random) -> bytes:
    return rng.choice(IDS) if rng.random() < 0.1 else b"%d-%d" % (rng.randint(0, 60), rng.randint(0, 3))


group, consumer, count, idle = map(pick_from, map(list, (GROUPS, CONSUMERS, COUNTS, FAR)))


def ids(rng: random.Random) -> list[bytes]:
    return [stream_id(rng) for _ in range(rng.randint(1, 6))]


def new_id(rng: random.Random) -> bytes:
    """Returns a stream id that is usually above the previous one."""
    new_id.last += rng.random() < 0.7  # type: ignore[attr-defined]
    at = new_id.last % 60 + (0 if rng.random() < 0.9 else 20)  # type: ignore[attr-defined]
    return b"%d-*" % at if rng.random() < 0.4 else stream_id(rng) if rng.random() < 0.2 else b"%d" % at


new_id.last = 0  # type: ignore[attr-defined]


def trimming(rng: random.Random) -> list[bytes]:
    """Returns trim options, with `~` only where both servers remove the same entries."""
    by_length = rng.random() < 0.6
    sign = rng.choice(([], [b"="], [b"~"] if by_length else []))
    limit = [one_of(b"LIMIT")(rng), count(rng)] if rng.random() < (0.4 if sign == [b"~"] else 0.05) else []
    threshold = rng.choice((b"0", b"1", b"5", b"20", b"20", b"-1", b"x")) if by_length else stream_id(rng)
    return [one_of(b"MAXLEN" if by_length else b"MINID")(rng), *sign, threshold, *limit]


def xadd(rng: random.Random) -> list[bytes]:
    options = words(b"NOMKSTREAM", most=1)(rng) if rng.random() < 0.2 else []
    options += trimming(rng) if rng.random() < 0.2 else []
    names = rng.choice(([b"a"], [b"a", b"b"], [b"f1", b"f2", b"f3"], [value(rng)]))
    return [*options, new_id(rng), *(part for name in names for part in (name, value(rng)))]


def bound(rng: random.Random) -> bytes:
    open_ = b"(" if rng.random() < 0.2 else b""
    return rng.choice((b"-", b"+")) if rng.random() < 0.4 else open_ + stream_id(rng)


def maybe_count(rng: random.Random) -> list[bytes]:
    return [one_of(b"COUNT")(rng), count(rng)] if rng.random() < 0.4 else []


def streams(*news: bytes) -> Made:
    def make(rng: random.Random) -> list[bytes]:
        n = rng.choice((1, 1, 1, 2, 3))
        after = [rng.choice(news) if rng.random() < 0.6 else stream_id(rng) for _ in range(n)]
        return [one_of(b"STREAMS")(rng), *rng.sample(KEYS, n), *after]

    return make


def member(rng: random.Random) -> list[bytes]:
    return [one_of(b"GROUP")(rng), group(rng), consumer(rng)]


def pending(rng: random.Random) -> list[bytes]:
    if rng.random() < 0.4:
        return []
    least = [one_of(b"IDLE")(rng), idle(rng)] if rng.random() < 0.3 else []
    return [*least, bound(rng), bound(rng), count(rng), *maybe(consumer)(rng)]


def claiming(rng: random.Random) -> list[bytes]:
    options = words(b"FORCE", b"JUSTID")(rng)
    for _ in range(rng.choice((0, 0, 1, 2))):
        choices = ([b"IDLE", b"1000000"], [b"RETRYCOUNT", b"7"], [b"LASTID", stream_id(rng)], [b"TIME", b"1000"])
        options += rng.choice(choices)
    return options


def group_options(rng: random.Random) -> list[bytes]:
    words_ = words(b"MKSTREAM", most=1)(rng)
    return words_ + ([one_of(b"ENTRIESREAD")(rng), integer(rng)] if rng.random() < 0.2 else [])


def group_id(rng: random.Random) -> bytes:
    return rng.choice((b"$", b"0", b"0", stream_id(rng)))


def xgroup(rng: random.Random) -> list[bytes]:
    what = rng.choice((b"CREATE", b"CREATE", b"CREATE", b"SETID", b"DESTROY", b"CREATECONSUMER", b"DELCONSUMER"))
    behind = [group_id(rng), *group_options(rng)] if what in (b"CREATE", b"SETID") else []
    return [
        one_of(what)(rng),
        stream_key(rng),
        group(rng),
        *(behind or ([] if what == b"DESTROY" else [consumer(rng)])),
    ]


def xinfo(rng: random.Random) -> list[bytes]:
    what = rng.choice((b"STREAM", b"STREAM", b"GROUPS", b"CONSUMERS", b"HELP"))
    full = rng.choice(([], [b"FULL"], [b"FULL", b"COUNT", count(rng)], [b"full", b"x"]))
    behind = {b"STREAM": full, b"CONSUMERS": [group(rng)]}.get(what, [])
    return [one_of(what)(rng), *([] if what == b"HELP" else [stream_key(rng)]), *behind]


COMMANDS: dict[bytes, tuple[object, ...]] = {
    b"XADD": (12, stream_key, xadd),
    b"XLEN": (1, stream_key),
    b"XRANGE": (2, stream_key, bound, bound, maybe_count),
    b"XREVRANGE": (2, stream_key, bound, bound, maybe_count),
    b"XDEL": (1, stream_key, ids),
    b"XTRIM": (1, stream_key, trimming),
    b"XSETID": (0.5, stream_key, stream_id),
    b"XREAD": (2, maybe_count, streams(b"0", b"$")),
    b"XREADGROUP": (6, member, maybe_count, words(b"NOACK", most=1), streams(b">", b">", b">", b"0")),
    b"XACK": (2, stream_key, group, ids),
    b"XPENDING": (3, stream_key, group, pending),
    b"XCLAIM": (2, stream_key, group, consumer, idle, ids, claiming),
    b"XAUTOCLAIM": (2, stream_key, group, consumer, idle, bound, maybe_count, words(b"JUSTID", most=1)),
    b"XGROUP": (3, xgroup),
    b"XINFO": (3, xinfo),
}
MANY_KEYS = frozenset((b"XREAD", b"XREADGROUP"))
_TIMES = re.compile(rb"((?:idle|seen-time|radix-tree-\w+)\r\n:)\d+|(?<=\r\n:)\d+(?=\r\n:\d+\r\n)")
_SINCE_7_2 = re.compile(rb"\$\d+\r\n(?:inactive|active-time)\r\n:-?\d+\r\n|[*%]\d+\r\n(?=\$4\r\nname\r\n)")
_PROGRESS = re.compile(rb"(\r\n(?:entries-read|lag)\r\n)[^\r]+")


def untimed(reply: bytes) -> bytes:
    """Removes delivery times, idle times and the size of Redis's tree from a reply, and the consumers' field that Redis
    7.0 lacks."""
    return _TIMES.sub(rb"\1", _SINCE_7_2.sub(b"", reply))


def consumers_created(sent: tuple[bytes, ...]) -> list[tuple[bytes, ...]]:
    """Commands that create the consumers which this one names. Redis 7.0 creates only those that get an entry."""
    name, words = sent[0].upper(), [word.upper() for word in sent]
    if name in (b"XCLAIM", b"XAUTOCLAIM") and len(sent) > 3:
        return [(b"XGROUP", b"CREATECONSUMER", *sent[1:4])]
    if name != b"XREADGROUP" or b"STREAMS" not in words or b"GROUP" not in words[:-2]:
        return []
    member, behind = sent[words.index(b"GROUP") + 1 :][:2], sent[words.index(b"STREAMS") + 1 :]
    return [(b"XGROUP", b"CREATECONSUMER", key, *member) for key in behind[: len(behind) // 2]]


def without_progress(reply: bytes) -> bytes:
    """Without the groups' counters and lags, which Redis 7.0 gets wrong after a trim: see test_stream_progress.py."""
    return _PROGRESS.sub(rb"\1", reply)
