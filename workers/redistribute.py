"""`python -m workers.redistribute --boot-fd N`: the rows of one layout into a new one, for another number of workers.

Invariant: the old layout is recovered and checkpointed as its workers would have done, and otherwise left as it is; the
new one is complete and synced when this process ends with code 0. Only then the supervisor switches, by one rename, so
that a death at any moment leaves one whole layout in use. World file: it is a process of its own, started before any
other of the node.
"""

import sys
import time
from contextlib import ExitStack, closing

import msgspec

from nodedb_node import log
from nodedb_node.errors import Exit, StartError
from nodedb_node.host import child
from nodedb_node.host.boot import Boot
from nodedb_node.ids import NodeNumber
from nodedb_node.multiraft import books
from nodedb_node.native.move import copy_vshard, put_group
from nodedb_node.native.store import GroupHeader, Store
from nodedb_node.raft import configuration as configurations
from nodedb_node.raft.configuration import founding
from nodedb_node.routing.partition import groups_of_worker, vshards_of_group, worker_of_group
from workers.shard.offline import checkpoint_now, engine_for_replay, now_us
from workers.shard.recovery import checkpointer, open_log, open_store


def main() -> int:
    boot = child.enter(sys.argv)
    began = time.monotonic()
    log.info("redistributing", from_workers=boot.workers, to_workers=boot.to_workers, directory=boot.to_layout_dir)
    try:
        rows = redistribute(boot)
    except StartError as error:
        log.error("redistribution failed; keeping the old layout", reason=error)
        return error.code.value
    except OSError as error:
        log.error("redistribution failed; keeping the old layout", error=error)
        return Exit.IO.value
    log.info("redistributed", rows=rows, ms=int((time.monotonic() - began) * 1000))
    return 0


def redistribute(boot: Boot) -> int:
    """Returns the number of rows moved. Idempotent on an empty target."""
    rows = 0
    with ExitStack() as stack:
        targets = [stack.enter_context(_target(boot, worker)) for worker in range(boot.to_workers)]
        for target in targets:
            target.sync_late(True)
        for worker in range(boot.workers):
            rows += _move_worker(_as_worker(boot, worker), targets)
            log.info("redistributed a worker", worker=worker, rows=rows)
        for target in targets:
            target.sync_late(False)
    return rows


def _as_worker(boot: Boot, worker: int) -> Boot:
    return msgspec.structs.replace(boot, process=worker + 1)


def _target(boot: Boot, worker: int) -> Store:
    """The new layout's store of a worker, owning what it will own."""
    new = msgspec.structs.replace(boot, process=worker + 1, workers=boot.to_workers, layout_dir=boot.to_layout_dir)
    return open_store(new, groups_of_worker(worker, boot.groups, boot.to_workers))


def _move_worker(boot: Boot, targets: list[Store]) -> int:
    """Recover one worker of the old layout, write all it has into its environment, copy from there."""
    groups = groups_of_worker(boot.worker, boot.groups, boot.workers)
    with open_store(boot, groups) as source:
        with closing(engine_for_replay(boot, source)) as engine:
            if boot.places:
                engine.ends(boot.places)
            old = open_log(boot, groups, source, engine, now_us, None)
            for halted, why in old.halted.items():
                line = f"group {halted} is halted: {why}; until then start with {boot.workers} workers, as before"
                raise StartError(Exit.DATA, line)
            checkpoint_now(checkpointer(boot, groups, source, old, engine), source)
            old.close(mark=True)
        rows = 0
        for group in groups:
            target = targets[worker_of_group(group, boot.groups, boot.to_workers)]
            for vshard in vshards_of_group(group, boot.groups):
                rows += copy_vshard(source, target, vshard, group)
            header = source.group(group)
            put_group(target, group, _alone(header, boot.member) if boot.forsakes_others else header)
        return rows


def _alone(header: GroupHeader, member: int) -> GroupHeader:
    """The same rows, of a group whose only voter is this one."""
    founders = founding([NodeNumber(member)])
    before = books.carried_of(header.state, founders)
    carried = books.Carried(term=before.term, configuration=configurations.encode(founders))
    return header._replace(state=books.carried_bytes(carried))


if __name__ == "__main__":
    sys.exit(main())
