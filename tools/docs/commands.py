"""docs/commands.md from the command table: a table per family, a line per command."""

from workers.commands.redis_names import CATEGORIES_OF
from workers.commands.row import CommandSpec, Flag
from workers.commands.table import BY_NAME, ROWS

FAMILIES = {
    "string": "Strings",
    "bitmap": "Bitmaps",
    "hash": "Hashes",
    "set": "Sets",
    "sorted-set": "Sorted sets",
    "list": "Lists",
    "geo": "Geospatial indexes",
    "hyperloglog": "HyperLogLog",
    "bf": "Bloom filters",
    "stream": "Streams",
    "json": "JSON",
    "timeseries": "Time series",
    "search": "Search",
    "vectorset": "Vector sets",
    "sql": "SQL",
    "graph": "Graphs",
    "array": "Arrays",
    "generic": "Keys of any type",
    "transactions": "Transactions",
    "scripting": "Scripts and functions",
    "pubsub": "Publish/subscribe",
    "connection": "Connection",
    "server": "Server and keyspace",
}


# The commands that the node lacks, by the first words of their names -> why.
MISSING = {
    "script": "There is no script debugger.",
    "replicaof slaveof psync failover": "Nodes join with a token and elect their leaders.",
    "cluster asking restore-asking": "The cluster assigns slots itself ([clusters](clusters.md)).",
    "latency memory": "Use the [metrics](metrics.md).",
    "debug pfdebug pfselftest lolwut": "These exist for testing Redis itself.",
    "module": "Modules cannot be loaded.",
    "migrate": "Use `DUMP` and `RESTORE`, or `nodedb-node import`.",
}

# The commands of Redis 8.8 and its bundled modules that Redis 7.0 and the node lack -> why, or what to use.
# tests/clients/test_differential.py compares those that are no module's with Redis's own list.
MISSING_NEWER = {
    "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop "
    "arring arscan arseek arset": "Redis's array type is not implemented. Use a list or a hash; "
    "[`ARRAY.*`](arrays.md) is for numeric arrays.",
    "xcfgset xidmprecord": "Use [`ONCE`](transactions.md#retry-a-write-safely) instead of idempotent producers.",
    "cluster|migration cluster|syncslots trimslots": "The cluster [moves slots itself](scaling.md).",
    "cluster|slot-stats": "Use [`nodedb-node vshard list`](scaling.md#find-busy-keys).",
    "cf.add cf.addnx cf.compact cf.count cf.debug cf.del cf.exists cf.info cf.insert cf.insertnx cf.loadchunk "
    "cf.mexists cf.reserve cf.scandump": "Cuckoo filters are not implemented. [Bloom filters](bloom.md) are.",
    "cms.incrby cms.info cms.initbydim cms.initbyprob cms.merge cms.query": "Count-min sketches are not implemented. "
    "A hash counts exactly.",
    "topk.add topk.count topk.incrby topk.info topk.list topk.query topk.reserve": "Top-k sketches are not "
    "implemented. A sorted set ranks exactly.",
    "tdigest.add tdigest.byrank tdigest.byrevrank tdigest.cdf tdigest.create tdigest.info tdigest.max tdigest.merge "
    "tdigest.min tdigest.quantile tdigest.rank tdigest.reset tdigest.revrank tdigest.trimmed_mean": "t-digests are not "
    "implemented. [SQL](sql.md) computes quantiles.",
    "ft.add ft.del ft.drop ft.get ft.mget ft.synadd": "These are deprecated. Use the commands on hashes, "
    "`FT.DROPINDEX` and `FT.SYNUPDATE`.",
    "json.numpowby": "Read the number, and use `JSON.SET`.",
}


def document() -> str:
    """Returns the text of docs/commands.md."""
    parts = [
        "# Commands\n\nGenerated from workers/commands/ by `python -m tools.docs`.\n`COMMAND DOCS name` gives a "
        "command's arguments, and `COMMAND INFO name` its keys and flags, such as `write`.\nMost commands with "
        "subcommands also have `HELP`. See also the [differences from Redis](differences.md).\n"
        "The column Order names a command's [guarantee](concepts.md#guarantees).\n"
    ]
    public = [row for row in ROWS if _is_listed(row)]
    for family, title in FAMILIES.items():
        lines = [
            f"| {row.name.replace('|', ' ').upper()} | {row.summary} | {row.order} |\n"
            for row in public
            if row.family == family
        ]
        head = "| Command | Summary | Order |\n|---|---|---|\n"
        parts.append(f"\n## {title}\n\n{head}{''.join(lines)}")
    return "".join([*parts, _unsupported_section()])


def _unsupported_section() -> str:
    """Returns the section on the Redis commands that the node lacks, grouped by reason."""
    names = sorted(name for name in CATEGORIES_OF if name not in BY_NAME)
    lines, left = list[str](), set(names)
    for about, why in MISSING.items():
        found = [name for name in names if name in left and any(name.split("|")[0] == word for word in about.split())]
        left -= set(found)
        lines.append(f"| {', '.join(name.replace('|', ' ').upper() for name in found)} | {why} |\n")
    assert not left, f"say why {left} are not here"
    head = "| Commands of Redis 7.0.15 | Reason |\n|---|---|\n"
    reply = "They reply `ERR unknown command` or `ERR unknown subcommand`, by which clients detect features."
    return f"\n## Unsupported commands\n\n{reply}\n\n{head}{''.join(lines)}\n{_newer_unsupported_table()}"


def _newer_unsupported_table() -> str:
    lines = ["| Further commands of Redis 8.8 and its modules | Reason |\n|---|---|\n"]
    for names, why in MISSING_NEWER.items():
        assert not BY_NAME.keys() & names.split(), f"the node has some of {names}"
        lines.append(f"| {', '.join(name.replace('|', ' ').upper() for name in names.split())} | {why} |\n")
    return "".join(lines)


def _is_listed(row: CommandSpec) -> bool:
    """Returns false for internal commands, HELP, and commands that only group their subcommands."""
    only_container = not row.function and row.arity == -2 and any(other.parent_command == row.name for other in ROWS)
    return Flag.INTERNAL not in row.flags and not only_container and not row.name.endswith("|help")
