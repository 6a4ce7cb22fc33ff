"""Random commands that combine keys, search places and count elements, for differential.py.

Places have no two equal distances, and are asked for in order: without ASC or DESC the order is an accepted difference.
None is at the edge of the map, where redis-server misses some.
Sketches have keys of their own, as PFCOUNT notes its result in Redis's value. SORT compares by bytes where it stores.
"""

import random

from tests.clients import differential_types as types
from tests.clients.differential_types import count, counted, end, key_of, maybe_count, one_of, side, some, words
from tests.clients.generators import Made, number, pick_from

list_key, set_key, zset_key = map(key_of, (b"list", b"set", b"zset"))
GEO_KEYS = (b"{t}geo0", b"{t}geo1", b"{t}geo2")
SKETCHES = (b"{t}hll0", b"{t}hll1", b"{t}hll2", b"{t}hash1")
geo_key = pick_from([*GEO_KEYS * 6, b"{t}hll2", b"{t}geo3"])  # no scores but of places
string_key = pick_from([b"{t}%d" % i for i in range(8)])
unit = one_of(b"m", b"km", b"ft", b"mi", b"km", b"km", b"xx")
town = pick_from([b"town%d" % i for i in range(40)])
short = pick_from([b"0.001"])  # a time to wait


def place(rng: random.Random) -> list[bytes]:
    if rng.random() < 0.03:
        return [rng.choice((b"181", b"x", b"-180", b"179.999", b"nan")), rng.choice((b"86", b"x", b"-90"))]
    lon, lat = rng.choice(((13, 38), (13.5, 38.2), (179.9, -17), (-179.9, -17), (-70, 80), (0, 0)))
    return [b"%.6f" % (lon + rng.uniform(-0.09, 0.09)), b"%.6f" % (lat + rng.uniform(-0.5, 0.5))]


def geoadd(rng: random.Random) -> list[bytes]:
    towns = [part for _ in range(rng.randint(1, 5)) for part in (*place(rng), town(rng))]
    return [*words(b"NX", b"XX", b"CH", most=1)(rng), *towns]


def length(rng: random.Random) -> bytes:
    return rng.choice((b"0", b"-1", b"x")) if rng.random() < 0.03 else b"%.3f" % 10 ** rng.uniform(0, 4)


def result(rng: random.Random) -> list[bytes]:
    options = [one_of(b"WITHDIST", b"WITHCOORD", b"WITHHASH")(rng)] if rng.random() < 0.5 else []
    return [*options, one_of(b"ASC", b"DESC")(rng), *(maybe_count(rng) if rng.random() < 0.3 else [])]


def area(rng: random.Random) -> list[bytes]:
    centre = [b"FROMMEMBER", town(rng)] if rng.random() < 0.5 else [b"FROMLONLAT", *place(rng)]
    shape = [b"BYRADIUS", length(rng)] if rng.random() < 0.5 else [b"BYBOX", length(rng), length(rng)]
    parts = [centre, [*shape, unit(rng)]]
    rng.shuffle(parts)
    return [word for part in parts for word in part]


def store_to(rng: random.Random) -> list[bytes]:
    """The last bit of Redis's STOREDIST depends on the host, so test_any_host.py covers that option."""
    return [one_of(b"STORE", b"store")(rng), b"{t}zset2"] if rng.random() < 0.3 else [b"ASC"]


def joins(weights: bool, scores: bool) -> Made:
    def make(rng: random.Random) -> list[bytes]:
        keys = counted(rng.choice((zset_key, zset_key, set_key)))(rng)
        if keys[0] == b"9":  # options would be taken for keys
            return keys
        options: list[bytes] = []
        if weights and rng.random() < 0.3:
            options += [one_of(b"WEIGHTS")(rng), *(number(rng) for _ in keys[1:])]
        if weights and rng.random() < 0.3:
            options += [one_of(b"AGGREGATE")(rng), one_of(b"SUM", b"MIN", b"MAX", b"zz")(rng)]
        return keys + options + ([one_of(b"WITHSCORES")(rng)] if scores and rng.random() < 0.6 else [])

    return make


def sort(rng: random.Random) -> list[bytes]:
    key = rng.choice((list_key, set_key, zset_key))(rng)
    options = words(b"ASC", b"DESC", most=1)(rng)
    for _ in range(rng.choice((0, 0, 1, 2))):
        options += [one_of(b"GET")(rng), rng.choice((b"#", b"{t}*", b"{t}hash*->a", b"{t}x", b"{t}*->"))]
    if rng.random() < 0.5:
        options += [
            one_of(b"BY")(rng),
            rng.choice((b"{t}*", b"{t}hash*->a", b"nosort" if b"set" not in key else b"{t}*")),
        ]
    elif rng.random() < 0.5:
        options += [one_of(b"LIMIT")(rng), count(rng), count(rng)]
    if b"nosort" in options:
        options += [one_of(b"STORE")(rng), b"{t}list2"] if rng.random() < 0.6 else []
    elif b"by" not in b" ".join(options).lower() and rng.random() < 0.6:  # else equal texts have no order
        options += [one_of(b"STORE")(rng), b"{t}list2", one_of(b"ALPHA")(rng)]
    return [key, *options]


def lcs_options(rng: random.Random) -> list[bytes]:
    options = words(b"LEN", b"IDX", b"WITHMATCHLEN", b"zz")(rng)
    return options + ([one_of(b"MINMATCHLEN")(rng), count(rng)] if rng.random() < 0.3 else [])


COMMANDS: dict[bytes, tuple[object, ...]] = {
    b"ZUNION": (1, joins(True, True)),
    b"ZINTER": (1, joins(True, True)),
    b"ZDIFF": (1, joins(False, True)),
    b"ZUNIONSTORE": (1, zset_key, joins(True, False)),
    b"ZINTERSTORE": (1, zset_key, joins(True, False)),
    b"ZDIFFSTORE": (1, zset_key, joins(False, False)),
    b"ZINTERCARD": (1, counted(zset_key), types.limit),
    b"GEOADD": (4, geo_key, geoadd),
    b"GEOPOS": (1, geo_key, some(town)),
    b"GEOHASH": (1, geo_key, some(town)),
    b"GEODIST": (1, geo_key, town, town, unit),
    b"GEOSEARCH": (4, geo_key, area, result),
    b"GEOSEARCHSTORE": (1, pick_from([b"{t}zset2"]), geo_key, area, words(b"DESC", most=1)),
    b"GEORADIUS": (1, geo_key, place, length, unit, store_to),
    b"GEORADIUS_RO": (1, geo_key, place, length, unit, result),
    b"GEORADIUSBYMEMBER": (1, geo_key, town, length, unit, store_to),
    b"GEORADIUSBYMEMBER_RO": (1, geo_key, town, length, unit, result),
    b"PFADD": (3, pick_from(list(SKETCHES)), some(number, 0, 60)),
    b"PFCOUNT": (2, some(pick_from(list(SKETCHES)))),
    b"PFMERGE": (1, some(pick_from(list(SKETCHES)))),
    b"SORT": (2, sort),
    b"SORT_RO": (0.5, sort),
    b"LCS": (1, string_key, string_key, lcs_options),
    b"BLPOP": (0.05, some(list_key), short),
    b"BRPOP": (0.05, some(list_key), short),
    b"BLMPOP": (0.05, short, counted(list_key), side, maybe_count),
    b"BLMOVE": (0.05, list_key, list_key, side, side, short),
    b"BRPOPLPUSH": (0.05, list_key, list_key, short),
    b"BZPOPMIN": (0.05, some(zset_key), short),
    b"BZPOPMAX": (0.05, some(zset_key), short),
    b"BZMPOP": (0.05, short, counted(zset_key), end, maybe_count),
}
WAITING = frozenset(b"BLPOP BRPOP BLMPOP BLMOVE BRPOPLPUSH BZPOPMIN BZPOPMAX BZMPOP".split())
MANY_KEYS = frozenset(
    name for name in COMMANDS if name[:1] in b"ZPBSL" or name.startswith((b"GEORADIUS", b"GEOSEARCHS"))
)
