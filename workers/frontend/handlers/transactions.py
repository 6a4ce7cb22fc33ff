"""EXEC of a transaction that contains commands implemented in Python.

The other commands run as one transaction in C. Each Python command runs before or after that, whichever comes closer to
what Redis would show it. A read-only one runs before, unless it follows a write or a command that affects its reply, as
CONFIG SET affects CONFIG GET. If a watched key has changed, none of them takes effect. Invariant: every command gets a
reply, in order.
"""

import struct
from typing import NamedTuple

from workers import resp
from workers.commands import table
from workers.commands.row import Trait
from workers.frontend.context import HandlerContext

DB_MASK, BEHIND = 15, 16  # csrc/turn/multi_python.h
PLACE, ASKED, COUNT = struct.Struct("=II"), struct.Struct("=IIII"), struct.Struct("=I")
# The read-only subcommands of each container command.
TELLERS = {
    "client": ("getname", "id", "info", "list"),
    "cluster": ("info", "nodes"),
    "config": ("get",),
    "latency": ("history", "latest"),
    "script": ("exists",),
    "slowlog": ("get", "len"),
} | dict.fromkeys(("info", "role", "time"), ("",))


class QueuedCommand(NamedTuple):
    """A queued command that is implemented in Python."""

    name: str
    db: int
    first: bool  # the command runs before the transaction's writes
    place: int
    argv: list[bytes]


def decode_commands(argv: list[bytes]) -> list[QueuedCommand]:
    found, at = list[QueuedCommand](), 0
    changed = set[str]()  # containers of commands that change something
    while at < len(argv):
        number, how, place, count = ASKED.unpack(argv[at])
        row = table.BY_ID[number]
        name = row.name
        container, _, subcommand = name.partition("|")
        tells = subcommand in TELLERS.get(container, ()) or Trait.READS_ALL_GROUPS in row.traits
        container = container.partition(".")[0]  # FT.CREATE affects FT.SEARCH
        changed |= set() if tells else {container}
        first = tells and not how & BEHIND and container not in changed
        found.append(QueuedCommand(name, how & DB_MASK, first, place, argv[at + 1 : at + 1 + count]))
        at += 1 + count
    return found


async def execute(ctx: HandlerContext, argv: list[bytes]) -> bytes:
    """Runs the transaction. `argv` is EXEC as csrc/turn/multi_python.c encodes it."""
    (worker, vshard), (count,), asked = PLACE.unpack(argv[1]), COUNT.unpack(argv[6]), decode_commands(argv[7:])
    assert count == len(asked)
    if any(one.name == "sql" for one in asked):  # SQL would read a different snapshot than the transaction
        return resp.error("ERR SQL is not allowed between MULTI and EXEC: nothing was done")
    if any(one.name.startswith("graph.") for one in asked):  # a graph query commits separately
        return resp.error("ERR graph commands are not allowed between MULTI and EXEC: nothing was done")
    if any(one.name.startswith("array.") for one in asked):  # an array write commits separately
        return resp.error("ERR ARRAY commands are not allowed between MULTI and EXEC: nothing was done")
    replies = {one.place: await ctx.run_nested(one.name, one.argv, one.db) for one in asked if one.first}
    done = list[bytes]()
    if argv[4] or argv[5]:  # keys are watched, or the engine has commands
        reply = await ctx.transact(worker, vshard, argv[2:6])
        if not reply.startswith(b"*") or reply.startswith(b"*-"):
            return reply
        done = resp.split_array(reply)
    for one in asked:
        if not one.first:
            replies[one.place] = await ctx.run_nested(one.name, one.argv, one.db)
    others = iter(done)
    every = [replies[place] if place in replies else next(others) for place in range(len(done) + len(asked))]
    return resp.array(every)


HANDLERS = {"exec": execute}
