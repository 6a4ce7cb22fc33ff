"""Follows the cluster's member list, and changes it for operators and joining nodes. Does I/O: the data directory's
cluster.json, and the clock.

Invariant: a change is one replacement of the shared document, computed by membership/rules.py from its newest version,
and computed again after a lost race. Starting processes read cluster.json; running ones are sent the new list. A node
without peers has no such file, and becomes the first member when another node joins.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial, reduce

from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.clocks.system import wall_s
from nodedb_node.control.usersync import UserSync
from nodedb_node.host.boot import BootParams
from nodedb_node.host.datadir import mark_node_removed, write_cluster_json
from nodedb_node.membership import documents, levels, rules
from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.membership.documents import JoinToken, MembersDocument, ReplaceDocumentReply
from nodedb_node.membership.joinwire import BY_SECRET, JoinRequest
from nodedb_node.membership.placement import planned_replica_nodes
from nodedb_node.membership.rules import Refused
from nodedb_node.placement import splits, table, workers
from nodedb_node.rpc.orders import CheckCollections, CheckReply, ResumeHaltedGroups, Scrub
from nodedb_node.transport.addresses import AddressBook, announced_addresses

Decide = Callable[[MembersDocument], MembersDocument]
AGAIN_S = 0.05
DECIDE_S = 10.0
GATHER_S = 60.0


class StaleMemberList(Refused):
    """This node's copy of the member list is still older than the list that it received when it joined."""


class MembershipManager:
    """The member list as one control process knows it. `changed` is called with the cluster whenever it changes."""

    def __init__(self, boot: BootParams, users: UserSync, places: AddressBook) -> None:
        # The member list as replicated, without discovered addresses; None on a single node.
        self._listed = boot.cluster
        self.host: Callable[[str], str] = lambda known: known  # finds this node's host if it listens on all addresses
        # The member list, with each node's listed address replaced by the one discovered most recently.
        self.cluster = None if boot.cluster is None else places.with_known_addresses(boot.cluster)
        self.left = False
        # If restarting with a new number of workers has failed: that number, otherwise 0. It is kept until the member
        # list no longer asks for it.
        self._failed_workers = boot.failed_workers if boot.generation == 1 else 0
        self.splits: dict[int, int] = {}  # applied or pending group splits on this node: new group → its first vShard
        self._boot, self._users, self._places = boot, users, places
        self.changed: Callable[[Cluster], None] = lambda _: None  # assigned later, as the callback may need this object
        gathers = self.cluster is not None and self.me.number in self.cluster.gathering
        # By backup id, until when that backup needs this node to keep a replica of every group.
        self._backups = {"": time.monotonic() + GATHER_S} if gathers else {}
        self._documents = users.documents
        self._documents.watch(documents.MEMBERS, self._on_member_list)
        self._on_member_list()

    @property
    def members(self) -> MembersDocument:
        """The newest member list that this node knows. Raises StaleMemberList while the local replica of the list is
        older than the list received on joining."""
        found = self._documents.read(documents.MEMBERS, MembersDocument)
        if found and self.cluster and found.cluster.epoch < self.cluster.epoch:
            if len(self.cluster.nodes) == 1:
                return MembersDocument(
                    splits.with_applied_splits(self.cluster, self.splits)
                )  # this node was recovered as a one-node cluster, so no other node can know a newer list
            raise StaleMemberList(
                "this node has not caught up with the cluster yet: try again in a moment, or ask another one"
            )
        if found is None or len(found.cluster.nodes) == 1:
            alone = found is not None or self.cluster is None or len(self.cluster.nodes) == 1
            cluster = self._single_node_cluster() if alone else self.cluster
            assert cluster is not None
            found = MembersDocument(splits.with_applied_splits(cluster, self.splits), found.tokens if found else ())
        return found

    @property
    def tokens(self) -> tuple[JoinToken, ...]:
        found = self._documents.read(documents.MEMBERS, MembersDocument)
        return found.tokens if found else ()

    @property
    def me(self) -> Node:
        """Returns this node's entry in the member list, or the entry that it will have once it is in a cluster."""
        cluster = self.cluster or self._single_node_cluster()
        return cluster.node(cluster.node_number_for_id(self._boot.node_id))

    def _single_node_cluster(self) -> Cluster:
        """Returns a cluster of only this node, with its current address and settings."""
        boot = self._boot
        if self.cluster is None:
            me = own_member_entry(boot, 1, was_alone=True)
            cluster = Cluster(boot.cluster_id, boot.groups, boot.workers, (me,), numbers=1, level=levels.OWN)
            return table.place_on_all_nodes(replace(cluster, folders=boot.node_folders, founding_level=levels.OWN))
        known = self.cluster.node(boot.node_number)
        me = replace(
            own_member_entry(boot, known.number, known.was_alone),
            worker_count=_worker_count_override(self.cluster, boot.workers),
        )
        return replace(self.cluster, nodes=(me,))

    def _on_member_list(self) -> None:
        """Adopts the replicated member list if it is newer. Called at start-up and whenever that list changes."""
        found = self._documents.read(documents.MEMBERS, MembersDocument)
        if found is None or (self.cluster is None and len(found.cluster.nodes) == 1):
            return
        if self.cluster is not None and found.cluster.epoch <= self.cluster.epoch:
            return  # an outdated version, from a replica that is catching up
        if not found.cluster.node_number_for_id(self._boot.node_id):
            self.leave()
            return
        before = {node.number for node in self.cluster.nodes} if self.cluster else {1}
        if self._listed is not None:
            self._places.drop_superseded(self._listed, found.cluster)
        self._listed = found.cluster
        if found.cluster.level > levels.OWN:
            log.error(
                "this node is stopping: the cluster's upgrade to a newer version was finished; start it with "
                "that version"
            )
            os.kill(self._boot.supervisor_pid, signal.SIGTERM)
        self._adopt_member_list(self._places.with_known_addresses(found.cluster))
        now = {node.number for node in found.cluster.nodes}
        if now != before:
            log.info("the cluster's nodes", nodes=sorted(now), new=sorted(now - before), gone=sorted(before - now))

    def leave(self) -> None:
        """Records that the cluster has removed this node, in memory and in the data directory."""
        if not self.left:
            mark_node_removed(self._boot.data_dir)
            self.left = True
            log.warning("this node is no longer a member of the cluster, and its directory cannot be used again")

    def _adopt_member_list(self, cluster: Cluster) -> None:
        """Makes `cluster` current: stores it for the next start, and tells the workers and the rest of control."""
        self.cluster = cluster
        write_cluster_json(self._boot.data_dir, cluster)
        self._users.broadcast_cluster(cluster)
        self.changed(cluster)

    def apply_discovered_addresses(self) -> None:
        """Applies newly discovered node addresses to the cluster."""
        if self.cluster is None or self.left:
            return
        before, now = self.cluster, self._places.with_known_addresses(self.cluster)
        if now != before:
            self._adopt_member_list(now)
            moved = {node.number: node.host for node, old in zip(now.nodes, before.nodes, strict=True) if node != old}
            log.info("node addresses changed", hosts=" ".join(f"{node}={host}" for node, host in moved.items()))

    async def change(self, decide: Decide) -> MembersDocument:
        """Replaces the member list by `decide` applied to its newest version, retrying after a lost race. Raises
        Refused on failure. If an attempt's outcome is unknown, the list is checked for the change before the retry."""
        loop, end, why = asyncio.get_running_loop(), time.monotonic() + DECIDE_S, "others keep changing it"
        while time.monotonic() < end:
            try:
                members = self.members
            except StaleMemberList as error:
                why = str(error)
                await asyncio.sleep(AGAIN_S)
                continue
            wanted = decide(replace(members, cluster=splits.with_applied_splits(members.cluster, self.splits)))
            if wanted == members:
                return members
            fitted = table.reconcile_table_with_nodes(wanted.cluster, wall_s())
            wanted = replace(wanted, cluster=replace(fitted, epoch=members.cluster.epoch + 1))
            ended: asyncio.Future[ReplaceDocumentReply] = loop.create_future()
            self._documents.replace(documents.MEMBERS, wanted, partial(resolve_future, ended))
            how = await ended
            if how.done or self._documents.read(documents.MEMBERS, MembersDocument) == wanted:
                return wanted
            why = how.why or why
            await asyncio.sleep(AGAIN_S)  # wait for the newer member list to arrive
        raise Refused(f"the cluster cannot be changed now: {why}")

    async def change_cluster(self, decide: Callable[[Cluster], Cluster]) -> Cluster:
        """Like `change`, but `decide` gets and returns only the cluster, without the join tokens."""
        return (await self.change(lambda members: replace(members, cluster=decide(members.cluster)))).cluster

    async def sync_splits(self) -> None:
        """Adds this node's group splits to the member list. The list lacks them if another node joined before all local
        workers had recovered."""
        if self.cluster is not None and max(self.splits, default=0) >= self.cluster.count:
            await self.change(lambda members: members)

    async def update_own_entry(self) -> None:
        """Updates this node's entry in the member list, if it started with another address, other ports or another
        number of workers."""
        try:
            listed = self.members.cluster
        except StaleMemberList:
            return
        number = listed.node_number_for_id(self._boot.node_id)
        if not number or self.left:
            return
        known = listed.node(number)
        now = own_member_entry(self._boot, known.number, known.was_alone)
        now = replace(now, host=now.host or self.host(known.host), intent=known.intent)
        now = replace(
            now, worker_count=_worker_count_override(listed, self._boot.workers), wanted_workers=known.wanted_workers
        )
        if self._failed_workers and self._failed_workers == known.wanted_workers:
            now = replace(now, wanted_workers=self._boot.workers)
        if now == known:
            return
        try:
            await self.change(lambda members: rules.update_address(members, now))
        except Refused as error:
            log.warning(
                "the member list does not have this node's new address yet; will retry", host=now.host, why=error
            )
            return
        self._failed_workers = 0
        log.info("announced this node's new address", host=now.host, port=now.clients, workers=self._boot.workers)

    def restart_if_workers_changed(self) -> None:
        """Asks the supervisor to restart the node if an operator has changed its number of workers."""
        if self.me.wanted_workers not in (0, self._boot.workers, self._failed_workers) and not self.left:
            os.kill(self._boot.supervisor_pid, signal.SIGUSR1)

    # ---- operator requests ----

    async def create_token(self, uses: int, ttl_s: int) -> tuple[str, JoinToken]:
        written, token = rules.new_join_token(secrets.token_bytes(rules.TOKEN_BYTES), wall_s(), ttl_s, uses)
        await self.change(lambda members: rules.add_join_token(members, token, wall_s()))
        log.info("a join token was created", token=token.id, uses=uses, seconds=ttl_s)
        return written, token

    async def revoke_token(self, token_id: str) -> None:
        await self.change(lambda members: rules.remove_join_token(members, token_id))
        log.info("a token was revoked", token=token_id)

    async def drain(self, number: int) -> None:
        await self.change(lambda members: rules.start_drain(members, number))
        log.info("draining a node", node=number)

    async def cancel_drain(self, number: int) -> None:
        await self.change(lambda members: rules.cancel_drain(members, number))
        log.info("a drain was cancelled", node=number)

    async def remove(self, number: int) -> None:
        await self.change(lambda members: rules.without_node(members, number))
        log.info("a node was removed from the cluster", node=number)

    async def assign_leader(self, group: int, number: int) -> None:
        """Assigns the group's leadership to node `number`, or to its default leader if `number` is 0."""
        await self.change(
            lambda members: (
                rules.set_preferred_leader(members, group, number)
                if number
                else rules.clear_preferred_leader(members, group)
            )
        )
        log.info("a group was assigned another leader", group=group, node=number or "in turn")

    async def replicate_for_backup(self, backup: str, gathers: bool) -> None:
        """If `gathers` is set, makes this node keep a replica of every group for GATHER_S seconds, on behalf of
        `backup`, which renews that by calling again. Otherwise gives up the extra replicas, unless another backup needs
        them."""
        if gathers:
            self._backups[backup] = time.monotonic() + GATHER_S
            await self._set_backup_replication(True)
        else:
            self._backups.pop(backup, None)
            await self.expire_backup_replication()

    async def expire_backup_replication(self) -> None:
        """Stops replicating all groups to this node once every backup that needed them has finished or timed out."""
        now = time.monotonic()
        self._backups = {backup: until for backup, until in self._backups.items() if until > now}
        if self.cluster and self.me.number in self.cluster.gathering and not self._backups:
            await self._set_backup_replication(False)

    async def _set_backup_replication(self, gathers: bool) -> None:
        number = self.me.number
        if gathers != (number in self.members.cluster.gathering):
            await self.change(lambda members: rules.set_backup_follower(members, number, gathers))
            log.info(
                "this node follows all groups, for a backup"
                if gathers
                else "this node follows only its own groups again"
            )

    async def find_backup_indexes(self) -> list[int]:
        """Returns a consistent cut across the cluster: each vShard's last log index as of one point in time."""
        found: asyncio.Future[documents.BackupIndexesReply] = asyncio.get_running_loop().create_future()
        self._documents.find_backup_indexes(partial(resolve_future, found))
        places = await found
        if places.why:
            raise Refused(places.why)
        return places.indexes

    async def run_data_check(self, order: CheckCollections | ResumeHaltedGroups | Scrub) -> CheckReply:
        """Carries out one request of the operator's data check and repair (`nodedb-node check`). Raises Refused."""
        ended: asyncio.Future[CheckReply | str] = asyncio.get_running_loop().create_future()
        self._documents.run_data_check(order, partial(resolve_future, ended))
        checked = await ended
        if isinstance(checked, str):
            raise Refused(checked)
        return checked

    async def take_over(self, groups: Sequence[int]) -> None:
        """Assigns this node the leadership of those of `groups` that it has a replica of."""
        number = self.me.number
        held = [group for group in groups if number in planned_replica_nodes(self.members.cluster, group)]
        if not held:
            raise Refused("this node has no replica of these keys")
        await self.change(
            lambda members: reduce(lambda now, group: rules.set_preferred_leader(now, group, number), held, members)
        )
        log.info("this node is taking over another node's groups", groups=held)

    async def finish_upgrade(self, told: Mapping[int, int]) -> None:
        """Raises the cluster's log format version (apply level) after an upgrade. told: the highest version that each
        responding node supports, by node number."""
        members = await self.change(lambda members: rules.finish_upgrade(members, told))
        log.info("the upgrade is finished", apply_level=members.cluster.level)

    async def join(
        self, token_id: str, request: JoinRequest, seen_as: str, here_as: str, vacate: Decide | None = None
    ) -> tuple[MembersDocument, Node]:
        """Adds the node that presented this join token, or the cluster's secret. seen_as and here_as are its address
        and ours on the join connection, which are used for nodes that have no configured host. vacate: removes the
        node's former identity in the same change, so that no group is planned with fewer replicas in between."""
        node = joined = request.node

        def decide(members: MembersDocument) -> MembersDocument:
            nonlocal joined
            members = vacate(members) if vacate else members
            nodes = tuple(replace(one, host=one.host or here_as) for one in members.cluster.nodes)
            members = replace(members, cluster=replace(members.cluster, nodes=nodes))
            count = workers.count_for_joining_node(members.cluster, request.workers, request.host_workers)
            asking = replace(
                node, host=node.host or seen_as, worker_count=_worker_count_override(members.cluster, count)
            )
            if token_id == BY_SECRET:
                wanted, joined = rules.admit_node(members, asking)
            else:
                wanted, joined = rules.add_node_using_token(members, token_id, asking, wall_s())
            return replace(wanted, cluster=workers.split_at_worker_bounds(wanted.cluster, joined, count))

        members = await self.change(decide)
        log.info("a node joins", node=joined.number, id=joined.node_id, host=joined.host, token=token_id)
        return members, joined


def _worker_count_override(cluster: Cluster, count: int) -> int:
    """Returns the worker count to store in a node's member list entry: 0 if `count` is the cluster's default. Older
    software versions drop that field, which is harmless as it is 0 in every cluster that they can be members of."""
    return 0 if count == cluster.workers else count


def resolve_future[T](ended: asyncio.Future[T], how: T) -> None:
    """Sets the future's result, unless it is done or cancelled."""
    if not ended.done():
        ended.set_result(how)


def initial_addresses(boot: BootParams) -> AddressBook:
    """Returns the address table of a starting process, which has only this node's address."""
    return AddressBook(announced_addresses(own_member_entry(boot, 0, was_alone=False), boot.node_generation))


def own_member_entry(boot: BootParams, number: int, was_alone: bool) -> Node:
    """Returns this node's entry for the member list. Its host is "" if its external address is not known."""
    ports = boot.ports
    return Node(
        number=number,
        node_id=boot.node_id,
        host=boot.host,
        clients=ports.clients,
        workers=ports.workers[0],
        peers=ports.peers[0],
        peer_workers=ports.peers[1],
        tls_workers=ports.tls_workers[0] if ports.tls_workers else 0,
        was_alone=was_alone,
        zone=boot.config.node.zone,
    )
