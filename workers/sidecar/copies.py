"""Chooses the nodes that get a query which this node's sidecar cannot answer. Pure."""

from __future__ import annotations

from contextlib import suppress

from nodedb_node.config import ENTRY_BYTES_MAX
from nodedb_node.host.boot import BootParams
from nodedb_node.native.shm import SharedMemory
from workers.sidecar.link import Refused
from workers.sidecar.router import ClusterClient
from workers.sidecar.wire import Share

OTHER_NODES_MAX = 2  # how many are tried in one round
QUERY_BYTES_MAX = ENTRY_BYTES_MAX // 2
WORKER_SILENT = "TRYAGAIN a worker of this node is restarting or busy: try again in a moment"
TOO_LARGE = "TRYAGAIN this node's copy cannot answer, and the reply is too large to pass on: use another node"


def has_other_copies(boot: BootParams) -> bool:
    return boot.cluster is not None and len(boot.cluster.nodes) > 1


def other_nodes(boot: BootParams, peers: ClusterClient, turn: int) -> list[Share]:
    """Returns a worker of each of a few other nodes. It prefers leaders, which are alive and usually warm."""
    leaders = list[Share]()
    with suppress(Refused):
        leaders = [share for share in peers.shares() if share.node != boot.node_number]
    at = turn % max(1, len(leaders))
    workers = {share.node: share.worker for share in leaders[at:] + leaders[:at]}
    nodes = [*workers, *(node.number for node in boot.others if node.number not in workers)]
    return [Share(node, workers.get(node, 0), b"") for node in nodes[:OTHER_NODES_MAX]]


def require_live_workers(boot: BootParams, shm: SharedMemory, now_us: int) -> None:
    """Refuses a query that was passed on while another worker of this node is silent. The query would wait for that
    worker until its deadline, and its sender could then try no other node."""
    if shm.is_other_worker_away(boot.worker, boot.workers, now_us):
        raise Refused(WORKER_SILENT)


def checked_reply(reply: bytes) -> bytes:
    """Returns the reply to a query that was passed on. Raises Refused if it does not fit into a message."""
    if len(reply) > ENTRY_BYTES_MAX:
        raise Refused(TOO_LARGE)
    return reply
