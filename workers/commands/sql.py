"""The rows of the command SQL (workers/frontend/handlers/sql.py), and of its process's own commands. Data only."""

from functools import partial

from workers.commands.order import ENGINE, STEP
from workers.commands.row import Flag, make_row

own = partial(make_row, family="sql", keys="RW update", more_flags=Flag.INTERNAL | Flag.SIDECAR, level=10)

# fmt: off
ROWS = (
    make_row("sql", 750, ENGINE, 2, "readonly", "1.0.0", "Runs an SQL statement over declared tables.", family="sql",
        level=6),
    own("nd.sql.set", 756, STEP, -3, "write", "1.0.0", "Internal: SET that also works above maxmemory.",
        function="set"),
    own("nd.sql.sadd", 757, STEP, -3, "write", "1.0.0", "Internal: SADD that also works above maxmemory.",
        function="sadd"),
    own("nd.sql.restore", 758, STEP, -4, "write", "1.0.0", "Internal: RESTORE that also works above maxmemory.",
        function="restore"),
    own("nd.sql.zadd", 759, STEP, -4, "write", "1.0.0", "Internal: ZADD that also works above maxmemory.",
        function="zadd", level=13),
)
# fmt: on
