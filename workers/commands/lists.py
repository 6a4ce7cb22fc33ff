"""Rows of the list commands; the functions are in csrc/commands/cmd_list.c. Data only."""

from functools import partial

from workers.commands.order import KEYS
from workers.commands.row import KeySpec, Trait, make_row

row = partial(make_row, family="list", level=2)
POP = "RW access delete"
MOVE = (KeySpec(1, 1, 1, "RW access delete"), KeySpec(2, 2, 1, "RW insert"))

# fmt: off
ROWS = (
    row("lpush", 208, KEYS, -3, "write denyoom fast", "1.0.0", "Prepends elements to a list.", function="lpush",
        keys="RW insert"),
    row("rpush", 209, KEYS, -3, "write denyoom fast", "1.0.0", "Appends elements to a list.", function="rpush",
        keys="RW insert"),
    row("lpushx", 210, KEYS, -3, "write denyoom fast", "2.2.0", "Prepends elements to a list if it exists.",
        function="lpushx", keys="RW insert"),
    row("rpushx", 211, KEYS, -3, "write denyoom fast", "2.2.0", "Appends elements to a list if it exists.",
        function="rpushx", keys="RW insert"),
    row("linsert", 212, KEYS, 5, "write denyoom", "2.2.0", "Inserts an element before or after another.",
        function="linsert", keys="RW insert"),
    row("llen", 213, KEYS, 2, "readonly fast", "1.0.0", "Returns the number of elements.", function="llen", keys="RO"),
    row("lindex", 214, KEYS, 3, "readonly", "1.0.0", "Returns the element at a position.", function="lindex",
        keys="RO access"),
    row("lrange", 215, KEYS, 4, "readonly", "1.0.0", "Returns the elements between two positions.", function="lrange",
        keys="RO access"),
    row("lpos", 216, KEYS, -3, "readonly", "6.0.6", "Returns the positions of an element.", function="lpos",
        keys="RO access"),
    row("lset", 217, KEYS, 4, "write denyoom", "1.0.0", "Replaces the element at a position.", function="lset",
        keys="RW update"),
    row("ltrim", 218, KEYS, 4, "write", "1.0.0", "Trims a list to a range.", function="ltrim",
        keys="RW delete"),
    row("lrem", 219, KEYS, 4, "write", "1.0.0", "Removes all, the first or the last occurrences of an element.",
        function="lrem", keys="RW delete"),
    row("lpop", 220, KEYS, -2, "write fast", "1.0.0", "Removes the first elements and returns them.", function="lpop",
        keys="RW access delete"),
    row("rpop", 221, KEYS, -2, "write fast", "1.0.0", "Removes the last elements and returns them.", function="rpop",
        keys="RW access delete"),
    row("lmove", 222, KEYS, 5, "write denyoom", "6.2.0", "Moves the first or last element to an end of another list.",
        function="lmove", specs=MOVE, traits=Trait.MOVES_ELEMENT | Trait.NAMES_ENDS),
    row("rpoplpush", 223, KEYS, 3, "write denyoom", "1.2.0", "Moves the last element to the head of another list.",
        function="rpoplpush", specs=MOVE, traits=Trait.MOVES_ELEMENT),
    row("lmpop", 224, KEYS, -4, "write movablekeys", "7.0.0", "Pops elements from the first non-empty list.",
        function="lmpop", specs=(KeySpec(1, 1, 1, POP, counted=True),), traits=Trait.POPS_FIRST),
    row("blpop", 225, KEYS, -3, "write noscript blocking", "2.0.0",
        "Pops the head of the first non-empty list, blocking if needed.",
        function="blpop", keys=POP, at=(1, -2, 1), traits=Trait.POPS_FIRST),
    row("brpop", 226, KEYS, -3, "write noscript blocking", "2.0.0",
        "Pops the tail of the first non-empty list, blocking if needed.",
        function="brpop", keys=POP, at=(1, -2, 1), traits=Trait.POPS_FIRST),
    row("blmove", 227, KEYS, 6, "write denyoom noscript blocking", "6.2.0", "Blocking form of LMOVE.",
        function="blmove", specs=MOVE, traits=Trait.MOVES_ELEMENT | Trait.NAMES_ENDS),
    row("brpoplpush", 228, KEYS, 4, "write denyoom noscript blocking", "2.2.0", "Blocking form of RPOPLPUSH.",
        function="brpoplpush", specs=MOVE, traits=Trait.MOVES_ELEMENT),
    row("blmpop", 229, KEYS, -5, "write blocking movablekeys", "7.0.0", "Blocking form of LMPOP.", function="blmpop",
        specs=(KeySpec(2, 2, 1, POP, counted=True),), traits=Trait.POPS_FIRST),
)
# fmt: on
