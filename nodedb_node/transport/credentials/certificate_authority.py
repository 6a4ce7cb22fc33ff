"""Operates the cluster's CA: issues and revokes certificates and rotates the CA, as changes to a SecurityStore.

Invariant: each operation is one atomic change of the store, and is safe to repeat: the same key gets the same
certificate. A CA's private key is in memory only while it signs, and is stored only sealed for the nodes that may sign.
A new CA issues only after every node has confirmed that it trusts it, and an old one is retired only when none of its
certificates is in use. Times are arguments. The caller of `issue` decides who may join.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress

from cryptography import x509

from nodedb_node.ids import ClusterId, NodeId
from nodedb_node.metadata.security import (
    AcknowledgeGeneration,
    AddAuthority,
    AdmitCaKeyHolder,
    AuthorityRow,
    Change,
    ChangeRefused,
    Conflict,
    DropPin,
    LeafRow,
    PruneExpired,
    RecordNodeCertificate,
    ReencryptCaKey,
    RegisterSealingKey,
    RemoveNode,
    ReplaceCrl,
    RetireAuthority,
    RevokeCertificate,
    SecurityState,
    SecurityStore,
    apply,
    apply_changes,
)
from nodedb_node.transport.credentials import authority, spiffe, trust
from nodedb_node.transport.credentials.authority import Signer, SigningKey
from nodedb_node.transport.credentials.certificate import LeafCertificate, fingerprint, parse_leaf, spki_sha256
from nodedb_node.transport.credentials.schedule import crl_reissue_due_s, renewal_due_s
from nodedb_node.transport.credentials.sealing import SealError, SealingKey, ca_key_sealing_context, seal
from nodedb_node.transport.credentials.trust import Membership, Trust

ATTEMPTS = 64  # retries of a change that loses the race against another process
CLOCK_FLOOR_S = 1_735_689_600  # the start of 2025; an earlier date means that the clock was never set
LEAF_S_MIN = 3_600
LOCKED_OUT = (
    "stop all nodes, and run nodedb-node recover on one, with --also for the others' directories; "
    "see docs/clusters.md, Recover from the loss of a majority"
)

Decision = Callable[[SecurityState], Sequence[Change]]


class CertificateAuthority:
    """The authority of one cluster, on one node; `sealing` opens what is sealed for that node."""

    def __init__(
        self, store: SecurityStore, cluster_id: ClusterId, node_id: NodeId, sealing: SealingKey, leaf_s: int
    ) -> None:
        self._store = store
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._sealing = sealing
        self._leaf_s = leaf_s

    def create_first_authority(self, now_s: int) -> bool:
        """Creates the cluster's first CA, with this node as the only holder of its key. Returns false if a CA
        exists."""
        before = self._store.read().generation
        return (
            self._change_with_retries(
                lambda state: [] if state.authorities else self._founding_changes(now_s)
            ).generation
            != before
        )

    def publish_sealing_key(self) -> None:
        """Publishes the node's sealing key if it has changed, so that future secrets are sealed for it."""
        public = self._sealing.public

        def compute_changes(state: SecurityState) -> Sequence[Change]:
            node = state.nodes.get(self._node_id)
            if node is None or node.sealing_key == public:
                return []
            return [RegisterSealingKey(self._node_id, public)]

        self._change_with_retries(compute_changes)

    def admit(self, node_id: NodeId, sealing_key: bytes) -> None:
        """Seals the CA keys for a node that has joined, so that it can issue certificates too."""

        def compute_changes(state: SecurityState) -> Sequence[Change]:
            if state.nodes[node_id].sealing_key == sealing_key:
                return []
            changes: list[Change] = [RegisterSealingKey(node_id, sealing_key)]
            for mark, row in state.authorities.items():
                sealed = self._seal_for_nodes(self._decrypt_ca_key(row).key, mark, {node_id: sealing_key})
                changes.append(AdmitCaKeyHolder(mark, node_id, sealed[node_id]))
            return changes

        self._change_with_retries(compute_changes)

    def issue(self, request_der: bytes, node_id: NodeId, now_s: int) -> LeafRow:
        """Returns a certificate for the key of a signing request, or raises RequestError. A key keeps its current
        certificate until that is due for renewal or its CA no longer issues."""
        key = authority.public_key_from_csr(request_der)
        spki, name = spki_sha256(key), spiffe.make_spiffe_id(self._cluster_id, node_id)

        def compute_changes(state: SecurityState) -> Sequence[Change]:
            if self._reusable_certificate(state, node_id, spki, now_s) is not None:
                return []
            issuer = state.issuing_authority()
            if issuer is None:
                raise ChangeRefused("there is no authority yet: nodedb-node cert init")
            signer = self._decrypt_ca_key(issuer)
            _check_remaining_ca_validity(signer, now_s, _has_peers(state))
            der = authority.issue(signer, key, name, now_s, self._leaf_s)
            return [
                PruneExpired(now_s),
                RecordNodeCertificate(certificate_to_catalog_row(der, issuer.fingerprint, node_id, now_s)),
            ]

        after = self._change_with_retries(compute_changes)
        mine = [leaf for leaf in after.leaves.values() if (leaf.node_id, leaf.spki_sha256) == (node_id, spki)]
        return max((leaf for leaf in mine if after.in_use(leaf, now_s)), key=lambda leaf: leaf.recorded)

    def revoke(self, serial: str, now_s: int) -> None:
        """Put a certificate on its authority's list, and drop the pin of its key."""

        def compute_changes(state: SecurityState) -> Sequence[Change]:
            leaf = state.leaves.get(serial)
            if leaf is None:
                raise ChangeRefused(f"no certificate with serial {serial} is known; nodedb-node cert pins shows all")
            row = state.authorities[leaf.issuer]
            number, crl = self._next_crl(state, row, now_s, more=[(int(serial, 16), now_s)])
            return [RevokeCertificate(serial, crl, number, now_s)]

        self._change_with_retries(compute_changes)

    def remove(self, node_id: NodeId, now_s: int) -> None:
        """Take a node out of the cluster for good."""
        if node_id == self._node_id:
            raise ChangeRefused("a node does not remove itself: ask another one")
        self._change_with_retries(lambda _: [RemoveNode(node_id, now_s)])

    def drop_pin(self, node_id: NodeId, pin: bytes) -> None:
        """Stops accepting one of a node's keys."""
        self._change_with_retries(lambda _: [DropPin(node_id, pin)])

    def begin_rotation(self, now_s: int) -> AuthorityRow:
        """Trust a new authority; it issues once every node has told that it trusts it."""

        def compute_changes(state: SecurityState) -> Sequence[Change]:
            if len(state.authorities) > 1:
                raise ChangeRefused("a rotation has begun already: nodedb-node cert rotate-ca finish ends it")
            certificates = [x509.load_der_x509_certificate(row.certificate) for row in state.authorities.values()]
            if _has_peers(state) and all(now_s > _expiry_s(one) for one in certificates):
                raise ChangeRefused(f"the CA has expired, so no other node would hear of a new one: {LOCKED_OUT}")
            return [AddAuthority(self._new_authority(now_s, _ca_key_holders(state)))]

        state = self._change_with_retries(compute_changes)
        return max(state.authorities.values(), key=lambda row: row.added)

    def finish_rotation(self, now_s: int) -> int:
        """Retires all CAs but the newest, and returns their number. Raises ChangeRefused while one is in use."""

        def compute_changes(state: SecurityState) -> Sequence[Change]:
            newest = max(state.authorities.values(), key=lambda row: row.added, default=None)
            old = [key for key in state.authorities if newest is None or key != newest.fingerprint]
            if not old:
                raise ChangeRefused("no rotation has begun: nodedb-node cert rotate-ca begin")
            return [PruneExpired(now_s), *(RetireAuthority(key, now_s) for key in old)]

        before = len(self._store.read().authorities)
        return before - len(self._change_with_retries(compute_changes).authorities)

    def reseal_ca_keys(self, keepers: Sequence[NodeId]) -> None:
        """Seal the authorities' keys for these nodes and no others: the voters of the metadata group."""

        def compute_changes(state: SecurityState) -> Sequence[Change]:
            keyless = [node for node in keepers if node not in state.nodes or not state.nodes[node].sealing_key]
            if keyless:
                raise ChangeRefused(f"node {keyless[0]} has no sealing key: it did not join yet")
            publics: dict[str, bytes] = {node: state.nodes[node].sealing_key for node in keepers}
            rows = state.authorities.values()
            return [
                ReencryptCaKey(
                    row.fingerprint, self._seal_for_nodes(self._decrypt_ca_key(row).key, row.fingerprint, publics)
                )
                for row in rows
            ]

        self._change_with_retries(compute_changes)

    def refresh_crls_and_prune(self, now_s: int) -> None:
        """Reissues the revocation lists that are due, and discards expired records."""

        def compute_changes(state: SecurityState) -> Sequence[Change]:
            changes: list[Change] = []
            for row in state.authorities.values():
                if self._node_id not in row.wrapped:
                    continue  # another node issues this CA's revocation lists
                issuer = x509.load_der_x509_certificate(row.certificate)
                if now_s >= crl_reissue_due_s(trust.load_revocations(issuer, row.crl).next_update_s):
                    number, crl = self._next_crl(state, row, now_s)
                    changes.append(ReplaceCrl(row.fingerprint, crl, number))
            tidied = apply_changes(state, state.generation, [PruneExpired(now_s)])
            if (tidied.leaves, tidied.nodes) != (state.leaves, state.nodes):
                changes.append(PruneExpired(now_s))
            return changes

        self._change_with_retries(compute_changes)

    def with_complete_crls(self, state: SecurityState, now_s: int) -> SecurityState:
        """Returns the state with a new revocation list wherever one lacks a revoked certificate, if this node can sign
        it. Nothing is stored."""
        for row in state.authorities.values():
            revoked = [leaf for leaf in state.leaves.values() if leaf.issuer == row.fingerprint and leaf.revoked_s]
            if not revoked:
                continue
            listed = {entry.serial_number for entry in x509.load_der_x509_crl(row.crl)}
            if any(int(leaf.serial, 16) not in listed for leaf in revoked):
                with suppress(ChangeRefused):  # a node that holds the key will sign it
                    number, crl = self._next_crl(state, row, now_s)
                    state = apply(state, ReplaceCrl(row.fingerprint, crl, number))
        return state

    def acknowledge(self, generation: int) -> None:
        """Confirms that all processes of this node use this generation of trust, if a new CA waits for that."""

        def compute_changes(state: SecurityState) -> Sequence[Change]:
            node = state.nodes.get(self._node_id)
            newest = max((row.added for row in state.authorities.values()), default=0)
            if node is None or node.acknowledged >= newest or generation < newest:
                return []
            return [AcknowledgeGeneration(self._node_id, generation)]

        self._change_with_retries(compute_changes)

    def trust(self) -> Trust:
        """Returns the Trust for the store's current state."""
        return trust_from_security_state(self._cluster_id, self._store.read())

    # ---- helpers ----

    def _change_with_retries(self, decide: Decision) -> SecurityState:
        """Applies a change with compare-and-swap, and retries if another process changed the store first."""
        for _ in range(ATTEMPTS):
            state = self._store.read()
            changes = decide(state)
            if not changes:
                return state
            try:
                return self._store.change(state.generation, changes)
            except Conflict:
                continue
        raise ChangeRefused(f"the certificates were changed by others {ATTEMPTS} times in a row; try again")

    def _founding_changes(self, now_s: int) -> Sequence[Change]:
        public = self._sealing.public
        row = self._new_authority(now_s, {self._node_id: public})
        return [RegisterSealingKey(self._node_id, public), AddAuthority(row)]

    def _new_authority(self, now_s: int, keepers: dict[str, bytes]) -> AuthorityRow:
        if now_s < CLOCK_FLOOR_S:
            raise ChangeRefused(
                f"the clock says {authority.to_datetime(now_s):%Y-%m-%d}: set it before keys are made by it"
            )
        signer = authority.create_self_signed_ca(self._cluster_id, SigningKey.make(), now_s)
        mark = fingerprint(signer.der)
        return AuthorityRow(
            fingerprint=mark,
            certificate=signer.der,
            crl=authority.make_crl(signer, 1, [], now_s),
            crl_number=1,
            wrapped=self._seal_for_nodes(signer.key, mark, keepers),
        )

    def _seal_for_nodes(self, key: SigningKey, mark: bytes, publics: dict[str, bytes]) -> dict[str, bytes]:
        purposes = {node_id: ca_key_sealing_context(self._cluster_id, mark, node_id) for node_id in publics}
        return {node_id: seal(key.der(), public, purposes[node_id]) for node_id, public in publics.items()}

    def _decrypt_ca_key(self, row: AuthorityRow) -> Signer:
        """Decrypts a CA's private key, and returns a Signer. The key is not cached."""
        sealed = row.wrapped.get(self._node_id)
        if sealed is None:
            raise ChangeRefused("this node does not hold the authority's key: ask one that votes on metadata")
        try:
            der = self._sealing.open(sealed, ca_key_sealing_context(self._cluster_id, row.fingerprint, self._node_id))
        except SealError as error:
            line = "the authority's key cannot be opened with tls/sealing.key: restore that file from a backup"
            raise ChangeRefused(line) from error
        return Signer(x509.load_der_x509_certificate(row.certificate), SigningKey.load(der))

    def _next_crl(
        self, state: SecurityState, row: AuthorityRow, now_s: int, more: Sequence[tuple[int, int]] = ()
    ) -> tuple[int, bytes]:
        """The next revocation list of an authority: its number and the list."""
        revoked = [
            (int(leaf.serial, 16), leaf.revoked_s)
            for leaf in state.leaves.values()
            if leaf.issuer == row.fingerprint and leaf.revoked_s
        ]
        number = row.crl_number + 1
        return number, authority.make_crl(self._decrypt_ca_key(row), number, [*revoked, *more], now_s)

    def _reusable_certificate(self, state: SecurityState, node_id: str, spki: bytes, now_s: int) -> LeafRow | None:
        """Returns the key's current certificate, unless it must be renewed."""
        issuer = state.issuing_authority()
        for leaf in state.leaves.values():
            if (leaf.node_id, leaf.spki_sha256) == (node_id, spki) and state.in_use(leaf, now_s):
                begun = leaf.issued_s - authority.SKEW_S <= now_s  # false if the clock was set back
                fresh = begun and now_s < renewal_due_s(leaf.issued_s, leaf.not_after_s, leaf.serial)
                if fresh and issuer is not None and leaf.issuer == issuer.fingerprint:
                    return leaf
        return None


def _ca_key_holders(state: SecurityState) -> dict[str, bytes]:
    """Sealing keys of the nodes that hold the authorities' keys now."""
    holders = {node_id for row in state.authorities.values() for node_id in row.wrapped}
    if not holders:
        raise ChangeRefused("there is no authority yet: nodedb-node cert init")
    return {node_id: state.nodes[node_id].sealing_key for node_id in holders}


def _has_peers(state: SecurityState) -> bool:
    return len(list(state.live_nodes())) > 1


def _expiry_s(certificate: x509.Certificate) -> int:
    return int(certificate.not_valid_after_utc.timestamp())


def _check_remaining_ca_validity(signer: Signer, now_s: int, has_peers: bool) -> None:
    """Checks that a certificate from this CA would stay valid for long enough."""
    ends_s = _expiry_s(signer.certificate)
    if now_s > ends_s - LEAF_S_MIN:
        ended, now = authority.to_datetime(ends_s), authority.to_datetime(now_s)
        line = f"the authority is good until {ended:%Y-%m-%d} and the clock says {now:%Y-%m-%d}: set the clock, "
        advice = "run nodedb-node cert rotate-ca begin, and start the node again"
        if has_peers:
            advice = LOCKED_OUT if now_s > ends_s else "run nodedb-node cert rotate-ca begin now, while all nodes run"
        raise ChangeRefused(f"{line}or if it is right {advice}")


def certificate_to_catalog_row(der: bytes, issuer: bytes, node_id: str, now_s: int) -> LeafRow:
    """The row of a certificate that was just made."""
    leaf = parse_leaf(der)
    assert isinstance(leaf, LeafCertificate), f"a certificate of ours is refused: {leaf}"
    return LeafRow(
        serial=f"{leaf.serial:x}",
        issuer=issuer,
        node_id=node_id,
        not_after_s=leaf.not_after_s,
        issued_s=now_s,
        spki_sha256=leaf.spki_sha256,
        certificate=der,
    )


def trust_from_security_state(cluster_id: ClusterId, state: SecurityState) -> Trust:
    """Builds the Trust for a state of the store. Raises TrustError if there is no CA yet."""
    rows = sorted(state.authorities.values(), key=lambda row: row.added)
    pins = {NodeId(node.node_id): frozenset(node.pins) for node in state.live_nodes()}
    removed = frozenset(NodeId(node.node_id) for node in state.nodes.values() if node.removed_s)
    pairs = [(row.certificate, row.crl) for row in rows]
    return trust.build_trust(cluster_id, state.generation, pairs, Membership(pins, removed))
