"""Random commands on hashes, sets, sorted sets and lists, for differential.py.

Each type has keys of its own, so that most commands find what they are for; now and then one gets another type's. What
is random or has no order in Redis is asked for whole and compared as a set.
"""

import random

from tests.clients.generators import Arg, Made, integer, number, one_of, pick_from, value

TYPES = (b"hash", b"set", b"zset", b"list")
KEYS = {kind: tuple(b"{t}%s%d" % (kind, i) for i in range(3)) for kind in TYPES}
ALL_KEYS = (*(name for names in KEYS.values() for name in names), b"{t}0", b"{t}none")
MEMBERS = (
    *(b"%d" % i for i in range(12)),
    *b"a b c d aa ab f1 f2 f3 member:1 member:2 -1 007".split(),
    b"",
    b"\x00",
    b"z" * 70,
)
MANY = [b"m%d" % i for i in range(600)]  # enough for several pages; fewer than are drawn at once
SCORES = (
    b"0 1 1 2 3 -1 0.1 2.5 1e3 inf -inf +inf 1e400 nan x 1e17 17179869184 0.30000000000000004 2.3e-308 0x10".split()
)
BOUNDS = [*b"-inf +inf (1 (2 1 2 3 0 -1 (inf (-inf 2.5 (x nan ( 1e400".split(), b""]
LEX = [*b"- + [a (a [b (b [c [aa (ab a -x [ ( [f1 [member:1".split(), b""]
COUNTS = b"0 1 2 3 5 100 -1 -2 x 9223372036854775807 -9223372036854775808 9223372036854775808".split()
RANKS = (
    *(b"%d" % i for i in range(-6, 7)),
    b"100",
    b"-100",
    b"x",
    b"",
    b"9223372036854775807",
    b"-9223372036854775808",
)


def key_of(kind: bytes) -> Arg:
    return lambda rng: rng.choice(KEYS[kind] if rng.random() < 0.95 else ALL_KEYS)


hash_key, set_key, zset_key, list_key = map(key_of, TYPES)
lex_key = pick_from([b"{t}lex0", b"{t}lex1", b"{t}lex2"])
score, bound, lex, rank = map(pick_from, map(list, (SCORES, BOUNDS, LEX, RANKS)))
count = pick_from(COUNTS)


def member(rng: random.Random) -> bytes:
    return rng.choice(MEMBERS if rng.random() < 0.9 else MANY)


def members(rng: random.Random) -> list[bytes]:
    """Returns a few random members, or sometimes hundreds."""
    return some(member)(rng) if rng.random() < 0.95 else rng.sample(MANY, rng.randint(50, 400))


def sane_score(rng: random.Random) -> bytes:
    return b"%d" % rng.randint(-5, 5) if rng.random() < 0.8 else score(rng)


def some(make: Arg, least: int = 1, most: int = 4) -> Made:
    return lambda rng: [make(rng) for _ in range(rng.randint(least, most))]


def fields(rng: random.Random) -> list[bytes]:
    return [part for name in members(rng) for part in (name, value(rng))]


def zadd(rng: random.Random) -> list[bytes]:
    """Returns ZADD's arguments. Some keys get only equal scores, which lexicographic ranges need."""
    lexical = rng.random() < 0.3
    key = lex_key(rng) if lexical else zset_key(rng)
    options = [] if lexical else words(b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR")(rng)
    pairs = [(b"0" if lexical else sane_score(rng), name) for name in members(rng)]
    return [key, *options, *(part for pair in pairs for part in pair)]


def words(*choices: bytes, most: int = 2) -> Made:
    return lambda rng: [one_of(*choices)(rng) for _ in range(rng.choice((0, 0, *range(1, most + 1))))]


def limit(rng: random.Random) -> list[bytes]:
    return [one_of(b"LIMIT")(rng), count(rng), count(rng)] if rng.random() < 0.4 else []


def with_scores(rng: random.Random) -> list[bytes]:
    return [one_of(b"WITHSCORES")(rng)] if rng.random() < 0.5 else []


def zrange(rng: random.Random) -> list[bytes]:
    by = rng.choice((b"", b"BYSCORE", b"BYLEX"))
    pick = {b"": rank, b"BYSCORE": bound, b"BYLEX": lex}[by]
    options = ([by] if by else []) + words(b"REV", most=1)(rng) + (limit(rng) if by or rng.random() < 0.1 else [])
    return [lex_key(rng) if by == b"BYLEX" else zset_key(rng), pick(rng), pick(rng), *options]


def counted(key: Arg) -> Made:
    def make(rng: random.Random) -> list[bytes]:
        names = [key(rng) for _ in range(rng.randint(1, 3))]
        return [b"%d" % len(names) if rng.random() < 0.95 else rng.choice((b"0", b"-1", b"x", b"9")), *names]

    return make


def lpos_options(rng: random.Random) -> list[bytes]:
    return [
        part
        for _ in range(rng.choice((0, 1, 1, 2)))
        for part in (one_of(b"RANK", b"COUNT", b"MAXLEN")(rng), count(rng).replace(b"-9223372036854775808", b"-3"))
    ]


def maybe_count(rng: random.Random) -> list[bytes]:
    return [one_of(b"COUNT")(rng), count(rng)] if rng.random() < 0.5 else []


def maybe(make: Arg) -> Made:
    return lambda rng: [make(rng)] if rng.random() < 0.5 else []


side, end = one_of(b"LEFT", b"RIGHT"), one_of(b"MIN", b"MAX")
everything = pick_from([b"1000", b"1000", b"0", b"x"])  # counts that make a random selection return all or nothing

cursor = pick_from([b"0"] * 30 + [b"x", b"1x", b" 0"])


def scan_options(rng: random.Random) -> list[bytes]:
    """Returns options that scan everything in one call, because the servers' cursors differ."""
    pattern = [one_of(b"MATCH")(rng), rng.choice((b"*", b"m1*", b"?", b"*[1-3]", b"", b"a"))]
    parts = [[one_of(b"COUNT")(rng), everything(rng)], pattern if rng.random() < 0.5 else []]
    rng.shuffle(parts)
    return parts[0] + parts[1]


COMMANDS: dict[bytes, tuple[object, ...]] = {
    b"HSET": (5, hash_key, fields),
    b"HMSET": (1, hash_key, fields),
    b"HSETNX": (1, hash_key, member, value),
    b"HGET": (2, hash_key, member),
    b"HMGET": (1, hash_key, some(member)),
    b"HDEL": (2, hash_key, members),
    b"HLEN": (1, hash_key),
    b"HSTRLEN": (1, hash_key, member),
    b"HEXISTS": (1, hash_key, member),
    b"HINCRBY": (2, hash_key, member, integer),
    b"HINCRBYFLOAT": (2, hash_key, member, number),
    b"HGETALL": (1, hash_key),
    b"HKEYS": (1, hash_key),
    b"HVALS": (1, hash_key),
    b"HRANDFIELD": (1, hash_key, everything, words(b"WITHVALUES", most=1)),
    b"SADD": (5, set_key, members),
    b"SREM": (2, set_key, members),
    b"SMOVE": (1, set_key, set_key, member),
    b"SISMEMBER": (1, set_key, member),
    b"SMISMEMBER": (1, set_key, some(member)),
    b"SCARD": (1, set_key),
    b"SMEMBERS": (1, set_key),
    b"SPOP": (0.3, set_key, everything),
    b"SRANDMEMBER": (1, set_key, everything),
    b"SINTER": (1, some(set_key)),
    b"SUNION": (1, some(set_key)),
    b"SDIFF": (1, some(set_key)),
    b"SINTERSTORE": (1, set_key, some(set_key)),
    b"SUNIONSTORE": (1, set_key, some(set_key)),
    b"SDIFFSTORE": (1, set_key, some(set_key)),
    b"SINTERCARD": (1, counted(set_key), limit),
    b"ZADD": (6, zadd),
    b"ZINCRBY": (2, zset_key, sane_score, member),
    b"ZREM": (2, zset_key, members),
    b"ZCARD": (1, zset_key),
    b"ZSCORE": (1, zset_key, member),
    b"ZMSCORE": (1, zset_key, some(member)),
    b"ZRANK": (1, zset_key, member),
    b"ZREVRANK": (1, zset_key, member),
    b"ZRANGE": (4, zrange, with_scores),
    b"ZRANGESTORE": (1, zset_key, zrange),
    b"ZREVRANGE": (1, zset_key, rank, rank, with_scores),
    b"ZRANGEBYSCORE": (2, zset_key, bound, bound, with_scores, limit),
    b"ZREVRANGEBYSCORE": (1, zset_key, bound, bound, limit, with_scores),
    b"ZRANGEBYLEX": (1, lex_key, lex, lex, limit),
    b"ZREVRANGEBYLEX": (1, lex_key, lex, lex, limit),
    b"ZCOUNT": (1, zset_key, bound, bound),
    b"ZLEXCOUNT": (1, lex_key, lex, lex),
    b"ZREMRANGEBYRANK": (0.5, zset_key, rank, rank),
    b"ZREMRANGEBYSCORE": (0.5, zset_key, bound, bound),
    b"ZREMRANGEBYLEX": (0.3, lex_key, lex, lex),
    b"ZPOPMIN": (1, zset_key, maybe(count)),
    b"ZPOPMAX": (1, zset_key, maybe(count)),
    b"ZMPOP": (0.5, counted(zset_key), end, maybe_count),
    b"ZRANDMEMBER": (1, zset_key, everything, with_scores),
    b"HSCAN": (1, hash_key, cursor, scan_options),
    b"SSCAN": (1, set_key, cursor, scan_options),
    b"ZSCAN": (1, zset_key, cursor, scan_options),
    b"LPUSH": (3, list_key, some(value)),
    b"RPUSH": (3, list_key, members),
    b"LPUSHX": (1, list_key, some(value)),
    b"RPUSHX": (1, list_key, some(value)),
    b"LINSERT": (1, list_key, one_of(b"BEFORE", b"AFTER"), member, value),
    b"LLEN": (1, list_key),
    b"LINDEX": (1, list_key, rank),
    b"LRANGE": (2, list_key, rank, rank),
    b"LPOS": (2, list_key, member, lpos_options),
    b"LSET": (1, list_key, rank, value),
    b"LTRIM": (0.5, list_key, rank, rank),
    b"LREM": (1, list_key, count, member),
    b"LPOP": (1, list_key, maybe(count)),
    b"RPOP": (1, list_key, maybe(count)),
    b"LMOVE": (1, list_key, list_key, side, side),
    b"RPOPLPUSH": (1, list_key, list_key),
    b"LMPOP": (0.5, counted(list_key), side, maybe_count),
}
MANY_KEYS = frozenset(
    (
        *b"SMOVE SINTER SUNION SDIFF SINTERSTORE SUNIONSTORE SDIFFSTORE SINTERCARD".split(),
        *b"ZRANGESTORE ZMPOP LMOVE RPOPLPUSH LMPOP".split(),
    )
)
# The commands whose replies have no order, with the number of elements that form one item.
UNORDERED = dict.fromkeys(b"SMEMBERS SPOP SRANDMEMBER SINTER SUNION SDIFF HKEYS HVALS".split(), 1) | {b"HGETALL": 2}
SCANS = {b"HSCAN": 2, b"SSCAN": 1, b"ZSCAN": 2}  # in the second element, behind the cursor
DRAWN = frozenset((b"HRANDFIELD", b"ZRANDMEMBER"))  # in pairs when values are asked for
RANDOM = DRAWN | SCANS.keys() | {b"SPOP", b"SRANDMEMBER"}  # without a count
