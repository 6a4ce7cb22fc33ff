"""`python -m workers.redistribute --boot-fd N`: copies all rows into a new layout, for another number of workers.

Invariant: the old layout is recovered and checkpointed as its workers would have done, and is otherwise unchanged. The
new one is complete and synced when this process exits with code 0. Only then does the supervisor switch, with one
rename, so a crash at any moment leaves one complete layout in use. Does I/O: it is a separate process, which runs
before the node's others.
"""

import errno
import os
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from typing import NamedTuple

import click
import msgspec

from nodedb_node import log
from nodedb_node.clocks.system import now_us
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host import child
from nodedb_node.host.boot import BootParams
from nodedb_node.host.datadir import read_cluster_file, read_current_layout, read_node_identity, workers_parent_dir
from nodedb_node.ids import Group, NodeNumber
from nodedb_node.membership import documents
from nodedb_node.multiraft import wal_records
from nodedb_node.multiraft.history import begin_history
from nodedb_node.multiraft.splits import encode
from nodedb_node.native.move import copy_vshard, write_group_header
from nodedb_node.native.salvage import salvage
from nodedb_node.native.store import DAMAGED, SPLITS_HEADER, GroupCut, GroupHeader, Store
from nodedb_node.partition import VSHARDS, group_of_vshard, ranges, worker_of_vshard
from nodedb_node.raft import configuration as configurations
from nodedb_node.raft.configuration import initial_configuration
from nodedb_node.storage.check import describe_lost_data
from workers.shard.document_copies import read_copies
from workers.shard.offline import checkpoint_now, engine_for_replay
from workers.shard.rebuild import store_path
from workers.shard.recovery import (
    build_checkpointer,
    open_log,
    open_store,
    read_checkpointed_splits,
    worker_groups_after_splits,
    write_checkpoint,
)

CARRIED = (documents.USERS, documents.FUNCTIONS, documents.SCHEMAS, documents.MIRRORS)  # a recovery renews the others


class GroupCopy(NamedTuple):
    """A group's rows in the store of a recovered worker."""

    source: BootParams
    vshards: range
    header: GroupHeader
    halt: str = ""  # why the group is halted there
    reach: int = 0  # the highest index among its vShards


def main() -> int:
    boot = child.init_process(sys.argv)
    began = time.monotonic()
    log.info("redistributing", from_workers=boot.workers, to_workers=boot.to_workers, directory=boot.to_layout_dir)
    try:
        rows = redistribute(boot)
    except StartError as error:
        log.error("redistribution failed; keeping the old layout", reason=error)
        return error.code.value
    except OSError as error:
        log.error("redistribution failed; keeping the old layout", error=error)
        return ExitCode.IO.value
    log.info("redistributed", rows=rows, ms=int((time.monotonic() - began) * 1000))
    return 0


def redistribute(boot: BootParams) -> int:
    """Returns the number of rows moved. Idempotent on an empty target."""
    rows, splits, copies = 0, boot.bound_splits, list[GroupCopy]()
    nodes = [boot, *(_boot_config_for_survivor(boot, path) for path in boot.survivors)]
    sources = [_boot_config_for_worker(node, worker) for node in nodes for worker in range(node.workers)]
    for source in sources:
        known, found = _recover_old_worker(source)
        splits |= source.bound_splits | known
        copies += found
    best = best_copy_per_group(ranges(boot.groups, splits), copies, boot.repairs)
    new = msgspec.structs.replace(boot, workers=boot.to_workers, layout_dir=boot.to_layout_dir)
    if boot.to_groups not in (0, boot.groups):
        return _copy_into_new_groups(msgspec.structs.replace(new, groups=boot.to_groups), [*best.values()])
    if missing := new.bound_splits.keys() - splits.keys():
        raise StartError(ExitCode.TEMPORARY, f"the split that makes group {min(missing)} has not reached this node yet")
    with ExitStack() as stack:
        targets = [
            stack.enter_context(open_store(_boot_config_for_worker(new, worker), splits))
            for worker in range(new.workers)
        ]
        for target in targets:
            target.defer_syncs(True)
        for source in sources:
            chosen = {group: copy for group, copy in best.items() if copy.source is source}
            rows += _copy_groups_to_new_layout(new, source, chosen, copies, targets)
            log.info("redistributed a worker", directory=source.worker_dir, rows=rows)
        for worker, target in enumerate(targets):
            groups = worker_groups_after_splits(_boot_config_for_worker(new, worker), splits)
            if own := {int(group): splits[group] for group in groups.keys() & splits.keys() - new.bound_splits.keys()}:
                write_group_header(target, SPLITS_HEADER, GroupHeader(0, 0, encode(own)))
            target.defer_syncs(False)
        if boot.forsakes_others:
            _complete_vshard_0(new, targets)
    return rows


def _copy_into_new_groups(new: BootParams, copies: Sequence[GroupCopy]) -> int:
    """Copies a single node's rows into other founding groups, which also replace its splits. Their logs begin beyond
    all old ones, so that no vShard skips an entry, and an archive or a mirror finds a gap instead of continuing with
    another group's log."""
    assert new.cluster is None, "the members of a cluster share their founding groups"
    last = max(max(copy.reach, copy.header.applied_index) for copy in copies)
    states = (_state_with_sole_voter(copy.header, new.member, copy.header.applied_term) for copy in copies)
    state, rows = max(states, key=lambda one: one.term), 0
    with ExitStack() as stack:
        targets = [stack.enter_context(open_store(_boot_config_for_worker(new, n), {})) for n in range(new.workers)]
        target_of = [targets[worker_of_vshard(vshard, new.groups, new.workers)] for vshard in range(VSHARDS)]
        for target in targets:
            target.defer_syncs(True)
        for group, vshards in ranges(new.groups, {}).items():
            header = begin_history(group, (last, state.term), last + 1, state).header
            write_group_header(target_of[vshards.start], group, header)
        for copy in copies:
            with open_store(copy.source) as store:
                rows += sum(copy_vshard(store, target_of[v], v, group_of_vshard(v, new.groups)) for v in copy.vshards)
        for target in targets:
            target.defer_syncs(False)
    return rows


def _complete_vshard_0(boot: BootParams, targets: list[Store]) -> None:
    """Makes up for a replica of vShard 0 that is missing or old. Documents come from the nodes' copies, and the
    sequencer's epoch must reach those of all locks, or no later transaction could lock a vShard."""
    found = [one for path in (boot.data_dir, *boot.survivors) for one in read_copies(path, boot.cluster).items()]
    store, copies = targets[0], dict(sorted(found, key=lambda one: one[1].version))
    newer = [
        number for number in CARRIED if number in copies and copies[number].version > store.document_version(number)
    ]
    locked = max(targets[worker_of_vshard(v, boot.groups, boot.workers)].lock_epoch(v) for v in range(VSHARDS))
    if not newer and locked <= store.coordinator_epoch():
        return
    for number in newer:
        store.put_document(number, copies[number].version, copies[number].data)
    store.raise_coordinator_epoch(locked)
    header = store.group(0)  # advanced by an entry that no log holds, so new members start from a snapshot
    state = wal_records.encode_checkpoint_state(_state_with_sole_voter(header, _raft_member_number(boot, 0), 1))
    if not write_checkpoint(store, [GroupCut(0, header.applied_index + 1, max(1, header.applied_term), state)]):
        raise OSError(errno.ENOSPC, "no disk space for the shared documents")


def _boot_config_for_worker(boot: BootParams, worker: int) -> BootParams:
    return msgspec.structs.replace(boot, process=worker + 1)


def _boot_config_for_survivor(boot: BootParams, path: str) -> BootParams:
    """Returns the BootParams of the surviving node whose data directory is at `path`."""
    node, layout = read_node_identity(path), read_current_layout(path)
    return msgspec.structs.replace(
        boot,
        node_id=node.node_id,
        node_generation=node.generation + 1,
        cluster=read_cluster_file(path, node, layout),
        data_dir=path,
        layout_dir=workers_parent_dir(path, layout),
        workers=layout.workers,
        pins=[[]] * (layout.workers + 1),
        spares=[[]] * (layout.workers + 1),
    )


def _recover_old_worker(boot: BootParams) -> tuple[dict[int, int], list[GroupCopy]]:
    """Recovers one worker of an old layout and checkpoints its store. Returns its splits and its copies of groups."""
    with open_store(boot) as source:
        with closing(engine_for_replay(boot, source)) as engine:
            if boot.places:
                engine.set_replay_limits(boot.places)
            old = open_log(boot, source, engine, now_us, None)
            halts = {int(group): why for group, why in old.halted.items()}
            for halted, why in () if boot.survivors or boot.repairs else halts.items():
                line = f"group {halted} is halted: {why}; until then start with {boot.workers} workers, as before"
                raise StartError(ExitCode.DATA, line)
            checkpoint_now(build_checkpointer(boot, source, old, engine), source)
            old.close(mark=True)
            reaches = {int(group): engine.reach(group) for group in old.groups}
        splits = read_checkpointed_splits(source).own
        groups = worker_groups_after_splits(boot, splits).items()
        return splits, [
            GroupCopy(boot, vshards, source.group(group), halts.get(group, ""), reaches[group])
            for group, vshards in groups
        ]


def best_copy_per_group(
    groups: Mapping[Group, range], copies: Sequence[GroupCopy], accepts_loss: bool = False
) -> dict[Group, GroupCopy]:
    """Chooses for each group the copy that would win an election, and so has every committed entry that any has. Among
    equal ones, the first whose vShards are all from one moment wins. A copy from before a split stands for both halves.
    A halted one is passed over, and StartError is raised if no other has any entry. With `accepts_loss`, a quarantined
    one is used then."""

    def rank(copy: GroupCopy) -> tuple[bool, int, int, bool]:
        index, term, _ = copy.header
        return not copy.halt and index > 0, term, index, 0 < index >= copy.reach

    best = {}
    for group, vshards in groups.items():
        copy = max((copy for copy in copies if vshards.start in copy.vshards), key=rank)
        if copy.halt == wal_records.QUARANTINED:
            line = (
                f"the best copy of group {group}, in {copy.source.data_dir}, ends at entry {copy.header.applied_index}"
            )
            if not accepts_loss:
                advice = "restore a backup, or accept that with nodedb-node recover --repair"
                raise StartError(ExitCode.DATA, f"{line}, and may lack later writes: {advice}")
            click.echo(f"may be wrong or outdated: {line}, and any later writes are lost")
        elif copy.halt:
            line = f"the only copy of group {group}, in {copy.source.data_dir}, is halted: {copy.halt}"
            raise StartError(ExitCode.DATA, f"{line}; or recover without that directory")
        best[group] = copy._replace(vshards=vshards)
    return best


def _copy_groups_to_new_layout(
    new: BootParams,
    source: BootParams,
    chosen: Mapping[Group, GroupCopy],
    copies: Sequence[GroupCopy],
    targets: list[Store],
) -> int:
    """Copies the chosen groups from a recovered worker into the new layout. A damaged vShard is taken from another of
    `copies` that has applied the same entries, or else salvaged."""
    pending: dict[int, Group] = {}
    for group, (_, vshards, header, _, reach) in chosen.items():
        member = _raft_member_number(new, vshards.start)
        if new.others and not new.forsakes_others and checkpoint_names_sole_voter(header, member):
            continue
        target = targets[worker_of_vshard(vshards.start, new.groups, new.workers)]
        if new.forsakes_others:
            header, warning = begin_history(group, header[:2], reach, _state_with_sole_voter(header, member))
            if warning:
                click.echo(f"may be wrong or outdated: {warning}")
        write_group_header(target, group, header)
        pending |= dict.fromkeys(vshards, group)

    def copy_intact(worker: BootParams, wanted: list[int]) -> int:
        rows = 0
        with open_store(worker) as store:
            for vshard in wanted:
                target = targets[worker_of_vshard(vshard, new.groups, new.workers)]
                try:
                    rows += copy_vshard(store, target, vshard, pending[vshard])
                    del pending[vshard]
                except OSError as error:
                    if error.errno != DAMAGED or not new.forsakes_others:
                        raise
        return rows

    rows = copy_intact(source, list(pending))
    for other in copies:
        if wanted := [
            v for v, group in pending.items() if v in other.vshards and _can_replace_damaged_copy(other, chosen[group])
        ]:
            rows += copy_intact(other.source, wanted)
    if pending and new.repairs:
        with tempfile.TemporaryDirectory(dir=new.layout_dir) as directory:
            rows += copy_intact(_salvage_into_store(directory, source, list(pending)), list(pending))
    if pending:
        line = f"vShard {min(pending)} is damaged in {source.data_dir}, and no equally recent copy is intact"
        raise StartError(ExitCode.DATA, f"{line}; nodedb-node recover --repair saves what is readable")
    return rows


def _can_replace_damaged_copy(other: GroupCopy, chosen: GroupCopy) -> bool:
    positions = {(copy.header.applied_term, copy.header.applied_index) for copy in (other, chosen)}
    return other.source is not chosen.source and not other.halt and len(positions) == 1 and other.reach <= chosen.reach


def _salvage_into_store(directory: str, source: BootParams, vshards: list[int]) -> BootParams:
    """Copies a worker's readable rows, prints the losses of these vShards, and returns the BootParams that opens the
    copy."""
    copy = msgspec.structs.replace(source, layout_dir=directory)
    os.makedirs(path := store_path(copy.worker_dir))
    for saved in salvage(store_path(source.worker_dir), path, accepts_loss=True):
        for line in describe_lost_data(saved) if saved.vshard in vshards else ():
            click.echo(line)
    return copy


def checkpoint_names_sole_voter(header: GroupHeader, member: int) -> bool:
    """Whether the checkpoint names this member as the only voter. The log that names the others is left behind, so
    such a replica would elect itself. It is left out instead, and the group's leader fills it anew."""
    found = configurations.decode(
        wal_records.decode_checkpoint_state(header.state, initial_configuration([])).configuration
    )
    return found is not None and wal_records.is_sole_voter(found, NodeNumber(member))


def _raft_member_number(boot: BootParams, vshard: int) -> int:
    return boot.member if boot.cluster is None else boot.cluster.member(boot.cluster.node(boot.node_number), vshard)


def _state_with_sole_voter(header: GroupHeader, member: int, least_term: int = 0) -> wal_records.CheckpointState:
    """Returns the Raft state of the group's header, with `member` as the only voter."""
    founders = initial_configuration([NodeNumber(member)])
    before = wal_records.decode_checkpoint_state(header.state, founders)
    return wal_records.CheckpointState(term=max(least_term, before.term), configuration=configurations.encode(founders))


if __name__ == "__main__":
    sys.exit(main())
