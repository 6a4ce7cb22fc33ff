"""Rows of the bitmap commands; the functions are in csrc/commands/cmd_bitmap.c. Data only."""

from functools import partial

from workers.commands.order import KEYS
from workers.commands.row import Flag, KeySpec, make_row

row = partial(make_row, family="bitmap")

# fmt: off
ROWS = (
    row("setbit", 64, KEYS, 4, "write denyoom", "2.2.0", "Sets one bit and returns its old value.",
        function="setbit", keys="RW access update", more_flags=Flag.GROWS),
    row("getbit", 65, KEYS, 3, "readonly fast", "2.2.0", "Returns one bit of a value.", function="getbit",
        keys="RO access"),
    row("bitcount", 66, KEYS, -2, "readonly", "2.6.0", "Counts the set bits in a value or a range of it.",
        function="bitcount", keys="RO access"),
    row("bitpos", 67, KEYS, -3, "readonly", "2.8.7", "Finds the first 0 or 1 bit in a value or a range of it.",
        function="bitpos", keys="RO access"),
    row("bitop", 68, KEYS, -4, "write denyoom", "2.6.0", "Stores the bitwise combination of values.", function="bitop",
        specs=(KeySpec(2, 2, 1, "OW update"), KeySpec(3, -1, 1, "RO access")), more_flags=Flag.GROWS),
    row("bitfield", 69, KEYS, -2, "write denyoom", "3.2.0", "Reads and changes integers of any width inside a value.",
        function="bitfield", keys="RW access update variable_flags", more_flags=Flag.GROWS),
    row("bitfield_ro", 70, KEYS, -2, "readonly fast", "6.0.0", "Reads integers of any width inside a value.",
        function="bitfield_ro", keys="RO access"),
)
# fmt: on
