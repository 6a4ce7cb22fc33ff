"""Rows of the HyperLogLog commands; the functions are in csrc/commands/cmd_hyperloglog.c. Data only."""

from functools import partial

from workers.commands.order import KEYS
from workers.commands.row import KeySpec, make_row

row = partial(make_row, family="hyperloglog", level=2)

# fmt: off
ROWS = (
    row("pfadd", 240, KEYS, -2, "write denyoom fast", "2.8.9",
        "Adds elements; returns whether the estimate may have changed.",
        function="pfadd", keys="RW insert"),
    row("pfcount", 241, KEYS, -2, "readonly", "2.8.9", "Estimates the number of distinct elements.",
        function="pfcount", keys="RW access", at=(1, -1, 1)),
    row("pfmerge", 242, KEYS, -2, "write denyoom", "2.8.9", "Merges HyperLogLogs.", function="pfmerge",
        specs=(KeySpec(1, 1, 1, "RW access insert"), KeySpec(2, -1, 1, "RO access"))),
)
# fmt: on
