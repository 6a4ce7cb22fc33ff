"""The numbers of all message types.

Invariant: a number is never reused. A request of an unknown type is answered `unsupported`, and an unknown one-way
message is dropped. Neither ends the session, so a newer node can talk to an older one. Each type's body is defined by
the code that uses it.
"""

from __future__ import annotations

from enum import IntEnum

from msgspec import Struct

from nodedb_node.ids import Process
from nodedb_node.rpc.hello import Hello


class Type(IntEnum):
    """The message type in a frame's header."""

    HELLO = 1
    WELCOME = 2
    GOAWAY = 3  # the sender makes no new requests on this session, but still replies
    FAREWELL = 4  # after GOAWAY: all the sender's requests are answered, so the receiver may close
    ECHO = 8  # answered with its own body
    # 9 is reserved: routed requests, which no version sent
    DISCARD = 10  # answered with an empty body; measures throughput
    STREAM = 11  # the next bytes of a connection on the mirror port: transport/streams.py
    # 16 to 19 are retired
    # 32..47: between members of groups
    RAFT = 32  # a Raft message: multiraft/wire.py
    COMMANDS = 34  # client commands that are forwarded to the leader: csrc/groups/queues/forward.c
    REPLIES = 35  # the replies to forwarded commands
    MESSAGES = 37  # pub/sub messages: csrc/channels/pubsub.c
    BUNDLE = 38  # appends and answers of many groups: csrc/groups/raft_bundle.h
    LEADERS = 36  # groups that the sender leads: [[group, term], ...] in msgpack
    NOTIFY = 39  # the keyspace notification classes, and when they were set: [ms, classes] in msgpack
    MAXMEMORY = 40  # the memory limit and policy, and when each was set: [ms, bytes, ms, policy] in msgpack
    RDMA = 41  # opens, counts or closes a window for RDMA writes: rpc/rdma.py
    DOCUMENTS = 42  # the sender's versions of the shared documents, or a request for one, in msgpack
    CLOCK = 43  # asks a worker for its wall clock; the answer is milliseconds since 1970 in msgpack
    SENTINEL = 44  # asks worker 0 whether Sentinel clients may be sent to it: workers/sentinel/discovery.py
    HEALTH = 45  # asks worker 0 for its node's latencies: membership/health.py
    DAMAGED = 46  # the sender's damaged replicas: [[group, replica id], ...] in msgpack
    SPLITS = 47  # committed splits that the sender knows of: [[child, first vShard], ...] in msgpack
    SNAPSHOT = 33  # a msgpack list of snapshot messages: multiraft/snapshot/messages.py
    # 48..63: membership and metadata; 64..: transactions, queries
    INDEX = 72  # a question about search indexes, for a worker: workers/frontend/relay.py
    STATE_HASHES = 48  # requests the state hashes of a worker's groups: rpc/hashes.py
    NODE_REPORT = 49  # requests a node's health report from its control process: rpc/reports.py
    PLACES = 50  # exchanges node addresses with a control process: rpc/addresses.py
    RELAYED_REPORT = 51  # asks a control process to fetch the report of a third node: rpc/reports.py
    AUDIT = 52  # a tool asks a control process to read its node's stored rows: Audit and AuditReply of rpc/orders.py
    JOINS = 55  # asks a control process for its audit records of joins: JoinRecord of rpc/orders.py
    HASH_REPORT = 56  # the hashes of the sender's replicas: Report of workers/shard/replica_comparison.py
    LEAVING = 57  # the sender shuts down; answered once the receiver has no more commands under way to it
    REAPED = 58  # from a control process to a worker: a `ReapedWorker`
    DATAGRAMS = 59  # asks worker 0 how many datagrams it has counted on this connection: membership/loss.py


class ReapedWorker(Struct, frozen=True, array_like=True):
    """Says that a worker of the sender's node has exited. The fields are those of that worker's greeting."""

    lane: Process
    generation: int
    nonce: bytes


# The types that the lane_bulk_bytes metrics count.
BULK_TYPES = frozenset({int(Type.SNAPSHOT), int(Type.DISCARD)})

# The bodies that `peer protocol` describes. The others belong to the parts that send them.
BODIES: dict[Type, type[Struct]] = {Type.HELLO: Hello, Type.WELCOME: Hello}
