"""Rows of the commands on search indexes; workers/frontend/handlers/search.py takes them to the index processes. Data
only."""

from functools import partial

from workers.commands.order import CATALOG, KEYS, MOMENT, NO_DATA, STEP
from workers.commands.row import Flag, make_row

row = partial(make_row, family="search", level=6)

# fmt: off
ROWS = (
    row("ft.create", 701, CATALOG, -5, "write denyoom", "1.0.0", "Creates an index over hashes or JSON documents."),
    row("ft.search", 702, MOMENT, -3, "readonly", "1.0.0", "Searches an index."),
    row("ft.aggregate", 706, MOMENT, -3, "readonly", "1.1.0", "Groups, computes and sorts documents of an index."),
    row("ft.cursor", 707, NO_DATA, -2, "", "1.1.0", "Manages the cursors of FT.AGGREGATE."),
    row("ft.cursor|read", 708, NO_DATA, -4, "readonly", "1.1.0", "Returns the next rows of an aggregation."),
    row("ft.cursor|del", 709, NO_DATA, 4, "readonly", "1.1.0", "Deletes a cursor."),
    row("ft.info", 703, CATALOG, 2, "readonly", "1.0.0", "Describes an index."),
    row("ft._list", 704, CATALOG, 1, "readonly", "2.0.0", "Returns the names of all indexes."),
    row("ft.dropindex", 705, CATALOG, -2, "write", "2.0.0", "Deletes an index, and optionally its documents."),
    row("ft.alter", 710, CATALOG, -5, "write denyoom", "1.0.0", "Adds fields to an index."),
    row("ft.aliasadd", 711, CATALOG, 3, "write denyoom", "1.0.0", "Adds an alias for an index."),
    row("ft.aliasupdate", 712, CATALOG, 3, "write denyoom", "1.0.0", "Points an alias at another index."),
    row("ft.aliasdel", 713, CATALOG, 2, "write", "1.0.0", "Deletes an alias."),
    row("ft.tagvals", 714, MOMENT, 3, "readonly", "1.0.0", "Lists the distinct tags of a field."),
    row("fence.set", 780, CATALOG, 5, "write denyoom", "1.0.0", "Sets a geofence, whose crossings are published."),
    row("fence.del", 781, CATALOG, 2, "write", "1.0.0", "Deletes a geofence."),
    row("fence.list", 782, CATALOG, 1, "readonly", "1.0.0",
        "Lists all geofences with their indexes, fields and shapes."),
    row("ft.sugadd", 860, KEYS, -4, "write denyoom", "1.0.0",
        "Adds an autocomplete suggestion; returns how many there are.", function="ft_sugadd", keys="RW update",
        level=7),
    row("ft.sugget", 861, KEYS, -3, "readonly", "1.0.0", "Returns the best suggestions for a prefix.",
        function="ft_sugget", keys="RO access", level=7),
    row("ft.sugdel", 862, KEYS, 3, "write", "1.0.0", "Deletes a suggestion.", function="ft_sugdel", keys="RW delete",
        level=7),
    row("ft.suglen", 863, KEYS, 2, "readonly", "1.0.0", "Returns the number of suggestions.", function="ft_suglen",
        keys="RO", level=7),
    row("ft.explain", 864, CATALOG, -3, "readonly", "1.0.0", "Shows how a query is parsed."),
    row("ft.explaincli", 865, CATALOG, -3, "readonly", "1.0.0", "Shows how a query is parsed, as an array of lines."),
    row("ft.profile", 866, MOMENT, -5, "readonly", "2.2.0",
        "Runs a query and reports the matches and time of each part."),
    row("ft.spellcheck", 867, MOMENT, -3, "readonly", "1.4.0", "Suggests corrections for a query's unknown words."),
    row("ft.dictadd", 868, CATALOG, -3, "write denyoom", "1.4.0", "Adds words to a dictionary.", level=7),
    row("ft.dictdel", 869, CATALOG, -3, "write", "1.4.0", "Removes words from a dictionary.", level=7),
    row("ft.dictdump", 870, CATALOG, 2, "readonly", "1.4.0", "Returns the words of a dictionary.", level=7),
    row("ft.synupdate", 871, CATALOG, -4, "write denyoom", "1.2.0", "Adds words to a synonym group.", level=7),
    row("ft.syndump", 872, CATALOG, 2, "readonly", "1.2.0", "Lists the synonym groups of each word.", level=7),
    row("ft.aliaslist", 873, CATALOG, 2, "readonly", "2.0.0", "Lists the aliases of an index."),
    row("ft.hybrid", 874, MOMENT, -7, "readonly", "8.4.0", "Combines text search and vector search."),
    row("ft.config", 875, NO_DATA, -2, "", "1.0.0", "Manages search settings."),
    row("ft.config|get", 876, CATALOG, 3, "readonly", "1.0.0", "Returns search settings.", level=7),
    row("ft.config|set", 877, CATALOG, 4, "write", "1.0.0", "Changes a search setting on all nodes.", level=7),
    row("nd.document", 700, STEP, -2, "readonly", "1.0.0", "Internal: returns the fields of a search hit.",
        function="nd_document", keys="RO access", more_flags=Flag.INTERNAL | Flag.LEADER | Flag.VALUE),
)
# fmt: on
