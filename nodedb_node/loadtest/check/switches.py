"""Keys of many slots that are switched between two states at once, while commands on all keys read them. Pure.

Each read's reply in both states is recorded first. Any other reply has seen a part of a switch. Only one switch is
under way, so a read must also show a state that was current while it ran, and none older than an earlier read did.
"""

from typing import Any, NamedTuple

from nodedb_node.loadtest.check.outcomes import Exchange, Fault, Violation, Words, has_failed, is_refusal
from nodedb_node.loadtest.check.rng import Rng

PLACES = range(8)
SWITCH_SHARE = 0.5
COUNTED_DB, FLUSHED_DB = 14, 15
UNORDERED = ("KEYS", "FT.TAGVALS")


class Scene(NamedTuple):
    database: int
    keys: list[str]
    writes: tuple[list[Words], list[Words]]  # for each state, one command or transaction
    reads: list[Words]
    setup: tuple[Words, ...] = ()
    teardown: tuple[Words, ...] = ()


def _moving_key(prefix: str) -> Scene:
    """The database always has one key."""
    keys = [f"{prefix}moving:{place}" for place in PLACES]  # so many that the transactions span groups

    def keep(key: str) -> list[Words]:
        return [("MULTI",), ("DEL", *keys), ("SET", key, 1), ("EXEC",)]

    return Scene(COUNTED_DB, keys, (keep(keys[0]), keep(keys[-1])), [("DBSIZE",), ("KEYS", "*"), ("RANDOMKEY",)])


def _flushed_keys(prefix: str) -> Scene:
    keys = [f"{prefix}flushed:{place}" for place in PLACES]
    fill: Words = ("MSET", *(word for key in keys for word in (key, 1)))
    reads: list[Words] = [("DBSIZE",), ("KEYS", "*"), ("MGET", *keys), *(("GET", key) for key in keys)]
    return Scene(FLUSHED_DB, keys, ([fill], [("FLUSHDB",)]), reads)


def _indexed_keys(prefix: str) -> Scene:
    index, places, label = f"{prefix}index", f"{prefix}places", f"check={prefix}"
    hashes, series = ([f"{prefix}{kind}:{place}" for place in PLACES] for kind in ("hash", "series"))

    def store(number: int, word: str) -> list[Words]:
        return [
            ("MULTI",),
            *(("HSET", key, "number", number, "tag", word, "text", word) for key in hashes),
            *(("TS.ADD", key, 1, number, "ON_DUPLICATE", "LAST") for key in series),
            *(("TS.ALTER", key, "LABELS", "check", prefix, "word", word) for key in series),
            ("EXEC",),
        ]

    reads: list[Words] = [
        ("FT.SEARCH", index, "*"),
        ("FT.SEARCH", index, "left", "NOCONTENT"),
        ("FT.AGGREGATE", index, "*", "GROUPBY", 0, "REDUCE", "SUM", 1, "@number"),
        ("FT.TAGVALS", index, "tag"),
        ("FT.SPELLCHECK", index, "lift"),
        ("TS.QUERYINDEX", label, "word=left"),
        ("TS.QUERYLABELS", "VALUES", "word", "FILTER", label),
        ("TS.MGET", "FILTER", label),
        *((name, "-", "+", "FILTER", label) for name in ("TS.MRANGE", "TS.MREVRANGE")),
        *((name, places, "GET", f"{prefix}hash:*->number") for name in ("SORT", "SORT_RO")),
    ]
    schema = ("SCHEMA", "number", "NUMERIC", "SORTABLE", "tag", "TAG", "text", "TEXT")
    setup = ("RPUSH", places, *PLACES), ("FT.CREATE", index, "PREFIX", 1, f"{prefix}hash:", *schema)
    writes = store(0, "left"), store(1, "right")
    return Scene(0, [places, *hashes, *series], writes, reads, setup, (("FT.DROPINDEX", index),))


def scenes(prefix: str) -> list[Scene]:
    return [_moving_key(prefix), _flushed_keys(prefix), _indexed_keys(prefix)]


class Switch:
    """Switches are counted, and the count's parity is the state."""

    def __init__(self, scene: Scene) -> None:
        self.scene = scene
        self.keys: list[str] = []  # `clean_up` deletes them, in their database
        self._select: Words = ("SELECT", scene.database)
        self._replies: dict[tuple[Words, int], Any] = {}  # by read and state
        self._visible = 1  # this switch has taken effect
        self._begun = 1  # no later one has been sent
        self._is_switching = False
        self._may_switch_late = False  # after a switch without a reply, either state may appear at any time

    def prepare(self) -> Exchange:
        """Records the replies. None of its commands may fail."""
        for words in self.scene.setup:
            yield [self._select, words]
        for state, write in enumerate(self.scene.writes):
            yield [self._select, *write]
            for read in self.scene.reads:
                self._replies[read, state] = _comparable(read, (yield [self._select, read]))

    def clean_up(self) -> list[Words]:
        return [self._select, ("DEL", *self.scene.keys), *self.scene.teardown]

    def next_exchange(self, client: int, rng: Rng) -> Exchange:
        if rng.random() < SWITCH_SHARE and not self._is_switching:
            yield from self._switch()
        else:
            yield from self._read(rng.choice(self.scene.reads))

    def final_read(self) -> list[Words]:
        return [self._select, self.scene.reads[0]]

    def check_final_state(self, values: Any) -> list[Violation]:
        return [*filter(None, [self._observe(self.scene.reads[0], values, self._visible)])]

    def _switch(self) -> Exchange:
        self._is_switching = True
        self._begun = count = self._visible + 1
        reply = yield [self._select, *self.scene.writes[count % 2]]
        self._is_switching = False
        if not has_failed(reply):
            self._visible = count
        elif not is_refusal(reply):
            self._may_switch_late = True

    def _read(self, read: Words) -> Exchange:
        oldest = self._visible
        reply = yield [self._select, read]
        if not has_failed(reply) and (violation := self._observe(read, reply, oldest)):
            raise violation

    def _observe(self, read: Words, reply: Any, oldest: int) -> Violation | None:
        states = [state for state in (0, 1) if self._replies[read, state] == _comparable(read, reply)]
        description = f"{' '.join(map(str, read))} gave {reply!r}"
        if not states:
            return Violation(Fault.PARTIAL, f"{description}, which shows a part of a write")
        if self._may_switch_late or oldest % 2 in states:
            return None
        if oldest == self._begun:
            return Violation(Fault.REORDERED, f"{description}, after a later state was confirmed or read")
        self._visible = max(self._visible, oldest + 1)
        return None


def _comparable(read: Words, reply: Any) -> Any:
    return sorted(reply) if read[0] in UNORDERED else reply
