"""Parses a peer's certificate into plain values, or into a refusal that names the defect.

Invariant: no input raises an exception. All fields that verification needs are read here, so that lazy parsing cannot
fail later. Only the form that authority.py creates is accepted: version 3, a P-256 key, ECDSA with SHA-256, CA:FALSE,
digitalSignature, client and server usage, and one URI as the only name. verify.py checks issuer, dates and identity.
"""

from __future__ import annotations

import hashlib
import warnings

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, ExtensionOID, SignatureAlgorithmOID
from msgspec import Struct

from nodedb_node.transport.credentials.reasons import Refusal, RefusalReason

CERTIFICATE_BYTES_MAX = 4096  # a node's certificate has about 600 bytes
NAMES_SHOWN = 3

_USAGES = frozenset({ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH})
_UNDERSTOOD = frozenset(
    {
        ExtensionOID.BASIC_CONSTRAINTS,
        ExtensionOID.KEY_USAGE,
        ExtensionOID.EXTENDED_KEY_USAGE,
        ExtensionOID.SUBJECT_ALTERNATIVE_NAME,
        ExtensionOID.AUTHORITY_KEY_IDENTIFIER,
        ExtensionOID.SUBJECT_KEY_IDENTIFIER,
    }
)


class LeafCertificate(Struct, frozen=True, kw_only=True):
    """The contents of a node's certificate. `uri` is as written; times are seconds since 1970."""

    certificate: x509.Certificate
    issuer: bytes  # the issuer's name in DER
    serial: int
    not_before_s: int
    not_after_s: int
    spki_sha256: bytes
    uri: str


def fingerprint(der: bytes) -> bytes:
    """SHA-256 of a certificate: how an authority is named everywhere."""
    return hashlib.sha256(der).digest()


def spki_sha256(key: ec.EllipticCurvePublicKey) -> bytes:
    """SHA-256 of a public key as SubjectPublicKeyInfo: what is pinned."""
    return hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()


def parse_leaf(der: bytes) -> LeafCertificate | Refusal:
    """Parses a node's certificate, or returns a refusal. No input makes it raise."""
    if not der:
        return Refusal(RefusalReason.NO_CERTIFICATE, "the certificate is empty")
    if len(der) > CERTIFICATE_BYTES_MAX:
        return Refusal(RefusalReason.MALFORMED, f"{len(der)} bytes, at most {CERTIFICATE_BYTES_MAX} are read")
    try:
        with warnings.catch_warnings(action="ignore"):  # a peer's bytes write no lines to standard error
            return _extract_leaf(x509.load_der_x509_certificate(der))
    except Exception as error:  # noqa: BLE001 - hostile bytes: any failure of the library to read them is a refusal
        return Refusal(RefusalReason.MALFORMED, f"not a certificate: {type(error).__name__}")


def _extract_leaf(certificate: x509.Certificate) -> LeafCertificate | Refusal:
    key = certificate.public_key()
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        return Refusal(RefusalReason.WRONG_ALGORITHM, "the key is not of P-256")
    if certificate.signature_algorithm_oid != SignatureAlgorithmOID.ECDSA_WITH_SHA256:
        name = certificate.signature_algorithm_oid.dotted_string
        return Refusal(RefusalReason.WRONG_ALGORITHM, f"signed by algorithm {name}, not ECDSA with SHA-256")
    if certificate.version is not x509.Version.v3 or certificate.serial_number <= 0:
        return Refusal(RefusalReason.MALFORMED, "not of version 3 with a positive serial number")
    refusal = _check_key_usage(certificate.extensions)
    if refusal is not None:
        return refusal
    uri = _subject_uri(certificate.extensions)
    if isinstance(uri, Refusal):
        return uri
    return LeafCertificate(
        certificate=certificate,
        issuer=certificate.issuer.public_bytes(),
        serial=certificate.serial_number,
        not_before_s=int(certificate.not_valid_before_utc.timestamp()),
        not_after_s=int(certificate.not_valid_after_utc.timestamp()),
        spki_sha256=spki_sha256(key),
        uri=uri,
    )


def _check_key_usage(extensions: x509.Extensions) -> Refusal | None:
    """Returns a refusal unless the certificate is for exactly client and server authentication."""
    for extension in extensions:
        if extension.critical and extension.oid not in _UNDERSTOOD:
            return Refusal(
                RefusalReason.WRONG_USAGE, f"critical extension {extension.oid.dotted_string} is not understood"
            )
    basic = _find_extension(extensions, x509.BasicConstraints)
    if basic is None or basic.ca:
        return Refusal(RefusalReason.WRONG_USAGE, "an authority's certificate" if basic else "does not say CA:FALSE")
    usage = _find_extension(extensions, x509.KeyUsage)
    if usage is None or not usage.digital_signature or usage.key_cert_sign or usage.crl_sign:
        return Refusal(RefusalReason.WRONG_USAGE, "the key usage is not digitalSignature alone")
    extended = _find_extension(extensions, x509.ExtendedKeyUsage)
    if extended is None or frozenset(extended) != _USAGES:
        named = "none" if extended is None else ",".join(sorted(oid.dotted_string for oid in extended)[:NAMES_SHOWN])
        return Refusal(RefusalReason.WRONG_USAGE, f"extended key usage {named}, not serverAuth and clientAuth")
    return None


def _subject_uri(extensions: x509.Extensions) -> str | Refusal:
    """Returns the certificate's only alternative name, a URI. The subject's common name is ignored."""
    names = _find_extension(extensions, x509.SubjectAlternativeName)
    uris = [] if names is None else [name.value for name in names if isinstance(name, x509.UniformResourceIdentifier)]
    if names is None or not uris:
        return Refusal(RefusalReason.NO_NAME, "no URI among its alternative names")
    if len(uris) > 1:
        return Refusal(RefusalReason.SEVERAL_NAMES, f"{len(uris)} URIs among its alternative names")
    if len(list(names)) > 1:
        return Refusal(RefusalReason.MALFORMED_NAME, "alternative names beside the URI")
    return uris[0]


def _find_extension[T: x509.ExtensionType](extensions: x509.Extensions, kind: type[T]) -> T | None:
    """Returns the value of an extension, or None if it is absent."""
    try:
        return extensions.get_extension_for_class(kind).value
    except x509.ExtensionNotFound:
        return None
