"""Commands on rows that are only on disk, without a node: probes change nothing, and find the pages that are needed.

Every row is evicted before each command, so trial runs fail at each page that a command reads.
"""

import contextlib
import os
import random

import pytest

from tests.clients.command_harness import Harness
from tools.torturing import classic
from tools.torturing.bulk import LargeValueCommands
from tools.torturing.extended import ExtendedTypeCommands

COMMANDS = int(os.environ.get("COLD_COMMANDS", "400"))
SEED = int(os.environ.get("COLD_SEED", "1"))
ELEMENTS = 20_000


@contextlib.contextmanager
def opened(directory):
    directory.mkdir()
    with Harness(directory) as harness:
        yield harness


@pytest.fixture
def cold(tmp_path):
    with opened(tmp_path / "cold") as harness:
        harness.go_cold()
        yield harness


def reply_of(harness, command, number):
    try:
        return harness.run(*command, now_ms=1_000_000 + number, seed=number)
    except OSError as error:
        assert error.strerror in ("Function not implemented", "Invalid argument"), command  # Python's, or too long
        return None


def drawn_commands(rng):
    bulk = LargeValueCommands(rng)
    extended = ExtendedTypeCommands(rng, bulk)
    classic.reset_generators()
    while True:
        kind = rng.randrange(8)
        yield rng.choice((bulk.command, bulk.command, extended.command, lambda _: classic.command(rng)))(kind)


def test_probes_change_neither_replies_nor_rows(tmp_path, cold):
    commands, fetches = drawn_commands(random.Random(SEED)), 0
    with opened(tmp_path / "warm") as warm:
        for number in range(2000 + COMMANDS):
            command = next(commands)
            if number >= 2000:  # the collections have grown by now
                cold.evict()
            got, wanted = reply_of(cold, command, number), reply_of(warm, command, number)
            assert got == wanted or command[0].upper() == b"OBJECT", command
            assert cold.hash_of(b"{t}") == warm.hash_of(b"{t}"), command
            fetches += cold.rounds()
    assert fetches > COMMANDS


def words(text):
    return [word.encode() for word in text.split()]


def members(count):
    return " ".join(f"m{i * 97}" for i in range(count))


# The command, and the most fetches that it may wait for, one after the other.
PAGED = [
    ("HGET hash m777", 5),
    (f"HMGET hash {members(100)}", 8),
    ("HGETALL hash", 14),
    ("HSCAN hash 0 COUNT 100", 12),
    ("HSET hash m5 other", 6),
    ("SMEMBERS set", 14),
    ("SREM set m12", 6),
    ("LRANGE list 5000 15000", 14),
    ("RPOP list 3", 6),
    ("ZREVRANGE zset 0 9999", 14),
    ("ZINCRBY zset 5000 m17", 12),
    ("XRANGE stream - + COUNT 5000", 16),
    ("DUMP hash", 14),
]


def test_commands_on_large_collections_find_their_pages_in_few_rounds(cold):
    for first in range(0, ELEMENTS, 500):
        numbers = range(first, first + 500)
        cold.run(*words("HSET hash " + " ".join(f"m{i} value{i}" for i in numbers)))
        cold.run(*words("ZADD zset " + " ".join(f"{i} m{i}" for i in numbers)))
        for start in ("SADD set ", "RPUSH list "):
            cold.run(*words(start + " ".join(f"m{i}" for i in numbers)))
    for i in range(ELEMENTS // 2):
        cold.run(*words(f"XADD stream {i + 1}-0 field value{i}"))
    for command, rounds_max in PAGED:
        cold.evict()
        before = cold.blocking_reads()
        assert not cold.run(*words(command)).startswith(b"-")
        assert 2 < cold.rounds() <= rounds_max, command[:30]
        assert cold.blocking_reads() - before <= 2, command[:30]  # a page whose mark another one has taken


@pytest.mark.parametrize("sample", [501, 200_001])
def test_a_command_on_several_keys_fetches_what_each_part_needs(cold, sample):
    """Each sample of TS.MADD needs the same pages as a TS.ADD, and not those that a deletion would."""
    for key in ("{t}a", "{t}b", "{t}c"):
        cold.run(*words(f"TS.CREATE {key} CHUNK_SIZE 128 LABELS room hall"))
        for first in range(0, ELEMENTS, 200):
            cold.run(*words("TS.MADD " + " ".join(f"{key} {2 * i} {i * i}" for i in range(first, first + 200))))
    costs = []
    for command in (f"TS.ADD {{t}}a {sample} 1", f"TS.MADD {{t}}b {sample} 1 {{t}}c {sample} 1"):
        cold.evict()
        before = cold.blocking_reads()
        assert b"-" not in cold.run(*words(command))
        costs.append((cold.rounds(), cold.blocking_reads() - before))
    assert costs[1] == costs[0]
