"""The replies of SENTINEL and INFO, and the text of +switch-master, in the shapes of Redis Sentinel. Pure.

Fields about pings, votes and offsets are 0, because nothing here corresponds to them.
"""

from __future__ import annotations

from typing import NamedTuple

from nodedb_node import __version__
from nodedb_node.errors import Kind
from workers import resp
from workers.frontend.server_info import REDIS_VERSION
from workers.sentinel.discovery import CUT_OFF_MS, MasterSwitch, Offer, TopologyView

Fields = dict[str, object]

NO_MASTER = "ERR No such master with that name"
BY_NAME = (b"get-master-addr-by-name", b"master", b"replicas", b"slaves", b"sentinels", b"ckquorum")
WITHOUT_ARGUMENTS = (b"masters", b"myid", b"help")
REFUSED = {b"monitor", b"remove", b"set", b"reset", b"failover", b"config", b"flushconfig", b"debug"}
REFUSED |= {b"simulate-failure", b"is-master-down-by-addr", b"info-cache", b"pending-scripts"}
HELP = (
    "SENTINEL <subcommand> [<master name>]. This port only serves discovery:",
    "GET-MASTER-ADDR-BY-NAME <name>, MASTER <name>, MASTERS: a node that can serve.",
    "REPLICAS <name>, SLAVES <name>: the other nodes that can serve, unless all nodes name one master.",
    "SENTINELS <name>: the Sentinel ports of the other nodes.",
    "CKQUORUM <name>: whether a node can serve.",
    "MYID: this node's id.",
)


class ClientContext(NamedTuple):
    """The properties of a client's connection that Sentinel replies depend on."""

    name: str  # the configured master name
    tls: bool
    local_host: str  # the address at which the client reached this node

    def address(self, node: Offer) -> tuple[str, int]:
        return node.address(self.tls, self.local_host)


def sentinel_command_reply(asker: ClientContext, view: TopologyView, argv: list[bytes], version: int) -> bytes:
    """The reply to SENTINEL with a subcommand."""
    word = argv[1].lower()
    if word in REFUSED:
        advice = "this port only serves discovery; manage the cluster with nodedb-node"
        return resp.error(f"ERR SENTINEL {word.decode().upper()} is not supported: {advice}")
    if word not in BY_NAME + WITHOUT_ARGUMENTS:
        return resp.error(f"ERR unknown subcommand '{argv[1][:128].decode('latin-1')}'. Try SENTINEL HELP.")
    if len(argv) != 2 + (word in BY_NAME):
        return resp.error(Kind.WRONG_ARITY.value.format(name=f"sentinel|{word.decode()}"))
    if word in BY_NAME:
        return _reply_for_master_name(asker, view, word, argv[2] == asker.name.encode(), version)
    if word == b"masters":
        return resp.encode([_master_fields(asker, view, view.master)] if view.master else [], version)
    return resp.encode_status_set(list(HELP), 2) if word == b"help" else resp.encode(view.own.node_id, version)


def _reply_for_master_name(
    asker: ClientContext, view: TopologyView, word: bytes, is_known: bool, version: int
) -> bytes:
    master = view.master if is_known else None
    if word == b"get-master-addr-by-name":
        if master is None:
            return b"*-1\r\n" if version == 2 else resp.encode(None, version)
        return resp.encode([str(part) for part in asker.address(master)], version)
    if not is_known:
        return resp.error(NO_MASTER)
    if word == b"sentinels":
        return resp.encode([_sentinel_fields(peer) for peer in view.peers], version)
    if word in (b"replicas", b"slaves"):
        return resp.encode([_replica_fields(asker, node, master) for node in view.replicas] if master else [], version)
    if master is None:
        return resp.error(f"{NO_MASTER if word == b'master' else 'NOQUORUM no master'}: this node {view.condition}")
    if word == b"ckquorum":
        return b"+OK %d usable Sentinels. A node can serve\r\n" % (1 + len(view.peers))
    return resp.encode(_master_fields(asker, view, master), version)


def _node_fields(name: str, address: tuple[str, int], node: Offer, flags: str, more: Fields) -> resp.Value:
    fields: Fields = {"name": name, "ip": address[0], "port": address[1], "runid": node.node_id, "flags": flags}
    fields |= {"link-pending-commands": 0, "link-refcount": 1}
    fields |= {"last-ping-sent": 0, "last-ok-ping-reply": 0, "last-ping-reply": 0}
    fields |= {"down-after-milliseconds": CUT_OFF_MS} | more
    return {key: str(value) for key, value in fields.items()}


def _master_fields(asker: ClientContext, view: TopologyView, master: Offer) -> resp.Value:
    more: Fields = {"info-refresh": 0, "role-reported": "master", "role-reported-time": 0, "config-epoch": 0}
    more |= {"num-slaves": len(view.replicas), "num-other-sentinels": len(view.peers)}
    more |= {"quorum": 1, "failover-timeout": 0, "parallel-syncs": 0}
    return _node_fields(asker.name, asker.address(master), master, "master", more)


def _replica_fields(asker: ClientContext, node: Offer, master: Offer) -> resp.Value:
    (host, port), (master_host, master_port) = asker.address(node), asker.address(master)
    more: Fields = {"info-refresh": 0, "role-reported": "slave", "role-reported-time": 0, "master-link-down-time": 0}
    more |= {"master-link-status": "ok", "master-host": master_host, "master-port": master_port}
    more |= {"slave-priority": 100, "slave-repl-offset": 0, "replica-announced": 1}
    return _node_fields(f"[{host}]:{port}" if ":" in host else f"{host}:{port}", (host, port), node, "slave", more)


def _sentinel_fields(node: Offer) -> resp.Value:
    more: Fields = {"last-hello-message": 0, "voted-leader": "?", "voted-leader-epoch": 0}
    return _node_fields(node.node_id, (node.host, node.sentinel_port), node, "sentinel", more)


def info_reply(asker: ClientContext, view: TopologyView, wanted: list[bytes], version: int) -> bytes:
    server: Fields = {"redis_version": REDIS_VERSION, "redis_mode": "sentinel", "nodedb_version": __version__}
    server |= {"run_id": view.own.node_id, "tcp_port": view.own.sentinel_port}
    masters: Fields = {"sentinel_masters": int(view.master is not None), "sentinel_tilt": 0}
    masters |= {"nodedb_condition": view.condition.name.lower()}
    if view.master is not None:
        host, port = asker.address(view.master)
        counts = f"slaves={len(view.replicas)},sentinels={1 + len(view.peers)}"
        masters["master0"] = f"name={asker.name},status=ok,address={host}:{port},{counts}"
    names = {name.lower() for name in wanted}
    is_all = not names or not names.isdisjoint((b"all", b"default", b"everything"))
    sections = [
        f"# {title}\r\n" + "".join(f"{key}:{value}\r\n" for key, value in fields.items())
        for title, fields in (("Server", server), ("Sentinel", masters))
        if is_all or title.lower().encode() in names
    ]
    return resp.verbatim("\r\n".join(sections), version)


def switch_master_payload(asker: ClientContext, switch: MasterSwitch) -> bytes:
    return " ".join(map(str, (asker.name, *asker.address(switch.old), *asker.address(switch.new)))).encode()
