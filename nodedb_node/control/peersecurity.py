"""Creates and renews the node's peer credentials, or warns that it has none. Does I/O: reads the clocks.

Invariant: with `[peers] security = "mtls"`, a node starts only with a certificate that its peers accept. A later
renewal that fails is logged, counted and retried after ten seconds, and the node continues with its current
certificate. In insecure mode no credentials are created, and a warning is logged every minute. Only a certificate's
names and dates are ever logged.
"""

from __future__ import annotations

import time

from nodedb_node import log
from nodedb_node.admin.facts import PeerFacts
from nodedb_node.admin.loops import LoopMetrics
from nodedb_node.clocks.system import wall_s
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.boot import BootParams
from nodedb_node.ids import ClusterId, NodeId
from nodedb_node.metadata.security import ChangeRefused, SecurityState, SecurityStore
from nodedb_node.transport.credentials.authority import DAY_S
from nodedb_node.transport.credentials.files import CredentialFiles
from nodedb_node.transport.credentials.live import LiveCredentials
from nodedb_node.transport.credentials.renewal import CertificateRenewer
from nodedb_node.transport.credentials.trust import TrustError

WARNED_S = 60
RETRY_S = 10
INSECURE = "peers are NOT checked, so anyone can act as a node: [peers] security is insecure"


class PeerSecurity:
    """Keeps and renews the TLS certificates that nodes use with each other."""

    def __init__(self, store: SecurityStore, boot: BootParams, loop: LoopMetrics) -> None:
        self._store = store
        self._boot = boot
        self._loop = loop
        self._insecure = boot.config.peers.security == "insecure"
        self._files = CredentialFiles(boot.data_dir)
        self._renewal: CertificateRenewer | None = None
        self._written = LiveCredentials(self._files, wall_s)
        self._facts = PeerFacts(insecure=self._insecure)
        self._warned_s = 0
        self._warnings = 0
        self._failed_s = 0

    def open(self, now_s: int) -> PeerFacts:
        """Creates or loads the credentials that peers will ask for. Raises StartError if that is impossible."""
        if self._insecure:
            return self._warn_if_insecure(now_s)
        boot = self._boot
        days = boot.config.peers.certificate_days
        try:
            ids = ClusterId(boot.cluster_id), NodeId(boot.node_id)
            together = boot.cluster is not None
            renewal = CertificateRenewer(self._store, self._files, *ids, days * DAY_S, keeps_key=together)
            if renewal.ensure_authority(now_s):
                log.info("the cluster's certificate authority was created", cluster=boot.cluster_id)
            self._renewal = renewal
            # Write the credential files before loading them. If the disk is full, the previous run's files are used.
            self._renew_if_due(now_s)
            refusal = renewal.refusal(now_s)
            self._reload_changed_credentials()
        except (ChangeRefused, TrustError, OSError) as error:
            raise StartError(ExitCode.DATA, f"the node cannot get a certificate: {error}") from error
        if refusal:
            raise StartError(
                ExitCode.DATA, f"peers would refuse this node, {refusal}; the log says why it is not renewed"
            )
        return self._facts

    def issue_node_certificate(self, node_id: str, request: bytes, sealing_key: bytes, now_s: int) -> bytes:
        """Admits a joining node and returns its new certificate in DER. Raises ChangeRefused or RequestError."""
        assert self._renewal is not None, "opened before"
        row = self._renewal.authority.issue(request, NodeId(node_id), now_s)
        self._renewal.authority.admit(NodeId(node_id), sealing_key)
        self._renew_if_due(now_s)
        return row.certificate

    def remove(self, node_id: str, now_s: int) -> None:
        """Bans a removed node's certificate. Idempotent: every node does this, so if one fails another succeeds."""
        known = self._store.read().nodes.get(NodeId(node_id))
        if self._renewal is None or known is None or known.removed_s:
            return
        try:
            self._renewal.authority.remove(NodeId(node_id), now_s)
        except (ChangeRefused, StartError) as error:
            log.error("could not ban a removed node's certificate", node=node_id, why=error)

    def with_complete_crls(self, state: SecurityState, now_s: int) -> SecurityState:
        return self._renewal.authority.with_complete_crls(state, now_s) if self._renewal else state

    def in_cluster(self) -> None:
        """Notes that the node now has peers, so that certificate renewals keep its private key."""
        if self._renewal is not None:
            self._renewal.keeps_key = True

    def tick(self, now_s: int) -> PeerFacts:
        """Renews the certificate if that is due, and logs warnings. Called every second."""
        if self._insecure:
            return self._warn_if_insecure(now_s)
        if not 0 <= now_s - self._failed_s < RETRY_S:
            self._renew_if_due(now_s)
        self._warn_of_expired_revocations(now_s)
        return self._facts

    def _renew_if_due(self, now_s: int) -> None:
        assert self._renewal is not None, "opened before"
        began = time.perf_counter()
        try:
            reason = self._renewal.tick(now_s)
            if reason:
                log.info("the node has a new certificate", why=reason)
            self._reload_changed_credentials()
        except (ChangeRefused, TrustError, StartError, OSError) as error:
            self._failed_s = now_s
            self._loop.record_error(error)
            log.error("could not renew the node's certificate", why=error)
        self._loop.record_run(time.perf_counter() - began)

    def _reload_changed_credentials(self) -> None:
        """Reloads the credential files if they have changed, as every process of the node does."""
        if not self._written.reload():
            return
        trusted = self._written.trust
        self._facts = PeerFacts(
            certificate_not_after_s=int(self._written.own().certificate.not_valid_after_utc.timestamp()),
            authority_not_after_s=max(found.not_after_s for found in trusted.authorities),
            list_next_update_s=min(found.revocations.next_update_s for found in trusted.authorities),
            authorities=len(trusted.authorities),
            trust_generation=trusted.generation,
        )

    def _warn_if_insecure(self, now_s: int) -> PeerFacts:
        if not 0 <= now_s - self._warned_s < WARNED_S:
            self._warned_s = now_s
            self._warnings += 1
            log.warning(INSECURE, warnings=self._warnings)
            self._facts = PeerFacts(insecure=True, insecure_warnings=self._warnings)
        return self._facts

    def _warn_of_expired_revocations(self, now_s: int) -> None:
        """Warns of an expired revocation list. It is still used (trust.py), but lacks any later revocations."""
        late_s = now_s - self._facts.list_next_update_s
        if late_s > 0 and not 0 <= now_s - self._warned_s < WARNED_S:
            self._warned_s = now_s
            log.warning("a revocation list was not replaced in time: newer revocations are not known", late_s=late_s)
