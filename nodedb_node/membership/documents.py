"""Documents that all nodes of a cluster share, and the messages about them between control and worker 0. Data only.

Invariant: a document is stored in vShard 0 (csrc/commands/state.h), and every node has a replica or a copy. It is
replaced as a whole, by compare-and-set on its version. Worker 0 sends its documents to control, and forwards control's
updates to the group's leader. Each document names its cluster, and one from another cluster is ignored.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec import Struct

from nodedb_node.acl.files import UserHistory
from nodedb_node.membership.cluster import Cluster

MEMBERS: Final = 0
USERS: Final = 1
SECURITY: Final = 2
# Worker 0 does not send these to control: workers/frontend/shared_documents.py.
FUNCTIONS: Final = 3
SCHEMAS: Final = 4  # the definitions of search indexes
MIRRORS: Final = 5  # the archive and mirrors: `State` in membership/mirrors.py
BOOKMARK: Final = 6  # a mirror's position, which only its rounds write: `Saved` in mirror/replica/fence.py

# Ring message types, in addition to those of acl/messages.py. Worker to control.
DOCUMENT: Final = 5
REPLACED: Final = 6
LEAD: Final = 7  # the reply is a `Result` (acl/messages.py)
PLACES: Final = 8
CHECKED: Final = 9  # the body is a `Checked` (rpc/orders.py), or an error text
WORKER_STATE: Final = 10  # the body is a `WorkerState` (rpc/reports.py)
FETCHED: Final = 11  # the body is a list of `MetadataDocument`
MIRROR_REPLY: Final = 15  # the body is a `WorkerReply` (mirror/wire.py)
# Control to worker.
MIRROR_REQUEST: Final = 29  # the body is a `ToWorker` (mirror/wire.py)
REPLACE: Final = 20
CLUSTER: Final = 21
FIND_PLACES: Final = 22
CHECK: Final = 23  # the body is a `Check`, `Resume` or `Scrub` (rpc/orders.py)
SPLITS: Final = 24  # the splits that a single node must perform: {child: first vShard}
SOURCE: Final = 25  # the body is a `SourceLink` (membership/mirrors.py), or nil if the cluster is no mirror
FETCH: Final = 26  # asks for the leader's documents, for a catalog that lacks them


class MetadataDocument(Struct, frozen=True, array_like=True):
    """A document as the replica here has it; version 0 = there is none."""

    number: int
    version: int
    data: bytes = b""


class ReplaceDocument(Struct, frozen=True, array_like=True):
    """Replaces a document by `data` if its version is `expected`."""

    number: int
    expected: int
    data: bytes


class ReplaceDocumentReply(Struct, frozen=True, array_like=True):
    """The reply to ReplaceDocument: it succeeded, or another update won. `why` is set if it is impossible now, or if
    the outcome is unknown."""

    done: bool
    why: str = ""


class BackupIndexesReply(Struct, frozen=True, array_like=True):
    """The reply to FIND_PLACES: each vShard's log index at one consistent point between transactions, or an error."""

    indexes: list[int]
    why: str = ""


class LeadGroupsRequest(Struct, frozen=True, array_like=True):
    """Requests that this node lead these groups."""

    groups: list[int]


# ---- the documents' contents ----


class JoinToken(Struct, frozen=True):
    """A join token. A node that proves knowledge of its secret may join."""

    id: str
    key: bytes  # derived from the secret
    expires_s: int
    uses: int  # remaining uses
    joined: tuple[str, ...] = ()  # ids of the nodes that used it; their retries cost no further use


class MembersDocument(Struct, frozen=True):
    """The MEMBERS document: the nodes, and the join tokens."""

    cluster: Cluster
    tokens: tuple[JoinToken, ...] = ()


class UsersDocument(Struct, frozen=True, array_like=True):
    """USERS: each user's record by name. Version 0.10.0 skips the history."""

    users: dict[bytes, bytes]
    history: UserHistory = UserHistory()


class SecurityDocument(Struct, frozen=True, array_like=True):
    """SECURITY: the rows of metadata/securitycatalog.py."""

    rows: dict[bytes, bytes]


class _ClusterIdEnvelope(Struct, frozen=True, array_like=True):
    cluster_id: str
    content: msgspec.Raw


def encode_with_cluster_id(cluster_id: str, content: Struct) -> bytes:
    return msgspec.msgpack.encode(_ClusterIdEnvelope(cluster_id, msgspec.Raw(msgspec.msgpack.encode(content))))


def decode_if_same_cluster[T: Struct](data: bytes, cluster_id: str, kind: type[T]) -> T | None:
    """Decodes a document. Returns None if it is empty or belongs to another cluster."""
    if not data:
        return None
    owned = msgspec.msgpack.decode(data, type=_ClusterIdEnvelope)
    return msgspec.msgpack.decode(owned.content, type=kind) if owned.cluster_id == cluster_id else None
