"""The syntax of each command for COMMAND DOCS, which clients use for completion and help. Pure.

A line has the command, its time complexity and its arguments. `name` is a string, and `name:i` one of the other types
below. WORD is a literal keyword, as is a quoted symbol. `WORD=name` is an argument after a keyword. [a] is optional,
(a|b) a choice, and {a b} a block. a* repeats, and WORD=a+* repeats together with its keyword. A number after `:k`
selects the key specification that finds the key. A test compares all lines with Redis's own reply.
"""

import re
from functools import cache

from workers.resp import Flags, Value

_SYNTAX = """
set O(1): key:k value [(NX|XX|IFEQ=ifeq-value|IFNE=ifne-value|IFDEQ=ifdeq-digest|IFDNE=ifdne-digest)] [GET]
    [(EX=seconds:i|PX=milliseconds:i|EXAT=unix-time-seconds:t|PXAT=unix-time-milliseconds:t|KEEPTTL)]
get O(1): key:k
setnx O(1): key:k value
setex O(1): key:k seconds:i value
psetex O(1): key:k milliseconds:i value
getset O(1): key:k value
getdel O(1): key:k
getex O(1): key:k [(EX=seconds:i|PX=milliseconds:i|EXAT=unix-time-seconds:t|PXAT=unix-time-milliseconds:t|PERSIST)]
mget O(N): key:k*
mset O(N): {key:k value}*
msetnx O(N): {key:k value}*
append O(1): key:k value
strlen O(1): key:k
getrange O(N): key:k start:i end:i
substr O(N): key:k start:i end:i
setrange O(1): key:k offset:i value
incr O(1): key:k
decr O(1): key:k
incrby O(1): key:k increment:i
decrby O(1): key:k decrement:i
incrbyfloat O(1): key:k increment:d
delex O(1): key:k [(IFEQ=ifeq-value|IFNE=ifne-value|IFDEQ=ifdeq-digest|IFDNE=ifdne-digest)]
delifeq O(1): key:k value
digest O(N): key:k
msetex O(N): numkeys:i {key:k value}* [(NX|XX)]
    [(EX=seconds:i|PX=milliseconds:i|EXAT=unix-time-seconds:t|PXAT=unix-time-milliseconds:t|KEEPTTL)]
increx O(1): key:k [(BYFLOAT=float:d|BYINT=integer:i)] [LBOUND=lowerbound] [UBOUND=upperbound] [SATURATE]
    [(EX=seconds:i|PX=milliseconds:i|EXAT=unix-time-seconds:t|PXAT=unix-time-milliseconds:t|PERSIST)] [ENX]
lcs O(N*M): key1:k key2:k [LEN] [IDX] [MINMATCHLEN=len:i] [WITHMATCHLEN]
setbit O(1): key:k offset:i value:i
getbit O(1): key:k offset:i
bitcount O(N): key:k [{start:i end:i [(BYTE|BIT)]}]
bitpos O(N): key:k bit:i [{start:i [{end:i [(BYTE|BIT)]}]}]
bitop O(N): operation destkey:k key:k1*
bitfield O(1): key:k [(GET={encoding offset:i}|{[OVERFLOW=(WRAP|SAT|FAIL)] (SET={encoding offset:i
    value:i}|INCRBY={encoding offset:i increment:i})})*]
bitfield_ro O(1): key:k [GET={encoding offset:i}+*]
hset O(1): key:k {field value}*
hmset O(N): key:k {field value}*
hsetnx O(1): key:k field value
hget O(1): key:k field
hmget O(N): key:k field*
hdel O(N): key:k field*
hlen O(1): key:k
hstrlen O(1): key:k field
hexists O(1): key:k field
hincrby O(1): key:k field increment:i
hincrbyfloat O(1): key:k field increment:d
hgetall O(N): key:k
hkeys O(N): key:k
hvals O(N): key:k
hexpire O(N): key:k seconds:i [(NX|XX|GT|LT)] FIELDS={numfields:i field*}
hpexpire O(N): key:k milliseconds:i [(NX|XX|GT|LT)] FIELDS={numfields:i field*}
hexpireat O(N): key:k unix-time-seconds:t [(NX|XX|GT|LT)] FIELDS={numfields:i field*}
hpexpireat O(N): key:k unix-time-milliseconds:t [(NX|XX|GT|LT)] FIELDS={numfields:i field*}
httl O(N): key:k FIELDS={numfields:i field*}
hpttl O(N): key:k FIELDS={numfields:i field*}
hexpiretime O(N): key:k FIELDS={numfields:i field*}
hpexpiretime O(N): key:k FIELDS={numfields:i field*}
hpersist O(N): key:k FIELDS={numfields:i field*}
hgetdel O(N): key:k FIELDS={numfields:i field*}
hgetex O(N): key:k [(EX=seconds:i|PX=milliseconds:i|EXAT=unix-time-seconds:t|PXAT=unix-time-milliseconds:t|PERSIST)]
    FIELDS={numfields:i field*}
hsetex O(N): key:k [(FNX|FXX)]
    [(EX=seconds:i|PX=milliseconds:i|EXAT=unix-time-seconds:t|PXAT=unix-time-milliseconds:t|KEEPTTL)]
    FIELDS={numfields:i {field value}*}
hrandfield O(N): key:k [{count:i [WITHVALUES]}]
hscan O(1): key:k cursor:i [MATCH=pattern:p] [COUNT=count:i]
sadd O(1): key:k member*
srem O(N): key:k member*
smove O(1): source:k destination:k1 member
sismember O(1): key:k member
smismember O(N): key:k member*
scard O(1): key:k
smembers O(N): key:k
spop -: key:k [count:i]
srandmember -: key:k [count:i]
sscan O(1): key:k cursor:i [MATCH=pattern:p] [COUNT=count:i]
sinter O(N*M): key:k*
sinterstore O(N*M): destination:k key:k1*
sunion O(N): key:k*
sunionstore O(N): destination:k key:k1*
sdiff O(N): key:k*
sdiffstore O(N): destination:k key:k1*
sintercard O(N*M): numkeys:i key:k* [LIMIT=limit:i]
zadd O(log(N)): key:k [(NX|XX)] [(GT|LT)] [CH] [INCR] {score:d member}*
zincrby O(log(N)): key:k increment:i member
zrem O(M*log(N)): key:k member*
zcard O(1): key:k
zscore O(1): key:k member
zmscore O(N): key:k member*
zrank O(log(N)): key:k member [WITHSCORE]
zrevrank O(log(N)): key:k member [WITHSCORE]
zrange O(log(N)+M): key:k start stop [(BYSCORE|BYLEX)] [REV] [LIMIT={offset:i count:i}] [WITHSCORES]
zrevrange O(log(N)+M): key:k start:i stop:i [WITHSCORES]
zrangebyscore O(log(N)+M): key:k min:d max:d [WITHSCORES] [LIMIT={offset:i count:i}]
zrevrangebyscore O(log(N)+M): key:k max:d min:d [WITHSCORES] [LIMIT={offset:i count:i}]
zrangebylex O(log(N)+M): key:k min max [LIMIT={offset:i count:i}]
zrevrangebylex O(log(N)+M): key:k max min [LIMIT={offset:i count:i}]
zrangestore O(log(N)+M): dst:k src:k1 min max [(BYSCORE|BYLEX)] [REV] [LIMIT={offset:i count:i}]
zcount O(log(N)): key:k min:d max:d
zlexcount O(log(N)): key:k min max
zremrangebyrank O(log(N)+M): key:k start:i stop:i
zremrangebyscore O(log(N)+M): key:k min:d max:d
zremrangebylex O(log(N)+M): key:k min max
zpopmin O(log(N)*M): key:k [count:i]
zpopmax O(log(N)*M): key:k [count:i]
zmpop O(K): numkeys:i key:k* (MIN|MAX) [COUNT=count:i]
zunion O(N): numkeys:i key:k* [WEIGHTS=weight:i*] [AGGREGATE=(SUM|MIN|MAX)] [WITHSCORES]
zunionstore O(N): destination:k numkeys:i key:k1* [WEIGHTS=weight:i*] [AGGREGATE=(SUM|MIN|MAX)]
zinter O(N*K): numkeys:i key:k* [WEIGHTS=weight:i*] [AGGREGATE=(SUM|MIN|MAX)] [WITHSCORES]
zinterstore O(N*K): destination:k numkeys:i key:k1* [WEIGHTS=weight:i*] [AGGREGATE=(SUM|MIN|MAX)]
zdiff O(L+(N-K)log(N)): numkeys:i key:k* [WITHSCORES]
zdiffstore O(L+(N-K)log(N)): destination:k numkeys:i key:k1*
zintercard O(N*K): numkeys:i key:k* [LIMIT=limit:i]
bzpopmin O(log(N)): key:k* timeout:d
bzpopmax O(log(N)): key:k* timeout:d
bzmpop O(K): timeout:d numkeys:i key:k* (MIN|MAX) [COUNT=count:i]
zrandmember O(N): key:k [{count:i [WITHSCORES]}]
zscan O(1): key:k cursor:i [MATCH=pattern:p] [COUNT=count:i]
lpush O(1): key:k element*
rpush O(1): key:k element*
lpushx O(1): key:k element*
rpushx O(1): key:k element*
linsert O(N): key:k (BEFORE|AFTER) pivot element
llen O(1): key:k
lindex O(N): key:k index:i
lrange O(S+N): key:k start:i stop:i
lpos O(N): key:k element [RANK=rank:i] [COUNT=num-matches:i] [MAXLEN=len:i]
lset O(N): key:k index:i element
ltrim O(N): key:k start:i stop:i
lrem O(N+M): key:k count:i element
lpop O(N): key:k [count:i]
rpop O(N): key:k [count:i]
lmove O(1): source:k destination:k1 (LEFT|RIGHT) (LEFT|RIGHT)
rpoplpush O(1): source:k destination:k1
lmpop O(N+M): numkeys:i key:k* (LEFT|RIGHT) [COUNT=count:i]
blpop O(N): key:k* timeout:d
brpop O(N): key:k* timeout:d
blmove O(1): source:k destination:k1 (LEFT|RIGHT) (LEFT|RIGHT) timeout:d
brpoplpush O(1): source:k destination:k1 timeout:d
blmpop O(N+M): timeout:d numkeys:i key:k* (LEFT|RIGHT) [COUNT=count:i]
geoadd O(log(N)): key:k [(NX|XX)] [CH] {longitude:d latitude:d member}*
geopos O(N): key:k member*
geodist O(log(N)): key:k member1 member2 [(M|KM|FT|MI)]
geohash O(log(N)): key:k member*
geosearch O(N+log(M)): key:k (FROMMEMBER=member|FROMLONLAT={longitude:d latitude:d}) ({BYRADIUS=radius:d
    (M|KM|FT|MI)}|{BYBOX=width:d height:d (M|KM|FT|MI)}) [(ASC|DESC)] [{COUNT=count:i [ANY]}] [WITHCOORD] [WITHDIST]
    [WITHHASH]
geosearchstore O(N+log(M)): destination:k source:k1 (FROMMEMBER=member|FROMLONLAT={longitude:d latitude:d})
    ({BYRADIUS=radius:d (M|KM|FT|MI)}|{BYBOX=width:d height:d (M|KM|FT|MI)}) [(ASC|DESC)] [{COUNT=count:i [ANY]}]
    [STOREDIST]
georadius O(N+log(M)): key:k longitude:d latitude:d radius:d (M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH]
    [{COUNT=count:i [ANY]}] [(ASC|DESC)] [STORE=key:k1] [STOREDIST=key:k2]
georadius_ro O(N+log(M)): key:k longitude:d latitude:d radius:d (M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH]
    [{COUNT=count:i [ANY]}] [(ASC|DESC)]
georadiusbymember O(N+log(M)): key:k member radius:d (M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [{COUNT=count:i
    [ANY]}] [(ASC|DESC)] [STORE=key:k1] [STOREDIST=key:k2]
georadiusbymember_ro O(N+log(M)): key:k member radius:d (M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [{COUNT=count:i
    [ANY]}] [(ASC|DESC)]
xadd O(1): key:k [NOMKSTREAM] [(KEEPREF|DELREF|ACKED)] [{(MAXLEN|MINID) [("="|"~")] threshold
    [LIMIT=count:i]}] ("*"|id) {field value}*
xdelex O(N): key:k [(KEEPREF|DELREF|ACKED)] IDS={numids:i id*}
xackdel O(N): key:k group [(KEEPREF|DELREF|ACKED)] IDS={numids:i id*}
xlen O(1): key:k
xrange O(N): key:k start end [COUNT=count:i]
xrevrange O(N): key:k end start [COUNT=count:i]
xdel O(1): key:k id*
xtrim O(N): key:k {(MAXLEN|MINID) [("="|"~")] threshold [LIMIT=count:i] [(KEEPREF|DELREF|ACKED)]}
xsetid O(1): key:k last-id [ENTRIESADDED=entries-added:i] [MAXDELETEDID=max-deleted-entry-id]
xread -: [COUNT=count:i] [BLOCK=milliseconds:i] STREAMS={key:k* id*}
xreadgroup -: GROUP={group consumer} [COUNT=count:i] [BLOCK=milliseconds:i] [CLAIM=min-idle-time:i] [NOACK]
    STREAMS={key:k* id*}
xnack O(1): key:k group (SILENT|FAIL|FATAL) IDS={numids:i id*} [RETRYCOUNT=count:i] [FORCE]
xack O(1): key:k group id*
xpending O(N): key:k group [{[IDLE=min-idle-time:i] start end count:i [consumer]}]
xclaim O(logN): key:k group consumer min-idle-time id* [IDLE=ms:i] [TIME=unix-time-milliseconds:t]
    [RETRYCOUNT=count:i] [FORCE] [JUSTID] [LASTID=id]
xautoclaim O(1): key:k group consumer min-idle-time start [COUNT=count:i] [JUSTID]
xgroup|create O(1): key:k groupname (id|"$") [MKSTREAM] [ENTRIESREAD=entries-read:i]
xgroup|setid O(1): key:k groupname (id|"$") [ENTRIESREAD=entries-read:i]
xgroup|destroy O(N): key:k groupname
xgroup|createconsumer O(1): key:k groupname consumername
xgroup|delconsumer O(1): key:k groupname consumername
xgroup|help O(1):
xinfo|stream O(1): key:k [FULL={[COUNT=count:i]}]
xinfo|groups O(1): key:k
xinfo|consumers O(1): key:k groupname
xinfo|help O(1):
pfadd O(1): key:k [element*]
pfcount O(1): key:k*
pfmerge O(N): destkey:k sourcekey:k1*
del O(N): key:k*
unlink O(1): key:k*
exists O(N): key:k*
type O(1): key:k
ttl O(1): key:k
pttl O(1): key:k
expire O(1): key:k seconds:i [(NX|XX|GT|LT)]
pexpire O(1): key:k milliseconds:i [(NX|XX|GT|LT)]
expireat O(1): key:k unix-time-seconds:t [(NX|XX|GT|LT)]
pexpireat O(1): key:k unix-time-milliseconds:t [(NX|XX|GT|LT)]
expiretime O(1): key:k
pexpiretime O(1): key:k
persist O(1): key:k
rename O(1): key:k newkey:k1
renamenx O(1): key:k newkey:k1
copy O(N): source:k destination:k1 [DB=destination-db:i] [REPLACE]
move O(1): key:k db:i
dump O(1): key:k
restore O(1): key:k ttl:i serialized-value [REPLACE] [ABSTTL] [IDLETIME=seconds:i] [FREQ=frequency:i]
touch O(N): key:k*
object|encoding O(1): key:k
object|freq O(1): key:k
object|idletime O(1): key:k
object|refcount O(1): key:k
sort O(N+M*log(M)): key:k [BY=pattern:p1] [LIMIT={offset:i count:i}] [GET=pattern:p1+*] [(ASC|DESC)] [ALPHA]
    [STORE=destination:k2]
sort_ro O(N+M*log(M)): key:k [BY=pattern:p1] [LIMIT={offset:i count:i}] [GET=pattern:p1+*] [(ASC|DESC)] [ALPHA]
object|help O(1):
ping O(1): [message]
echo O(1): message
hello O(1): [{protover:i [AUTH={username password}] [SETNAME=clientname]}]
reset O(1):
quit O(1):
select O(1): index:i
auth O(N): [username] password
client|id O(1):
client|getname O(1):
client|setname O(1): connection-name
client|no-evict O(1): (ON|OFF)
client|order O(1): (STRICT|SLOT)
client|capa O(1): capability*
client|info O(1):
client|help O(1):
client|list O(N): [TYPE=(NORMAL|MASTER|REPLICA|PUBSUB)] [ID={client-id:i*}]
client|kill O(N):
    (ip-port|([ID=client-id:i]|[TYPE=(NORMAL|MASTER|SLAVE|REPLICA|PUBSUB)]|
    [USER=username]|[ADDR=ip-port]|[LADDR=ip-port]|[SKIPME=yes-no])*)
client|pause O(1): timeout:i [(WRITE|ALL)]
client|unpause O(N):
client|unblock O(logN): client-id:i [(TIMEOUT|ERROR)]
client|reply O(1): (ON|OFF|SKIP)
client|tracking O(1): (ON|OFF) [REDIRECT=client-id:i] [PREFIX=prefix+*] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]
client|caching O(1): (YES|NO)
client|getredir O(1):
client|trackinginfo O(1):
readonly O(1): [stale-ms:i]
readwrite O(1):
multi O(1):
discard O(N):
watch O(1): key:k*
unwatch O(1):
subscribe O(N): channel*
unsubscribe O(N): [channel*]
psubscribe O(N): {pattern:p}*
punsubscribe O(N+M): [pattern:p*]
ssubscribe O(N): shardchannel*
sunsubscribe O(N): [shardchannel*]
publish O(N+M): channel message
spublish O(N): shardchannel message
pubsub|channels O(N): [pattern:p]
pubsub|numpat O(1):
pubsub|numsub O(N): [channel*]
pubsub|shardchannels O(N): [pattern:p]
pubsub|shardnumsub O(N): [shardchannel*]
pubsub|help O(1):
eval -: script numkeys:i [key:k*] [arg*]
evalsha -: sha1 numkeys:i [key:k*] [arg*]
eval_ro -: script numkeys:i [key:k*] [arg*]
evalsha_ro -: sha1 numkeys:i [key:k*] [arg*]
fcall -: function numkeys:i [key:k*] [arg*]
fcall_ro -: function numkeys:i [key:k*] [arg*]
function|load O(1): [REPLACE] function-code
function|delete O(1): library-name
function|flush O(N): [(ASYNC|SYNC)]
function|list O(N): [LIBRARYNAME=library-name-pattern] [WITHCODE]
function|restore O(N): serialized-value [(FLUSH|APPEND|REPLACE)]
function|dump O(N):
function|stats O(1):
function|kill O(1):
function|help O(1):
script|load O(N): script
script|exists O(N): sha1*
script|show O(1): sha1
script|flush O(N): [(ASYNC|SYNC)]
script|kill O(1):
script|help O(1):
json.set O(M+N): key:k path value [(NX|XX)]
json.get O(N): key:k [INDENT=indent] [NEWLINE=newline] [SPACE=space] [path*]
json.mget O(M*N): key:k* path
json.mset O(K*(M+N)): {key:k path value}*
json.merge O(M+N): key:k path value
json.del O(N): key:k [path]
json.forget O(N): key:k [path]
json.type O(1): key:k [path]
json.numincrby O(1): key:k path value:d
json.nummultby O(1): key:k path value:d
json.strappend O(1): key:k [path] value
json.strlen O(1): key:k [path]
json.arrappend O(1): key:k path value*
json.arrindex O(N): key:k path value [{start:i [stop:i]}]
json.arrinsert O(N): key:k path index:i value*
json.arrlen O(1): key:k [path]
json.arrpop O(N): key:k [{path [index:i]}]
json.arrtrim O(N): key:k path start:i stop:i
json.objkeys O(N): key:k [path]
json.objlen O(1): key:k [path]
json.toggle O(1): key:k path
json.clear O(N): key:k [path]
json.resp O(N): key:k [path]
json.debug|memory O(N): key:k [path]
json.debug|help O(1):
graph.query O(N): graph:k query ["--compact"] [TIMEOUT=milliseconds:i] [VERSION=version:i]
graph.ro_query O(N): graph:k query ["--compact"] [TIMEOUT=milliseconds:i] [VERSION=version:i]
graph.explain O(N): graph:k query
graph.delete O(1): graph:k
graph.list O(N):
graph.profile O(N): graph:k query [TIMEOUT=milliseconds:i]
graph.copy O(N): graph:k destination:k1
graph.memory O(N): USAGE=graph:k [SAMPLES=count:i]
graph.info O(N): [section*]
graph.constraint O(N): (CREATE|DROP) graph:k (UNIQUE|MANDATORY) (NODE|RELATIONSHIP) label PROPERTIES=count:i property*
graph.bulk O(N): graph:k [BEGIN] nodes:i relationships:i node-tables:i relationship-tables:i [table*]
graph.config O(1): GET=name
bf.reserve O(1): key:k error-rate:d capacity:i [EXPANSION=expansion:i] [NONSCALING]
bf.add O(1): key:k item
bf.madd O(N): key:k item*
bf.insert O(N): key:k [CAPACITY=capacity:i] [ERROR=error:d] [EXPANSION=expansion:i] [NOCREATE] [NONSCALING] ITEMS item*
bf.exists O(1): key:k item
bf.mexists O(N): key:k item*
bf.card O(1): key:k
bf.info O(1): key:k [(CAPACITY|SIZE|FILTERS|ITEMS|EXPANSION)]
bf.debug O(1): key:k
bf.scandump O(N): key:k iterator:i
bf.loadchunk O(N): key:k iterator:i data
vadd O(N): key:k [REDUCE=dim:i] (FP32|VALUES) vector element [CAS] [(NOQUANT|BIN|Q8)]
    [EF=build-exploration-factor:i] [SETATTR=attributes] [M=numlinks:i]
vsim O(N): key:k (ELE|FP32|VALUES) vector-or-element [WITHSCORES] [WITHATTRIBS] [COUNT=count:i]
    [EPSILON=max-distance:d] [EF=search-exploration-factor:i] [FILTER=expression]
    [FILTER-EF=max-filtering-effort:i] [TRUTH] [NOTHREAD]
vrem O(1): key:k element
vcard O(1): key:k
vdim O(1): key:k
vemb O(1): key:k element [RAW]
vgetattr O(1): key:k element
vsetattr O(1): key:k element attributes
vismember O(1): key:k element
vlinks O(N): key:k element [WITHSCORES]
vrandmember O(N): key:k [count:i]
vinfo O(N): key:k
vrange O(N): key:k start end [count:i]
ts.create O(1): key:k [RETENTION=retention:i]
    [ENCODING=(UNCOMPRESSED|COMPRESSED)] [CHUNK_SIZE=size:i] [DUPLICATE_POLICY=policy]
    [IGNORE={ignore-max-time-diff:i ignore-max-val-diff:d}] [LABELS={label value}*]
ts.alter O(N): key:k [RETENTION=retention:i] [CHUNK_SIZE=size:i] [DUPLICATE_POLICY=policy]
    [IGNORE={ignore-max-time-diff:i ignore-max-val-diff:d}] [LABELS={label value}*]
ts.add O(M): key:k timestamp value:d [ON_DUPLICATE=policy-override] [RETENTION=retention:i]
    [ENCODING=(UNCOMPRESSED|COMPRESSED)] [CHUNK_SIZE=size:i] [DUPLICATE_POLICY=policy]
    [IGNORE={ignore-max-time-diff:i ignore-max-val-diff:d}] [LABELS={label value}*]
ts.madd O(N*M): {key:k timestamp value:d}*
ts.incrby O(M): key:k addend:d [TIMESTAMP=timestamp] [RETENTION=retention:i]
    [ENCODING=(UNCOMPRESSED|COMPRESSED)] [CHUNK_SIZE=size:i] [DUPLICATE_POLICY=policy]
    [IGNORE={ignore-max-time-diff:i ignore-max-val-diff:d}] [LABELS={label value}*]
ts.decrby O(M): key:k subtrahend:d [TIMESTAMP=timestamp] [RETENTION=retention:i]
    [ENCODING=(UNCOMPRESSED|COMPRESSED)] [CHUNK_SIZE=size:i] [DUPLICATE_POLICY=policy]
    [IGNORE={ignore-max-time-diff:i ignore-max-val-diff:d}] [LABELS={label value}*]
ts.del O(N): key:k from-timestamp:i to-timestamp:i
ts.get O(1): key:k [LATEST]
ts.range O(N): key:k from-timestamp to-timestamp [LATEST] [FILTER_BY_TS=timestamp:i*] [FILTER_BY_VALUE={min:d max:d}]
    [COUNT=count:i] [{[ALIGN=align] AGGREGATION={aggregators bucket-duration:i} [BUCKETTIMESTAMP=bucket-timestamp]
    [EMPTY]}]
ts.revrange O(N): key:k from-timestamp to-timestamp [LATEST] [FILTER_BY_TS=timestamp:i*] [FILTER_BY_VALUE={min:d max:d}]
    [COUNT=count:i] [{[ALIGN=align] AGGREGATION={aggregators bucket-duration:i} [BUCKETTIMESTAMP=bucket-timestamp]
    [EMPTY]}]
ts.info O(N): key:k [DEBUG]
ts.createrule O(1): source-key:k dest-key:k AGGREGATION={aggregator bucket-duration:i} [align-timestamp:i]
ts.deleterule O(1): source-key:k dest-key:k
ts.queryindex O(N): filter-expression*
ts.querylabels O(N): (LABELS|VALUES=label) [FILTER=filter-expression*]
ts.nrange O(N*M): numkeys:i key:k* from-timestamp to-timestamp [LATEST]
    [FILTER_BY_TS=timestamp:i*] [FILTER_BY_VALUE={min:d max:d}] [COUNT=count:i]
    [{[ALIGN=align] AGGREGATION={aggregators* bucket-duration:i} [BUCKETTIMESTAMP=bucket-timestamp]
    [EMPTY]}]
ts.nrevrange O(N*M): numkeys:i key:k* from-timestamp to-timestamp [LATEST]
    [FILTER_BY_TS=timestamp:i*] [FILTER_BY_VALUE={min:d max:d}] [COUNT=count:i]
    [{[ALIGN=align] AGGREGATION={aggregators* bucket-duration:i} [BUCKETTIMESTAMP=bucket-timestamp]
    [EMPTY]}]
ts.mget O(N): [LATEST] [(WITHLABELS|SELECTED_LABELS=label*)] FILTER=filter-expression*
array.create O(1): array type SHAPE=sizes TILE=sizes [FILL=value]
array.set O(N): array selection value*
array.get O(N): array selection [(ASOF=unix-time-milliseconds:t|VERSION=version:i)]
array.cells O(N): array selection [COUNT=count:i] [(ASOF=unix-time-milliseconds:t|VERSION=version:i)]
array.agg O(N): array selection reducer* [BY=dimension:i] [(ASOF=unix-time-milliseconds:t|VERSION=version:i)]
array.del O(N): array selection
array.info O(N): dataset-or-array
array.history O(N): dataset [COUNT=count:i]
array.keep O(1): dataset seconds:i
array.drop O(N): dataset-or-array
ts.mrange O(N*M): from-timestamp to-timestamp [LATEST] [FILTER_BY_TS=timestamp:i*] [FILTER_BY_VALUE={min:d max:d}]
    [(WITHLABELS|SELECTED_LABELS=label*)] [COUNT=count:i]
    [{[ALIGN=align] AGGREGATION={aggregators bucket-duration:i} [BUCKETTIMESTAMP=bucket-timestamp] [EMPTY]}]
    [EXCLUDEEMPTY] FILTER=filter-expression* [{GROUPBY=label REDUCE=reducer}]
ts.mrevrange O(N*M): from-timestamp to-timestamp [LATEST] [FILTER_BY_TS=timestamp:i*] [FILTER_BY_VALUE={min:d max:d}]
    [(WITHLABELS|SELECTED_LABELS=label*)] [COUNT=count:i]
    [{[ALIGN=align] AGGREGATION={aggregators bucket-duration:i} [BUCKETTIMESTAMP=bucket-timestamp] [EMPTY]}]
    [EXCLUDEEMPTY] FILTER=filter-expression* [{GROUPBY=label REDUCE=reducer}]
command O(N):
command|count O(1):
command|docs O(N): [command-name*]
command|getkeys O(N):
command|getkeysandflags O(N):
command|help O(1):
command|info O(N): [command-name*]
command|list O(N): [FILTERBY=(MODULE=module-name|ACLCAT=category|PATTERN=pattern:p)]
info O(1): [section*]
config|get O(N): {parameter}*
config|set O(N): {parameter value}*
config|resetstat O(1):
config|rewrite O(1):
config|help O(1):
slowlog|get O(N): [count:i]
slowlog|len O(1):
slowlog|reset O(N):
slowlog|help O(1):
latency|latest O(1):
latency|history O(1): event
latency|reset O(1): [event*]
latency|help O(1):
latency|top O(N): [milliseconds:i]
hotkeys|start O(1): METRICS={count:i [CPU] [NET]} [COUNT=k:i] [DURATION=seconds:i] [SAMPLE=ratio:i]
    [SLOTS={count:i slot:i*}]
hotkeys|stop O(1):
hotkeys|get O(K):
hotkeys|reset O(1):
hotkeys|help O(1):
memory|usage O(N): key:k [SAMPLES=count:i]
memory|purge :
memory|stats :
memory|help O(1):
module|list O(N):
shutdown O(N): [(NOSAVE|SAVE)] [NOW] [FORCE] [ABORT]
save O(N):
sync :
replconf :
bgsave O(1): [SCHEDULE]
bgrewriteaof O(1):
lastsave O(1):
role O(1):
time O(1):
wait O(1): numreplicas:i timeout:i
waitaof O(1): numlocal:i numreplicas:i timeout:i
dbsize O(1):
keys O(N): pattern:p
scan O(1): cursor:i [MATCH=pattern:p] [COUNT=count:i] [TYPE=type]
randomkey O(1):
flushall O(N): [(ASYNC|SYNC)]
swapdb O(N): index1:i index2:i
flushdb O(N): [(ASYNC|SYNC)]
cluster|countkeysinslot O(1): slot:i
cluster|failover O(1): [(FORCE|TAKEOVER)]
cluster|getkeysinslot O(log(N)): slot:i count:i
cluster|help O(1):
cluster|info O(1):
cluster|families O(N):
cluster|keyfamily O(N): key
cluster|keyslot O(N): key
cluster|links O(N):
cluster|myid O(1):
cluster|myshardid O(1):
cluster|replicas O(1): node-id
cluster|nodes O(N):
cluster|shards O(N):
cluster|slots O(N):
acl|cat O(1): [categoryname]
acl|deluser O(1): username*
acl|dryrun O(1): username command [arg*]
acl|genpass O(1): [bits:i]
acl|getuser O(N): username
acl|help O(1):
acl|list O(N):
acl|load O(N):
acl|log O(N): [(count:i|RESET)]
acl|save O(N):
acl|setuser O(N): username [rule*]
acl|users O(N):
acl|whoami O(1):
"""

KINDS = {"i": "integer", "d": "double", "k": "key", "p": "pattern", "t": "unix-time"}
PLAIN = re.compile(r"([a-z0-9-]+)(?::([a-z])(\d*))?")
WORD = re.compile(r"""([A-Z][A-Z0-9_-]*|"[^"]*")""")
NAME_MAX = 32
Argument = dict[Value, Value]


@cache
def _syntax_by_command() -> dict[str, tuple[str, str]]:
    """Maps each command to its time complexity and its argument syntax."""
    found = {}
    for line in _SYNTAX.replace("\n    ", " ").strip().splitlines():
        name, _, rest = line.partition(" ")
        order, _, arguments = rest.partition(":")
        found[name] = (order.removeprefix("-"), arguments.strip())
    return found


def complexity(command: str) -> str:
    """Returns the command's time complexity as O(…), or "" if no single expression describes it."""
    return _syntax_by_command().get(command, ("", ""))[0]


def arguments(command: str) -> list[Value]:
    """Returns the command's arguments in the format of COMMAND DOCS."""
    return list(_SyntaxParser(_syntax_by_command().get(command, ("", ""))[1]).parse_arguments(""))


class _SyntaxParser:
    """Parses the argument syntax of one command."""

    def __init__(self, text: str) -> None:
        self._text, self._at = text, 0

    def parse_arguments(self, end: str) -> list[Argument]:
        """Parses arguments up to the closing bracket `end`."""
        found = []
        while self._text[self._at : self._at + 1] != end:
            if self._text[self._at] in " |":
                self._at += 1
            else:
                found.append(self._parse_argument())
        self._at += 1
        return found

    def _parse_argument(self) -> Argument:
        """Parses one argument with its flags."""
        optional = self._accept("[")
        word = WORD.match(self._text, self._at)
        token = None
        if word is not None:
            self._at, token = word.end(), word[1].strip('"')
        made: Argument = {"name": (token or "empty").lower(), "type": "pure-token"}
        if token is None or self._accept("="):
            made = self._parse_value()
        if token is not None:
            made["token"] = token
        each = self._accept("+")
        several = self._accept("*")
        if optional:
            assert self._accept("]"), self._text
        flags = ["optional"] * optional + ["multiple"] * several + ["multiple_token"] * each
        if flags:
            made["flags"] = Flags(flags)
        return made

    def _parse_value(self) -> Argument:
        for begin, end, kind in (("(", ")", "oneof"), ("{", "}", "block")):
            if self._accept(begin):
                parts = self.parse_arguments(end)
                name = "_".join(str(part["name"]) for part in parts)
                return {"name": name if len(name) <= NAME_MAX else kind, "type": kind, "arguments": list(parts)}
        plain = PLAIN.match(self._text, self._at)
        assert plain is not None, self._text[self._at :]
        self._at = plain.end()
        made: Argument = {"name": plain[1], "type": KINDS.get(plain[2] or "", "string")}
        if plain[2] == "k" or plain[3]:
            made["key_spec_index"] = int(plain[3] or 0)
        return made

    def _accept(self, sign: str) -> bool:
        taken = self._text.startswith(sign, self._at)
        self._at += taken
        return taken
