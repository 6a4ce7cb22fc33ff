"""Rows of the commands on time series; the functions are in csrc/commands/series/cmd_series*.c. Data only."""

from functools import partial

from workers.commands.row import Flag, KeySpec, make_row

row = partial(make_row, family="timeseries", level=6)
SEVERAL = (KeySpec(1, -1, 1, "RO access", counted=True),)
READ, WRITE = "RO access", "RW update"

# fmt: off
ROWS = (
    row("ts.create", 640, -2, "write denyoom", "1.0.0", "Makes a time series.", function="ts_create", keys="RW insert"),
    row("ts.alter", 641, -2, "write denyoom", "1.0.0", "Changes the settings and labels of a series.",
        function="ts_alter", keys=WRITE),
    row("ts.add", 642, -4, "write denyoom", "1.0.0", "Adds a sample, to a new series if there is none.",
        function="ts_add", keys=WRITE),
    row("ts.madd", 643, -4, "write denyoom", "1.0.0", "Adds samples to several series.", function="ts_madd",
        keys=WRITE, at=(1, -1, 3), more_flags=Flag.SPLIT),
    row("ts.incrby", 644, -3, "write denyoom", "1.0.0", "Adds to the newest value, or a sample with the sum.",
        function="ts_incrby", keys="RW access update"),
    row("ts.decrby", 645, -3, "write denyoom", "1.0.0", "Subtracts from the newest value, or adds a sample with it.",
        function="ts_decrby", keys="RW access update"),
    row("ts.del", 646, 4, "write", "1.6.0", "Deletes the samples between two times.", function="ts_del",
        keys="RW delete"),
    row("ts.get", 647, -2, "readonly", "1.0.0", "The newest sample.", function="ts_get", keys=READ,
        more_flags=Flag.LATEST),
    row("ts.range", 648, -4, "readonly", "1.0.0", "The samples between two times, or what aggregators make of them.",
        function="ts_range", keys=READ, more_flags=Flag.LATEST),
    row("ts.revrange", 649, -4, "readonly", "1.4.0", "The same, the newest first.", function="ts_revrange", keys=READ,
        more_flags=Flag.LATEST),
    row("ts.info", 650, -2, "readonly", "1.0.0", "A series' settings, labels and figures.", function="ts_info",
        keys=READ),
    row("ts.createrule", 651, -6, "write denyoom", "1.0.0", "Has the buckets of one series become samples of another.",
        function="ts_createrule", keys=WRITE, at=(1, 2, 1)),
    row("ts.deleterule", 652, 3, "write", "1.0.0", "Ends such a rule.", function="ts_deleterule", keys=WRITE,
        at=(1, 2, 1)),
    row("ts.queryindex", 653, -2, "readonly", "1.0.0", "The keys of the series whose labels pass filters."),
    row("ts.mget", 654, -3, "readonly", "1.0.0", "The newest samples of the series whose labels pass filters."),
    row("ts.mrange", 655, -5, "readonly", "1.0.0", "The same of the samples between two times, grouped if wanted."),
    row("ts.mrevrange", 656, -5, "readonly", "1.4.0", "The same, the newest first."),
    row("ts.querylabels", 658, -2, "readonly", "8.10.0", "The labels of series, or the values of one."),
    row("ts.nrange", 659, -5, "readonly movablekeys", "8.10.0", "The samples of several series, time by time.",
        function="ts_nrange", specs=SEVERAL, more_flags=Flag.LATEST),
    row("ts.nrevrange", 660, -5, "readonly movablekeys", "8.10.0", "The same, the newest first.",
        function="ts_nrevrange", specs=SEVERAL, more_flags=Flag.LATEST),
    row("nd.series", 657, -4, "readonly", "1.0.0", "A group's part of such an answer.", function="nd_series",
        more_flags=Flag.INTERNAL | Flag.GROUP_ALL | Flag.LEADER),
    row("nd.ts.unsent", 931, 3, "readonly", "1.0.0", "The buckets that a rule's target has not received yet.",
        function="nd_ts_unsent", keys=READ, more_flags=Flag.INTERNAL),
    row("nd.ts.coming", 932, -2, "readonly", "1.0.0", "The source of a series, or the open bucket of a rule.",
        function="nd_ts_coming", keys=READ, more_flags=Flag.INTERNAL),
    row("nd.ts.ends", 661, 3, "readonly", "1.0.0", "Says what a series is to another one.", function="nd_ts_ends",
        keys=READ, more_flags=Flag.INTERNAL),
    row("nd.ts.fed", 662, 3, "write", "1.0.0", "Says which series in another vShard fills this one.",
        function="nd_ts_fed", keys=WRITE, more_flags=Flag.INTERNAL),
    row("nd.ts.fill", 663, 4, "write", "1.0.0", "Stores what such a series has made of its samples.",
        function="nd_ts_fill", keys=WRITE, more_flags=Flag.INTERNAL | Flag.LEADER),
    row("nd.ts.paid", 664, 5, "write", "1.0.0", "Says that the other vShard has it.", function="nd_ts_paid",
        keys=WRITE, more_flags=Flag.INTERNAL | Flag.LEADER),
    row("nd.ts.cool", 800, 7, "write", "1.0.0", "Says that old blocks of a series lie in an object.",
        function="nd_ts_cool", keys=WRITE, more_flags=Flag.INTERNAL | Flag.LEADER),
    row("nd.ts.warm", 801, 4, "write", "1.0.0", "Brings such blocks back.", function="nd_ts_warm", keys=WRITE,
        more_flags=Flag.INTERNAL | Flag.LEADER),
)
# fmt: on
