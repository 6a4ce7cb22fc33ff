"""Opens a worker's directory and replays its log into the store.

Invariant: the result is the last checkpoint plus each later entry, applied exactly once. Replay skips a command that
its vShard's rows already include (csrc/groups/apply.h). Does I/O: it opens the directory.
"""

import os
import select
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from functools import partial
from typing import Any

from nodedb_node import log
from nodedb_node.config import GIB, KIB, MIB
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host import cgroup, child, reserve, set_aside
from nodedb_node.host.boot import BootParams
from nodedb_node.host.budget import WorkerMemoryBudget, compute_worker_limits
from nodedb_node.host.datadir import make_dirs
from nodedb_node.ids import Group, GroupId, NodeNumber
from nodedb_node.lmdb_format import create_empty_file
from nodedb_node.membership.cluster import REPLICAS
from nodedb_node.multiraft import start
from nodedb_node.multiraft.log import RaftLog
from nodedb_node.multiraft.names import ClusterMemberMap
from nodedb_node.multiraft.snapshot.files import SnapshotFiles
from nodedb_node.multiraft.splits import SplitTable
from nodedb_node.multiraft.start import CheckpointedGroup, LogConfig
from nodedb_node.native.engine import Engine
from nodedb_node.native.splits import SplitEngine
from nodedb_node.native.store import (
    SPLITS_HEADER,
    GroupCut,
    GroupHeader,
    Store,
    StoreConfig,
    StoreDamaged,
    require_page_size,
    supports_large_pages,
)
from nodedb_node.partition import group_of_vshard, groups_of_worker
from nodedb_node.storage.directory import LogDirectory
from nodedb_node.system import process_data_limit_bytes, read_text
from workers.shard.checkpoint import Checkpointer, Limits
from workers.shard.preload import Preloader
from workers.shard.rebuild import rebuild_store, store_path
from workers.shard.recovery_progress import RecoveryProgress
from workers.shard.shared_disk import SharedDisk

SEGMENT_BYTES_MIN = 20 * MIB  # large enough for the largest log entry
SEGMENT_DISK_SHARE = 16
LARGE_PAGE_BYTES = 32 * KIB  # 3,000 requests of this size nearly use up a cloud volume's bandwidth
LARGE_PAGES_DISK_BYTES_MIN = GIB  # for each worker; the pages that a checkpoint copies would crowd a smaller disk
HOUSEKEEP_ROWS = 10_000
MAP_BYTES = 64 * GIB  # address space, not memory; the store enlarges it between transactions


def open_store(boot: BootParams, splits: Mapping[int, int] | None = None) -> Store:
    """Opens the store at its last checkpoint, owning all of the worker's vShards. Pass `splits` for a store that is
    about to be filled; by default the stored splits apply."""
    config, memory = boot.config.store, worker_memory_budget(boot)
    path = store_path(boot.worker_dir)
    os.makedirs(path, exist_ok=True)
    if config.page_bytes != "auto":
        require_page_size(config.page_bytes)
    if not os.path.exists(os.path.join(path, "data.mdb")) and (page_bytes := _new_store_page_bytes(boot, path)):
        create_empty_file(path, page_bytes)
    store = Store(
        StoreConfig(
            path=path,
            map_bytes=MAP_BYTES,
            dirty_bytes_max=memory.dirty,
            floor_bytes=boot.config.wal.floor_bytes,
            memory_bytes_max=memory.rows,
            txn_rows_max=config.txn_rows_max,
            txn_bytes_max=memory.transaction,
            pause_us=config.pause_us,
        )
    )
    store.set_adjacent_pages(True)
    if splits is not None:
        store.use_checksums()
    store.start_fetching(config.fetch_threads, config.fetch_delay_us)
    child.CpuAffinity(boot).pin_background_thread(store.checkpoint_thread(), own_core=False)
    for group, vshards in worker_groups_after_splits(
        boot, read_checkpointed_splits(store).own if splits is None else splits
    ).items():
        for vshard in vshards:
            store.assign_vshard(vshard, group, group_of_vshard(vshard, boot.groups))
    return store


def _new_store_page_bytes(boot: BootParams, path: str) -> int | None:
    """Returns None to leave the size to LMDB, which takes that of the host's memory pages."""
    if boot.config.store.page_bytes != "auto":
        return boot.config.store.page_bytes
    disk = os.statvfs(path)
    has_room = disk.f_blocks * disk.f_frsize >= boot.workers * LARGE_PAGES_DISK_BYTES_MIN
    return LARGE_PAGE_BYTES if has_room and supports_large_pages() else None


def open_or_rebuild_store(boot: BootParams) -> Store:
    """As open_store, but a damaged file is first replaced by what is readable of it. A node that no other can refill
    does so only if the file cannot be opened, and no row is lost."""
    with suppress(StoreDamaged):
        store = open_store(boot)
        if not (store.file_damaged() and boot.others):
            return store
        store.close()
    try:
        damaged = rebuild_store(boot.worker_dir, accepts_loss=False, only_whole=not boot.others, keep_in=boot.data_dir)
        log.warning("damaged store rebuilt", damaged_vshards=len(damaged))
    except (OSError, StartError) as error:
        log.error("damaged store not rebuilt", error=error)
        if isinstance(error, StartError):  # an OSError, such as a lack of space, memory or rights, is not damage
            set_aside_worker(boot, "the headers of its store are damaged")
    return open_store(boot)


def set_aside_worker(boot: BootParams, damage: str) -> bool:
    """Replaces the worker's log and store by empty ones. Returns False if there are too few nodes to refill them."""
    if len(boot.others) < REPLICAS - 1:
        return False
    with closing(LogDirectory(os.path.join(boot.worker_dir, "wal"))) as directory:
        directory.replay_journal()  # the journal stays behind, and is overwritten
    old_files = set_aside.move(boot.data_dir, boot.worker_dir)
    for part in ("wal", "store"):
        make_dirs(os.path.join(boot.worker_dir, part))
    log.error("the worker starts empty, and the other nodes refill it", why=damage, old_files=old_files)
    return True


def read_checkpointed_splits(store: Store) -> SplitTable:
    """The splits that the store's last checkpoint holds."""
    return SplitTable(store.group(SPLITS_HEADER).state)


def worker_groups_after_splits(boot: BootParams, splits: Mapping[int, int]) -> dict[Group, range]:
    """The worker's groups after these splits, with their vShards."""
    return groups_of_worker(boot.worker, boot.groups, boot.workers, boot.bound_splits | dict(splits))


def worker_memory_budget(boot: BootParams) -> WorkerMemoryBudget:
    """The memory that this worker may use."""
    return compute_worker_limits(
        cgroup.memory_limit_bytes(read_text),
        process_data_limit_bytes(),
        boot.workers,
        boot.config.store,
        boot.config.index,
        boot.config.ring,
    )


def build_checkpointer(boot: BootParams, store: Store, kept: RaftLog, engine: Engine) -> Checkpointer:
    """Builds the worker's checkpointer, which releases the node's reserved space if the disk fills up."""
    limits = Limits(boot.config.store.log_bytes_max, boot.config.wal.floor_bytes, boot.workers)
    assert kept.children is not None
    make_room = partial(reserve.delete_reserve_file, boot.data_dir)
    return Checkpointer(store, kept, kept.groups, engine.applied, limits, make_room, kept.children.table)


def build_preloader(boot: BootParams) -> Preloader:
    """By default, the file may take the memory that is meant for rows or is spare, since both are free at a start."""
    wanted, memory = boot.config.store.preload_bytes_max, worker_memory_budget(boot)
    return Preloader(store_path(boot.worker_dir), memory.rows + memory.spare if wanted == "auto" else wanted)


def log_segment_bytes(wanted: int, disk_bytes: int, workers: int) -> int:
    """Returns the log's segment size for this disk. Each worker keeps three or four, and the store needs space too."""
    return min(wanted, max(SEGMENT_BYTES_MIN, disk_bytes // (SEGMENT_DISK_SHARE * workers) // 4096 * 4096))


def checkpoint_during_replay(
    groups: list[Group], store: Store, engine: Engine, table: SplitTable, headers: Mapping[int, GroupHeader] = {}
) -> bool:
    """Writes a checkpoint during replay, so that a log can be larger than memory. Returns False if the disk is full.

    The groups' Raft state is copied from `headers`, or else from the last checkpoint. The log keeps the newer state.
    """
    cuts = [GroupCut(group, *engine.applied(group), headers.get(group, store.group(group)).state) for group in groups]
    done = write_checkpoint(store, cuts + table.checkpoint_headers())
    if done:
        table.on_checkpoint_durable()
    return done


def _checkpoint_new_histories(
    boot: BootParams, store: Store, engine: Engine, table: SplitTable, headers: Mapping[int, GroupHeader]
) -> None:
    for group, header in headers.items():
        engine.set_applied(group, header.applied_index, header.applied_term)
    if not checkpoint_during_replay(list(worker_groups_after_splits(boot, table.own)), store, engine, table, headers):
        raise StartError(ExitCode.TEMPORARY, f"{boot.worker_dir}: no disk space for a checkpoint; free some")


def write_checkpoint(store: Store, cuts: list[GroupCut]) -> bool:
    """Writes the changed rows and waits for that. Returns False if the disk is full."""
    store.checkpoint_begin(cuts)
    while (done := store.checkpoint_end()) is False:
        select.select([store.checkpoint_fd()], [], [])
    while store.housekeep(HOUSEKEEP_ROWS):
        pass
    return done is not None


def _log_config(boot: BootParams, path: str, split: SplitEngine) -> LogConfig:
    wal, disk = boot.config.wal, os.statvfs(path)
    return LogConfig(
        backend=wal.backend,
        segment_bytes=log_segment_bytes(wal.segment_bytes, disk.f_blocks * disk.f_frsize, boot.workers),
        floor_bytes=wal.floor_bytes,
        window_bytes=2 * worker_memory_budget(boot).gather,
        flapping_wait_us=boot.config.placement.flapping_wait_ms * 1000,
        generation=boot.life,
        node=NodeNumber(boot.member),
        members=() if boot.cluster else (NodeNumber(boot.member),),
        may_found=boot.cluster is None,
        forsakes_others=boot.forsakes_others,
        expects_other_voters=len(boot.others) >= REPLICAS - 1 and not boot.forsakes_others,
        began_us=boot.spawned_us,
        names=ClusterMemberMap(NodeNumber(boot.member), boot.cluster, split.first_vshard),
    )


def open_log(
    boot: BootParams,
    store: Store,
    engine: Engine,
    now_us: Callable[[], int],
    sync_us: Any,
    shared: SharedDisk | None = None,
    preloader: Preloader | None = None,
    progress: RecoveryProgress | None = None,
) -> RaftLog:
    """Opens the worker's log, replays it into the store, and returns it ready for writing."""
    held, table, split = {}, read_checkpointed_splits(store), SplitEngine(engine.handle)
    for number, first in table.own.items():
        split.transfer_vshards_to_child(number, first)
    for group in worker_groups_after_splits(boot, table.own):
        header = store.group(group)
        held[int(group)] = CheckpointedGroup(header.applied_index, header.applied_term, header.state)
        engine.set_applied(group, header.applied_index, header.applied_term)
    path = os.path.join(boot.worker_dir, "wal")
    os.makedirs(path, exist_ok=True)
    config = _log_config(boot, path, split)
    if progress is not None:
        config = config._replace(on_read=progress.on_read, on_replayed=progress.on_replayed)
    snapshots = SnapshotFiles(
        os.path.join(boot.worker_dir, "snapshots"), store, split.stored_vshards, config.floor_bytes
    )
    starting = may_write = True  # the replay writes its own checkpoints during startup, until the disk is full

    def make_room() -> None:
        nonlocal may_write
        groups = worker_groups_after_splits(boot, table.own)
        # A child that the engine has just made is not in the log yet, and no checkpoint may be ahead of the log.
        if all(split.stored_vshards(group) == vshards for group, vshards in groups.items()):
            may_write = may_write and checkpoint_during_replay(list(groups), store, engine, table)

    def apply(records: Any, n: int) -> dict[int, int]:
        if preloader is not None and starting and any(records[i].len for i in range(n)):
            preloader.start()
            return engine.replay(
                records, n, make_room, lambda: preloader.wait_if_cheaper(store.read_stats().cold_reads)
            )
        return engine.replay(records, n, make_room if starting else None)

    directory, checkpoint = LogDirectory(path), partial(_checkpoint_new_histories, boot, store, engine, table)
    opened = start.open_log(directory, config, held, apply, now_us, sync_us, snapshots, engine, table, checkpoint)
    snapshots.splits = opened.children
    if shared is not None:
        shared.attach_log(directory, opened)

    def damaged_groups() -> list[GroupId]:
        vshards = set(store.damaged())
        return (
            [group for group in opened.groups if not vshards.isdisjoint(split.stored_vshards(group))] if vshards else []
        )

    opened.replicas.marked = damaged_groups
    starting = False
    return opened
