"""Rows of the commands on vector sets; the functions are in csrc/commands/vset/cmd_vset.c and cmd_vset_near.c. Data
only."""

from functools import partial

from workers.commands.order import KEYS
from workers.commands.row import Trait, make_row

row = partial(make_row, family="vectorset", level=7)
READ, WRITE = "RO access", "RW update"

# fmt: off
ROWS = (
    row("vadd", 840, KEYS, -5, "write denyoom", "8.0.0", "Adds a member to a vector set, or replaces its vector.",
        function="vadd", keys=WRITE),
    row("vsim", 841, KEYS, -4, "readonly", "8.0.0", "Returns the members most similar to a vector or a member.",
        function="vsim",
        keys=READ),
    row("vrem", 842, KEYS, 3, "write", "8.0.0", "Removes a member.", function="vrem", keys="RW delete"),
    row("vcard", 843, KEYS, 2, "readonly fast", "8.0.0", "Returns the number of members.", function="vcard", keys="RO"),
    row("vdim", 844, KEYS, 2, "readonly fast", "8.0.0", "Returns the dimensions of the vectors.", function="vdim",
        keys="RO"),
    row("vemb", 845, KEYS, -3, "readonly fast", "8.0.0", "Returns the vector of a member.", function="vemb", keys=READ),
    row("vgetattr", 846, KEYS, 3, "readonly fast", "8.0.0", "Returns the attributes of a member.", function="vgetattr",
        keys=READ),
    row("vsetattr", 847, KEYS, 4, "write fast", "8.0.0", "Replaces a member's attributes.", function="vsetattr",
        keys=WRITE),
    row("vismember", 848, KEYS, 3, "readonly fast", "8.0.0", "Checks whether a vector set has a member.",
        function="vismember",
        keys="RO"),
    row("vlinks", 849, KEYS, -3, "readonly", "8.0.0", "Returns a member's nearest neighbours.", function="vlinks",
        keys=READ),
    row("vrandmember", 850, KEYS, -2, "readonly", "8.0.0", "Returns random members.", function="vrandmember",
        keys=READ, tips=("nondeterministic_output",), traits=Trait.RANDOM),
    row("vinfo", 851, KEYS, 2, "readonly", "8.0.0", "Describes a vector set.", function="vinfo", keys="RO"),
    row("vrange", 852, KEYS, -4, "readonly", "8.2.0", "Returns the members in a lexicographic range.",
        function="vrange", keys=READ),
)
# fmt: on
