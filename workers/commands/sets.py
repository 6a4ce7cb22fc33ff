"""Rows of the set commands; the functions are in csrc/commands/cmd_set.c. Data only."""

from functools import partial

from workers.commands.order import KEYS
from workers.commands.row import KeySpec, Trait, make_row

row = partial(make_row, family="set", level=2)
STORE = (KeySpec(1, 1, 1, "OW update"), KeySpec(2, -1, 1, "RO access"))
ANY_ORDER = ("nondeterministic_output_order",)

# fmt: off
ROWS = (
    row("sadd", 128, KEYS, -3, "write denyoom fast", "1.0.0", "Adds members to a set; returns how many are new.",
        function="sadd", keys="RW insert"),
    row("srem", 129, KEYS, -3, "write fast", "1.0.0", "Removes members; returns how many existed.", function="srem",
        keys="RW delete"),
    row("smove", 130, KEYS, 4, "write fast", "1.0.0", "Moves a member to another set.", function="smove",
        specs=(KeySpec(1, 1, 1, "RW access delete"), KeySpec(2, 2, 1, "RW insert")), traits=Trait.MOVES_MEMBER),
    row("sismember", 131, KEYS, 3, "readonly fast", "1.0.0", "Checks whether a set has a member.", function="sismember",
        keys="RO"),
    row("smismember", 132, KEYS, -3, "readonly fast", "6.2.0", "Checks whether a set has each of the members.",
        function="smismember",
        keys="RO access"),
    row("scard", 133, KEYS, 2, "readonly fast", "1.0.0", "Returns the number of members.", function="scard", keys="RO"),
    row("smembers", 134, KEYS, 2, "readonly", "1.0.0", "Returns all members.", function="smembers", keys="RO access",
        tips=ANY_ORDER),
    row("spop", 135, KEYS, -2, "write fast", "1.0.0", "Removes random members and returns them.", function="spop",
        keys="RW access delete", tips=("nondeterministic_output",), traits=Trait.RANDOM | Trait.POPS_MEMBERS),
    row("srandmember", 136, KEYS, -2, "readonly", "1.0.0", "Returns random members.", function="srandmember",
        keys="RO access", tips=("nondeterministic_output",), traits=Trait.RANDOM),
    row("sscan", 137, KEYS, -3, "readonly", "2.8.0", "Iterates over members with a cursor.",
        function="sscan", keys="RO access", tips=("nondeterministic_output",), traits=Trait.CURSOR),
    row("sinter", 138, KEYS, -2, "readonly", "1.0.0", "Returns the intersection of sets.", function="sinter",
        keys="RO access", at=(1, -1, 1), tips=ANY_ORDER),
    row("sinterstore", 139, KEYS, -3, "write denyoom", "1.0.0", "Stores the intersection of sets.",
        function="sinterstore", specs=(KeySpec(1, 1, 1, "RW update"), STORE[1])),
    row("sunion", 140, KEYS, -2, "readonly", "1.0.0", "Returns the union of sets.", function="sunion",
        keys="RO access", at=(1, -1, 1), tips=ANY_ORDER),
    row("sunionstore", 141, KEYS, -3, "write denyoom", "1.0.0", "Stores the union of sets.",
        function="sunionstore", specs=STORE),
    row("sdiff", 142, KEYS, -2, "readonly", "1.0.0", "Returns the difference of sets.",
        function="sdiff", keys="RO access", at=(1, -1, 1), tips=ANY_ORDER),
    row("sdiffstore", 143, KEYS, -3, "write denyoom", "1.0.0", "Stores the difference of sets.",
        function="sdiffstore", specs=STORE),
    row("sintercard", 144, KEYS, -3, "readonly movablekeys", "7.0.0", "Returns the size of the intersection of sets.",
        function="sintercard", specs=(KeySpec(1, 1, 1, "RO access", counted=True),)),
)
# fmt: on
