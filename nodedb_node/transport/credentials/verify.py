"""Verifies a peer's certificate chain, for inbound and outbound connections alike. Pure.

Invariant: no input raises an exception, and anything unknown is refused. The chain must be one leaf that a trusted CA
has signed, optionally followed by that CA. The leaf must name this cluster and the expected node. The node must be a
member, and the key must be pinned for it. Peers are verified again when the Trust changes (live.py), and are closed
when their certificate expires (`PeerIdentity.until_s`). A node with a valid certificate that is neither a member nor
removed is accepted only on request, with `known` set to false.
"""

from __future__ import annotations

from collections.abc import Sequence

from cryptography.exceptions import InvalidSignature
from msgspec import Struct

from nodedb_node.ids import NodeId
from nodedb_node.transport.credentials import spiffe
from nodedb_node.transport.credentials.certificate import LeafCertificate, parse_leaf
from nodedb_node.transport.credentials.reasons import Refusal, RefusalReason
from nodedb_node.transport.credentials.spiffe import SpiffeId
from nodedb_node.transport.credentials.trust import Authority, Trust


class ExpectedPeer(Struct, frozen=True):
    """The peer that we expect. `node_id` is the one we dialled, or None where we were dialled and the peer says who it
    is. `unknown` lets in a node that membership does not know, for metadata catch-up only."""

    node_id: NodeId | None = None
    unknown: bool = False


ANYONE = ExpectedPeer()


class PeerIdentity(Struct, frozen=True, kw_only=True):
    """The identity of a peer that was let in. `known` is False only where ExpectedPeer.unknown allowed it; `until_s` is
    when it must be closed."""

    name: SpiffeId
    serial: int
    spki_sha256: bytes
    authority: bytes  # the issuing CA's fingerprint
    until_s: int
    known: bool
    generation: int  # the generation of the Trust that verified the peer

    @property
    def node_id(self) -> NodeId:
        return self.name.node_id


def verify_peer(
    chain_der: Sequence[bytes], trust: Trust, now_s: int, expected: ExpectedPeer = ANYONE
) -> PeerIdentity | Refusal:
    """Verifies a peer's chain (DER, leaf first) at the Unix time `now_s`. Returns its identity or a refusal."""
    if not chain_der:
        return Refusal(RefusalReason.NO_CERTIFICATE, "the peer showed no certificate")
    leaf = parse_leaf(chain_der[0])
    if isinstance(leaf, Refusal):
        return leaf
    issuer = _find_issuer(leaf, trust)
    if isinstance(issuer, Refusal):
        return issuer
    if len(chain_der) > 2 or (len(chain_der) == 2 and chain_der[1] != issuer.der):
        return Refusal(RefusalReason.WRONG_CHAIN, "certificates beside the leaf that are not its authority's")
    refusal = _check_validity_period(leaf, issuer, now_s)
    if refusal is not None:
        return refusal
    if leaf.serial in issuer.revocations.serials:
        return Refusal(RefusalReason.REVOKED, f"serial {leaf.serial:x} is on list {issuer.revocations.number}")
    name = spiffe.parse(leaf.uri)
    if name is None:
        return Refusal(RefusalReason.MALFORMED_NAME, f"{leaf.uri[:120]!r} does not spell spiffe://CLUSTER/node/NODE")
    return _check_membership(name, leaf, trust, expected) or PeerIdentity(
        name=name,
        serial=leaf.serial,
        spki_sha256=leaf.spki_sha256,
        authority=issuer.fingerprint,
        until_s=min(leaf.not_after_s, issuer.not_after_s),
        known=name.node_id in trust.membership.pins,
        generation=trust.generation,
    )


def _find_issuer(leaf: LeafCertificate, trust: Trust) -> Authority | Refusal:
    """Returns the trusted CA whose signature is on the certificate. The issuer's name alone proves nothing."""
    named = [authority for authority in trust.authorities if authority.subject == leaf.issuer]
    for authority in named:
        try:
            leaf.certificate.verify_directly_issued_by(authority.certificate)
        except InvalidSignature, ValueError, TypeError:
            continue
        return authority
    return Refusal(
        RefusalReason.OTHER_AUTHORITY, "its signature is not our authority's" if named else "not of our authority"
    )


def _check_validity_period(leaf: LeafCertificate, issuer: Authority, now_s: int) -> Refusal | None:
    """Checks the validity period. A trusted CA's start date is ignored, because it may come from a wrong clock."""
    if now_s < leaf.not_before_s:
        return Refusal(RefusalReason.NOT_YET_VALID, f"valid in {leaf.not_before_s - now_s} s; do the clocks agree?")
    if now_s > leaf.not_after_s:
        return Refusal(RefusalReason.EXPIRED, f"expired {now_s - leaf.not_after_s} s ago")
    if now_s > issuer.not_after_s:
        return Refusal(RefusalReason.EXPIRED, f"its authority expired {now_s - issuer.not_after_s} s ago")
    return None


def _check_membership(name: SpiffeId, leaf: LeafCertificate, trust: Trust, expected: ExpectedPeer) -> Refusal | None:
    """Checks that the node is a member, and that this key is pinned for it."""
    if name.cluster_id != trust.cluster_id:
        return Refusal(RefusalReason.OTHER_CLUSTER, f"it is of cluster {name.cluster_id}")
    if name.node_id in trust.membership.removed:
        return Refusal(RefusalReason.REMOVED_NODE, f"node {name.node_id} was removed from the cluster")
    if expected.node_id is not None and name.node_id != expected.node_id:
        return Refusal(RefusalReason.OTHER_NODE, f"it is node {name.node_id}, dialled was {expected.node_id}")
    pins = trust.membership.pins.get(name.node_id)
    if pins is None:
        return None if expected.unknown else Refusal(RefusalReason.UNKNOWN_NODE, f"node {name.node_id} is not a member")
    if leaf.spki_sha256 not in pins:
        return Refusal(RefusalReason.PIN_MISMATCH, f"the key is not one that node {name.node_id} was issued")
    return None
