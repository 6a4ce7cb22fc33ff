"""Turns one cluster member into a single-node cluster, with the data in its directory. Does I/O: the directory, and a
process that copies the rows.

Invariant: the new rows are complete before anything else changes, and an interrupted run is repeated. Entries that only
this node has count as committed. The CA is discarded, so the former peers are no longer accepted.
"""

from __future__ import annotations

import secrets
import shutil
from collections.abc import Sequence
from pathlib import Path

import msgspec
from msgspec.structs import replace

from nodedb_node.config import Config
from nodedb_node.host import set_aside
from nodedb_node.host.datadir import (
    COPIES,
    OUTDATED,
    REMOVED,
    mark_node_removed,
    open_data_dir,
    read_node_identity,
    replace_file,
    write_cluster_json,
)
from nodedb_node.membership.cluster import Cluster, DesiredNodeState
from nodedb_node.metadata.catalog import Catalog
from nodedb_node.metadata.security import EMPTY
from nodedb_node.placement import table
from nodedb_node.supervisor.run import redistribute_rows_to_workers

EPOCH_LEAP = 1000  # skips the epochs of member lists that are in the logs but in no cluster.json


def add_own_storage_folder(path: str, cluster: Cluster | None) -> tuple[str, ...]:
    """Gives a copied directory its own folder in object storage, so that it writes to neither the original's samples
    nor its archive. Returns all folders that it may read, its own last."""
    node = read_node_identity(path)
    inherited = (cluster.folders if cluster else ()) or node.folders or (node.cluster_id[:16],)
    folders = (*inherited, secrets.token_hex(8))
    replace_file(path, "node.json", msgspec.json.encode(replace(node, folders=folders)))
    return folders


def convert_to_single_node(
    config: Config,
    path: str,
    cluster: Cluster,
    places: Sequence[int] = (),
    survivors: Sequence[str] = (),
    repairs: bool = False,
) -> None:
    """Makes the node at `path` its cluster's only member. `cluster` is the newest known member list. `places` has each
    vShard's last log index to apply; () applies all. `survivors` are other nodes' locked directories: each group is
    taken from its best copy, and those nodes can never start again.

    Raises StartError, changing nothing, if the node is running or its rows cannot be read."""
    data = open_data_dir(path, cluster.workers)
    try:
        own = cluster.node(cluster.node_number_for_id(data.node.node_id))
        numbers = max(cluster.numbers, *(node.number for node in cluster.nodes))
        own = replace(own, intent=DesiredNodeState.MEMBER, worker_count=data.layout.workers, wanted_workers=0)
        alone = replace(cluster, nodes=(own,), numbers=numbers, gathering=(), barred={})
        alone = table.reconcile_table_with_nodes(
            replace(alone, epoch=cluster.epoch + EPOCH_LEAP, pinned=(), undone=(), paused=False), 0
        )
        alone = replace(alone, recoveries=cluster.recoveries + 1)
        redistribute_rows_to_workers(
            config, data, data.layout.workers, forsakes_others=True, places=places, survivors=survivors, repairs=repairs
        )
        set_aside.adopt_older_entries(path)
        set_aside.keep_forever(path)
        write_cluster_json(path, alone)
        for other in survivors:
            mark_node_removed(other)
        for marker in (REMOVED, OUTDATED):
            (Path(path) / marker).unlink(missing_ok=True)
        data.remove_old_layouts()
        shutil.rmtree(Path(path) / COPIES, ignore_errors=True)  # the store now has the documents that matter
    finally:
        data.close()
    with Catalog.open(Path(path) / "catalog") as catalog:
        detach_catalog(catalog)


def detach_catalog(catalog: Catalog) -> None:
    """Discards the former cluster's certificates, and keeps its users."""
    security = catalog.security()
    known = security.read().generation
    security.adopt(known, replace(EMPTY, generation=known + 1))
    catalog.put_documents({})  # document versions restart from those in the store
