"""Rows of the transaction commands, which csrc/turn/multi.c implements. Data only."""

from functools import partial

from workers.commands.order import KEYS, NO_DATA
from workers.commands.row import Flag, Trait, make_row

row = partial(make_row, family="transactions", more_flags=Flag.SESSION)
MARKS = "noscript loading stale fast allow_busy"

# fmt: off
ROWS = (
    row("multi", 448, NO_DATA, 1, MARKS, "1.2.0", "Begins a transaction: commands are queued until EXEC.",
        traits=Trait.BEGINS_MULTI),
    row("exec", 449, KEYS, 1, "noscript loading stale skip_slowlog", "1.2.0",
        "Runs the queued commands atomically."),
    row("discard", 450, NO_DATA, 1, MARKS, "2.0.0", "Discards the queued commands and unwatches all keys."),
    row("watch", 451, KEYS, -2, MARKS, "2.2.0", "Aborts the next EXEC if one of the keys changes before it.",
        keys="RO", at=(1, -1, 1), more_flags=Flag.SESSION | Flag.SPLIT),
    row("unwatch", 452, NO_DATA, 1, MARKS, "2.2.0", "Unwatches all keys."),
)
# fmt: on
