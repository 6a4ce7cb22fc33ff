"""Rows of the commands on arrays; workers/frontend/handlers/arrays.py takes them to the array process. Data only."""

from functools import partial

from workers.commands.order import ENGINE
from workers.commands.row import make_row

row = partial(make_row, family="array", level=8)

# fmt: off
ROWS = (
    row("array.create", 960, ENGINE, -7, "write denyoom", "1.0.0", "Creates an array."),
    row("array.set", 961, ENGINE, -4, "write denyoom", "1.0.0",
        "Sets the selected cells, and returns the new version."),
    row("array.get", 962, ENGINE, -3, "readonly", "1.0.0", "Returns the values of the selected cells."),
    row("array.cells", 963, ENGINE, -3, "readonly", "1.0.0",
        "Lists the selected cells that differ from the fill value."),
    row("array.agg", 964, ENGINE, -4, "readonly", "1.0.0", "Aggregates the selected cells where they are stored."),
    row("array.del", 965, ENGINE, 3, "write", "1.0.0", "Resets the selected cells to the fill value."),
    row("array.info", 966, ENGINE, 2, "readonly", "1.0.0", "Lists the arrays of a dataset, or describes one."),
    row("array.history", 967, ENGINE, -2, "readonly", "1.0.0", "Lists the versions of a dataset."),
    row("array.keep", 968, ENGINE, 3, "write", "1.0.0", "Sets how long the replaced versions of a dataset are kept."),
    row("array.drop", 969, ENGINE, 2, "write", "1.0.0", "Deletes an array, or a dataset with its history."),
)
# fmt: on
