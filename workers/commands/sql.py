"""The row of the command SQL; workers/frontend/handlers/sql.py takes it to the SQL process. Data only."""

from workers.commands.row import make_row

# fmt: off
ROWS = (
    make_row("sql", 750, 2, "readonly", "1.0.0", "Runs an SQL statement over declared tables.", family="sql", level=6),
)
# fmt: on
