"""`python -m workers.check --boot-fd N`: `nodedb-node check` on a directory where no node runs.

A node that is alone is first recovered as at a start. Its repairs are stored by a checkpoint, since there is no replica
to tell. For a cluster member, only the last checkpoint is read, because only the cluster knows which later entries are
committed. Does I/O: a process of its own, which prints the findings.
"""

import errno
import sys
from contextlib import ExitStack, closing

import click
from msgspec.structs import replace

from nodedb_node.clocks.system import now_us, wall_ms
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host import child
from nodedb_node.host.boot import BootParams
from nodedb_node.native.check import repair
from nodedb_node.native.salvage import SalvageResult
from nodedb_node.native.scrub import scrub_vshard
from nodedb_node.native.store import Store, StoreDamaged
from nodedb_node.partition import VSHARDS, worker_of_vshard
from nodedb_node.rpc.orders import CheckCursor, CheckReply
from nodedb_node.storage import check
from nodedb_node.storage.audit import audit
from workers.shard.check import slice_end_vshard
from workers.shard.checkpoint import Checkpointer
from workers.shard.offline import checkpoint_now, engine_for_replay
from workers.shard.rebuild import rebuild_store
from workers.shard.recovery import HOUSEKEEP_ROWS, build_checkpointer, open_log, open_store


class DataDirectory:
    """Opens and recovers the stores of all workers in a data directory."""

    def __init__(self, boot: BootParams, stack: ExitStack) -> None:
        self._boot = boot
        self._stores: list[Store] = []
        self._checkpointers: list[Checkpointer] = []
        self.halted: dict[int, str] = {}
        for worker in range(boot.workers):
            self._open_store(replace(boot, process=worker + 1), stack)

    def _open_store(self, boot: BootParams, stack: ExitStack) -> None:
        store = stack.enter_context(open_store(boot))
        self._stores.append(store)
        if boot.cluster is None or boot.repairs:
            engine = stack.enter_context(closing(engine_for_replay(boot, store)))
            log = open_log(boot, store, engine, now_us, None)
            stack.callback(log.close, mark=True)
            self.halted |= {int(group): why for group, why in log.halted.items()}
            self._checkpointers.append(build_checkpointer(boot, store, log, engine))

    def check_slice(self, cursor: CheckCursor, repairs: bool) -> CheckReply:
        boot = self._boot
        store = self._stores[worker_of_vshard(cursor.vshard, boot.groups, boot.workers)]
        checked = check.check_for_time_slice(store, cursor, slice_end_vshard(boot, cursor.vshard))
        for finding in checked.findings if repairs else ():
            repair(store, finding, wall_ms() << 16)
        store.housekeep(HOUSEKEEP_ROWS)
        return checked

    def checkpoint_repairs(self) -> None:
        for writer, store in zip(self._checkpointers, self._stores, strict=True):
            checkpoint_now(writer, store)


def _replay_log_and_scrub(boot: BootParams) -> bool:
    """Applies a worker's log to its store, writes a checkpoint and scrubs. Returns whether the store is damaged."""
    with open_store(boot) as store, closing(engine_for_replay(boot, store)) as engine:
        log = open_log(boot, store, engine, now_us, None)
        try:
            for group, why in log.halted.items():
                raise StartError(ExitCode.DATA, f"group {group} is halted: {why}")
            checkpoint_now(build_checkpointer(boot, store, log, engine), store)
        finally:
            log.close(mark=True)
        return store.file_damaged() or any(scrub_vshard(store, vshard, False).is_damaged for vshard in range(VSHARDS))


def _salvage_damaged_store(boot: BootParams) -> list[SalvageResult]:
    """Rebuilds a damaged store without its unreadable rows. The log is applied first, while reads of those rows
    still fail: once they are absent, its commands would have different effects than they had."""
    try:
        is_damaged = _replay_log_and_scrub(boot)
    except (StoreDamaged, OSError) as error:
        if isinstance(error, OSError) and error.errno not in (errno.EUCLEAN, errno.EIO):
            raise
        rebuild_store(boot.worker_dir, accepts_loss=False)
        is_damaged = _replay_log_and_scrub(boot)
    return rebuild_store(boot.worker_dir, accepts_loss=True) if is_damaged else []


def _repair_disk(boot: BootParams) -> bool:
    """Salvages a worker's store if it is damaged, and prints the result. Returns whether anything was lost."""
    lost = False
    for saved in _salvage_damaged_store(boot):
        click.echo(f"repaired on disk: vShard {saved.vshard} serves again")
        for line in check.describe_lost_data(saved):
            click.echo(line)
            lost = True
    return lost


def main() -> int:
    boot = child.init_process(sys.argv)
    try:
        lost = False
        for worker in range(boot.workers) if boot.repairs else ():
            lost |= _repair_disk(replace(boot, process=worker + 1))
        if lost:
            click.echo("write what is listed above again, or restore a backup")
        stored = audit(boot.layout_dir, boot.workers)
        if not stored.readable:
            return check.print_audit_findings(stored)
        with ExitStack() as stack:
            directory = DataDirectory(boot, stack)
            for group, why in directory.halted.items():
                raise StartError(ExitCode.DATA, f"group {group} is halted: {why}")
            code = check.check_all_vshards(stored, directory.check_slice, boot.repairs, directory.checkpoint_repairs)
        return ExitCode.DATA.value if lost else code
    except StartError as error:
        click.echo(f"nodedb-node: {error}", err=True)
        return error.code.value
    except OSError as error:
        click.echo(f"nodedb-node: the check could not be finished: {error}", err=True)
        return ExitCode.IO.value


if __name__ == "__main__":
    sys.exit(main())
