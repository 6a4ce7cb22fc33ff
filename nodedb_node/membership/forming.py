"""What a node with an empty directory and the cluster's secret does next: join, found the cluster, or wait. Pure.

Invariant: only the first founder founds a cluster, and only when every other founder has proved that it is empty too.
Silence is never taken for emptiness, so a node that has lost its directory cannot found a second cluster while any
founder still has its own.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import NamedTuple

from msgspec import Struct

SECRET_BYTES_MIN = 32  # an eavesdropper can test guesses against a recorded join
OTHER_SECRET = "the secrets differ: give every node the same [peers] secret_file"
NO_SECRET = "it has no [peers] secret_file, and admits nodes only with a token"


class NodePresence(Struct, frozen=True):
    """What a node says about itself to those who have the secret."""

    name: str  # the node's canonical HOST:PORT
    cluster_id: str = ""  # empty while the node belongs to no cluster
    founders: tuple[str, ...] = ()  # the founders in the node's configuration
    has_seen_cluster: bool = False  # the node has found a member at some time, and has not been admitted yet


class ProbeReply(NamedTuple):
    """The result of asking one address of a founder or seed."""

    name: str
    address: str = ""  # "": the name could not be resolved
    presence: NodePresence | None = None
    why: str = ""  # the reason if `presence` is None
    is_silent: bool = False  # nothing replied at the address, not even with a wrong secret


class CreateCluster(NamedTuple):
    """The decision to start a new cluster."""


class JoinCluster(NamedTuple):
    """The decision to request admission from one of these members."""

    members: tuple[ProbeReply, ...]


class RetryLater(NamedTuple):
    """The decision to try again later. `why` is one line for the operator."""

    why: str


def derive_key_from_secret(secret: bytes) -> bytes:
    """The key that seals the messages; the secret itself is never sent. Raises ValueError if it is too short."""
    secret = secret.strip()
    if len(secret) < SECRET_BYTES_MIN:
        line = f"the secret has {len(secret)} characters, and needs {SECRET_BYTES_MIN}"
        raise ValueError(f"{line}: create one with openssl rand -hex 32")
    return hashlib.blake2b(secret, digest_size=32, person=b"nodedb-node form").digest()


def canonical_host_port(host: str, port: int) -> str:
    """Returns HOST:PORT in the canonical form by which nodes are compared."""
    return f"{host.lower().removesuffix('.')}:{port}"


def decide_next_step(own: NodePresence, replies: Sequence[ProbeReply]) -> CreateCluster | JoinCluster | RetryLater:
    """The next step after one round of asking all founders and seeds."""
    members = {reply: reply.presence.cluster_id for reply in replies if reply.presence and reply.presence.cluster_id}
    clusters = {cluster_id: reply.address for reply, cluster_id in members.items()}
    if len(clusters) > 1:
        places = " and ".join(sorted(clusters.values()))
        return RetryLater(
            f"the nodes at {places} have this secret but belong to different clusters: stop the wrong ones"
        )
    if members:
        return JoinCluster(tuple(members))
    why = _evidence_of_cluster(own, replies) or _describe_unconfirmed_founders(own, replies)
    if why:
        return RetryLater(why)
    if not own.founders:
        return RetryLater("no seed is a member of a cluster, and this node has no [peers] founders")
    if own.name != own.founders[0]:
        return RetryLater(f"there is no cluster yet: {own.founders[0]} founds it once it reaches the other founders")
    return CreateCluster()


def _evidence_of_cluster(own: NodePresence, replies: Sequence[ProbeReply]) -> str:
    """A sign that a cluster may exist although no member has answered; "" if there is none."""
    for reply in replies:
        if reply.presence is None and not reply.is_silent:
            return f"{reply.name} does not accept this node: {reply.why}"
    for presence in (own, *(reply.presence for reply in replies if reply.presence)):
        if presence.has_seen_cluster:
            line = f"{presence.name} has seen a cluster, but none of its members answers now"
            return f"{line}: start one, or empty that node's directory if the cluster is gone for good"
    return ""


def _describe_unconfirmed_founders(own: NodePresence, replies: Sequence[ProbeReply]) -> str:
    """Why some other founder does not count as empty; "" if all do."""
    silent = []
    for name in (name for name in own.founders if name != own.name):
        asked = [reply for reply in replies if reply.name == name]
        found = [reply.presence for reply in asked if reply.presence]
        if not found:
            silent.append(f"{name} ({asked[0].why if asked else 'not asked'})")
        for presence in found:
            if presence.name != name:
                return f"the node at {name} calls itself {presence.name}: list founders by their [node] announce"
            if presence.founders != own.founders:
                return f"{name} has other [peers] founders than this node: give all nodes the same list"
    if silent:
        return f"no answer from {', '.join(silent)}: a cluster is founded only when all founders are known to be empty"
    return ""
