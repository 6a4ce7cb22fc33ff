"""Operands of every type, and a use of every command on keys, for test_command_costs.py.

In a line, `@name` is a key, and `#7` is the seventh element. Operands in capitals have the size under test, those
in lower case are always small, and other keys do not exist. A line may begin with marks:

    all    the command's work or result grows with the operand, so it may copy all of it
    any    the reply is random, or depends on the time or the implementation
    bag    the order of the reply is undefined
"""

from collections.abc import Callable, Iterator
from typing import NamedTuple

ELEMENT_BYTES = 200
FEW = 8
LATER = 4_000_000_000  # seconds since 1970


def element(number: int) -> str:
    return f"{number:05}".ljust(ELEMENT_BYTES, ".")


def _each(pattern: str, count: int) -> str:
    return " ".join(pattern.format(n=n, degrees=n / 50) for n in range(1, count + 1))


def _stream(count: int) -> list[str]:
    added = [f"XADD @ {n}-0 f #{n}" for n in range(1, count + 1)]
    return [*added, "XGROUP CREATE @ g 0", "XREADGROUP GROUP g ann COUNT 4 STREAMS @ >"]


def _series(count: int) -> list[str]:
    samples = [f"@ {n} {n**0.5}" for n in range(1, count * 20)]
    added = [f"TS.MADD {' '.join(samples[at : at + 20])}" for at in range(0, len(samples), 20)]
    return ["TS.CREATE @ DUPLICATE_POLICY LAST", *added]


# By name in lower case: the commands that create the operand `@` with so many elements.
OPERANDS: dict[str, Callable[[int], list[str]]] = {
    "hash": lambda count: [f"HSET @ n 1 {_each('f{n} #{n}', count)}"],
    "timed": lambda count: [f"HSET @ {_each('f{n} #{n}', count)}", f"HEXPIREAT @ {LATER} FIELDS 2 f2 f5"],
    "set": lambda count: [f"SADD @ {_each('#{n}', count)}"],
    "zset": lambda count: [f"ZADD @ {_each('{n} #{n}', count)}"],
    "lex": lambda count: [f"ZADD @ {_each('0 #{n}', count)}"],
    "list": lambda count: [f"RPUSH @ {_each('#{n}', count)}"],
    "geo": lambda count: [f"GEOADD @ {_each('{degrees} {degrees} #{n}', count)}"],
    "stream": _stream,
    "series": _series,
    "bloom": lambda count: [f"BF.RESERVE @ 0.01 {count * ELEMENT_BYTES}", "BF.MADD @ a b"],
    "vectors": lambda count: [f"VADD @ VALUES 2 1 {n} #{n} NOQUANT" for n in range(1, count + 1)],
    "words": lambda count: [f"FT.SUGADD @ #{n} {n}" for n in range(1, count + 1)],
    "text": lambda _: ["SET @ ohmytext"],
    "string": lambda count: [f"SET @ {''.join(map(element, range(count)))}"],
    "doc": lambda count: [f'JSON.SET @ $ {{"n":1,"b":true,"s":"x","a":[1,2],"t":"{"." * count * ELEMENT_BYTES}"}}'],
    "number": lambda _: ["SET @ 5"],
    "other": lambda _: ["SET @ mynewtext"],
    "log": lambda _: ["PFADD @ a b c"],
    "json": lambda _: ["JSON.SET @ $ [1]"],
    "sums": lambda _: ["TS.CREATE @"],
}

_LINES = f"""
MGET @text @HASH @none; MSET @new 1 @HASH 2; MSETNX @new 1 @none 2; MSETNX @new 1 @HASH 2; LCS @text @other
MSETEX 2 @new 1 @HASH 2; BITOP XOR @HASH @text @other; PFCOUNT @log @none; PFMERGE @new @log
JSON.MGET @json @none $; JSON.MSET @json $ 1 @new $ 2

SET @STRING x; SET @STRING x XX KEEPTTL; all SET @STRING x GET; SETNX @STRING x; SETEX @STRING 1000 x; all GET @STRING
PSETEX @STRING 1000000 x; all GETSET @STRING x; all GETDEL @STRING; all GETEX @STRING EX 1000; APPEND @STRING #1
STRLEN @STRING; GETRANGE @STRING 1000 3000; SUBSTR @STRING -300 -1; SETRANGE @STRING 1000 #1; SETRANGE @STRING 500000 x
INCR @number; DECR @number; INCRBY @number 2; DECRBY @number 2; INCRBYFLOAT @number 0.5; INCREX @number; DELEX @STRING
all DELIFEQ @STRING x; all DIGEST @STRING; all MGET @STRING @DOC; MSETNX @new 1 @STRING 2; MSETEX 2 @DOC 1 @STRING 2 XX
SETBIT @STRING 9000 1; GETBIT @STRING 9002; BITCOUNT @STRING 900 1100; BITCOUNT @STRING 8000 9000 BIT
all BITCOUNT @STRING; BITPOS @STRING 1 1024 1100; BITFIELD @STRING INCRBY u16 8185 7 GET u32 8180 SET i8 4000000 -1
BITFIELD_RO @STRING GET u16 8185 GET u8 9000000; BITOP NOT @STRING @text; all BITOP OR @new @STRING @text; PFADD @log d
DEL @STRING @DOC; EXISTS @STRING @DOC; TYPE @STRING; TYPE @DOC; TTL @STRING; EXPIRE @STRING 1000; PERSIST @DOC
RENAME @text @STRING; all RENAME @STRING @new; all COPY @DOC @new; OBJECT ENCODING @STRING; LPUSH @STRING x

all JSON.SET @DOC $.n 2; all JSON.GET @DOC $.a; all JSON.MERGE @DOC $.n 2; all JSON.DEL @DOC $.a; all JSON.TYPE @DOC
all JSON.FORGET @DOC $.a; all JSON.NUMINCRBY @DOC $.n 2; all JSON.NUMMULTBY @DOC $.n 2; all JSON.STRAPPEND @DOC $.s "y"
all JSON.STRLEN @DOC $.t; all JSON.ARRAPPEND @DOC $.a 3; all JSON.ARRINDEX @DOC $.a 2; all JSON.ARRINSERT @DOC $.a 0 3
all JSON.ARRLEN @DOC $.a; all JSON.ARRPOP @DOC $.a; all JSON.ARRTRIM @DOC $.a 0 0; all JSON.OBJKEYS @DOC
all JSON.OBJLEN @DOC; all JSON.TOGGLE @DOC $.b; all JSON.CLEAR @DOC $.a; all JSON.RESP @DOC $.a
all JSON.DEBUG MEMORY @DOC

DEL @HASH @LIST; UNLINK @SET @none; EXISTS @HASH @SET @none; TOUCH @HASH @SET; TYPE @ZSET; TTL @SET; PTTL @SET
EXPIRE @SET 1000; PEXPIRE @SET 1000000; EXPIREAT @SET {LATER}; PEXPIREAT @SET 1; EXPIRETIME @SET; PEXPIRETIME @SET
PERSIST @SET; RENAME @text @LIST; all RENAME @LIST @new; RENAMENX @LIST @SET; all RENAMENX @STREAM @new
COPY @LIST @SET; all COPY @ZSET @SET REPLACE; MOVE @LIST 0; all any DUMP @LIST; RESTORE @LIST 0 x
any OBJECT ENCODING @SET; any OBJECT FREQ @SET; any OBJECT IDLETIME @SET; OBJECT REFCOUNT @SET; any MEMORY USAGE @SET
all SORT @LIST ALPHA DESC LIMIT 0 3 STORE @new; all SORT_RO @SET ALPHA LIMIT 0 3

HSET @HASH f5 x g y; HMSET @HASH f5 x; HSETNX @HASH g x; HGET @HASH f5; HMGET @HASH f5 f900 g; HDEL @HASH f5 f900
HLEN @HASH; HSTRLEN @HASH f5; HEXISTS @HASH f5; HINCRBY @HASH n 2; HINCRBYFLOAT @HASH n 0.5; all bag HGETALL @HASH
all bag HKEYS @HASH; all bag HVALS @HASH; any HRANDFIELD @HASH 3; any HSCAN @HASH 0
HEXPIRE @TIMED 1000 FIELDS 1 f3; HPEXPIRE @TIMED 1000000 FIELDS 1 f3; HEXPIREAT @TIMED {LATER} FIELDS 1 f3
HPEXPIREAT @TIMED {LATER}000 FIELDS 1 f3; HTTL @TIMED FIELDS 1 f3; HPTTL @TIMED FIELDS 1 f3
HEXPIRETIME @TIMED FIELDS 1 f5; HPEXPIRETIME @TIMED FIELDS 1 f5; HPERSIST @TIMED FIELDS 1 f5
HGETEX @TIMED EX 1000 FIELDS 1 f3; HSETEX @TIMED FIELDS 1 f3 x; HGETDEL @TIMED FIELDS 1 f5

SADD @SET x #5; SREM @SET #5 #900; SMOVE @SET @new #5; SMOVE @set @SET #5; SISMEMBER @SET #5; SMISMEMBER @SET #5 x
SCARD @SET; all bag SMEMBERS @SET; any SPOP @SET; any SPOP @SET 3; any SRANDMEMBER @SET 3; any SSCAN @SET 0
bag SINTER @SET @set; SINTERSTORE @new @SET @set; SINTERSTORE @SET @SET @none; SINTERCARD 2 @SET @set
all bag SUNION @SET @set; all SUNIONSTORE @new @SET @set; bag SDIFF @set @SET; all SDIFFSTORE @new @SET @set

ZADD @ZSET 900 x; ZINCRBY @ZSET 900 #5; ZREM @ZSET #5 #900; ZCARD @ZSET; ZSCORE @ZSET #5; ZMSCORE @ZSET #5 x
ZRANK @ZSET #900; ZREVRANK @ZSET #5; ZRANGE @ZSET 900 905; ZREVRANGE @ZSET 3 5; ZRANGEBYSCORE @ZSET 5 +inf LIMIT 0 3
ZREVRANGEBYSCORE @ZSET 900 0 LIMIT 0 3; ZRANGEBYLEX @LEX [00005 + LIMIT 0 3; ZREVRANGEBYLEX @LEX [009 - LIMIT 0 3
ZRANGESTORE @new @ZSET 0 9; ZRANGESTORE @LEX @ZSET 900 909; ZCOUNT @ZSET 5 900; ZLEXCOUNT @LEX [00005 [009
ZREMRANGEBYRANK @ZSET 3 5; ZREMRANGEBYSCORE @ZSET 3 5; ZREMRANGEBYLEX @LEX [00003 [00005; ZPOPMIN @ZSET
ZPOPMAX @ZSET 2; ZMPOP 2 @none @ZSET MAX; BZPOPMIN @none @ZSET 1; BZPOPMAX @ZSET @LEX 1; BZMPOP 1 2 @none @ZSET MIN
all ZUNION 2 @ZSET @zset; all ZUNIONSTORE @new 2 @ZSET @set; ZINTER 2 @ZSET @zset WITHSCORES; ZINTERCARD 2 @ZSET @set
ZINTERSTORE @new 2 @SET @zset; ZDIFF 2 @zset @ZSET; ZDIFFSTORE @LEX 2 @zset @ZSET; any ZRANDMEMBER @ZSET 3
any ZSCAN @ZSET 0

LPUSH @LIST #1 #2; RPUSH @LIST #1 #2; LPUSHX @LIST x; RPUSHX @LIST x; LINSERT @LIST AFTER #5 x; LLEN @LIST
LINDEX @LIST 900; LRANGE @LIST 5 30; LPOS @LIST #5; all LPOS @LIST x; LSET @LIST 5 x; LTRIM @LIST 2 -3
LREM @LIST 1 #5; all LREM @LIST 0 #5; LPOP @LIST; RPOP @LIST 20; LMOVE @LIST @new LEFT RIGHT; RPOPLPUSH @list @LIST
LMOVE @LIST @SET LEFT LEFT; LMPOP 2 @none @LIST RIGHT COUNT 2; BLPOP @none @LIST 1; BRPOP @list @LIST 1
BLMOVE @LIST @list RIGHT LEFT 1; BLMOVE @LIST @list RIGHT LEFT never; BRPOPLPUSH @LIST @new 1
BLMPOP 1 2 @none @LIST LEFT

GEOADD @GEO 9 9 x; any GEOPOS @GEO #5; GEODIST @GEO #5 #6; GEOHASH @GEO #5
GEOSEARCH @GEO FROMMEMBER #1 BYRADIUS 5 km ASC; GEOSEARCHSTORE @new @GEO FROMMEMBER #5 BYRADIUS 5 km
GEORADIUS @GEO 0.1 0.1 5 km STORE @new; bag GEORADIUS_RO @GEO 0.1 0.1 5 km
GEORADIUSBYMEMBER @GEO #5 5 km STORE @new; bag GEORADIUSBYMEMBER_RO @GEO #5 5 km

XADD @STREAM 9000-0 f x; XLEN @STREAM; XRANGE @STREAM 900 + COUNT 3; XREVRANGE @STREAM 900 - COUNT 3
XDEL @STREAM 5-0 900-0; XTRIM @STREAM MINID 4; XSETID @STREAM 9000-0; XREAD COUNT 2 STREAMS @STREAM @stream 900 2
XREADGROUP GROUP g bob COUNT 2 STREAMS @STREAM @stream > >; XACK @STREAM g 2-0; XNACK @STREAM g FAIL IDS 1 2-0
XPENDING @STREAM g; XCLAIM @STREAM g bob 0 2-0; XAUTOCLAIM @STREAM g bob 0 0 COUNT 2; XGROUP CREATE @STREAM h $
XGROUP SETID @STREAM g 6; XGROUP DESTROY @STREAM g; XGROUP CREATECONSUMER @STREAM g bob
XGROUP DELCONSUMER @STREAM g ann; any XINFO STREAM @STREAM; XINFO GROUPS @STREAM; any XINFO CONSUMERS @STREAM g
XDELEX @STREAM IDS 1 5-0; XACKDEL @STREAM g IDS 1 2-0; XREAD STREAMS @STREAM @stream 1999 7

TS.CREATE @SERIES; TS.ALTER @SERIES LABELS a b; TS.ADD @SERIES 20000 1; TS.MADD @SERIES 90000 1 @series 90000 2
TS.INCRBY @SERIES 1 TIMESTAMP 90000; TS.DECRBY @SERIES 1 TIMESTAMP 90000; TS.DEL @SERIES 5 9; TS.GET @SERIES
TS.RANGE @SERIES 20000 20005; TS.REVRANGE @SERIES - + COUNT 3; all any TS.INFO @SERIES
TS.CREATERULE @SERIES @SERIES AGGREGATION sum 10; any TS.DELETERULE @SERIES @sums; TS.NRANGE 2 @SERIES @series 5 9
TS.NREVRANGE 2 @SERIES @series 5 9

BF.RESERVE @BLOOM 0.1 10; BF.ADD @BLOOM c; BF.MADD @BLOOM a c; BF.INSERT @BLOOM ITEMS c; BF.EXISTS @BLOOM a
BF.MEXISTS @BLOOM a c; BF.CARD @BLOOM; BF.INFO @BLOOM; BF.DEBUG @BLOOM; BF.SCANDUMP @BLOOM 0; BF.LOADCHUNK @BLOOM 9 x

VADD @VECTORS VALUES 2 3 1 x NOQUANT; all VSIM @VECTORS ELE #1 COUNT 2 TRUTH; VREM @VECTORS #5; VCARD @VECTORS
VDIM @VECTORS; any VEMB @VECTORS #5; VGETATTR @VECTORS #5; VSETATTR @VECTORS #5 {{}}; VISMEMBER @VECTORS #5
all any VLINKS @VECTORS #5; any VRANDMEMBER @VECTORS; all any VINFO @VECTORS; all VRANGE @VECTORS - + 3

FT.SUGADD @WORDS x 1; FT.SUGGET @WORDS 00005; FT.SUGDEL @WORDS #5; FT.SUGLEN @WORDS
"""


class Case(NamedTuple):
    """A line without its marks."""

    line: str
    marks: frozenset[str]

    @property
    def keys(self) -> list[str]:
        return sorted({word[1:] for word in self.line.split() if word.startswith("@")})


def cases() -> Iterator[Case]:
    for line in filter(str.strip, _LINES.replace("\n", ";").split(";")):
        words = line.split()
        first = next(at for at, word in enumerate(words) if word.isupper())
        yield Case(" ".join(words[first:]), frozenset(words[:first]))


def command(line: str, prefix: str = "") -> list[bytes]:
    """The line's words, with the prefix in place of each `@`."""
    words = line.replace("@", prefix).split()
    return [(element(int(word[1:])) if word.startswith("#") else word).encode() for word in words]
