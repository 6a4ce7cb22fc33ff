"""A pattern is left to duckdb only if its first match is always the longest."""

import itertools
import random

import pytest
import re2

from tests.seeds import SEED
from workers.engines.sql.rewrite.longest_matches import may_miss_any, may_miss_longest
from workers.engines.sql.rewrite.patterns import translate_posix

TEXTS = ["".join(letters) for length in range(6) for letters in itertools.product("ab", repeat=length)]


def random_pattern(rng: random.Random, depth: int = 2) -> str:
    def atom() -> str:
        inner = f"({random_pattern(rng, depth - 1)})" if depth and rng.random() < 0.3 else rng.choice(["a", "b", "."])
        return inner + rng.choice(["", "", "", "?", "*", "+", "{2}", "{1,2}", "{2,3}"])

    return "|".join("".join(atom() for _ in range(rng.randint(0, 3))) for _ in range(rng.choice([1, 1, 2])))


def test_both_kinds_of_search_agree_on_each_pattern_that_is_trusted():
    rng, options = random.Random(SEED), re2.Options()
    options.longest_match = True
    trusted = [one for one in {random_pattern(rng) for _ in range(600)} if not may_miss_longest(one)]
    assert sum("(" in pattern or "|" in pattern for pattern in trusted) > 10
    for pattern in trusted:
        first, longest = re2.compile(pattern), re2.compile(pattern, options)
        for text in TEXTS:
            if found := first.match(text):
                assert found.span() == longest.match(text).span(), (pattern, text)


@pytest.mark.parametrize("pattern", [r"\d+(\.\d+)?", "(cat|dog)s?", r"\w+@\w+", r"\s+", "[^a-z]", "<.+?>"])
def test_usual_patterns_stay_with_duckdb(pattern):
    assert not may_miss_any(translate_posix(pattern))
