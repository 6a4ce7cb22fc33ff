"""The allowed changes to the member list: tokens, and nodes that join, drain and leave. Pure.

Invariant: every function returns the next list, or raises Refused with one line of advice. A node number is never
reused, and a node that repeats its request gets the same number. Times are seconds since 1970.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping

from msgspec.structs import replace

from nodedb_node.membership import levels
from nodedb_node.membership.cluster import Cluster, DesiredNodeState, Node
from nodedb_node.membership.documents import JoinToken, MembersDocument
from nodedb_node.membership.placement import planned_replica_nodes

NODES_MAX = 128
PAIR = 2  # a group with this many replicas has only one voter
TOKENS_MAX = 64
USES_MAX = NODES_MAX
ID_BYTES, SECRET_BYTES = 4, 24
TOKEN_BYTES = ID_BYTES + SECRET_BYTES
WRITTEN = re.compile(rf"([0-9a-f]{{{2 * ID_BYTES}}})\.([0-9a-f]{{{2 * SECRET_BYTES}}})")


class Refused(Exception):
    """A membership change was rejected. The message is one line for the requester."""


def new_join_token(drawn: bytes, now_s: int, ttl_s: int, uses: int) -> tuple[str, JoinToken]:
    """Returns the token's text for joining nodes, and the record that the cluster keeps. drawn: TOKEN_BYTES secure
    random bytes."""
    number, secret = drawn[:ID_BYTES].hex(), drawn[ID_BYTES:].hex()
    written = f"{number}.{secret}"
    return written, JoinToken(number, derive_join_key(written), now_s + ttl_s, uses)


def derive_join_key(written: str) -> bytes:
    """Derives the key that authenticates both sides of a join. The token itself is never sent."""
    return hashlib.blake2b(written.encode(), digest_size=32, person=b"nodedb-node join").digest()


def parse_token_id(written: str) -> str:
    match = WRITTEN.fullmatch(written.strip())
    if match is None:
        raise Refused("this is not a whole token: copy all of what nodedb-node token create has printed")
    return match[1]


def add_join_token(members: MembersDocument, token: JoinToken, now_s: int) -> MembersDocument:
    """Adds a token. Used-up tokens stay while there is room, because a node that lost the reply to its join asks
    again."""
    kept = tuple(known for known in members.tokens if known.expires_s > now_s)
    if len(kept) >= TOKENS_MAX:
        kept = tuple(known for known in kept if known.uses > 0)
    if len(kept) >= TOKENS_MAX:
        raise Refused(f"{TOKENS_MAX} tokens are already valid: revoke one with nodedb-node token revoke")
    return replace(members, tokens=(*kept, token))


def remove_join_token(members: MembersDocument, token_id: str) -> MembersDocument:
    left = tuple(token for token in members.tokens if token.id != token_id)
    if len(left) == len(members.tokens):
        raise Refused(f"no token {token_id} is known: nodedb-node token list shows them")
    return replace(members, tokens=left)


def find_valid_token(members: MembersDocument, token_id: str, node_id: str, now_s: int) -> JoinToken:
    """Returns the token that a joining node presents. Raises Refused if it is unknown, expired or used up."""
    token = next((token for token in members.tokens if token.id == token_id), None)
    if token is None:
        raise Refused("this token is not known, or was revoked: create another with nodedb-node token create")
    if token.expires_s <= now_s:
        raise Refused("this token has expired: create another with nodedb-node token create")
    if token.uses <= 0 and node_id not in token.joined:
        raise Refused("this token was used up: create another with nodedb-node token create --uses N")
    return token


def add_node_using_token(
    members: MembersDocument, token_id: str, node: Node, now_s: int
) -> tuple[MembersDocument, Node]:
    """Adds a node that presents a token, and counts the token's use."""
    token = find_valid_token(members, token_id, node.node_id, now_s)
    if node.node_id not in token.joined:
        used = replace(token, uses=token.uses - 1, joined=(*token.joined, node.node_id))
        members = replace(members, tokens=tuple(used if each is token else each for each in members.tokens))
    return admit_node(members, node)


def admit_node(members: MembersDocument, node: Node) -> tuple[MembersDocument, Node]:
    """Adds `node`, ignoring the number that it claims. Returns the new list, and the node with its assigned number."""
    cluster = members.cluster
    refuse_port_conflict(cluster, node)
    known = cluster.node_number_for_id(node.node_id)
    if not known and len(cluster.nodes) >= NODES_MAX:
        raise Refused(f"the cluster has {NODES_MAX} nodes, which is the limit: remove one, or use larger hosts")
    number = known or max([cluster.numbers, *(other.number for other in cluster.nodes)]) + 1
    node = replace(node, number=number)
    others = [other for other in cluster.nodes if other.number != number]
    nodes = tuple(sorted([*others, node], key=lambda each: each.number))
    return replace(members, cluster=replace(cluster, nodes=nodes, numbers=max(number, cluster.numbers))), node


def node_at_same_address(cluster: Cluster, node: Node) -> int:
    """The number of another node that is listed with this one's host and peer port; 0 if there is none."""
    same = (other for other in cluster.nodes if (other.host, other.peers) == (node.host, node.peers))
    return next((other.number for other in same if other.node_id != node.node_id), 0)


def refuse_port_conflict(cluster: Cluster, node: Node) -> None:
    """Raises Refused if another node on the same host has one of this node's ports."""
    for other in cluster.nodes:
        overlap = -cluster.workers_of(node) < node.workers - other.workers < cluster.workers_of(other)
        clash = overlap or node.clients == other.clients or node.peers == other.peers
        if other.node_id != node.node_id and other.host == node.host and clash:
            raise Refused(
                f"node {other.number} is at {node.host} with the same ports: give this one others, "
                f"or if that one is lost for good, remove it first: nodedb-node node remove {other.number}"
            )


def start_drain(members: MembersDocument, number: int) -> MembersDocument:
    """Marks a node as draining, so that its groups move to the others."""
    cluster, node = members.cluster, node_by_number(members.cluster, number)
    staying = [other for other in cluster.nodes if other.number != number and other.intent is DesiredNodeState.MEMBER]
    if len(staying) < min(cluster.replicas, len(cluster.nodes)) and len(cluster.nodes) > 1:
        raise Refused(
            f"without node {number} groups would have fewer than {min(cluster.replicas, len(cluster.nodes))} replicas: "
            "join another node first (nodedb-node token create)"
        )
    if not staying:
        raise Refused(f"node {number} is the only one: stop it instead")
    return replace(members, cluster=with_updated_node(cluster, replace(node, intent=DesiredNodeState.DRAINING)))


def cancel_drain(members: MembersDocument, number: int) -> MembersDocument:
    """Cancels a node's drain."""
    node = replace(node_by_number(members.cluster, number), intent=DesiredNodeState.MEMBER)
    return replace(members, cluster=with_updated_node(members.cluster, node))


def without_node(members: MembersDocument, number: int) -> MembersDocument:
    """Removes a node. Its number is never reused."""
    cluster = members.cluster
    node_by_number(cluster, number)
    if len(cluster.nodes) == 1:
        raise Refused(f"node {number} is the only one")
    left = tuple(node for node in cluster.nodes if node.number != number)
    numbers = max(cluster.numbers, *(node.number for node in cluster.nodes))
    leaders = {group: leader for group, leader in cluster.leaders.items() if leader != number}
    gathering = tuple(other for other in cluster.gathering if other != number)
    cluster = replace(cluster, nodes=left, numbers=numbers, leaders=leaders, gathering=gathering)
    return replace(members, cluster=cluster)


def set_preferred_leader(members: MembersDocument, group: int, number: int) -> MembersDocument:
    """Makes the node the group's preferred leader."""
    cluster = members.cluster
    require_group_exists(cluster, group)
    node_by_number(cluster, number)
    able = sorted(planned_replica_nodes(cluster, group))
    if number not in able:
        raise Refused(f"node {number} has no replica of group {group}: {levels.format_nodes(able)} can lead it")
    if len(able) == PAIR:
        raise Refused("of two nodes only one votes, and it leads: join a third one (nodedb-node token create)")
    return replace(members, cluster=replace(cluster, leaders=cluster.leaders | {group: number}))


def clear_preferred_leader(members: MembersDocument, group: int) -> MembersDocument:
    """Clears the group's preferred leader, so that balancing chooses it again."""
    require_group_exists(members.cluster, group)
    leaders = {other: node for other, node in members.cluster.leaders.items() if other != group}
    return replace(members, cluster=replace(members.cluster, leaders=leaders))


def set_backup_follower(members: MembersDocument, number: int, gathers: bool) -> MembersDocument:
    """Makes a node follow every group for a backup, or stop doing so."""
    cluster = members.cluster
    others = tuple(other for other in cluster.gathering if other != number)
    return replace(members, cluster=replace(cluster, gathering=(*others, number) if gathers else others))


def finish_upgrade(members: MembersDocument, told: Mapping[int, int]) -> MembersDocument:
    """Raises the cluster's apply level to the highest that all nodes support. told: each replying node's level."""
    cluster = members.cluster
    if silent := [node.number for node in cluster.nodes if node.number not in told]:
        raise Refused(
            f"finishing an upgrade needs every node to answer: start {levels.format_nodes(silent)}, or remove it"
        )
    common = min(told[node.number] for node in cluster.nodes)
    if common <= cluster.level:
        left = levels.describe_next_upgrade_step(cluster.level, told, (node.number for node in cluster.nodes))
        raise Refused(left or "no upgrade is under way: the cluster uses all features of its version")
    return replace(members, cluster=replace(cluster, level=common))


def require_group_exists(cluster: Cluster, group: int) -> None:
    if not 0 <= group < cluster.count:
        raise Refused(f"there is no group {group}: they are 0 to {cluster.count - 1} (nodedb-node group list)")


def update_address(members: MembersDocument, node: Node) -> MembersDocument:
    """Records a node's new address."""
    return replace(members, cluster=with_updated_node(members.cluster, node))


def with_updated_node(cluster: Cluster, node: Node) -> Cluster:
    return replace(cluster, nodes=tuple(node if other.number == node.number else other for other in cluster.nodes))


def node_by_number(cluster: Cluster, number: int) -> Node:
    try:
        return cluster.node(number)
    except KeyError:
        raise Refused(f"there is no node {number}: nodedb-node node list shows them") from None
