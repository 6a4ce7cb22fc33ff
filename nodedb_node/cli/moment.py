"""The requests that a cluster member's backup makes of the running node: a replica of every group, and a consistent
point in all logs. Does I/O: HTTP requests, waiting.

Invariant: a point is returned only when the local replicas of all groups have reached it. Without a point, there is no
backup unless the user accepts a stale one.
"""

from __future__ import annotations

import glob
import os
import secrets
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import click

from nodedb_node.admin.status import vshard_ranges_by_group
from nodedb_node.cli.ask import AdminClient
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.datadir import lock_holder
from nodedb_node.membership.cluster import Cluster
from nodedb_node.multiraft.snapshot.files import INCOMING
from nodedb_node.rpc import orders

ASK_SECONDS = 60.0  # how long to try for a point that splits no transaction
LEADERLESS_SECONDS = 20.0  # longer than any election
BEHIND_SECONDS = 30.0
STALLED_SECONDS = 600.0  # a leader writes a group's rows to its disk before it sends them
REMIND_SECONDS = 10.0
KEPT_SECONDS = 60.0  # the node keeps the extra replicas this long after the last request
AGAIN_SECONDS = 0.05
POLL_SECONDS = 0.5


class ReplicasBehind(StartError):
    """This node's replicas have not reached the backup's log indexes."""


class BackupPointFinder:
    """Finds a consistent backup point in the cluster of this directory's node. `told` receives messages for
    the user. With `allow_stale`, the backup goes on if there is no such point."""

    def __init__(
        self, path: str, config_file: str | None, told: Callable[[str], None], allow_stale: bool = False
    ) -> None:
        self._allow_stale = allow_stale
        self._path, self._asked, self._told = path, AdminClient(config_file, path), told
        self._name = secrets.token_hex(8)  # identifies this request, as another backup may need the replicas longer
        self._refusal = ""  # why the node refused the last request for replicas
        self._granted = 0.0  # when the node last granted that request
        self._unsaid = False  # the cluster could not provide its log indexes

    # ---- copies of all groups ----

    @contextmanager
    def with_all_replicas(self, cluster: Cluster) -> Iterator[None]:
        """Within this context the node has a nearly current replica of every group, whose log has no gaps. Raises
        StartError if that is impossible."""
        if len(cluster.nodes) <= cluster.replicas:
            self._unsaid = not self.find(cluster)
            yield
            return
        if not lock_holder(self._path):
            line = f"{self._path} belongs to one of {len(cluster.nodes)} nodes, and holds only some of the keys"
            raise StartError(ExitCode.USAGE, f"{line}: start the node, so that it can fetch the rest")
        self._require_leaders()
        self._granted, ended = time.monotonic(), threading.Event()
        asking = threading.Thread(target=self._keep_renewing_replica_request, args=(ended,), daemon=True)
        self._request_replicas()
        asking.start()
        try:
            self._wait_for_replicas(cluster)
            yield
            if time.monotonic() > self._granted + KEPT_SECONDS:
                line = (
                    f"the node may have dropped replicas while they were being read{self._refusal_suffix}: take the "
                    "backup again"
                )
                raise StartError(ExitCode.TEMPORARY, line)
        finally:
            ended.set()
            asking.join()
            with suppress(StartError):  # the request expires soon anyway
                self._asked.send_request(orders.GatherReplicas(self._name, ends=True), orders.SuccessReply)

    def _request_replicas(self) -> None:
        now = time.monotonic()
        try:
            self._asked.send_request(orders.GatherReplicas(self._name), orders.SuccessReply)
            self._refusal, self._granted = "", now
        except StartError as error:
            self._refusal = str(error)

    def _keep_renewing_replica_request(self, ended: threading.Event) -> None:
        """Renews the request for replicas, so that the node drops none while its logs are being read."""
        while not ended.wait(POLL_SECONDS if self._refusal else REMIND_SECONDS):
            self._request_replicas()

    def _wait_for_replicas(self, cluster: Cluster) -> None:
        """Waits until the node has a nearly current replica of every group."""
        here, since, missing = 0, time.monotonic(), list(range(cluster.count))
        while missing:
            self._require_leaders()
            with suppress(StartError):  # a process of the node may be away for a moment
                missing = missing if self._refusal else self._missing_groups(cluster)
            if here != cluster.count - len(missing) or is_receiving_snapshots(self._path):
                here, since = cluster.count - len(missing), time.monotonic()
            if missing and time.monotonic() > min(since + STALLED_SECONDS, self._granted + KEPT_SECONDS):
                line = (
                    f"no copy of group {missing[0]} is arriving{self._refusal_suffix}: "
                    f"see nodedb-node group show {missing[0]}"
                )
                raise StartError(ExitCode.TEMPORARY, f"{line}, and whether this node has disk space")
            self._told(f"copies of {here} of {cluster.count} groups are here")
            time.sleep(POLL_SECONDS)
        self.find(cluster)

    def _wait_for_leaders(self) -> str:
        """Waits while a group has no leader. Returns the node's explanation on a timeout, else ""."""
        end = time.monotonic() + LEADERLESS_SECONDS
        while True:
            why = ""
            with suppress(StartError):  # a process of the node may be away for a moment
                why = next((one.detail for one in self._asked.fetch_status().checks if one.name == "leaders"), "")
            if not why or time.monotonic() > end:
                return why
            self._told("waiting for every group to have a leader")
            time.sleep(POLL_SECONDS)

    def _require_leaders(self) -> None:
        if why := self._wait_for_leaders():
            line = f"no backup was made, because this node holds only some keys and cannot fetch the others ({why})"
            advice = "if nodes are lost for good, see docs/clusters.md, Recover from the loss of a majority"
            raise StartError(ExitCode.UNAVAILABLE, f"{line}; {advice}")

    @property
    def _refusal_suffix(self) -> str:
        return f" ({self._refusal})" if self._refusal else ""

    def _missing_groups(self, cluster: Cluster) -> list[int]:
        held = {row.group for row in self._asked.fetch_status().replicas if row.applied}
        return [group for group in range(cluster.count) if group not in held]

    # ---- log indexes ----

    def find(self, cluster: Cluster) -> tuple[int, ...]:
        """Returns each vShard's log index, or () if the local logs are to be taken whole. Raises StartError."""
        is_only_node = len(cluster.nodes) == 1
        if self._unsaid or (is_only_node and not lock_holder(self._path)):
            return ()
        why: StartError | str = "the node does not run"
        end = time.monotonic() + ASK_SECONDS
        while lock_holder(self._path) and time.monotonic() < end:
            if leaderless := self._wait_for_leaders():
                why = leaderless
                break
            try:
                indexes = self._fetch_log_indexes()
                self._wait_for_indexes(indexes)
                return tuple(indexes)
            except StartError as error:
                why = error
                time.sleep(POLL_SECONDS)
        if isinstance(why, ReplicasBehind):
            raise StartError(ExitCode.TEMPORARY, f"{why}: back up another node, or this one later")
        if len(cluster.nodes) > cluster.replicas:
            raise StartError(ExitCode.TEMPORARY, f"no consistent point in time was found: {why}")
        return self._accept_stale(str(why))

    def _accept_stale(self, why: str) -> tuple[()]:
        if not self._allow_stale:
            line = f"no backup was made, because it might lack acknowledged writes ({why})"
            advice = "back up a running node that has a majority, or add --allow-stale to save what this one has"
            raise StartError(ExitCode.UNAVAILABLE, f"{line}: {advice}")
        click.echo(f"the backup may lack acknowledged writes, and have transactions only in part: {why}", err=True)
        return ()

    def _fetch_log_indexes(self) -> list[int]:
        return self._asked.send_request(orders.FindBackupIndexes(), orders.BackupIndexes).indexes

    def _wait_for_indexes(self, indexes: list[int]) -> None:
        """Waits until the local logs reach these indexes."""
        end = time.monotonic() + BEHIND_SECONDS
        while True:
            document = self._asked.fetch_status()
            applied = {row.group: row.applied for row in document.replicas}
            behind = [
                group
                for group, vshards in vshard_ranges_by_group(document).items()
                if applied.get(group, -1) < max(indexes[vshard] for vshard in vshards)
            ]
            if not behind:
                return
            if time.monotonic() > end:
                raise ReplicasBehind(ExitCode.TEMPORARY, f"this node is behind the others with group {behind[0]}")
            time.sleep(AGAIN_SECONDS)


def is_receiving_snapshots(path: str) -> bool:
    """Whether the directory's node is receiving snapshots. It discards those whose sender has stopped."""
    return bool(glob.glob(os.path.join(glob.escape(path), "layout-*", "worker-*", "snapshots", f"{INCOMING}*")))
