"""The cluster as Redis Cluster clients see it: every worker of every node is a cluster node of its own.

Invariant: SLOTS, SHARDS, NODES and INFO are made from one list of members, so they cannot disagree, and two workers
of a cluster differ only in which member is `myself`. Values are plain (dict, list, str, int); encoding them is the
frontend's part, and so is knowing which member accepted the connection.

A worker leads some groups and follows in others; a cluster node is a master or a replica, and clients remember it as
one of them. So a worker that leads anything is a master and nobody's replica. Any other is a replica of one master,
which leads most of its vShards.
"""

import hashlib
from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import pairwise

from msgspec import Struct

from nodedb_node.routing.table import SLOTS, SLOTS_PER_VSHARD, Route, worker_slot_ranges
from nodedb_node.spelling import is_address

MAPPED = "::ffff:"

Value = str | int | list["Value"] | dict[str, "Value"]
Role = list[Value]  # the reply of ROLE: "master" or "slave", followed by its details


class NodeEndpoints(Struct, frozen=True):
    """A node as clients reach it; `ports`, `up` and `bounds` (the first vShards) are by worker."""

    number: int
    node_id: str
    host: str
    ports: Sequence[int]
    up: Sequence[bool]  # the worker's process serves now
    bounds: Sequence[int]


class Member(Struct, frozen=True):
    """One worker, as a cluster node."""

    id: str  # 40 hex digits, the same for as long as the data directory lives
    host: str
    port: int
    bus_port: int  # 0 = none
    slots: tuple[tuple[int, int], ...]  # inclusive ranges
    epoch: int
    up: bool = True  # the worker's process is serving
    tls: bool = False  # the port speaks TLS
    master: str = ""  # the id of this replica's master; empty for a master
    lost: int = 0  # how many of its slots nobody leads now
    worker: int = 0
    vshards: range = range(0)  # the vShards of which it can hold replicas


def member_id(node_id: str, worker: int) -> str:
    """A worker's name among cluster nodes: follows from the node's id, and differs from it."""
    return hashlib.sha1(f"{node_id}/worker/{worker}".encode(), usedforsecurity=False).hexdigest()


def advertised_host(announce: str, local_address: str) -> str:
    """The host to name to a client: the configured one, else the address the client itself connected to."""
    if announce:
        return announce
    if local_address.startswith(MAPPED):
        return local_address[len(MAPPED) :]
    return local_address.partition("%")[0]


def members(places: Sequence[NodeEndpoints], routes: Sequence[Route], tls: bool = False) -> list[Member]:
    """Every worker of these nodes, in order."""
    found = []
    ids = {place.number: place.node_id for place in places}
    for place in places:
        runs = [range(*pair) for pair in pairwise((*place.bounds, len(routes)))]
        for worker, (port, up) in enumerate(zip(place.ports, place.up, strict=True)):
            own = [route for route in routes if (route.node, route.worker) == (place.number, worker)]
            found.append(
                Member(
                    id=member_id(place.node_id, worker),
                    host=place.host,
                    port=port,
                    bus_port=0,
                    slots=tuple(worker_slot_ranges(routes, place.number, worker)),
                    epoch=max((route.epoch for route in own), default=0),
                    up=up,
                    tls=tls,
                    master="" if own else _choose_master(ids, routes[runs[worker].start : runs[worker].stop]),
                    lost=SLOTS_PER_VSHARD * sum(not route.serving for route in own),
                    worker=worker,
                    vshards=runs[worker],
                )
            )
    return found


def _choose_master(ids: Mapping[int, str], routes: Sequence[Route]) -> str:
    """The id of the member that leads most of these vShards; "" if nobody does. ids: of the nodes, by number."""
    count = Counter((route.node, route.worker) for route in routes if route.node in ids)
    if not count:
        return ""
    node, worker = max(sorted(count), key=count.__getitem__)
    return member_id(ids[node], worker)


def replicas(members: Sequence[Member], master: Member) -> list[Member]:
    """The replicas of this member."""
    return [member for member in members if member.master == master.id]


def cluster_slots_reply(members: Sequence[Member]) -> Value:
    """CLUSTER SLOTS: for each range, its first and last slot, then [host, port, id, metadata] of the master and its
    running replicas.

    A master's replicas are listed for only one slot, in a separate row, so that clients know every node if the master
    dies. Listing them for all slots would do harm: a replica takes over single groups, and once redis-py is redirected
    there, it treats the old master as a replica and omits it from commands to all masters.
    """
    rows: list[tuple[int, int, list[Member]]] = []
    for master in members:
        known = [member for member in replicas(members, master) if member.up]
        for first, last in master.slots:
            if known and first < last:
                rows.append((first, first, [master, *known]))
                first, known = first + 1, []
            rows.append((first, last, [master]))
    rows.sort(key=lambda row: row[0])
    return [[first, last, *map(_cluster_slots_entry, nodes)] for first, last, nodes in rows]


def slots_for_follower_reads(members: Sequence[Member]) -> Value:
    """CLUSTER SLOTS for follower reads: each range lists all workers whose vShards include it.

    Each master first appears alone in a row, because redis-py keeps the role in which it first saw a node.
    """
    rows: list[tuple[int, int, list[Member]]] = []
    cuts = sorted({member.vshards.start * SLOTS_PER_VSHARD for member in members})
    ranges = [
        (start, stop - 1, master)
        for master in members
        for first, last in master.slots
        for start, stop in pairwise([first, *(cut for cut in cuts if first < cut <= last), last + 1])
    ]
    for first, last, master in sorted(ranges, key=lambda row: row[0]):
        copies = [one for one in members if first // SLOTS_PER_VSHARD in one.vshards and one is not master and one.up]
        if all(known is not master for _, _, (known, *_) in rows):
            rows.insert(0, (first, first, [master]))
            first += 1
        if first <= last:
            rows.append((first, last, [master, *copies]))
    return [[first, last, *map(_cluster_slots_entry, nodes)] for first, last, nodes in rows]


def _cluster_slots_entry(member: Member) -> Value:
    return [member.host, member.port, member.id, {}]


def cluster_shards_reply(members: Sequence[Member]) -> Value:
    """CLUSTER SHARDS: a map per master: its slots as a flat list of bounds, and its nodes, itself first."""
    return [
        {
            "slots": [bound for pair in m.slots for bound in pair],
            "nodes": [_cluster_shards_entry(member) for member in (m, *replicas(members, m))],
        }
        for m in members
        if not m.master
    ]


def _cluster_shards_entry(member: Member) -> Value:
    return {
        "id": member.id,
        "tls-port" if member.tls else "port": member.port,
        "ip": member.host,
        "endpoint": member.host,
        **({} if is_address(member.host) else {"hostname": member.host}),
        "role": "replica" if member.master else "master",
        "replication-offset": 0,
        "health": "online" if member.up else "fail",
    }


def cluster_nodes_reply(members: Sequence[Member], myself: str) -> str:
    """CLUSTER NODES: a line per member."""
    return "".join(_cluster_nodes_line(member, member.id == myself) for member in members)


def _cluster_nodes_line(member: Member, myself: bool) -> str:
    named = "" if is_address(member.host) else f",{member.host}"
    address = f"{member.host}:{member.port}@{member.bus_port}{named}"
    role = "slave" if member.master else "master"
    flags = f"myself,{role}" if myself else role
    link = "connected" if member.up or myself else "disconnected"
    ranges = [str(first) if first == last else f"{first}-{last}" for first, last in member.slots]
    master = member.master or "-"
    return " ".join([member.id, address, flags, master, "0", "0", str(member.epoch), link, *ranges]) + "\n"


def role_command_reply(members: Sequence[Member], myself: str) -> Role:
    """ROLE: of a master its replicas, of a replica its master; offsets are zero, as nothing here counts in bytes."""
    by_id = {member.id: member for member in members}
    own = by_id[myself]
    if master := by_id.get(own.master):
        return ["slave", master.host, master.port, "connected" if master.up else "connect", 0]
    return ["master", 0, [[member.host, str(member.port), "0"] for member in replicas(members, own) if member.up]]


def cluster_info_reply(members: Sequence[Member], myself: str) -> str:
    """CLUSTER INFO: one name:value per line."""
    counts = [(m, sum(last - first + 1 for first, last in m.slots)) for m in members]
    assigned = sum(count for _, count in counts)
    lost = sum(member.lost for member in members)
    served = sum(count - member.lost for member, count in counts if member.up)
    rows = {
        "cluster_enabled": 1,
        "cluster_state": "ok" if assigned == SLOTS and not lost else "fail",
        "cluster_slots_assigned": assigned,
        "cluster_slots_ok": served,
        "cluster_slots_pfail": assigned - lost - served,
        "cluster_slots_fail": lost,
        "cluster_known_nodes": len(members),
        "cluster_size": sum(1 for _, count in counts if count),
        "cluster_current_epoch": max((m.epoch for m in members), default=0),
        "cluster_my_epoch": next((m.epoch for m in members if m.id == myself), 0),
        "cluster_stats_messages_sent": 0,
        "cluster_stats_messages_received": 0,
        "total_cluster_links_buffer_limit_exceeded": 0,
    }
    return "".join(f"{name}:{value}\r\n" for name, value in rows.items())
