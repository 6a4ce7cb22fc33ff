"""Creates and renews one node's certificate, and writes the Trust for its processes.

Invariant: after `open` and after each `tick`, either the node has a certificate that its peers' verifier accepts, or
the failure is reported. The next call resumes any step that a crash interrupted: the pending key is kept, and the same
key gets the same certificate. In a cluster a renewal keeps the key, because without a majority the peers could not
learn a new one. Time is an argument.
"""

from __future__ import annotations

from nodedb_node.ids import ClusterId, NodeId
from nodedb_node.metadata.limits import TRUST_READ_S
from nodedb_node.metadata.security import KeyRevoked, LeafRow, SecurityStore
from nodedb_node.transport.credentials.certificate_authority import CertificateAuthority
from nodedb_node.transport.credentials.files import CredentialFiles
from nodedb_node.transport.credentials.reasons import Refusal
from nodedb_node.transport.credentials.schedule import renewal_due_s
from nodedb_node.transport.credentials.trust import Trust
from nodedb_node.transport.credentials.verify import ExpectedPeer, PeerIdentity, verify_peer

CHECK_S = 60  # how often expiry dates are checked


class CertificateRenewer:
    """The renewal of one node's certificate. All methods may raise ChangeRefused, StartError or TrustError: nothing was
    half done."""

    def __init__(
        self,
        store: SecurityStore,
        files: CredentialFiles,
        cluster_id: ClusterId,
        node_id: NodeId,
        leaf_s: int,
        *,
        keeps_key: bool = False,
    ) -> None:
        self.keeps_key = keeps_key
        self._store = store
        self._files = files
        self._node_id = node_id
        files.make()
        with files.locked():
            sealing = files.sealing_key()
        self.authority = CertificateAuthority(store, cluster_id, node_id, sealing, leaf_s)
        self._written = 0
        self._written_s = 0
        self._acknowledged = 0
        self._looked_s = 0

    def open(self, now_s: int) -> bool:
        """Sets up everything that the node needs to talk to peers. Returns true if it has just created the cluster's
        CA."""
        founded = self.ensure_authority(now_s)
        self.tick(now_s)
        return founded

    def ensure_authority(self, now_s: int) -> bool:
        """Creates the cluster's CA if there is none, and then returns true. A single node trusts a pending CA
        immediately, because with an expired one it could never start to confirm it."""
        founded = self.authority.create_first_authority(now_s)
        if len(list(self._store.read().live_nodes())) == 1:
            self.authority.acknowledge(self._store.generation())
        return founded

    def tick(self, now_s: int) -> str:
        """Does the renewals and updates that are due. Returns why the certificate was renewed, or an empty string. It
        is cheap enough to call every second."""
        if self._store.generation() == self._written and 0 <= now_s - self._looked_s < CHECK_S:
            self._acknowledge_trust_generation(now_s)
            return ""
        self._looked_s = now_s
        self._publish_changed(now_s)
        self.authority.publish_sealing_key()
        reason = self.renewal_reason(now_s)
        if reason:
            self.renew(now_s)
            self._publish_changed(now_s)
        self.authority.refresh_crls_and_prune(now_s)
        self._publish_changed(now_s)
        return reason

    def _publish_changed(self, now_s: int) -> None:
        if self._store.generation() != self._written:
            self.publish(now_s)

    def _acknowledge_trust_generation(self, now_s: int) -> None:
        """Confirms the current Trust, once all processes have had time to read it."""
        if self._acknowledged < self._written and now_s - self._written_s >= TRUST_READ_S:
            self._acknowledged = self._written
            self.authority.acknowledge(self._written)

    def renewal_reason(self, now_s: int) -> str:
        """Returns why the node's certificate must be renewed, or an empty string."""
        if self._files.certificate() is None:
            return "it had none"
        found = self._verify_own_certificate(now_s)
        if not isinstance(found, PeerIdentity):
            return f"peers would refuse it, {found}"
        row = self._store.read().leaves.get(f"{found.serial:x}")
        if row is None:
            return "it was not issued by this cluster's store"
        if now_s >= renewal_due_s(row.issued_s, row.not_after_s, row.serial):
            return "it is due"
        issuing = self._store.read().issuing_authority()
        if issuing is not None and issuing.fingerprint != row.issuer:
            return "another authority issues now"
        return ""

    def refusal(self, now_s: int) -> str:
        """The refusal that peers would give this node; "" when they would let it in."""
        found = self._verify_own_certificate(now_s)
        return str(found) if isinstance(found, Refusal) else ""

    def _verify_own_certificate(self, now_s: int) -> PeerIdentity | Refusal:
        held = self._files.certificate()
        return verify_peer([held.der] if held else [], self.authority.trust(), now_s, ExpectedPeer(self._node_id))

    def renew(self, now_s: int) -> LeafRow:
        """Gets a new key and certificate, and peers accept both keys until the old pin is dropped. If the key is kept,
        it gets a new certificate only when that is due."""
        held = self._files.certificate() if self.keeps_key else None
        with self._files.locked():
            if held is not None:
                row = self.authority.issue(held.key.request(self._node_id[:16]), self._node_id, now_s)
                self._files.install(row.certificate, held.key)
                return row
            key = self._files.next_key()
            try:
                row = self.authority.issue(key.request(self._node_id[:16]), self._node_id, now_s)
            except KeyRevoked:
                self._files.drop_next_key()
                key = self._files.next_key()
                row = self.authority.issue(key.request(self._node_id[:16]), self._node_id, now_s)
            self._files.install(row.certificate, key)
        return row

    def publish(self, now_s: int) -> Trust:
        """Writes the Trust by which the node's processes verify peers."""
        trusted = self.authority.trust()
        self._files.write_trust(trusted)
        self._written, self._written_s = trusted.generation, now_s
        return trusted
