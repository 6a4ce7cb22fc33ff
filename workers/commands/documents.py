"""Rows of the commands on JSON documents; the functions are in csrc/commands/json/cmd_json*.c. Data only."""

from functools import partial

from workers.commands.order import KEYS, NO_DATA
from workers.commands.row import Flag, make_row

row = partial(make_row, family="json", level=6)
READ, WRITE, CHANGE = "RO access", "RW update", "RW access update"

# fmt: off
ROWS = (
    row("json.set", 600, KEYS, -4, "write denyoom", "1.0.0", "Sets a document, or values in it.",
        function="json_set", keys=WRITE, more_flags=Flag.GROWS),
    row("json.get", 601, KEYS, -2, "readonly", "1.0.0", "Returns a document, or the values at paths, as JSON.",
        function="json_get",
        keys=READ, more_flags=Flag.VALUE),
    row("json.mget", 602, KEYS, -3, "readonly", "1.0.0", "Returns the values at a path in several documents.",
        function="json_mget",
        keys=READ, at=(1, -2, 1), more_flags=Flag.VALUE | Flag.SPLIT),
    row("json.mset", 603, KEYS, -4, "write denyoom", "2.6.0", "Sets values in several documents.", function="json_mset",
        keys=WRITE, at=(1, -1, 3), more_flags=Flag.GROWS),
    row("json.merge", 604, KEYS, 4, "write denyoom", "2.6.0", "Merges an object into values; null removes members.",
        function="json_merge", keys=CHANGE, more_flags=Flag.GROWS),
    row("json.del", 605, KEYS, -2, "write", "1.0.0", "Deletes values; returns how many.", function="json_del",
        keys="RW delete"),
    row("json.forget", 606, KEYS, -2, "write", "1.0.0", "Alias of JSON.DEL.", function="json_del", keys="RW delete"),
    row("json.type", 607, KEYS, -2, "readonly", "1.0.0", "Returns the types of values.", function="json_type",
        keys=READ),
    row("json.numincrby", 608, KEYS, 4, "write denyoom", "1.0.0", "Adds to numbers.", function="json_numincrby",
        keys=CHANGE),
    row("json.nummultby", 609, KEYS, 4, "write denyoom", "1.0.0", "Multiplies numbers.", function="json_nummultby",
        keys=CHANGE),
    row("json.strappend", 610, KEYS, -3, "write denyoom", "1.0.0", "Appends to strings and returns their lengths.",
        function="json_strappend", keys=CHANGE, more_flags=Flag.GROWS),
    row("json.strlen", 611, KEYS, -2, "readonly", "1.0.0", "Returns the lengths of strings in bytes.",
        function="json_strlen", keys=READ),
    row("json.arrappend", 612, KEYS, -4, "write denyoom", "1.0.0", "Appends elements to arrays.",
        function="json_arrappend", keys=CHANGE, more_flags=Flag.GROWS),
    row("json.arrindex", 613, KEYS, -4, "readonly", "1.0.0", "Returns the first index of a value in arrays.",
        function="json_arrindex", keys=READ),
    row("json.arrinsert", 614, KEYS, -5, "write denyoom", "1.0.0", "Inserts elements into arrays.",
        function="json_arrinsert", keys=CHANGE, more_flags=Flag.GROWS),
    row("json.arrlen", 615, KEYS, -2, "readonly", "1.0.0", "Returns the lengths of arrays.", function="json_arrlen",
        keys=READ),
    row("json.arrpop", 616, KEYS, -2, "write", "1.0.0", "Removes and returns an element of arrays.",
        function="json_arrpop", keys="RW access delete"),
    row("json.arrtrim", 617, KEYS, 5, "write", "1.0.0", "Trims arrays to a range.",
        function="json_arrtrim", keys="RW delete"),
    row("json.objkeys", 618, KEYS, -2, "readonly", "1.0.0", "Returns the names of objects' members.",
        function="json_objkeys", keys=READ),
    row("json.objlen", 619, KEYS, -2, "readonly", "1.0.0", "Returns the number of members of objects.",
        function="json_objlen",
        keys=READ),
    row("json.toggle", 620, KEYS, 3, "write denyoom", "2.0.0", "Toggles booleans.",
        function="json_toggle", keys=CHANGE),
    row("json.clear", 621, KEYS, -2, "write", "2.0.0", "Empties arrays and objects, and sets numbers to 0.",
        function="json_clear", keys=WRITE),
    row("json.resp", 622, KEYS, -2, "readonly", "1.0.0", "Returns values as RESP types.", function="json_resp",
        keys=READ, more_flags=Flag.VALUE),
    row("json.debug", 623, NO_DATA, -2, "", "1.0.0", "Inspects documents."),
    row("json.debug|memory", 624, KEYS, -3, "readonly", "1.0.0", "Returns the size of values in bytes.",
        function="json_debug_memory", keys="RO", at=(2, 2, 1)),
    row("json.debug|help", 625, NO_DATA, 2, "", "1.0.0", "Lists the subcommands of JSON.DEBUG.",
        function="json_debug_help"),
)
# fmt: on
