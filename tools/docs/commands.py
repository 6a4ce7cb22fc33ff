"""docs/commands.md from the command table: a table per family, a line per command."""

from workers.commands.redis_names import CATEGORIES_OF
from workers.commands.row import Flag, Row
from workers.commands.table import BY_NAME, ROWS

FAMILIES = {
    "string": "Strings",
    "bitmap": "Bitmaps",
    "hash": "Hashes",
    "set": "Sets",
    "sorted-set": "Sorted sets",
    "list": "Lists",
    "geo": "Places",
    "hyperloglog": "Counting different elements",
    "stream": "Streams",
    "search": "Search",
    "vectorset": "Vector sets",
    "sql": "SQL",
    "generic": "Keys of any type",
    "transactions": "Transactions",
    "pubsub": "Channels",
    "connection": "The connection",
    "server": "The server and all keys",
}


# The commands that the node lacks, by the first words of their names -> why.
MISSING = {
    "script": "there is no debugger",
    "replicaof slaveof psync failover": "nodes join with a token and choose their leaders",
    "cluster asking restore-asking": "slots are given out by the node ([clusters.md](clusters.md))",
    "latency memory": "figures are at `/metrics`",
    "debug pfdebug pfselftest lolwut": "for the tests of Redis itself",
    "module": "there are no modules",
    "migrate": "`DUMP` and `RESTORE` carry a key, `nodedb-node import` all of them",
}


def document() -> str:
    """The whole document."""
    parts = [
        "# Commands\n\nMade from the command table (workers/commands) by `python -m tools.docs`; "
        "a test compares the two.\n"
        "Arity counts the name; negative means at least. What differs from Redis is in "
        "[differences.md](differences.md).\n"
    ]
    for family, title in FAMILIES.items():
        lines = [_line(row) for row in ROWS if row.family == family and not _only_container(row)]
        head = "| command | arity | keys | kind | what it does |\n|---|---|---|---|---|\n"
        parts.append(f"\n## {title}\n\n{head}{''.join(lines)}")
    return "".join([*parts, _missing()])


def _missing() -> str:
    """Redis's own that the node does not have, by what they are about."""
    names = sorted(name for name in CATEGORIES_OF if name not in BY_NAME)
    lines, left = list[str](), set(names)
    for about, why in MISSING.items():
        found = [name for name in names if name in left and any(name.split("|")[0] == word for word in about.split())]
        left -= set(found)
        lines.append(f"| {', '.join(name.replace('|', ' ').upper() for name in found)} | {why} |\n")
    assert not left, f"say why {left} are not here"
    head = "| commands of Redis 7.0.15 | why |\n|---|---|\n"
    return f"\n## Unsupported commands\n\n{head}{''.join(lines)}"


def _only_container(row: Row) -> bool:
    return not row.function and row.arity == -2 and any(other.container == row.name for other in ROWS)


def _line(row: Row) -> str:
    name = row.name.replace("|", " ").upper()
    first, last, step = row.keys
    keys = f"{first}..{last}" + (f" step {step}" if step > 1 else "") if first else ""
    kind = "write" if Flag.WRITE in row.flags or "write" in row.marks else "read" if "readonly" in row.marks else ""
    return f"| {name} | {row.arity} | {keys} | {kind} | {row.summary} |\n"
