"""Commands that Redis 7.0 lacks: JSON, series, vector sets, Bloom filters, suggestions, expiring fields and more.

Their witness is a second node. Times are absolute and far away, so that both nodes store the same.
"""

import json
import random

from tools.torturing.bulk import (
    COLOURS,
    FAR_MS,
    LARGE_KEYS,
    LargeValueCommands,
    random_blob,
    random_count,
    random_element,
    random_member,
    random_members,
)
from tools.torturing.events import Command

KINDS = (b"json", b"series", b"vectors", b"timed", b"words", b"bloom")
KEYS = tuple(b"{t}%s%d" % (kind, i) for kind in KINDS for i in range(3))
ROOMS = (b"hall", b"attic", b"cellar")
PATHS = (b"$.a", b"$.a[0]", b"$.a[-1]", b"$.a[*]", b"$.o", b"$.o.x", b"$.o.*", b"$.o..x", b"$.s", b"$.n", b"$.new")
SOURCE, TARGET, MOVED = b"{t}{rule}raw", b"{t}{rule}sums", b"{t}moved"  # a rule within one slot
FAR_SOURCE, FAR_TARGET = b"{t}raw", b"{t}later"  # a rule between slots, whose target follows a moment later


def _random_key(rng: random.Random, kind: bytes) -> bytes:
    return b"{t}%s%d" % (kind, rng.randrange(3))


def _random_json(rng: random.Random, depth: int = 2) -> object:
    which = rng.randrange(7 if depth else 5)
    if which == 5:
        return [_random_json(rng, depth - 1) for _ in range(rng.randrange(5))]
    if which == 6:
        return {name: _random_json(rng, depth - 1) for name in rng.sample("xyz", rng.randrange(4))}
    text = "é" * 35_000 if rng.random() < 0.02 else "t" * rng.choice((0, 3, 40, 1200))
    return (rng.randrange(-99, 99), rng.uniform(-1e6, 1e6), text, rng.random() < 0.5, None)[which]


def _random_document(rng: random.Random) -> bytes:
    indexed = {"colour": rng.choice(COLOURS).decode(), "price": rng.randrange(1000)}
    return json.dumps(
        {**indexed, "a": [_random_json(rng)], "o": {"x": _random_json(rng)}, "s": "text", "n": 1}
    ).encode()


def _random_labels(rng: random.Random) -> Command:
    note = (b"note", b"n" * rng.choice((1, 900, 1000, 5000))) if rng.random() < 0.5 else ()
    return (b"LABELS", b"room", rng.choice(ROOMS), *note)


def _random_fields(rng: random.Random) -> Command:
    names = random_members(rng) if rng.random() < 0.5 else [rng.choice((b"colour", b"price", random_member(rng)))]
    return (b"FIELDS", b"%d" % len(names), *names)


def _random_vector_member(rng: random.Random) -> bytes:
    return random_member(rng) if rng.random() < 0.3 else b"v%d" % rng.randrange(60)


def _random_vector(rng: random.Random) -> Command:
    return (b"VALUES", b"24", *(b"%d" % (rng.getrandbits(10) - 512) for _ in range(24)))


def _random_vector_write(rng: random.Random, key: bytes) -> Command:
    name = _random_vector_member(rng)
    attributes = b'{"year":%d,"pad":"%s"}' % (rng.randrange(50), b"p" * rng.choice((0, 0, 2000)))
    if rng.random() < 0.25:
        return rng.choice(((b"VREM", key, name), (b"VSETATTR", key, name, attributes)))
    form = {b"0": (), b"1": (b"NOQUANT",), b"2": (b"BIN",)}[key[-1:]]
    return (b"VADD", key, *_random_vector(rng), name, *form, *rng.choice(((), (b"SETATTR", attributes))))


def _random_vsim_command(rng: random.Random, key: bytes) -> Command:
    """These sets are so small that the vector process compares all members too, and so agrees with the witness."""
    target = _random_vector(rng) if rng.random() < 0.8 else (b"ELE", _random_vector_member(rng))
    condition = rng.choice(((), (b"FILTER", b".year > 20")))
    return (b"VSIM", key, *target, b"WITHSCORES", b"COUNT", rng.choice((b"5", b"99")), *condition)


def _random_bloom_command(rng: random.Random) -> Command:
    key = _random_key(rng, b"bloom")
    items = [b"%d" % rng.randrange(20_000) for _ in range(rng.choice((1, 5, 400)))]
    scaling = rng.choice(((), (b"EXPANSION", b"4"), (b"NONSCALING",)))
    return rng.choice(
        (
            (b"BF.RESERVE", key, rng.choice((b"0.1", b"1e-6")), rng.choice((b"10", b"3000", b"100000000"))),
            (b"BF.INSERT", key, b"CAPACITY", b"100000", *scaling, b"ITEMS", *items),
            (rng.choice((b"BF.ADD", b"BF.EXISTS")), key, items[0]),
            (b"BF.MADD", key, *items),
            (b"BF.MEXISTS", key, *items),
            (rng.choice((b"BF.CARD", b"BF.INFO")), key),
        )
    )


def _random_distance_command(rng: random.Random) -> Command:
    """Stored distances show whether a node's processor affects its arithmetic. Redis's do depend on it."""

    def place() -> Command:
        return (b"%.5f" % rng.uniform(-180, 180), b"%.5f" % rng.uniform(-85, 85))

    if rng.random() < 0.3:
        return (b"GEOADD", b"{t}places", *(word for n in range(500) for word in (*place(), b"%d" % n)))
    area = (b"FROMLONLAT", *place(), b"BYRADIUS", b"15000", b"km")
    return (b"GEOSEARCHSTORE", _random_key(rng, b"distances"), b"{t}places", *area, b"STOREDIST")


class ExtendedTypeCommands:
    """Draws commands; remembers the time of the newest sample."""

    def __init__(self, rng: random.Random, bulk: LargeValueCommands) -> None:
        self._rng, self._bulk, self._now = rng, bulk, 1000

    def command(self, kind: int) -> Command:
        """A command on the kind of key with this number; any number will do."""
        kinds = (
            self._random_json_command,
            self._random_series_command,
            self._random_vector_set_command,
            self._field_expiry_command,
            self._newer_redis_command,
            self._random_series_command,
            self._random_json_command,
            _random_bloom_command,
            _random_distance_command,
        )
        return kinds[kind % len(kinds)](self._rng)

    def _random_json_command(self, rng: random.Random) -> Command:
        key, path, value = _random_key(rng, b"json"), rng.choice(PATHS), json.dumps(_random_json(rng)).encode()
        if rng.random() < 0.2:
            pair = (b"JSON.MSET", key, b"$", _random_document(rng), _random_key(rng, b"json"), path, value)
            return pair if rng.random() < 0.2 else (b"JSON.SET", key, b"$", _random_document(rng))
        return rng.choice(
            (
                (b"JSON.SET", key, path, value, *rng.choice(((), (b"NX",), (b"XX",)))),
                (b"JSON.SET", key, b"$.colour", b'"%s"' % rng.choice(COLOURS)),
                (b"JSON.NUMINCRBY", key, rng.choice((b"$.price", b"$.n", b"$.o..x")), b"%d" % rng.randrange(9)),
                (b"JSON.MERGE", key, b"$.o", value),
                (b"JSON.DEL", key, rng.choice((path, path, b"$.price", b"$.colour", b"$"))),
                (b"JSON.ARRAPPEND", key, b"$.a", value, value),
                (b"JSON.ARRINSERT", key, b"$.a", b"0", value),
                (b"JSON.ARRTRIM", key, b"$.a", b"1", b"20"),
                (b"JSON.STRAPPEND", key, path, b'"more"'),
                (rng.choice((b"JSON.ARRPOP", b"JSON.TOGGLE", b"JSON.CLEAR")), key, path),
                (rng.choice((b"JSON.GET", b"JSON.TYPE", b"JSON.ARRLEN", b"JSON.OBJKEYS", b"JSON.STRLEN")), key, path),
                (b"JSON.MGET", key, _random_key(rng, b"json"), path),
            )
        )

    def _next_sample_time(self) -> bytes:
        """Mostly a new time; sometimes that of a late sample."""
        self._now += self._rng.randrange(1, 20)
        return b"%d" % (self._now if self._rng.random() < 0.95 else self._rng.randrange(self._now))

    def _random_time_range(self) -> Command:
        first = self._rng.randrange(self._now)
        return (b"%d" % first, b"%d" % (first + self._rng.choice((50, 2000))))

    def _add_samples_command(self, *keys: bytes) -> Command:
        rng = self._rng
        samples = [
            (rng.choice(keys), self._next_sample_time(), b"%d" % rng.getrandbits(30)) for _ in range(random_count(rng))
        ]
        return (b"TS.MADD", *(word for sample in samples for word in sample))

    def _random_series_command(self, rng: random.Random) -> Command:
        key, other = _random_key(rng, b"series"), _random_key(rng, b"series")
        if rng.random() < 0.3:
            return self._add_samples_command(key, key, other)
        return rng.choice(
            (
                (b"TS.CREATE", key, b"DUPLICATE_POLICY", rng.choice((b"LAST", b"SUM", b"BLOCK")), *_random_labels(rng)),
                (b"TS.ADD", key, self._next_sample_time(), b"%d" % rng.randrange(99), *_random_labels(rng)),
                (b"TS.ALTER", key, *rng.choice((_random_labels(rng), (b"RETENTION", rng.choice((b"0", b"30000")))))),
                (b"TS.INCRBY", key, b"2", b"TIMESTAMP", self._next_sample_time()),
                (b"TS.DEL", key, *self._random_time_range()),
                (rng.choice((b"TS.RANGE", b"TS.REVRANGE")), key, *self._random_time_range()),
                (b"TS.RANGE", key, b"-", b"+", b"AGGREGATION", b"max", b"5000"),
                (b"TS.NRANGE", b"2", key, other, *self._random_time_range()),
                (rng.choice((b"TS.GET", b"TS.INFO")), key),
            )
        )

    def random_label_query(self) -> Command:
        """A query of the index of labels; it cannot be part of a transaction."""
        wanted = b"room=" + self._rng.choice(ROOMS)
        ranges = (b"TS.MRANGE", *self._random_time_range(), b"FILTER", wanted)
        return self._rng.choice(((b"TS.QUERYINDEX", wanted), (b"TS.MGET", b"WITHLABELS", b"FILTER", wanted), ranges))

    def rules(self) -> list[Command]:
        """Commands that set up the series with rules, or restore them; they cannot be part of a transaction."""
        made = [(b"TS.CREATE", key, b"DUPLICATE_POLICY", b"LAST") for key in (SOURCE, TARGET, FAR_SOURCE, FAR_TARGET)]
        pairs = ((SOURCE, TARGET), (FAR_SOURCE, FAR_TARGET))
        return [*made, *((b"TS.CREATERULE", *pair, b"AGGREGATION", b"sum", b"100") for pair in pairs)]

    def compacted_series_command(self) -> Command:
        """A command on series with rules. None reads the target that follows later; the audit waits for that one."""
        rng = self._rng
        source = rng.choice((SOURCE, SOURCE, FAR_SOURCE))
        return rng.choice(
            (
                (b"TS.ADD", source, self._next_sample_time(), b"%d" % rng.randrange(99)),
                self._add_samples_command(source, SOURCE),
                (b"TS.DEL", SOURCE, *self._random_time_range()),
                (b"TS.GET", TARGET, *rng.choice(((), (b"LATEST",)))),
                (b"TS.REVRANGE", TARGET, b"-", b"+", b"COUNT", b"5"),
                rng.choice(((b"RENAME", SOURCE, MOVED), (b"COPY", SOURCE, MOVED, b"REPLACE"), (b"TS.INFO", SOURCE))),
            )
        )

    def _random_vector_set_command(self, rng: random.Random) -> Command:
        key = _random_key(rng, b"vectors")
        if rng.random() < 0.7:
            return _random_vector_write(rng, key)
        name = _random_vector_member(rng)
        return rng.choice(
            (
                (rng.choice((b"VEMB", b"VGETATTR", b"VISMEMBER")), key, name),
                _random_vsim_command(rng, key),
                (b"VRANGE", key, b"[" + name, b"+", b"10"),
                (rng.choice((b"VCARD", b"VDIM")), key),
            )
        )

    def writes_and_searches(self) -> list[tuple[Command, Command]]:
        """Enough writes to make one vector set large under tiny limits, each with a VSIM to follow it."""
        rng, key = self._rng, _random_key(self._rng, b"vectors")
        return [(_random_vector_write(rng, key), _random_vsim_command(rng, key)) for _ in range(30)]

    def _field_expiry_command(self, rng: random.Random) -> Command:
        key, fields = rng.choice((_random_key(rng, b"timed"), b"{t}bighash", b"{t}doc0")), _random_fields(rng)
        time = b"%d" % (FAR_MS + rng.randrange(10**6) if rng.random() < 0.8 else 1)
        valid = {b"colour": rng.choice(COLOURS), b"price": b"%d" % rng.randrange(999)}
        pairs = [word for name in fields[2:] for word in (name, valid.get(name) or random_element(rng))]
        return rng.choice(
            (
                (b"HSETEX", key, *rng.choice(((b"PXAT", time), (b"KEEPTTL",))), *fields[:2], *pairs),
                (b"HSET", key, *pairs),
                (b"HPEXPIREAT", key, time, *rng.choice(((), (b"NX",), (b"GT",))), *fields),
                (b"HGETEX", key, *rng.choice(((b"PXAT", time), (b"PERSIST",))), *fields),
                (rng.choice((b"HPERSIST", b"HGETDEL", b"HPEXPIRETIME")), key, *fields),
                (b"HLEN", key),
            )
        )

    def _newer_redis_command(self, rng: random.Random) -> Command:
        key, other, words = b"{t}%d" % rng.randrange(8), b"{t}%d" % rng.randrange(8), _random_key(rng, b"words")
        log, ids = rng.choice(LARGE_KEYS[-2:]), (b"IDS", b"2", self._bulk.stream_id(), self._bulk.stream_id())
        references, small = rng.choice((b"KEEPREF", b"DELREF", b"ACKED")), b"%d" % rng.randrange(3)
        condition = rng.choice(((), (b"NX",), (b"XX",)))
        return rng.choice(
            (
                (b"SET", key, small, rng.choice((b"IFEQ", b"IFNE")), b"1"),
                rng.choice(((b"DELEX", key, b"IFNE", small), (b"DELIFEQ", key, small), (b"DIGEST", key))),
                (b"MSETEX", b"2", key, small, b"{t}text0", random_blob(rng), *condition, b"PXAT", b"%d" % FAR_MS),
                (b"INCREX", key, b"BYINT", b"3", b"UBOUND", b"50"),
                (b"BITOP", rng.choice((b"DIFF", b"ANDOR", b"ONE")), key, other, b"{t}1"),
                (b"XDELEX", log, references, *ids),
                (b"XACKDEL", log, b"g", references, *ids),
                (b"XNACK", log, b"g", rng.choice((b"SILENT", b"FAIL", b"FATAL")), *ids, b"FORCE"),
                (b"FT.SUGADD", words, b"word%d" % rng.randrange(200), b"%d" % rng.randrange(1, 10**6)),
                rng.choice(((b"FT.SUGGET", words, b"word1"), (b"FT.SUGDEL", words, b"word1" + small))),
            )
        )
