"""Rows of the commands on Bloom filters; the functions are in csrc/commands/bloom/cmd_bloom.c. Data only."""

from functools import partial

from workers.commands.order import KEYS
from workers.commands.row import Trait, make_row

row = partial(make_row, family="bf", level=10)
READ, WRITE = "RO access", "RW update"

# fmt: off
ROWS = (
    row("bf.reserve", 280, KEYS, -4, "write denyoom fast", "1.0.0",
        "Creates a filter with an error rate and a capacity.", function="bf_reserve", keys="RW insert"),
    row("bf.add", 281, KEYS, 3, "write denyoom fast", "1.0.0", "Adds an item, and creates the filter if need be.",
        function="bf_add", keys=WRITE),
    row("bf.madd", 282, KEYS, -3, "write denyoom", "1.0.0", "Adds items, and creates the filter if need be.",
        function="bf_madd", keys=WRITE),
    row("bf.insert", 283, KEYS, -4, "write denyoom", "1.0.0", "Adds items, with the settings for a new filter.",
        function="bf_insert", keys=WRITE),
    row("bf.exists", 284, KEYS, 3, "readonly fast", "1.0.0", "Checks whether an item may have been added.",
        function="bf_exists", keys=READ),
    row("bf.mexists", 285, KEYS, -3, "readonly", "1.0.0", "Checks whether each item may have been added.",
        function="bf_mexists", keys=READ),
    row("bf.card", 286, KEYS, 2, "readonly fast", "2.4.4", "Returns the number of items that were added.",
        function="bf_card", keys="RO"),
    row("bf.info", 287, KEYS, -2, "readonly fast", "1.0.0", "Describes a filter.", function="bf_info", keys="RO"),
    row("bf.debug", 288, KEYS, 2, "readonly", "1.0.0", "Describes each sub-filter.", function="bf_debug", keys="RO"),
    row("bf.scandump", 289, KEYS, 3, "readonly", "1.0.0", "Returns a filter in chunks.", function="bf_scandump",
        keys=READ, traits=Trait.CURSOR),
    row("bf.loadchunk", 290, KEYS, 4, "write denyoom", "1.0.0", "Restores a chunk that BF.SCANDUMP returned.",
        function="bf_loadchunk", keys="RW update"),
)
# fmt: on
