"""Python and C take their apply levels from one ordered table."""

import re

from tools.docs import levels


def test_the_table_is_in_order_of_level():
    found = list(levels.features().values())
    assert found == sorted(found)


def test_c_has_the_levels_of_the_table_and_no_others():
    assert levels.HEADER.read_text() == levels.document(), "run python -m tools.docs"
    sources = "".join(path.read_text() for path in levels.CSRC.rglob("*.[ch]") if path != levels.HEADER)
    assert re.findall(r"#define (\w*LEVEL(?:_\w+)?) ", sources) == ["ND_APPLY_LEVEL"]
