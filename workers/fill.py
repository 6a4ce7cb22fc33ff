"""`python -m workers.fill --boot-fd N`: applies the commands that nodedb_node/mirror/fill.py sends to a new directory.

Invariant: exit code 0 means that all commands were applied and are in a synced checkpoint. Does I/O: it is a process
of its own, which runs while no node does.
"""

import errno
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing

import msgspec

from nodedb_node import log
from nodedb_node.errors import ExitCode
from nodedb_node.host import child
from nodedb_node.host.boot import BootParams
from nodedb_node.ids import NodeNumber
from nodedb_node.membership import levels
from nodedb_node.mirror.stream.records import COMMAND, ENTRY, LENGTH, InternalCommandId, encode
from nodedb_node.multiraft import wal_records
from nodedb_node.native import wal
from nodedb_node.native.move import write_group_header
from nodedb_node.native.store import GroupHeader
from nodedb_node.partition import group_of_vshard, worker_of_vshard
from nodedb_node.raft import configuration
from workers.shard.offline import engine_for_replay
from workers.shard.recovery import (
    checkpoint_during_replay,
    open_store,
    read_checkpointed_splits,
    worker_groups_after_splits,
)

TERM = 1


class StoreLoader:
    """Fills one worker's store. Each command is applied as a log entry of its group, but is not written to any log."""

    def __init__(self, boot: BootParams, stack: ExitStack) -> None:
        self._boot, self._groups = boot, worker_groups_after_splits(boot, {})
        self._store = stack.enter_context(open_store(boot))
        self._store.use_checksums()
        self._engine = stack.enter_context(closing(engine_for_replay(boot, self._store)))
        founders = configuration.encode(configuration.initial_configuration([NodeNumber(boot.member)]))
        state = wal_records.encode_checkpoint_state(wal_records.CheckpointState(term=TERM, configuration=founders))
        for group, vshards in self._groups.items():
            write_group_header(self._store, group, GroupHeader(0, 0, state))
            self.apply(
                encode(InternalCommandId.TIME, vshards.start, b"0")
            )  # a group without entries would count as new

    def apply(self, command: bytes) -> None:
        group = group_of_vshard(COMMAND.unpack_from(command)[1], self._boot.groups)
        data = ENTRY.pack(levels.OWN, 0, 1, 0, 0) + command
        entry = wal.Record(wal.ENTRY, group, TERM, self._engine.applied(group)[0] + 1, data, wal.DATA)
        array, keep = wal.to_c_record_array(
            [entry, wal.Record(wal.PROBE)]
        )  # replay frees memory only between two records
        stopped = self._engine.replay(array, len(keep), self.write)
        assert not stopped, "the commands are this version's own"

    def write(self) -> None:
        if not checkpoint_during_replay(
            list(self._groups), self._store, self._engine, read_checkpointed_splits(self._store)
        ):
            raise OSError(errno.ENOSPC, "no disk space for the rows")


def read_commands(fd: int) -> Iterator[bytes]:
    """Yields the commands that arrive on the pipe. Raises EOFError if the sender gave up."""
    with open(fd, "rb") as pipe:
        while len(head := pipe.read(LENGTH.size)) == LENGTH.size:
            (size,) = LENGTH.unpack(head)
            if size == 0:
                return
            if len(command := pipe.read(size)) == size:
                yield command
    raise EOFError


def main() -> int:
    boot = child.init_process(sys.argv)
    try:
        with ExitStack() as stack:
            rows = [
                StoreLoader(msgspec.structs.replace(boot, process=worker + 1), stack) for worker in range(boot.workers)
            ]
            for command in read_commands(boot.commands_fd):
                rows[worker_of_vshard(COMMAND.unpack_from(command)[1], boot.groups, boot.workers)].apply(command)
            for one in rows:
                one.write()
    except EOFError:
        return ExitCode.DATA.value
    except OSError as error:
        log.error("the rows cannot be written", error=error)
        return ExitCode.IO.value
    return 0


if __name__ == "__main__":
    sys.exit(main())
