"""Transactions and scripts know a command by the traits in its row, and never by its name."""

import re
from pathlib import Path

from nodedb_node._native import lib
from workers.commands.row import Trait
from workers.commands.table import ROWS

CSRC = Path(__file__).parents[2] / "csrc"


def test_traits_are_those_of_c():
    assert {one.name: int(one) for one in Trait} == {one.name: getattr(lib, f"ND_TRAIT_{one.name}") for one in Trait}


def test_a_command_that_draws_random_numbers_has_the_trait():
    """Otherwise a distributed script would log it as it is, and the stored value would get another result."""
    sources = "".join(path.read_text() for path in sorted((CSRC / "commands").rglob("*.c")))
    functions = re.findall(r"^\w[^\n(]*?(\w+)\([^;{]*(\{ [^\n]*|\{\n.*?\n\})", sources, re.M | re.S)
    calls = [(name, set(re.findall(r"(\w+)\(", body))) for name, body in functions]
    drawing = {"cmd_random"}
    while callers := {name for name, called in calls if called & drawing} - drawing:
        drawing |= callers
    declared = {row.name for row in ROWS if Trait.RANDOM in row.traits}
    assert {row.name for row in ROWS if f"cmd_{row.function}" in drawing} == declared


def test_no_command_is_recognised_by_its_spelling():
    spelling = re.compile(r"(cmp|strstr)\([\w>.-]*(row|inner)->name|(row|inner)->name\[")
    assert [path.name for path in (CSRC / "groups").rglob("*.[ch]") if spelling.search(path.read_text())] == []
