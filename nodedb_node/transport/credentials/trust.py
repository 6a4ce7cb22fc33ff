"""What a node trusts at one moment: the CAs, their revocation lists, and the members with their keys.

Invariant: a Trust is immutable and complete. It has one cluster and at least one CA, each with a revocation list that
the CA has signed. A newer Trust has a higher generation (live.py). An expired revocation list causes a warning, but
still applies: refusing all peers would keep the nodes from agreeing on a new one. Pins and membership still exclude the
keys that such a list may lack.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec import Struct

from nodedb_node.ids import ClusterId, NodeId
from nodedb_node.metadata.security import AUTHORITIES_MAX
from nodedb_node.transport.credentials.certificate import fingerprint


class TrustError(ValueError):
    """The set of authorities cannot be used; the text says which part of it and why."""


class Revocations(Struct, frozen=True):
    """One CA's certificate revocation list."""

    number: int
    this_update_s: int
    next_update_s: int
    serials: frozenset[int]


class Authority(Struct, frozen=True, kw_only=True):
    """A certificate authority of the cluster; `subject` is its name as DER."""

    certificate: x509.Certificate
    der: bytes
    crl: bytes  # the revocation list in DER
    fingerprint: bytes
    subject: bytes
    not_before_s: int
    not_after_s: int
    revocations: Revocations


class Membership(Struct, frozen=True):
    """The members of the cluster: the keys each member may show, and who was removed for good."""

    pins: Mapping[NodeId, frozenset[bytes]]
    removed: frozenset[NodeId] = frozenset()


class Trust(Struct, frozen=True, kw_only=True):
    """All inputs of peer verification, except for the time."""

    cluster_id: ClusterId
    generation: int
    authorities: tuple[Authority, ...]
    membership: Membership


def build_trust(
    cluster_id: ClusterId, generation: int, authorities: Iterable[tuple[bytes, bytes]], membership: Membership
) -> Trust:
    """Builds a Trust from (certificate, revocation list) pairs in DER. Raises TrustError if one is invalid."""
    read = tuple(load_authority(der, crl) for der, crl in authorities)
    if not 1 <= len(read) <= AUTHORITIES_MAX:
        raise TrustError(f"{len(read)} authorities; 1 to {AUTHORITIES_MAX} can be trusted")
    if len({found.fingerprint for found in read}) != len(read):
        raise TrustError("an authority is named twice")
    return Trust(cluster_id=cluster_id, generation=generation, authorities=read, membership=membership)


def load_authority(der: bytes, crl: bytes) -> Authority:
    """Parses and checks a CA with its revocation list. Both come from our own catalog, so a defect raises."""
    try:
        certificate = x509.load_der_x509_certificate(der)
        certificate.verify_directly_issued_by(certificate)
        basic = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
        usage = certificate.extensions.get_extension_for_class(x509.KeyUsage).value
    except (ValueError, TypeError, InvalidSignature, x509.ExtensionNotFound) as error:
        raise TrustError(f"not an authority's certificate: {str(error) or type(error).__name__}") from error
    if not basic.ca or basic.path_length != 0 or not usage.key_cert_sign or not usage.crl_sign:
        raise TrustError("an authority must be CA:TRUE with path length 0 and sign certificates and lists")
    return Authority(
        certificate=certificate,
        der=der,
        crl=crl,
        fingerprint=fingerprint(der),
        subject=certificate.subject.public_bytes(),
        not_before_s=int(certificate.not_valid_before_utc.timestamp()),
        not_after_s=int(certificate.not_valid_after_utc.timestamp()),
        revocations=load_revocations(certificate, crl),
    )


def load_revocations(issuer: x509.Certificate, der: bytes) -> Revocations:
    """Parses a revocation list, and verifies that the CA signed it."""
    key = issuer.public_key()
    try:
        found = x509.load_der_x509_crl(der)
        signed = isinstance(key, ec.EllipticCurvePublicKey) and found.is_signature_valid(key)
        number = found.extensions.get_extension_for_class(x509.CRLNumber).value.crl_number
        after = found.next_update_utc
    except (ValueError, TypeError, x509.ExtensionNotFound) as error:
        raise TrustError(f"not a revocation list: {str(error) or type(error).__name__}") from error
    if not signed or found.issuer != issuer.subject:
        raise TrustError("a revocation list that its authority did not sign")
    if after is None:
        raise TrustError("a revocation list without nextUpdate")
    return Revocations(
        number=number,
        this_update_s=int(found.last_update_utc.timestamp()),
        next_update_s=int(after.timestamp()),
        serials=frozenset(row.serial_number for row in found),
    )
