"""Rows of the commands on time series; the functions are in csrc/commands/series/cmd_series*.c. Data only."""

from functools import partial

from workers.commands.order import KEYS, MOMENT, STEP
from workers.commands.row import Flag, KeySpec, Trait, make_row

row = partial(make_row, family="timeseries", level=6)
SEVERAL = (KeySpec(1, -1, 1, "RO access", counted=True),)
READ, WRITE = "RO access", "RW update"

# fmt: off
ROWS = (
    row("ts.create", 640, KEYS, -2, "write denyoom", "1.0.0", "Creates a time series.", function="ts_create",
        keys="RW insert"),
    row("ts.alter", 641, KEYS, -2, "write denyoom", "1.0.0", "Changes the settings and labels of a series.",
        function="ts_alter", keys=WRITE),
    row("ts.add", 642, KEYS, -4, "write denyoom", "1.0.0", "Adds a sample, creating the series if needed.",
        function="ts_add", keys=WRITE),
    row("ts.madd", 643, KEYS, -4, "write denyoom", "1.0.0", "Adds samples to several series.", function="ts_madd",
        keys=WRITE, at=(1, -1, 3), more_flags=Flag.SPLIT),
    row("ts.incrby", 644, KEYS, -3, "write denyoom", "1.0.0",
        "Increments the latest value, in place or as a new sample.", function="ts_incrby", keys="RW access update"),
    row("ts.decrby", 645, KEYS, -3, "write denyoom", "1.0.0",
        "Decrements the latest value, in place or as a new sample.", function="ts_decrby", keys="RW access update"),
    row("ts.del", 646, KEYS, 4, "write", "1.6.0", "Deletes the samples between two times.", function="ts_del",
        keys="RW delete"),
    row("ts.get", 647, KEYS, -2, "readonly", "1.0.0", "Returns the newest sample.", function="ts_get", keys=READ,
        more_flags=Flag.LATEST),
    row("ts.range", 648, KEYS, -4, "readonly", "1.0.0", "Returns or aggregates the samples in a time range.",
        function="ts_range", keys=READ, more_flags=Flag.LATEST),
    row("ts.revrange", 649, KEYS, -4, "readonly", "1.4.0", "Like TS.RANGE, newest first.", function="ts_revrange",
        keys=READ, more_flags=Flag.LATEST),
    row("ts.info", 650, KEYS, -2, "readonly", "1.0.0", "Returns the settings, labels and statistics of a series.",
        function="ts_info",
        keys=READ),
    row("ts.createrule", 651, KEYS, -6, "write denyoom", "1.0.0",
        "Creates a compaction rule from one series to another.", function="ts_createrule", keys=WRITE, at=(1, 2, 1),
        traits=Trait.CREATES_RULE),
    row("ts.deleterule", 652, KEYS, 3, "write", "1.0.0", "Deletes a compaction rule.", function="ts_deleterule",
        keys=WRITE, at=(1, 2, 1), traits=Trait.DELETES_RULE),
    row("ts.queryindex", 653, MOMENT, -2, "readonly", "1.0.0", "Lists the series that match label filters."),
    row("ts.mget", 654, MOMENT, -3, "readonly", "1.0.0",
        "Returns the latest sample of each series that matches label filters."),
    row("ts.mrange", 655, MOMENT, -5, "readonly", "1.0.0",
        "Returns a time range of the series that match label filters, optionally grouped."),
    row("ts.mrevrange", 656, MOMENT, -5, "readonly", "1.4.0", "Like TS.MRANGE, newest first."),
    row("ts.querylabels", 658, MOMENT, -2, "readonly", "8.10.0", "Returns the labels of series, or the values of one."),
    row("ts.nrange", 659, KEYS, -5, "readonly movablekeys", "8.10.0",
        "Returns the samples of several series, aligned by time.",
        function="ts_nrange", specs=SEVERAL, more_flags=Flag.LATEST),
    row("ts.nrevrange", 660, KEYS, -5, "readonly movablekeys", "8.10.0", "Like TS.NRANGE, newest first.",
        function="ts_nrevrange", specs=SEVERAL, more_flags=Flag.LATEST),
    row("nd.series", 657, STEP, -4, "readonly", "1.0.0", "A group's part of such an answer.", function="nd_series",
        more_flags=Flag.INTERNAL | Flag.GROUP_ALL | Flag.LEADER),
    row("nd.ts.unsent", 931, STEP, 3, "readonly", "1.0.0",
        "Returns the buckets that a rule's target has not received yet.", function="nd_ts_unsent", keys=READ,
        more_flags=Flag.INTERNAL, level=8),
    row("nd.ts.coming", 932, STEP, -2, "readonly", "1.0.0",
        "Returns the source of a series, or the open bucket of a rule.", function="nd_ts_coming", keys=READ,
        more_flags=Flag.INTERNAL | Flag.LEADER, level=8),
    row("nd.ts.ends", 661, STEP, 3, "readonly", "1.0.0", "Says what a series is to another one.", function="nd_ts_ends",
        keys=READ, more_flags=Flag.INTERNAL),
    row("nd.ts.fed", 662, STEP, 3, "write", "1.0.0", "Says which series in another vShard fills this one.",
        function="nd_ts_fed", keys=WRITE, more_flags=Flag.INTERNAL),
    row("nd.ts.fill", 663, STEP, 4, "write", "1.0.0", "Stores what such a series has made of its samples.",
        function="nd_ts_fill", keys=WRITE, more_flags=Flag.INTERNAL | Flag.LEADER),
    row("nd.ts.paid", 664, STEP, 5, "write", "1.0.0", "Says that the other vShard has it.", function="nd_ts_paid",
        keys=WRITE, more_flags=Flag.INTERNAL | Flag.LEADER),
    row("nd.ts.cool", 800, STEP, 7, "write", "1.0.0", "Says that old blocks of a series lie in an object.",
        function="nd_ts_cool", keys=WRITE, more_flags=Flag.INTERNAL | Flag.LEADER, level=7),
    row("nd.ts.warm", 801, STEP, 4, "write", "1.0.0", "Brings such blocks back.", function="nd_ts_warm", keys=WRITE,
        more_flags=Flag.INTERNAL | Flag.LEADER, level=7),
)
# fmt: on
