"""The certificate and the Trust that a process currently uses, which are replaced while it runs.

Invariant: `verify_peer_chain` always uses one complete Trust. Only a newer Trust replaces it, and no revocation list's
number decreases. `reload` costs one stat if nothing has changed. When it returns true, the endpoint verifies all peers
again. The certificate is read before the Trust, so it is never newer than the Trust. The clock is an argument.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Callable, Sequence
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from nodedb_node.ids import ClusterId, NodeId
from nodedb_node.transport.credentials import authority, spiffe
from nodedb_node.transport.credentials.authority import DAY_S, SigningKey
from nodedb_node.transport.credentials.files import CredentialFiles
from nodedb_node.transport.credentials.reasons import Refusal
from nodedb_node.transport.credentials.trust import Trust, TrustError
from nodedb_node.transport.credentials.verify import ExpectedPeer, PeerIdentity, verify_peer

INSECURE_S = 3_650 * DAY_S


class OwnCertificate(NamedTuple):
    """The certificate of this node, the chain that is sent beside it, and the private key, as the cryptography library
    has them."""

    certificate: x509.Certificate
    chain: Sequence[x509.Certificate]
    key: ec.EllipticCurvePrivateKey


class LiveCredentials:
    """The credentials of one process, read from the files that control maintains."""

    insecure = False

    def __init__(self, files: CredentialFiles, wall_s: Callable[[], int]) -> None:
        self._files = files
        self._wall_s = wall_s
        self._own: OwnCertificate | None = None
        self._trust: Trust | None = None
        self._reset_key = b""

    @property
    def trust(self) -> Trust:
        assert self._trust is not None, "reload() said True before"
        return self._trust

    def own(self) -> OwnCertificate:
        """Returns the certificate for the next handshake."""
        assert self._own is not None, "reload() said True before"
        return self._own

    def verify_peer_chain(self, chain_der: Sequence[bytes], expected: ExpectedPeer) -> PeerIdentity | Refusal:
        """Verifies a peer's chain. It is called before any stream data is read, and again after each reload."""
        return verify_peer(chain_der, self.trust, self._wall_s(), expected)

    def reload(self) -> bool:
        """Loads the files that control has written, and returns true if they changed. Raises TrustError if they
        contradict the current Trust, and StartError if one is unreadable. The current credentials then stay in use."""
        changed = self._files.changed()
        if changed is None:
            return False
        found, held = changed
        if self._trust is not None and not may_replace_trust(self._trust, found):
            return False
        self._own = OwnCertificate(x509.load_der_x509_certificate(held.der), (), held.key.private)
        self._trust = found
        return True

    def reset_key(self) -> bytes:
        """Returns a secret of 32 bytes for stateless resets, which survives a restart of the node."""
        if not self._reset_key:
            secret = self._files.sealing_key().raw()
            self._reset_key = hmac.digest(secret, b"nodedb-node stateless reset 1", hashlib.sha256)
        return self._reset_key


class InsecureCredentials:
    """Credentials for `[peers] security = "insecure"`. They have a throwaway certificate, because TLS needs one."""

    insecure = True

    def __init__(self, cluster_id: ClusterId, node_id: NodeId, now_s: int) -> None:
        key = SigningKey.make()
        signer = authority.create_self_signed_ca(cluster_id, key, now_s)
        der = authority.issue(signer, key.public, spiffe.make_spiffe_id(cluster_id, node_id), now_s, INSECURE_S)
        self._own = OwnCertificate(x509.load_der_x509_certificate(der), (), key.private)
        self._reset_key = hashlib.sha256(f"insecure {cluster_id} {node_id}".encode()).digest()

    def own(self) -> OwnCertificate:
        return self._own

    def verify_peer_chain(self, chain_der: Sequence[bytes], expected: ExpectedPeer) -> PeerIdentity | Refusal:
        raise AssertionError("nobody is judged in insecure mode: ask `insecure` first")

    def reload(self) -> bool:
        return False

    def reset_key(self) -> bytes:
        return self._reset_key


def may_replace_trust(old: Trust, new: Trust) -> bool:
    """Whether `new` may take the place of `old`; TrustError when it contradicts it."""
    if new.cluster_id != old.cluster_id:
        raise TrustError(f"the trust of cluster {new.cluster_id}, ours is {old.cluster_id}")
    if new.generation <= old.generation:
        return False
    numbers = {known.fingerprint: known.revocations.number for known in old.authorities}
    for found in new.authorities:
        if found.revocations.number < numbers.get(found.fingerprint, 0):
            raise TrustError("a revocation list with a smaller number than the one in use")
    return True
