"""No command of the table reads the disk on the worker's loop, unless docs/limits.md says so.

Arguments are drawn from each command's syntax until it succeeds, on a key of each type. Then it runs with all rows on
disk. A command that Python answers reaches many rows only through the reads of whole groups, which are tried too.
"""

import random
from pathlib import Path

import pytest

from tests.clients.test_cold_rows import opened, words
from workers.commands.row import Flag
from workers.commands.table import ROWS
from workers.frontend.command_syntax import arguments

LISTED = {  # the words of docs/limits.md, and the commands that may block for that reason, on any type or on one
    "`SORT`": "sort sort_ro",
    "`VSIM`": "vsim",
    "A random key or member": "nd.randomkey hrandfield srandmember spop zrandmember vrandmember",
    "the index of series' labels": "nd.series ts.alter ts.create del:series unlink:series",
    "creates a large collection": """copy sinterstore sunionstore sdiffstore zinterstore zunionstore
        zdiffstore geosearchstore hexpire hpexpire hexpireat hpexpireat""",
}
STEPS = {"nd.records": 20}  # it reads a fetched range in steps, which the simulated disk counts
DRAWS = 60
FILLS = {  # each is run with 300 numbers, which gives a collection pages
    "string": "SET @ #",
    "hash": "HSET @ # #",
    "list": "RPUSH @ # 1000#",
    "set": "SADD @ # 1000#",
    "zset": "ZADD @ # #",
    "stream": "XADD @ # field #",
    "sketch": "PFADD @ #",
    "json": "JSON.SET @ $ [#]",
    "series": "TS.ADD @ # # LABELS room hall",
    "vectors": "VADD @ VALUES 2 1 # #",
    "bloom": "BF.ADD @ #",
    "words": "FT.SUGADD @ word# #",
}
TEXTS = {"path": "$", "min": "- 1", "max": "+ 200", "encoding": "u8", "aggregator": "avg", "policy": "last"}
EXAMPLES = {  # where the syntax does not tell enough; @ is the key
    "sort": "@ BY {t}* GET {t}*",
    "sort_ro": "@ BY {t}* GET {t}*",
    "vadd": "@ VALUES 2 1 2 new",
    "vsim": "@ ELE 1",
    "vrange": "@ - +",
    "bitop": "AND {t}b @ {t}c",
    "lcs": "@ {t}c",
    "json.strappend": '@ $ "x"',
    "georadius": "@ 1 1 100 km",
    "georadiusbymember": "@ 1 100 km",
    "ts.create": "{t}b LABELS room attic",
    "ts.add": "@ 400 1",
    "ts.range": "@ - +",
    "ts.revrange": "@ - +",
    "ts.nrange": "1 @ - +",
    "ts.nrevrange": "1 @ - +",
    "ft.sugadd": "@ new 1",
    "ft.sugget": "@ word1",
    "ft.sugdel": "@ word1",
    "ft.suglen": "@",
    "bf.insert": "@ ITEMS new",
    "bf.reserve": "{t}b 0.01 100",
    "nd.dbsize": "",
    "nd.ttls": "",
    "nd.dbrows": "0",
    "nd.flushcost": "0",
    "nd.randomkey": "0",
    "nd.scan": "0 COUNT 100",
    "nd.series": "0 2 TS.MGET FILTER room=hall",
    "nd.records": "# 0",
    "nd.dbkeys": "# 0 0",
}
# These succeed only in a node, or with another command's reply or effect.
NEED_MORE = {"move", "once", "object|freq", "restore", "bf.loadchunk", "ts.deleterule"}


def draw(argument, rng):
    if "optional" in argument.get("flags", ()) and rng.random() < 0.7:
        return []
    kind, parts = argument["type"], argument.get("arguments", [])
    drawn = [argument["token"]] if "token" in argument else []
    if kind == "key":
        drawn.append(rng.choice(["@", "@", "@", "{t}b", "{t}c"]))
    elif parts:
        drawn += [word for part in ([rng.choice(parts)] if kind == "oneof" else parts) for word in draw(part, rng)]
    elif kind != "pure-token":
        drawn.append(rng.choice(TEXTS.get(argument["name"], "1 1 1 400").split()))
    return drawn


def fill(harness):
    for kind, text in FILLS.items():
        for number in range(1, 301):
            assert not harness.run(*words(text.replace("@", "{t}" + kind).replace("#", str(number)))).startswith(b"-")
    harness.run(*words("XGROUP CREATE {t}stream 1 0"))
    harness.run(*words("XREADGROUP GROUP 1 1 COUNT 200 STREAMS {t}stream >"))


def reset(harness, kind):
    for text in (f"COPY {{t}}{kind} {{t}}a REPLACE", f"COPY {{t}}{kind} {{t}}c REPLACE", "DEL {t}b"):
        assert harness.run(*words(text)).startswith(b":")


def find_example(harness, name, kind):
    rng, syntax, vshard = random.Random(name), arguments(name), harness.slot_of(b"{t}") // 16
    before = harness.hash_of(b"{t}")
    for _ in range(1 if name in EXAMPLES else DRAWS):
        text = EXAMPLES.get(name, " ".join(word for argument in syntax for word in draw(argument, rng)))
        if "{t}" in text and "@" not in text and name not in EXAMPLES:
            continue
        command = words(f"{name.replace('|', ' ')} {text}".replace("@", "{t}a").replace("#", str(vshard)))
        reply = harness.run(*command)
        if not reply.startswith(b"-"):
            if harness.hash_of(b"{t}") != before:
                reset(harness, kind)
            return command
        if reply.startswith(b"-WRONGTYPE"):
            break
    return None


def blocks(harness, command, kind):
    reset(harness, kind)
    harness.evict()
    before = harness.blocking_reads()
    harness.run(*command)
    return harness.blocking_reads() > before + STEPS.get(command[0].decode(), 0)


@pytest.mark.slow
def test_only_the_listed_commands_block(tmp_path):
    names = [
        row.name
        for row in ROWS
        if row.function and row.flags & (Flag.READ | Flag.WRITE)
        if Flag.INTERNAL not in row.flags or Flag.READ | Flag.GROUP_ALL in row.flags
    ]
    tried, blocking = set(), {}
    with opened(tmp_path / "warm") as warm, opened(tmp_path / "cold") as cold:
        fill(warm)
        fill(cold)
        cold.go_cold()
        for kind in FILLS:
            reset(warm, kind)
            for name in names:
                if command := find_example(warm, name, kind):
                    tried.add(name)
                    if all(blocks(cold, command, kind) for _ in range(2)):  # the marks of two fetches may collide
                        blocking[name, f"{name}:{kind}"] = command
    assert set(names) - tried == NEED_MORE, "add the others to EXAMPLES"
    allowed = set(" ".join(LISTED.values()).split())
    assert blocking and not {label: command for label, command in blocking.items() if allowed.isdisjoint(label)}
    manual = (Path(__file__).parents[2] / "docs/limits.md").read_text().partition("## Rows on disk")[2]
    assert all(text in manual for text in LISTED)
