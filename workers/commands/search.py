"""Rows of the commands on search indexes; workers/frontend/handlers/search.py takes them to the index processes. Data
only."""

from functools import partial

from workers.commands.row import Flag, make_row

row = partial(make_row, family="search", level=6)

# fmt: off
ROWS = (
    row("ft.create", 701, -5, "write denyoom", "1.0.0", "Makes an index of hashes or JSON documents."),
    row("ft.search", 702, -3, "readonly", "1.0.0", "Finds documents of an index."),
    row("ft.aggregate", 706, -3, "readonly", "1.1.0", "Groups, computes and sorts documents of an index."),
    row("ft.cursor", 707, -2, "", "1.1.0", "A container for commands on the rest of FT.AGGREGATE's rows."),
    row("ft.cursor|read", 708, -4, "readonly", "1.1.0", "The next rows of an aggregation."),
    row("ft.cursor|del", 709, 4, "readonly", "1.1.0", "Forgets the rest of an aggregation."),
    row("ft.info", 703, 2, "readonly", "1.0.0", "What an index covers, and how much it holds."),
    row("ft._list", 704, 1, "readonly", "2.0.0", "The names of all indexes."),
    row("ft.dropindex", 705, -2, "write", "2.0.0", "Deletes an index, and its documents if asked to."),
    row("ft.alter", 710, -5, "write denyoom", "1.0.0", "Adds fields to an index."),
    row("ft.aliasadd", 711, 3, "write denyoom", "1.0.0", "Gives an index another name."),
    row("ft.aliasupdate", 712, 3, "write denyoom", "1.0.0", "Lets a name stand for another index."),
    row("ft.aliasdel", 713, 2, "write", "1.0.0", "Takes such a name away."),
    row("ft.tagvals", 714, 3, "readonly", "1.0.0", "All tags of a field."),
    row("fence.set", 780, 5, "write denyoom", "1.0.0", "Puts a fence around places: subscribers hear who crosses it."),
    row("fence.del", 781, 2, "write", "1.0.0", "Takes a fence away."),
    row("fence.list", 782, 1, "readonly", "1.0.0", "All fences, with their indexes, fields and shapes."),
    row("ft.sugadd", 860, -4, "write denyoom", "1.0.0", "Adds a suggestion for what somebody types; returns how many "
        "there are.", function="ft_sugadd", keys="RW update"),
    row("ft.sugget", 861, -3, "readonly", "1.0.0", "The best suggestions that begin with a text.",
        function="ft_sugget", keys="RO access"),
    row("ft.sugdel", 862, 3, "write", "1.0.0", "Takes a suggestion away.", function="ft_sugdel", keys="RW delete"),
    row("ft.suglen", 863, 2, "readonly", "1.0.0", "The number of suggestions.", function="ft_suglen", keys="RO"),
    row("ft.explain", 864, -3, "readonly", "1.0.0", "What a query has been taken for."),
    row("ft.explaincli", 865, -3, "readonly", "1.0.0", "The same, line by line."),
    row("ft.profile", 866, -5, "readonly", "2.2.0", "Runs a query, and tells what each part of it finds and takes."),
    row("ft.spellcheck", 867, -3, "readonly", "1.4.0", "Words of a query that no document has, and what may be meant."),
    row("ft.dictadd", 868, -3, "write denyoom", "1.4.0", "Adds words to a dictionary.", level=7),
    row("ft.dictdel", 869, -3, "write", "1.4.0", "Takes words out of a dictionary.", level=7),
    row("ft.dictdump", 870, 2, "readonly", "1.4.0", "The words of a dictionary.", level=7),
    row("ft.synupdate", 871, -4, "write denyoom", "1.2.0", "Adds words to a group that mean the same.", level=7),
    row("ft.syndump", 872, 2, "readonly", "1.2.0", "The groups of each word that has any.", level=7),
    row("ft.aliaslist", 873, 2, "readonly", "2.0.0", "The other names of an index."),
    row("ft.hybrid", 874, -7, "readonly", "8.4.0", "Finds documents by words and by vectors at once."),
    row("ft.config", 875, -2, "", "1.0.0", "A container for commands on settings of search."),
    row("ft.config|get", 876, 3, "readonly", "1.0.0", "Settings of search.", level=7),
    row("ft.config|set", 877, 4, "write", "1.0.0", "Changes a setting of search on all nodes.", level=7),
    row("nd.document", 700, -2, "readonly", "1.0.0", "What search reads of a document that it has found.",
        function="nd_document", keys="RO access", more_flags=Flag.INTERNAL | Flag.LEADER | Flag.VALUE),
)
# fmt: on
