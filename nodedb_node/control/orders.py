"""Carries out the operator requests (orders) that reach the cluster through this node, mostly as one change of one
shared document. Does I/O: the removal of a node waits until its death has been detected."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING

from msgspec import Struct

from nodedb_node.clocks.system import wall_s
from nodedb_node.control.joinserver import JoinServer
from nodedb_node.control.membership import MembershipManager
from nodedb_node.control.mirroring import MirrorProcessManager
from nodedb_node.control.splitting import GroupSplitter
from nodedb_node.membership.rules import USES_MAX, Refused
from nodedb_node.placement import splits, table
from nodedb_node.placement.quorum import QuorumAtRisk
from nodedb_node.rpc.orders import (
    AnyOrder,
    AuditStoredRows,
    BackupIndexes,
    BarNode,
    CancelMove,
    CheckCollections,
    CheckNodeCanStop,
    CreateToken,
    DrainNode,
    FindBackupIndexes,
    FinishUpgrade,
    GatherReplicas,
    JoinTokenInfo,
    ListJoins,
    ListTokens,
    ListTokensReply,
    MirrorOrder,
    MoveGroup,
    MoveStarted,
    MoveVShard,
    PauseBalancing,
    RemoveNode,
    ResumeHaltedGroups,
    RevokeToken,
    Scrub,
    SetWorkers,
    SplitGroup,
    SplitStarted,
    SuccessReply,
    TransferLeadership,
    UnpinGroup,
)
from nodedb_node.storage.audit import StoreAuditRunner

if TYPE_CHECKING:
    from nodedb_node.control.balancer import PlacementBalancer
    from nodedb_node.control.safety import QuorumGuard

SECONDS_MAX = 7 * 86_400
NOTICED_S = 3.0  # a node's death has been detected everywhere after this long
LOOK_S = 0.1


class AdminRequestHandler:
    """Carries out operators' requests (orders) in one control process."""

    def __init__(
        self,
        membership: MembershipManager,
        joining: JoinServer,
        levels: Callable[[], Awaitable[Mapping[int, int]]],
        balancer: Callable[[], PlacementBalancer | None],
        safety: Callable[[], QuorumGuard | None],
        splitting: GroupSplitter,
        mirroring: MirrorProcessManager,
        audits: StoreAuditRunner,
    ) -> None:
        """levels: returns each responding node's highest log format version, by node number. balancer and safety return
        None while the node has no peers."""
        self._safety, self._audits = safety, audits
        self._balancer, self._splitting, self._mirroring = balancer, splitting, mirroring
        self._membership, self._joining, self._levels = membership, joining, levels

    async def handle_request(self, order: AnyOrder) -> Struct:
        """Executes an operator's request and returns its reply. Raises Refused."""
        if isinstance(order, MirrorOrder):
            return await self._mirroring.handle_admin_request(order)
        match order:
            case CreateToken():
                return await self._create_token(order)
            case ListTokens():
                now_s = wall_s()
                valid = [one for one in self._membership.tokens if one.uses and one.expires_s > now_s]
                return ListTokensReply([JoinTokenInfo(one.id, one.uses, one.expires_s) for one in valid])
            case ListJoins():
                return await self._joining.records()
            case RevokeToken():
                await self._membership.revoke_token(order.id)
            case DrainNode(stay=True):
                await self._membership.cancel_drain(order.node)
            case DrainNode():
                await self._membership.drain(order.node)
            case RemoveNode():
                await self._remove_node(order)
            case BarNode(node):
                await self._require_safety_checks().bar_node(node)
            case CheckNodeCanStop():
                await self._require_safety_checks().check_node_can_stop(self._membership.me.number)
            case SetWorkers(node, count):
                await self._set_workers(node, count)
            case FinishUpgrade():
                await self._membership.finish_upgrade(await self._levels())
            case GatherReplicas():
                await self._membership.replicate_for_backup(order.backup, not order.ends)
            case FindBackupIndexes():
                return BackupIndexes(await self._membership.find_backup_indexes())
            case CheckCollections() | Scrub():
                return await self._membership.run_data_check(order)
            case AuditStoredRows(token):
                return self._audits.poll(token)
            case ResumeHaltedGroups():
                await self._membership.run_data_check(order)
            case TransferLeadership():
                await self._membership.assign_leader(order.group, order.node)
            case MoveGroup():
                return await self._move_group(order)
            case SplitGroup(group, at):
                return SplitStarted(await self._splitting.split(group, at))
            case MoveVShard():
                return await self._move_vshard(order)
            case CancelMove(group):
                await self._membership.change_cluster(lambda cluster: table.cancel_move(cluster, group, wall_s()))
            case UnpinGroup(group):
                await self._membership.change_cluster(lambda cluster: table.unpin_group(cluster, group))
            case PauseBalancing(paused):
                await self._membership.change_cluster(lambda cluster: table.set_balancing_paused(cluster, paused))
        return SuccessReply()

    def _require_balancer(self) -> PlacementBalancer:
        balancer = self._balancer()
        if balancer is None:
            raise Refused("this node is alone: join other nodes first (nodedb-node token create)")
        return balancer

    def _require_safety_checks(self) -> QuorumGuard:
        safety = self._safety()
        if safety is None:
            raise Refused("this node is alone, so no other one can serve its keys")
        return safety

    async def _set_workers(self, node: int, count: int) -> None:
        if self._membership.cluster is None:
            raise Refused(f"this node is alone: stop it, and start it with --workers {count}")
        await self._require_balancer().set_workers(node, count, self._require_safety_checks().check_node_can_stop)

    async def _move_vshard(self, order: MoveVShard) -> SplitStarted:
        cluster = await self._require_balancer().move_vshard(order.vshard, order.target)
        group = splits.group_owning_vshard(cluster, order.vshard)
        move = cluster.find_group_move(group)
        return SplitStarted(group, move.epoch if move else 0)

    async def _move_group(self, order: MoveGroup) -> MoveStarted:
        move = (await self._require_balancer().move(order.group, order.source, order.target)).find_group_move(
            order.group
        )
        assert move is not None
        return MoveStarted(move.epoch)

    async def _create_token(self, order: CreateToken) -> JoinTokenInfo:
        if not (1 <= order.uses <= USES_MAX and 1 <= order.seconds <= SECONDS_MAX):
            raise Refused(f"a token admits 1 to {USES_MAX} nodes, and lasts at most {SECONDS_MAX // 86_400} days")
        written, token = await self._membership.create_token(order.uses, order.seconds)
        await self._joining.update_listener()  # listen before replying, so that the token can be used immediately
        me = self._membership.me
        return JoinTokenInfo(token.id, token.uses, token.expires_s, written, me.host, me.peers)

    async def _remove_node(self, order: RemoveNode) -> None:
        number = order.node
        if number == self._membership.me.number:
            raise Refused(
                "a node does not remove itself: use nodedb-node node drain, which hands its groups over first"
            )
        noticed = time.monotonic() + NOTICED_S
        safety = self._safety()
        while safety and await safety.is_node_running(number):
            if time.monotonic() > noticed:
                drain = f"nodedb-node node drain {number}"
                raise Refused(f"node {number} is running: stop it, or use {drain}, which hands its groups over first")
            await asyncio.sleep(LOOK_S)
        if order.force or safety is None:
            await self._membership.remove(number)
            return
        try:
            await safety.remove(number)
        except QuorumAtRisk as error:
            raise Refused(f"{error}; --force removes it anyway, and may lose those groups for good") from None
