"""The requests of the mirror process and their replies: to its own node, and to those of other nodes. Data only.

The class names of requests travel between clusters of different versions, so they must not change.
"""

from __future__ import annotations

from msgspec import Struct

from nodedb_node.membership.mirrors import Address, MirroringState, SourceCredentials, SwitchoverPoint
from nodedb_node.mirror.stream.copying import RowBatch
from nodedb_node.mirror.stream.merge import CommittedEntry
from nodedb_node.mirror.stream.witness import LogFingerprint

# ---- to a worker, by way of control ----


class GetLogPositions(Struct, frozen=True, tag="Positions"):
    """Requests the log position of each of a worker's groups. Reply: a list of LogPosition."""


class LogPosition(Struct, frozen=True, array_like=True):
    """A local replica's vShard range and last applied entry. `closed_ms` is the current time if the replica leads and
    holds a lease, and otherwise 0."""

    group: int
    first: int
    stop: int
    index: int
    term: int
    closed_ms: int


class SpoolRowsToFile(Struct, frozen=True, tag="Spool"):
    """Writes some vShards from `first` on into a file, from a checkpoint that holds the entry at `floor`. Reply: the
    file's path, or "" while there is no such checkpoint."""

    first: int
    stop: int
    floor: int


class RunInternalCommand(Struct, frozen=True, tag="Call"):
    """Runs an internal command on vShard 0. Reply: its raw reply."""

    argv: list[bytes]


class ReadDocument(Struct, frozen=True, tag=True):
    """Reads a shared document, at least as new as the leader's copy. Reply: its version and its bytes."""

    number: int


class ReadFence(Struct, frozen=True, tag=True):
    """Reads whether vShard 0 refuses clients' writes (its fence), at least as recently as the leader knows."""


class GetVShardHashes(Struct, frozen=True, tag="Hashes"):
    """Requests from a worker or node the data hashes of those vShards that it leads. Reply: a VShardHash by vShard."""

    vshards: list[int]


ToWorker = GetLogPositions | SpoolRowsToFile | GetVShardHashes | RunInternalCommand | ReadDocument | ReadFence


class WorkerReply(Struct, frozen=True, array_like=True):
    """A worker's reply in MessagePack, or an error message in `why`."""

    data: bytes
    why: str = ""


# ---- to control ----


class ForwardToWorker(Struct, frozen=True, tag="AskWorker"):
    """Makes control forward an encoded request to a worker. Reply: a WorkerReply."""

    worker: int
    request: bytes


class GetClusterView(Struct, frozen=True, tag="Look"):
    """Requests control's current view of the cluster. Reply: a ClusterView."""


class ClusterView(Struct, frozen=True, kw_only=True):
    """The cluster as control knows it. `version` is that of `state`, and -1 while the replica here is behind."""

    version: int = -1
    state: MirroringState = MirroringState()
    hosts: dict[str, str] = {}  # each node's host, by node id; empty on a single node
    level: int = 0
    recoveries: int = 0
    users: dict[bytes, bytes] = {}


class SetUsers(Struct, frozen=True, tag=True):
    """Replaces all ACL users of the cluster. Reply: None."""

    users: dict[bytes, bytes]


ToControl = ForwardToWorker | GetClusterView | SetUsers

# ---- to the mirror process of another node ----


class Hello(Struct, frozen=True):
    """The first message on a connection. Receiver 0 is a node of the same cluster."""

    receiver: int
    secret: bytes


class DescribeCluster(Struct, frozen=True, tag="Greet"):
    """Requests a description of the cluster. `owner` is the caller's cluster id, or "" if that cluster is yet to be
    created. Reply: a ClusterDescription."""

    owner: str


class ClusterDescription(Struct, frozen=True, kw_only=True):
    """The reply to DescribeCluster, which describes the answering node and its cluster."""

    node: str
    owner: str
    folders: tuple[str, ...]
    history: str
    level: int
    addresses: dict[str, Address]
    is_mirror: bool
    handover: SwitchoverPoint | None
    families: tuple[str, ...] = ()


class MirrorReport(Struct, frozen=True):
    """A mirror's status, with the credentials and addresses that its source needs to follow it after a switch. An empty
    host stands for the request's source address."""

    owner: str
    state: str
    lag_ms: int | None
    back: SourceCredentials | None
    addresses: dict[str, Address]
    transport: str = "tcp"  # older versions omit this field, and use only TCP


class FetchLog(Struct, frozen=True, tag="Fetch"):
    """Requests each group's log entries after the index in `after`. The source may delete the entries up to `passed`,
    if that is given. Reply: a FetchLogReply."""

    after: dict[int, int]
    passed: dict[int, int] | None = None
    report: MirrorReport | None = None  # the mirror's status; the archive sends none
    users_digest: bytes = b""  # hash of the ACL users that the mirror has
    witnesses: dict[int, LogFingerprint] = {}  # by group: a fingerprint of the log received so far


class FetchLogReply(Struct, frozen=True, kw_only=True):
    """The reply to FetchLog. `busy` is set if the node may have more entries than it returned."""

    history: str
    level: int
    positions: list[LogPosition]  # positions of the groups that the node leads
    entries: dict[int, list[CommittedEntry]]
    busy: bool
    addresses: dict[str, Address] = {}  # addresses of the source's nodes; sent only to mirrors
    users_digest: bytes = b""  # hash of the ACL users; sent only to mirrors, by the leader of group 0
    users: dict[bytes, bytes] | None = None  # the source's ACL users, if the mirror's differ
    witnesses: dict[int, LogFingerprint] = {}  # log fingerprints of the groups in `positions` or `entries`
    contradicted: list[int] = []  # groups whose local log differs from what the receiver has seen
    unchecked: list[int] = []  # groups whose local log is still too short to compare with the receiver's


class CopyRows(Struct, frozen=True, tag="Copy"):
    """Requests the rows of some vShards (see SpoolRowsToFile). `more` continues the previous request. Reply: a
    CopyRowsReply."""

    first: int
    stop: int
    floor: int
    more: bool = False


class CopyRowsReply(Struct, frozen=True):
    pieces: list[RowBatch]
    more: bool


class CheckStoredRows(Struct, frozen=True, tag="Audit"):
    """Starts or polls a check of the node's stored rows for damage. Reply: an AuditReply (rpc/orders.py)."""

    token: str


class ForwardAdminRequest(Struct, frozen=True, tag="Forward"):
    """An operator's order in MessagePack. Reply: the answer of the node that leads group 0; None from the others."""

    order: bytes


ToNode = DescribeCluster | FetchLog | CopyRows | GetVShardHashes | CheckStoredRows | ForwardAdminRequest
