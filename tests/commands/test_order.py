"""Every command says how it is ordered, and every command on data is in a checked history."""

from nodedb_node.loadtest.check.switches import scenes
from nodedb_node.loadtest.check.tours import TOURS
from workers.commands.order import Order
from workers.commands.row import Flag
from workers.commands.table import ROWS, find_command

UNCHECKED = {
    "flushall": "It would empty the cluster under test. FLUSHDB has the same handler.",
    "sync": "Its reply is a file; process/test_moments.py reads one beside transactions.",
    "scan cluster|countkeysinslot cluster|getkeysinslot graph.list": "They promise no place in the order.",
    "object|freq object|idletime": "They read statistics of one replica.",
    "fcall fcall_ro": "Their library reaches other nodes later. They run as EVAL does.",
    "bf.loadchunk graph.bulk": "Their arguments are binary files.",
    "ft.profile ft.hybrid graph.profile graph.explain graph.memory": "Their replies hold times or estimates.",
    "graph.constraint": "It finishes after its reply.",
    "sql array.create array.set array.get array.cells array.agg array.del array.info array.history array.keep "
    "array.drop": "They need optional packages. tools/drill mixed checks tables and arrays.",
}


def names(*orders):
    return {row.name for row in ROWS if row.order in orders}


def row_names(commands):
    return {find_command([str(word).encode() for word in words]).name for words in commands}


def test_every_command_on_data_is_in_a_checked_history():
    toured = row_names(words for tour in TOURS for words in tour)
    switched = row_names(
        words for scene in scenes("") for words in (*scene.reads, *(write[0] for write in scene.writes))
    )
    missing = (names(Order.KEYS, Order.ENGINE, Order.SCAN) - toured) | (names(Order.MOMENT) - switched)
    assert missing == {name for listed in UNCHECKED for name in listed.split()}


def test_a_row_s_order_fits_its_route():
    for row in ROWS:
        assert (row.order is Order.STEP) == (Flag.INTERNAL in row.flags), row.name
        if row.order is Order.KEYS:
            assert Flag.PYTHON not in row.flags, row.name
        if row.order in (Order.NO_DATA, Order.CATALOG, Order.MESSAGE):
            assert not row.flags & (Flag.READ | Flag.WRITE | Flag.SCRIPT), row.name
            assert not row.specs or row.order is Order.MESSAGE, row.name


def test_few_commands_that_are_marked_as_reads_or_writes_use_no_data():
    marked = {row.name for row in ROWS if {"readonly", "write"} & set(row.marks)}
    assert marked & names(Order.NO_DATA) == {"swapdb", "graph.config", "graph.info", "ft.cursor|read", "ft.cursor|del"}
