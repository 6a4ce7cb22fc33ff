"""Short sequences that together use every command on keys. Pure.

A tour's replies are first recorded one at a time, on keys of one slot. It must give the same replies as a pipeline or a
transaction, on keys of any slots. Each read follows a write that changes its reply, so it shows a command out of place.
"""

import itertools
import shlex
from collections.abc import Callable
from hashlib import sha1
from typing import Any, NamedTuple

from nodedb_node.loadtest.check.outcomes import Fault, Violation, Words, has_failed
from nodedb_node.loadtest.check.rng import Rng

PLACEHOLDERS = ("$a", "$b", "$c")
TAGS = 0x10000
ONE_SLOT_SHARE = 0.2
YEAR_2100 = 4_102_444_800
CONSTANTS = {"$dump": b"\x00\xc0\n\n\x00n\x9fWE\x0e\xaec\xbb"}  # of the string "10"
COPY = "return redis.call('SET', KEYS[2], redis.call('INCR', KEYS[1]))"
READ = "return redis.call('GET', KEYS[1])"
COPY_SHA, READ_SHA = (sha1(script.encode(), usedforsecurity=False).hexdigest() for script in (COPY, READ))
NOT_IN_MULTI = ("GRAPH.", "WATCH", "ONCE", "TS.CREATERULE")
TIMINGS = (b"Cached execution", b"Query internal execution time")

TEXTS = f"""
SET $a 1; GET $a; SETNX $b 2; INCR $a; DECR $b; INCRBY $a 5; DECRBY $b 3; INCRBYFLOAT $a 0.5; MGET $a $b; APPEND $a 1
    STRLEN $a; SETRANGE $b 1 71; GETRANGE $b 0 1; SUBSTR $b 1 2; LCS $a $b; GETSET $a 3; DIGEST $a; GETDEL $a
    MSETNX $a 4 $c 5; DELEX $a IFEQ 4; DELIFEQ $c 5; MSETEX 2 $a 6 $c 7 NX; INCREX $a; MSET $a 8 $b 9; MGET $a $b $c

SETEX $a 9999 1; PSETEX $b 9999999 2; GETEX $a PERSIST; TTL $a; PERSIST $b; PTTL $b; EXPIRE $a 9999; PEXPIRE $b 9999999
    EXPIREAT $a {YEAR_2100} XX; PEXPIREAT $b {YEAR_2100}001 XX; EXPIRETIME $a; PEXPIRETIME $b; RENAME $a $c
    EXISTS $a $c; RENAMENX $c $a; COPY $a $c; TYPE $c; DUMP $c; OBJECT ENCODING $c; OBJECT REFCOUNT $c; MEMORY USAGE $c
    UNLINK $a $b; TOUCH $a $b $c; RESTORE $a 0 $dump; GET $a; DEL $a $c; MOVE $c 1

SETBIT $a 7 1; GETBIT $a 7; BITFIELD $b INCRBY u8 0 6; BITOP OR $c $a $b; BITCOUNT $c; BITPOS $c 1
    BITFIELD_RO $c GET u8 0; DEL $a $b $c; PFADD $a x; PFADD $b y; PFMERGE $c $a $b; PFCOUNT $c; PFCOUNT $a $b

HSET $a f 1; HGET $a f; HMSET $b f 2 g 3; HSETNX $a g 4; HMGET $b f g; HINCRBY $a f 9; HSTRLEN $a f; HDEL $b f
    HINCRBYFLOAT $a g 0.5; HLEN $b; HEXISTS $b f; HGETALL $b; HKEYS $b; HVALS $b; HRANDFIELD $b; HSCAN $b 0
    HEXPIRE $a 9999 FIELDS 1 f; HPEXPIRE $b 9999999 FIELDS 1 g; HEXPIREAT $a {YEAR_2100} XX FIELDS 1 f
    HPEXPIREAT $b {YEAR_2100}001 XX FIELDS 1 g; HEXPIRETIME $a FIELDS 1 f; HPEXPIRETIME $b FIELDS 1 g
    HPERSIST $a FIELDS 1 f; HTTL $a FIELDS 1 f; HGETEX $b PERSIST FIELDS 1 g; HPTTL $b FIELDS 1 g
    HSETEX $c FIELDS 1 f 5; HGETDEL $c FIELDS 1 f

RPUSH $a 1 2 3 4 5 6 7 8 9; LPUSH $b 1; LPUSHX $b 2; RPUSHX $b 3; LINSERT $a BEFORE 2 0; LSET $b 0 4; LINDEX $b 0
    LPOS $a 0; LREM $a 1 0; LTRIM $b 0 1; LLEN $b; LPOP $a; RPOP $a; LMOVE $a $b LEFT RIGHT; RPOPLPUSH $a $b
    LMPOP 2 $c $a LEFT; BLPOP $c $a 1; BRPOP $c $b 1; BLMOVE $a $b LEFT LEFT 1; BRPOPLPUSH $b $c 1
    BLMPOP 1 2 $c $a LEFT; SORT $b STORE $c; SORT_RO $c DESC; LRANGE $a 0 -1

SADD $a x y; SADD $b y; SISMEMBER $a x; SMISMEMBER $b x y; SINTER $a $b; SDIFF $a $b; SINTERCARD 2 $a $b
    SINTERSTORE $c $a $b; SMEMBERS $c; SUNION $b $c; SDIFFSTORE $c $a $b; SRANDMEMBER $c; SSCAN $c 0; SPOP $c
    SUNIONSTORE $c $a $b; SREM $c x; SMOVE $a $b x; SCARD $b

ZADD $a 1 a 2 b 3 c 4 d 5 e 6 f 7 g 8 h 9 i; ZINCRBY $b 2 b; ZCARD $a; ZSCORE $b b; ZMSCORE $a a b; ZRANK $a c
    ZREVRANK $a c; ZRANDMEMBER $b; ZSCAN $b 0; ZUNION 2 $a $b; ZINTER 2 $a $b; ZDIFF 2 $a $b; ZINTERCARD 2 $a $b
    ZUNIONSTORE $c 2 $a $b; ZRANGE $c 0 -1; ZINTERSTORE $c 2 $a $b; ZREVRANGE $c 0 -1; ZDIFFSTORE $c 2 $a $b
    ZRANGEBYSCORE $c 1 4; ZRANGESTORE $c $a 0 3; ZREVRANGEBYSCORE $c 9 1; ZREM $c a; ZCOUNT $c 0 9; ZRANGEBYLEX $c - +
    ZREMRANGEBYLEX $c - [b; ZREVRANGEBYLEX $c + -; ZREMRANGEBYRANK $c 0 0; ZLEXCOUNT $c - +; ZREMRANGEBYSCORE $c 0 9
    ZPOPMIN $a; ZPOPMAX $a; ZMPOP 2 $c $a MIN; BZPOPMIN $c $a 1; BZPOPMAX $c $a 1; BZMPOP 1 2 $c $a MAX

GEOADD $a 1 1 x 2 2 y; GEOPOS $a x; GEODIST $a x y; GEOHASH $a y; GEOSEARCHSTORE $b $a FROMMEMBER x BYRADIUS 1 km
    GEOSEARCH $b FROMLONLAT 1 1 BYRADIUS 999 km; GEORADIUS $a 2 2 1 km STORE $b; GEORADIUS_RO $b 1 1 999 km
    GEORADIUSBYMEMBER $a x 999 km STORE $c; GEORADIUSBYMEMBER_RO $c x 999 km ASC

XADD $a 1 f 1; XADD $b 1 f 2; XADD $a 2 f 3; XADD $a 3 f 4; XADD $a 4 f 5; XLEN $a; XREAD STREAMS $a $b 0 0
    XGROUP CREATE $a g 4; XGROUP SETID $a g 0; XGROUP CREATECONSUMER $a g y; XREADGROUP GROUP g x STREAMS $a >
    XCLAIM $a g y 0 1; XPENDING $a g; XAUTOCLAIM $a g y 0 0; XACK $a g 1; XACKDEL $a g IDS 1 2; XNACK $a g FAIL IDS 1 3
    XGROUP DELCONSUMER $a g x; XGROUP DELCONSUMER $a g y; XINFO CONSUMERS $a g; XINFO GROUPS $a; XGROUP DESTROY $a g
    XDEL $a 1; XRANGE $a - +; XDELEX $a IDS 1 3; XREVRANGE $a + -; XTRIM $b MAXLEN 0; XSETID $b 7; XINFO STREAM $b

JSON.MSET $a $ '{{"n":1,"s":"x","t":true}}' $b $ [1]; JSON.SET $c $ 2; JSON.MGET $a $b $c $; JSON.NUMINCRBY $a $.n 2
    JSON.NUMMULTBY $c $ 3; JSON.STRAPPEND $a $.s '"y"'; JSON.STRLEN $a $.s; JSON.TOGGLE $a $.t; JSON.ARRAPPEND $b $ 2 3
    JSON.ARRINSERT $b $ 0 4; JSON.ARRINDEX $b $ 2; JSON.ARRPOP $b; JSON.ARRTRIM $b $ 1 2; JSON.ARRLEN $b
    JSON.MERGE $a $ '{{"m":5}}'; JSON.OBJKEYS $a; JSON.DEL $a $.n; JSON.OBJLEN $a; JSON.FORGET $a $.s; JSON.GET $a
    JSON.CLEAR $b; JSON.RESP $b; JSON.TYPE $c; JSON.DEBUG MEMORY $a

TS.CREATE $a; TS.ALTER $a DUPLICATE_POLICY SUM; TS.ADD $b 1 1; TS.MADD $a 1 2 $b 2 3 $a 1 4; TS.GET $a
    TS.INCRBY $a 5 TIMESTAMP 2; TS.RANGE $a - +; TS.DECRBY $b 6 TIMESTAMP 3; TS.REVRANGE $b - +; TS.NRANGE 2 $a $b - +
    TS.DEL $b 0 1; TS.NREVRANGE 2 $a $b - +; TS.INFO $b

TS.CREATE $a; TS.CREATE $b; TS.CREATERULE $a $b AGGREGATION sum 9; TS.INFO $a; TS.DELETERULE $a $b; TS.INFO $b

BF.RESERVE $a 0.01 10; BF.ADD $a x; BF.EXISTS $a x; BF.MADD $a x y; BF.MEXISTS $a y z; BF.INSERT $a ITEMS z; BF.CARD $a
    BF.INFO $a; BF.DEBUG $a; BF.SCANDUMP $a 0; FT.SUGADD $b word 1; FT.SUGGET $b wo; FT.SUGDEL $b word; FT.SUGLEN $b

VADD $a VALUES 2 1 0 x; VDIM $a; VADD $a VALUES 2 0 1 y; VSIM $a ELE y; VEMB $a y; VLINKS $a x; VSETATTR $a x {{}}
    VGETATTR $a x; VREM $a y; VCARD $a; VISMEMBER $a y; VRANDMEMBER $a; VRANGE $a - +; VINFO $a

EVAL "{COPY}" 2 $a $b; EVAL_RO "{READ}" 1 $b; EVALSHA {COPY_SHA} 2 $a $b; EVALSHA_RO {READ_SHA} 1 $b

ONCE $token INCR $a; ONCE $token INCR $a; GET $a

SET $a 1; WATCH $a $b; INCR $a; MULTI; INCR $b; EXEC; WATCH $a $b; MULTI; INCR $b; INCR $c; EXEC; MGET $a $b $c

GRAPH.QUERY $a "CREATE (:N {{n: 1}})"; GRAPH.RO_QUERY $a "MATCH (x) RETURN x.n"; GRAPH.COPY $a $b
    GRAPH.QUERY $a "MATCH (x) SET x.n = 2"; GRAPH.RO_QUERY $b "MATCH (x) RETURN x.n"; GRAPH.DELETE $a; EXISTS $a $b
"""


def _parse(text: str) -> list[list[str]]:
    """Commands end at a semicolon and a space, or at the end of a line."""
    return [shlex.split(command) for line in text.split("\n    ") for command in line.split("; ")]


TOURS = [_parse(text) for text in TEXTS.strip().split("\n\n")]


class Visit(NamedTuple):
    """One run of a tour, on new keys."""

    number: int  # in TOURS
    keys: dict[str, str]  # by placeholder
    token: str  # for ONCE
    in_multi: bool = False

    def commands(self) -> list[Words]:
        values: dict[str, bytes | str] = {**CONSTANTS, **self.keys, "$token": self.token}
        steps: list[Words] = [tuple(values.get(word, word) for word in words) for words in TOURS[self.number]]
        return [("MULTI",), *steps, ("EXEC",)] if self.in_multi else steps

    def comparable(self, reply: Any) -> Any:
        """The reply without what differs between visits."""
        if isinstance(reply, list):
            return [self.comparable(part) for part in reply if not (type(part) is bytes and part.startswith(TIMINGS))]
        return next((name for name, key in self.keys.items() if reply == key.encode()), reply)


class Tours:
    def __init__(self, prefix: str, new_token: Callable[[], str]) -> None:
        self._new_token = new_token
        self._prefix = prefix
        self._serials = itertools.count()
        self._expected: dict[int, list[Any]] = {}

    def first_visits(self) -> list[Visit]:
        """The caller runs their commands one at a time, and passes the replies to `record`."""
        tags = [0] * len(PLACEHOLDERS)
        return [Visit(number, self._name_keys(tags), self._new_token()) for number in range(len(TOURS))]

    def record(self, visit: Visit, replies: list[Any]) -> None:
        self._expected[visit.number] = visit.comparable(replies)

    def draw(self, rng: Rng) -> Visit:
        number = rng.randint(0, len(TOURS) - 1)
        tags = [rng.randint(0, TAGS - 1) for _ in PLACEHOLDERS]
        keys = self._name_keys(tags[:1] * len(tags) if rng.random() < ONE_SLOT_SHARE else tags)
        fits_multi = not any(words[0].startswith(NOT_IN_MULTI) for words in TOURS[number])
        return Visit(number, keys, self._new_token(), fits_multi and rng.choice([False, True]))

    def check(self, visit: Visit, replies: list[Any]) -> None:
        """Raises Violation for a wrong reply before the first failure."""
        if visit.in_multi:
            if any(map(has_failed, replies)):
                return
            replies = replies[-1] if isinstance(replies[-1], list) else replies[-1:]
        for words, reply, expected in zip(TOURS[visit.number], replies, self._expected[visit.number], strict=False):
            if has_failed(reply):
                return
            if (found := visit.comparable(reply)) != expected:
                form = "a transaction" if visit.in_multi else "a pipeline"
                where = f"in {form} on {' '.join(visit.keys.values())}"
                raise Violation(Fault.REORDERED, f"{' '.join(words)} gave {found!r} instead of {expected!r}, {where}")

    def _name_keys(self, tags: list[int]) -> dict[str, str]:
        """All names have one length, which MEMORY USAGE counts."""
        return {
            name: f"{self._prefix}{{{tag:04x}}}{next(self._serials):08x}"
            for name, tag in zip(PLACEHOLDERS, tags, strict=True)
        }
