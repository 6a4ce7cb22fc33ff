"""Commands that the witnessing Redis has too, from the generators of the differential tests.

Those generators assume small collections and short runs. This file adapts their commands to keys that grow large and
change their types, and leaves out what docs/differences.md accepts as different.
"""

import random

from tests.clients import differential, differential_newer, differential_streams, differential_types, reference
from tools.torturing.events import Command
from tools.torturing.keys import PLACEHOLDER, key_arguments

HUGE_OFFSETS = (b"1342177", b"1677721")  # make values of 16 MiB
WHOLE = b"8000"  # more members than a collection gets, so that a random draw or a scan returns all
SEVERAL_KEYS = [name for name in differential.NAMES if name in differential.MANY_KEYS]
LARGE_KEYS = {b"{t}%s0" % kind: b"{t}big%s" % kind for kind in (b"list", b"hash", b"set", b"zset")}
# Keys that may take any type. Sketches, places and sorted sets with equal scores must keep theirs.
MIXED_KEYS = (*differential.KEYS, b"{t}list1", b"{t}list2", b"{t}set1", b"{t}hash2", b"{t}zset1", b"{t}stream1")


def reset_generators() -> None:
    """Make what follows depend on the seed alone."""
    differential_streams.new_id.last = 0  # type: ignore[attr-defined]


def command(rng: random.Random, redis: str = reference.VERSION) -> Command:
    """A third of them are drawn among the commands on several keys, which have the most ways through a node."""
    names = SEVERAL_KEYS if rng.random() < 0.33 else differential.NAMES
    draw = differential_newer.command if redis == reference.NEWER else differential.command
    while True:
        drawn = draw(rng, names)
        if not any(word.startswith(HUGE_OFFSETS) for word in drawn[2:3]):
            return _adapt_command(drawn, rng)


def needs_transaction(command: Command) -> bool:
    """Outside of MULTI a node reads several streams one by one, and an error of a later one does not undo that."""
    streams = key_arguments(command)
    return command[0].upper().startswith(b"XREAD") and len(streams) > 1 and b"log" not in streams[0]


def _adapt_command(drawn: Command, rng: random.Random) -> Command:
    name = drawn[0].upper()
    if name == b"SPOP":
        return (*drawn[:2], *rng.choice(((), (b"1",), (b"7",), (b"300",))))
    if name in differential_types.RANDOM:
        drawn = _replace_words(drawn, {b"1000": WHOLE})
    elif name in (b"XADD", b"XTRIM"):
        drawn = _replace_words(drawn, {b"~": b"="})
    elif name.startswith(b"PF"):
        drawn = _replace_words(drawn, {b"{t}hash1": b"{t}hll3"})
        if name == b"PFADD":  # the second node has other names for keys, which would count as other elements
            drawn = (*drawn[:2], *(word for word in drawn[2:] if not word.startswith(PLACEHOLDER)))
    return _replace_words(drawn, LARGE_KEYS) if rng.random() < 0.1 else drawn


def _replace_words(drawn: Command, words: dict[bytes, bytes]) -> Command:
    return tuple([words.get(word, word) for word in drawn])
