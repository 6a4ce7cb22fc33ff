"""Finds each vShard's log index at one consistent point across all keys, where a backup of a cluster ends.

The barrier is a transaction that reads all vShards. The sequencer orders it before or after every other transaction, so
a backup never contains half of one. Pure, apart from the call.
"""

import struct
from collections.abc import Awaitable, Callable

from nodedb_node.membership.documents import BackupIndexesReply
from nodedb_node.partition import VSHARDS
from workers.commands.table import BY_NAME

HEAD = struct.Struct("<IB")  # csrc/groups/local/txn.h: command count, flags
COMMAND = struct.Struct("<HHI")  # csrc/groups/log/batch.c: id, vShard, arguments
LENGTH = struct.Struct("<I")


async def barrier_indexes(
    call: Callable[[list[bytes]], Awaitable[bytes]], vshards: int = VSHARDS
) -> BackupIndexesReply:
    """Returns the log index at the barrier for each of the first `vshards` vShards. `call` runs an internal command on
    vShard 0 and returns its raw reply."""
    words = [b"nd.place", b"-"]
    number = BY_NAME["nd.place"].id
    arguments = b"".join(LENGTH.pack(len(word)) + word for word in words)
    commands = (COMMAND.pack(number, vshard, len(words)) + arguments for vshard in range(vshards))
    reply = await call([b"nd.spread", HEAD.pack(vshards, 0), b"", b"".join(commands)])
    lines = reply.split(b"\r\n")
    if lines[0] != b"*%d" % vshards:
        return BackupIndexesReply([], lines[0][1:].decode(errors="replace"))
    return BackupIndexesReply([int(line[1:]) for line in lines[1:-1]])
