"""The greeting that each side of a connection sends first: its identity, cluster, generation and protocol versions.
Pure.

Invariant: nothing else is interpreted until the greeting is accepted, and validating it changes no state. The session
uses the highest common version. The certificate establishes the identity, and the greeting must agree with it. New
fields go at the end with a default, and unknown ones are skipped.
"""

from __future__ import annotations

from enum import IntEnum

import msgspec
from msgspec import Struct

from nodedb_node.errors import UNREADABLE
from nodedb_node.ids import ClusterId, NodeId, Process

MAGIC = b"ndb\x00lane"
# The versions have the same messages. A peer that offers only the first is of 0.10.0 or earlier, and its greeting does
# not say which. A node accepts it only while Cluster.admits_last_release.
VERSION_MIN = 1
VERSION_MAX = 2
ALPN = "nodedb-lane"

# ANY_LANE is the lane of a command-line tool, and a wildcard when dialling. ANYONE is the wildcard for a node.
ANY_LANE = Process(0xFFFF)
ANYONE = NodeId("")


class Feature(IntEnum):
    """The bits of `features`. A feature is used if both sides have it. Changes to replicated state need an apply level
    instead. Bit 0 is retired."""

    HANDOVER = 1  # a new session can take over from one in use: transport/handover.py


FEATURES = 1 << Feature.HANDOVER


class CloseReason(IntEnum):
    """The reasons for closing a connection, which are sent as its QUIC application close code."""

    GOODBYE = 0x100  # an orderly end, after a drain or at shutdown
    NO_CERTIFICATE = 0x101
    IDENTITY = 0x102  # the certificate is invalid, or names another node than expected
    NOT_MEMBER = 0x103
    REMOVED = 0x104
    CLUSTER_MISMATCH = 0x105
    VERSION = 0x106
    STALE_GENERATION = 0x107
    CLONE = 0x108  # another process has already used this generation
    GARBLED = 0x109  # a protocol error, or no greeting in time
    FLOOD = 0x10A  # streams that have no class
    REPLACED = 0x10B  # a newer connection of the same peer took its place
    BUSY = 0x10C  # try again: too many handshakes, or the previous holder of this identity is being checked
    SPOOFED = 0x10D  # a message claims another origin than the connection's
    CERTIFICATE_CHANGED = 0x10E  # the peer's certificate was revoked, or ours replaced
    IN_USE = 0x10F  # another process has this identity, and has answered since this one first connected
    EARLIER_EPOCH = 0x110  # the cluster was recovered or cloned without the refused node
    LATER_EPOCH = 0x111  # the cluster was recovered or cloned without the node that refuses


class Hello(Struct, frozen=True, gc=False, array_like=True):
    """The first message of each side. `nonce` is random for each start of a process, and distinguishes two with the
    same generation."""

    magic: bytes
    version_min: int
    version_max: int
    features: int
    cluster_id: ClusterId
    node_id: NodeId
    generation: int
    nonce: bytes
    cluster_epoch: int  # see Cluster.lane_epoch; 0 is not checked
    lane: Process  # the sender's lane
    to_lane: Process  # the lane that it wants to reach
    bulk: bool  # unused; it keeps the later fields in their places
    software: str = ""
    takes_over: bool = False  # this session continues the one that the sender has in use


class Refusal(Struct, frozen=True, gc=False):
    """The close code of a refused connection, with an explanation for people."""

    why: CloseReason
    text: str = ""


def duplicate_identity_refusal(holder: str, confirmed: bool) -> Refusal:
    """Returns the refusal for a process whose identity is in use at the address `holder`. It is temporary until it is
    `confirmed` that the holder is alive."""
    if confirmed:
        return Refusal(CloseReason.IN_USE, f"this node is already running at {holder}"[:TEXT_MAX])
    return Refusal(CloseReason.BUSY, f"checking whether this node is still running at {holder}"[:TEXT_MAX])


class LocalIdentity(Struct, frozen=True, gc=False):
    """This process's identity, as its greetings state it."""

    cluster_id: ClusterId
    node_id: NodeId
    generation: int
    nonce: bytes
    lane: Process
    cluster_epoch: int = 0
    software: str = ""
    version_min: int = VERSION_MIN
    version_max: int = VERSION_MAX

    def hello(self, to_lane: Process, takes_over: bool = False) -> Hello:
        return Hello(
            magic=MAGIC,
            version_min=self.version_min,
            version_max=self.version_max,
            features=FEATURES,
            cluster_id=self.cluster_id,
            node_id=self.node_id,
            generation=self.generation,
            nonce=self.nonce,
            cluster_epoch=self.cluster_epoch,
            lane=self.lane,
            to_lane=to_lane,
            bulk=False,
            software=self.software,
            takes_over=takes_over,
        )


TEXT_MAX = 200
NONCE_BYTES = 16
_encoder = msgspec.msgpack.Encoder()
_hello = msgspec.msgpack.Decoder(Hello)


def encode(hello: Hello) -> bytes:
    return _encoder.encode(hello)


def decode_hello(body: bytes) -> Hello | Refusal:
    """Returns the greeting, or a refusal if it is malformed."""
    try:
        hello = _hello.decode(body)
    except UNREADABLE as error:
        return Refusal(CloseReason.GARBLED, f"not a greeting: {error}"[:TEXT_MAX])
    if hello.magic != MAGIC:
        return Refusal(CloseReason.GARBLED, "not a greeting of this protocol")
    if hello.version_min > hello.version_max or hello.version_min < 1:
        return Refusal(CloseReason.GARBLED, f"versions {hello.version_min}..{hello.version_max} are no range")
    if len(hello.nonce) != NONCE_BYTES or hello.generation < 1:
        return Refusal(CloseReason.GARBLED, "no generation, or a nonce of another length")
    return hello


def negotiate_protocol_version(local: LocalIdentity, peer: Hello) -> int | Refusal:
    """Returns the highest version that both sides support, or a refusal."""
    version = min(local.version_max, peer.version_max)
    if version < max(local.version_min, peer.version_min):
        ours, theirs = f"{local.version_min}..{local.version_max}", f"{peer.version_min}..{peer.version_max}"
        return Refusal(CloseReason.VERSION, f"we speak {ours}, you {theirs}: upgrade the older one")
    return version


def validate(local: LocalIdentity, peer: Hello, certified: NodeId | None, dialled: NodeId | None) -> int | Refusal:
    """Returns the session's protocol version, or a refusal.

    `certified` is the node that the certificate names, or None in insecure mode. `dialled` is the node that we meant to
    reach, or None if any will do.
    """
    version = negotiate_protocol_version(local, peer)
    if isinstance(version, Refusal):
        return version
    if peer.cluster_id != local.cluster_id:
        text = f"this is cluster {local.cluster_id}, you are of {peer.cluster_id}"
        return Refusal(CloseReason.CLUSTER_MISMATCH, text[:TEXT_MAX])
    if certified is not None and peer.node_id != certified:
        return Refusal(CloseReason.IDENTITY, f"greeted as {peer.node_id}, certified as {certified}"[:TEXT_MAX])
    if peer.cluster_epoch and local.cluster_epoch and peer.cluster_epoch != local.cluster_epoch:
        why = CloseReason.EARLIER_EPOCH if peer.cluster_epoch < local.cluster_epoch else CloseReason.LATER_EPOCH
        return Refusal(why, f"the cluster epochs differ: {peer.cluster_epoch} and {local.cluster_epoch}")
    if (peer.node_id, peer.lane) == (local.node_id, local.lane):
        return Refusal(CloseReason.GOODBYE, "this process dialled itself")
    if dialled is not None and peer.node_id != dialled:
        return Refusal(CloseReason.IDENTITY, f"dialled {dialled}, found {peer.node_id}"[:TEXT_MAX])
    return version
