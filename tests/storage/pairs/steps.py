"""The operations that are interrupted, the interruptions, and the operations that come next.

An operation prepares the world, arms its points, and returns the condition for its end.
"""

import shutil
import threading
from contextlib import closing, suppress

from nodedb_node._native import lib
from nodedb_node.backup.logs import copy_log
from nodedb_node.backup.take import EVERYTHING_MS
from nodedb_node.multiraft.replica import State
from nodedb_node.native import wal
from nodedb_node.storage import inspect
from nodedb_node.storage.audit import FILE_MARK
from nodedb_node.storage.directory import LogDirectory
from nodedb_node.storage.recovery import LogDamaged
from tests.storage.pairs.points import BEFORE_COMMIT, DURABLE, THREAD_COMMIT, YIELD
from tests.storage.pairs.world import BY_LOG, CHILD, GROUP, TAGS, VICTIM, VSHARDS, World
from workers.shard import recovery

# ---- operations ----


def _write_several_entries(world: World) -> None:
    world.empty_first_vshard()
    for _ in range(4):
        world.write()


def checkpoint(world: World):
    _write_several_entries(world)
    world.await_equal()
    world.points.armed = True
    world.checkpoint(VICTIM)
    return lambda: True


def lone_checkpoint(world: World):
    recover(world)
    return checkpoint(world)


def install(world: World):
    world.stop_victim()
    _write_several_entries(world)
    world.compact_leader()
    world.start_victim()
    world.points.armed = True
    return lambda: world[VICTIM].log.last(GROUP) == world.leader(GROUP).log.last(GROUP)


def deletion(world: World):
    world.write()
    world.set_member(False)
    world.points.armed = True
    return lambda: not world[VICTIM].engine.reach(GROUP)


def deletion_of_half_a_replica(world: World):
    world.set_member(False)
    world.await_deletion()
    world.compact_leader()
    victim = world[VICTIM]
    victim.log._snapshot_disk.stage = bool  # rows that are staged early would share one commit
    world.points.is_short_of_space = lambda: bool(victim.engine.reach(GROUP))
    world.set_member(True)
    world.until(lambda: victim.engine.reach(GROUP), "an install stores its first vShard")
    victim.connected = False
    world.set_member(False)
    world.until(lambda: victim.log.replicas.state(GROUP) is State.INCOMPLETE, "the install fails")
    victim.log._multi.mark_replica_removed(world.now(), GROUP)
    victim.connected = True
    world.points.is_short_of_space, world.points.armed = bool, True
    return lambda: not victim.engine.reach(GROUP)


def split(world: World):
    _write_several_entries(world)
    world.await_equal()
    victim = world[VICTIM]
    victim.checkpoints, world.points.armed = False, True
    world.split(GROUP, CHILD, VSHARDS[-1])
    world.leader(CHILD)
    world.write()
    victim.checkpoints = True
    return lambda: CHILD in victim.children.table.own and victim.children.settled


def rebuild(world: World):
    _write_several_entries(world)
    world.stop_victim()
    (world.directory / "worker-0/store" / FILE_MARK).touch()
    world.points.armed = True
    with suppress(OSError):  # a full disk may stop the start
        recovery.open_or_rebuild_store(world.boot(VICTIM, False)).close()
    return lambda: True


# ---- interruptions: what happens at the point, and then in the event loop ----


def _copy_for_crash(world: World) -> None:
    world.points.copy_directory(world.path / "crashed")
    if VICTIM in world.running:
        world[VICTIM].connected = False
    world.points.stopped = True


def _crash(world: World) -> None:
    world.stop_victim()
    world.replace_directory(world.path / "crashed")


def _fill_disk(world: World) -> None:
    world.points.stopped = world.points.disk_full = True


def _hold(world: World) -> None:
    world.points.stopped = True
    if threading.current_thread() is threading.main_thread():
        world[VICTIM].snapshots = False
    else:
        world.released.clear()
        world.released.wait()


def _deliver_log(world: World) -> None:
    if not world.is_alone:
        world.lead_from(BY_LOG)
    world.write()
    world.write()


def _cancel(world: World) -> None:
    world.set_member(not world.is_member())
    for _ in range(10):
        world.step()


INTERRUPTIONS = {
    "crash": ((DURABLE, THREAD_COMMIT), _copy_for_crash, _crash),
    "no_space": ((BEFORE_COMMIT,), _fill_disk, World.step),
    "checkpoint": ((YIELD,), _hold, lambda world: world.checkpoint(VICTIM)),
    "log": ((YIELD, THREAD_COMMIT), _hold, _deliver_log),
    "cancel": ((YIELD, THREAD_COMMIT), _hold, _cancel),
}


# ---- what comes next ----


def _rejoin(world: World) -> None:
    world.start_victim()
    if world.has_tombstone() and not world.is_member():
        world.await_deletion()
    world.set_member(True)


def catch_up_by_log(world: World) -> None:
    if not world.is_alone:
        world.lead_from(BY_LOG)
    _rejoin(world)


def catch_up_by_snapshot(world: World) -> None:
    world.start_victim()
    world[VICTIM].connected = False
    world.write()
    world.compact_leader()
    world[VICTIM].connected = True
    _rejoin(world)


def remove_and_add(world: World) -> None:
    world.set_member(False)
    world.set_member(True)
    catch_up_by_log(world)


def change_workers(world: World) -> None:
    world.redistribute(1, 2)
    world.redistribute(2, 1)
    catch_up_by_log(world)


def recover(world: World, **how) -> None:
    world.redistribute(forsakes_others=True, repairs=True, **how)
    with recovery.open_store(world.boot(VICTIM, False)) as store:  # the start would repair it, and hide the fault
        assert store.group(GROUP).applied_index == lib.nd_store_applied_index(store.handle, VSHARDS[0])
    world.go_on_alone()


def back_up_and_restore(world: World) -> None:
    world.start_victim()
    place = max(world[VICTIM].engine.applied(group)[0] for group in world.groups)
    world.stop_victim()
    log = world.directory / "worker-0/wal"
    files = copy_log(str(log), EVERYTHING_MS, None)
    shutil.rmtree(log)
    shutil.rmtree(log.with_name("snapshots"))
    log.mkdir()
    for one in files:
        (log / one.name).write_bytes(one.file.read().ljust(one.length, b"\0"))
    recover(world, places=[place] * 1024)


def cut_log(world: World) -> None:
    """Cuts off the group's last three appends, as the runbook describes it."""
    world.stop_victim()
    log = world.directory / "worker-0/wal"
    with closing(LogDirectory(str(log))) as directory:
        places = [
            (file, append.off)
            for file, _, append, records in inspect.dump_log(directory)
            if any(record.group == GROUP and record.type != wal.REWRITE for record in records)
        ]
        for place in places[-3:][:1]:
            inspect.truncate_log_at_damage(directory, LogDamaged(*place, "damaged"))
    go_on = World.go_on_alone if world.is_alone else recover
    try:
        go_on(world)
    except LogDamaged as error:
        assert "the checkpoint holds" in error.what
        shutil.rmtree(log)
        go_on(world)


def verify(world: World) -> None:
    """Writes to every vShard, restarts the victim, and compares it with itself and with the other replicas."""
    world.write(TAGS)
    world.await_equal()
    before = world.hashes(world[VICTIM])
    world.stop_victim()
    world.start_victim()
    world.await_equal()
    assert world.hashes(world[VICTIM]) == before, "the restart changed rows"


OPERATIONS = [checkpoint, lone_checkpoint, install, deletion, deletion_of_half_a_replica, split, rebuild]
SEQUELS = [catch_up_by_log, catch_up_by_snapshot, remove_and_add, change_workers, recover, back_up_and_restore, cut_log]
NEED_OTHER_NODES = {"cancel", catch_up_by_snapshot, remove_and_add}
