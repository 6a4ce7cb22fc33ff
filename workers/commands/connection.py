"""Rows of commands about the connection itself; their handlers are in workers/frontend. Data only."""

from functools import partial

from workers.commands.order import NO_DATA
from workers.commands.row import Trait, make_row

row = partial(make_row, family="connection")

# fmt: off
ROWS = (
    row("ping", 256, NO_DATA, -1, "fast", "1.0.0", "Returns PONG, or the given message.", function="ping",
        tips=("request_policy:all_shards", "response_policy:all_succeeded")),
    row("echo", 257, NO_DATA, 2, "loading stale fast", "1.0.0", "Returns the given message.", function="echo"),
    row("hello", 258, NO_DATA, -1, "noscript loading stale fast no_auth allow_busy", "6.0.0",
        "Chooses the protocol version and describes the server."),
    row("reset", 259, NO_DATA, 1, "noscript loading stale fast no_auth allow_busy", "6.2.0",
        "Resets the connection to its initial state."),
    row("quit", 260, NO_DATA, -1, "noscript loading stale fast no_auth allow_busy", "1.0.0", "Closes the connection."),
    row("select", 261, NO_DATA, 2, "loading stale fast", "1.0.0", "Chooses one of the databases 0 to 15.",
        traits=Trait.SELECTS_DB),
    row("auth", 262, NO_DATA, -2, "noscript loading stale fast no_auth allow_busy", "1.0.0",
        "Authenticates the connection."),
    row("client", 263, NO_DATA, -2, "", "2.4.0", "Manages client connections.", categories=("@slow",)),
    row("client|id", 264, NO_DATA, 2, "noscript loading stale", "5.0.0", "Returns the connection's id."),
    row("client|getname", 265, NO_DATA, 2, "noscript loading stale", "2.6.9", "Returns the connection's name."),
    row("client|setname", 266, NO_DATA, 3, "noscript loading stale", "2.6.9", "Names the connection."),
    row("client|setinfo", 267, NO_DATA, 4, "noscript loading stale", "7.2.0",
        "Names the client's library and its version."),
    row("client|no-evict", 268, NO_DATA, 3, "admin noscript loading stale", "7.0.0",
        "Accepted for compatibility, and has no effect."),
    row("client|no-touch", 269, NO_DATA, 3, "noscript loading stale", "7.2.0",
        "Accepted for compatibility: idle times are coarse."),
    row("client|order", 291, NO_DATA, 3, "noscript loading stale no_auth", "1.0.0",
        "Chooses whether the connection's writes keep strict order, or only that within a slot."),
    row("client|capa", 907, NO_DATA, -3, "noscript loading stale", "8.0.0", "Declares the client's capabilities."),
    row("client|info", 270, NO_DATA, 2, "noscript loading stale", "6.2.0", "Describes the connection.",
        tips=("nondeterministic_output",)),
    row("client|help", 271, NO_DATA, 2, "loading stale", "5.0.0", "Lists the subcommands of CLIENT."),
    row("client|list", 274, NO_DATA, -2, "admin noscript loading stale", "2.4.0", "Lists the node's connections.",
        tips=("nondeterministic_output",)),
    row("client|kill", 275, NO_DATA, -3, "admin noscript loading stale", "2.4.0", "Closes connections."),
    row("client|pause", 276, NO_DATA, -3, "admin noscript loading stale", "3.0.0",
        "Pauses all commands, or only writes."),
    row("client|unpause", 277, NO_DATA, 2, "admin noscript loading stale", "6.2.0", "Ends PAUSE."),
    row("client|unblock", 278, NO_DATA, -3, "admin noscript loading stale", "5.0.0",
        "Unblocks a client, with a timeout or an error."),
    row("client|reply", 279, NO_DATA, 3, "noscript loading stale", "3.2.0", "Turns replies on or off."),
    row("client|tracking", 740, NO_DATA, -3, "noscript loading stale", "6.0.0",
        "Turns invalidation messages for client-side caching on or off."),
    row("client|caching", 741, NO_DATA, 3, "noscript loading stale", "6.0.0",
        "Chooses whether the next command's keys are tracked, in OPTIN or OPTOUT mode."),
    row("client|getredir", 742, NO_DATA, 2, "noscript loading stale", "6.0.0",
        "Returns the connection that receives this one's invalidations."),
    row("client|trackinginfo", 743, NO_DATA, 2, "noscript loading stale", "6.2.0",
        "Describes the connection's tracking state."),
    row("readonly", 272, NO_DATA, -1, "loading stale fast", "3.0.0",
        "Allows follower reads on the connection, with a maximum staleness."),
    row("readwrite", 273, NO_DATA, 1, "loading stale fast", "3.0.0", "Ends READONLY."),
)
# fmt: on
