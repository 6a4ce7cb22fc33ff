"""The limit on nesting counts the brackets of values, and none in strings."""

import json
import random

import pytest

from tests.seeds import run_seed
from workers.engines.sql.errors import SqlError
from workers.engines.sql.json_depth import DEPTH_MAX, check_json_depth
from workers.engines.sql.parse import postgres


def nested(depth, rng):
    value = 1
    for _ in range(depth):
        text = "".join(rng.choices('[]{}"\\é', k=rng.randrange(6)))
        value = rng.choice([[text, value], {text: value}])
    return json.dumps(value, ensure_ascii=False)


def test_the_limit_is_exact_whatever_the_strings_hold():
    rng = random.Random(run_seed())
    for _ in range(10):
        check_json_depth(nested(DEPTH_MAX, rng))
        with pytest.raises(RecursionError):
            check_json_depth(nested(DEPTH_MAX + 1, rng))


def test_a_tree_that_fits_the_stack_is_still_refused():
    with pytest.raises(SqlError) as refused:
        postgres.parse("SELECT 1" + "+1" * DEPTH_MAX).raise_if_unparsed()
    assert refused.value.code == "54001"
