"""Rows of the pub/sub commands, which csrc/channels/pubsub.c implements. Data only."""

from functools import partial

from workers.commands.order import MESSAGE, NO_DATA
from workers.commands.row import Flag, Trait, make_row

row = partial(make_row, family="pubsub", more_flags=Flag.PUBSUB)
MARKS = "pubsub noscript loading stale"
ASKS = "pubsub loading stale"

# fmt: off
ROWS = (
    row("subscribe", 464, MESSAGE, -2, MARKS, "2.0.0", "Subscribes to channels."),
    row("unsubscribe", 465, MESSAGE, -1, MARKS, "2.0.0", "Unsubscribes from the given channels, or from all."),
    row("psubscribe", 466, MESSAGE, -2, MARKS, "2.0.0", "Subscribes to channel patterns."),
    row("punsubscribe", 467, MESSAGE, -1, MARKS, "2.0.0", "Unsubscribes from the given patterns, or from all."),
    row("ssubscribe", 468, MESSAGE, -2, MARKS, "7.0.0", "Subscribes to shard channels.", keys="not_key", at=(1, -1, 1)),
    row("sunsubscribe", 469, MESSAGE, -1, MARKS, "7.0.0", "Unsubscribes from the given shard channels, or from all.",
        keys="not_key", at=(1, -1, 1)),
    row("publish", 470, MESSAGE, 3, "pubsub loading stale fast", "2.0.0",
        "Publishes a message; returns the number of subscribers.", traits=Trait.PUBLISHES),
    row("spublish", 471, MESSAGE, 3, "pubsub loading stale fast", "7.0.0",
        "Publishes to a shard channel; returns the number of subscribers.", keys="not_key", traits=Trait.PUBLISHES),
    row("monitor", 744, NO_DATA, 1, "admin noscript loading stale", "1.0.0",
        "Streams every command that the node's clients send.",
        family="server"),
    row("pubsub", 472, NO_DATA, -2, "", "2.8.0", "Inspects subscriptions.", categories=("@slow",),
        more_flags=Flag(0)),
    row("pubsub|channels", 473, NO_DATA, -2, ASKS, "2.8.0", "Lists the channels that have subscribers."),
    row("pubsub|numpat", 474, NO_DATA, 2, ASKS, "2.8.0", "Counts the patterns that have subscribers."),
    row("pubsub|numsub", 475, NO_DATA, -2, ASKS, "2.8.0", "Counts the subscribers of each channel."),
    row("pubsub|shardchannels", 476, NO_DATA, -2, ASKS, "7.0.0", "Lists the shard channels that have subscribers."),
    row("pubsub|shardnumsub", 477, NO_DATA, -2, ASKS, "7.0.0", "Counts the subscribers of each shard channel."),
    row("pubsub|help", 478, NO_DATA, 2, "loading stale", "6.2.0", "Lists the subcommands of PUBSUB.",
        categories=("@slow",), more_flags=Flag(0)),
)
# fmt: on
