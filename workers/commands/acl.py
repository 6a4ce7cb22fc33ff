"""Rows of commands about users; their handlers are in workers/frontend/handlers/acl.py. Data only."""

from functools import partial

from workers.commands.order import CATALOG, NO_DATA
from workers.commands.row import make_row

row = partial(make_row, family="server")
FOR_ALL = "noscript loading stale"
FOR_ADMINS = "admin noscript loading stale"

# fmt: off
ROWS = (
    row("acl", 384, NO_DATA, -2, "", "6.0.0", "Manages users and their rules."),
    row("acl|cat", 385, NO_DATA, -2, FOR_ALL, "6.0.0", "Lists the command categories, or the commands in one."),
    row("acl|deluser", 386, CATALOG, -3, FOR_ADMINS, "6.0.0", "Deletes users and closes their connections."),
    row("acl|dryrun", 387, CATALOG, -4, FOR_ADMINS, "7.0.0",
        "Checks whether a user may run a command, without running it."),
    row("acl|genpass", 388, NO_DATA, -2, FOR_ALL, "6.0.0", "Generates a random password."),
    row("acl|getuser", 389, CATALOG, 3, FOR_ADMINS, "6.0.0", "Describes a user."),
    row("acl|help", 390, NO_DATA, 2, "loading stale", "6.0.0", "Lists the subcommands of ACL."),
    row("acl|list", 391, CATALOG, 2, FOR_ADMINS, "6.0.0", "Lists all users with their rules."),
    row("acl|load", 392, CATALOG, 2, FOR_ADMINS, "6.0.0", "Refused: users are kept in the catalog, not in a file."),
    row("acl|log", 393, NO_DATA, -2, FOR_ADMINS, "6.0.0", "Lists recent denials."),
    row("acl|save", 394, NO_DATA, 2, FOR_ADMINS, "6.0.0", "Refused: users are kept in the catalog, not in a file."),
    row("acl|setuser", 395, CATALOG, -3, FOR_ADMINS, "6.0.0", "Creates a user or changes its rules."),
    row("acl|users", 396, CATALOG, 2, FOR_ADMINS, "6.0.0", "Returns the names of the users."),
    row("acl|whoami", 397, NO_DATA, 2, FOR_ALL, "6.0.0", "Returns the connection's user."),
)
# fmt: on
