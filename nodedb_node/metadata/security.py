"""The cluster's certificates, as rows, and the closed list of changes to them.

Invariant: `apply` is a pure, total function of state and change: it gives the next state, with a generation one
higher, or raises ChangeRefused and changes nothing. It reads no clock (changes carry their time), no key and no
certificate: rows are plain values, and what a certificate says was read before it was recorded. Generations only rise,
numbers of revocation lists only rise, a removed node never returns, and an authority leaves only when nobody uses it.

The state is kept by a SecurityStore, which is the node's catalog (securitycatalog.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Protocol

from msgspec import Struct
from msgspec.structs import replace

from nodedb_node.metadata.limits import PIN_OVERLAP_S

AUTHORITIES_MAX = 4  # two CAs during a rotation; more only if rotations were left unfinished
PINS_MAX = 4  # pinned keys per node: normally one, or two during a renewal
NODES_MAX = 4096  # includes removed nodes, whose tombstones stay
LEAVES_KEPT_S = 86_400  # an expired leaf is forgotten a day later


class AuthorityRow(Struct, frozen=True, kw_only=True):
    """A certificate authority. The certificate and CRL are DER. `added` is the generation that added it. `wrapped` has
    its private key, encrypted separately for each node that may sign."""

    fingerprint: bytes
    certificate: bytes
    crl: bytes
    crl_number: int
    wrapped: dict[str, bytes]
    added: int = 0

    def __repr__(self) -> str:
        return f"AuthorityRow({self.fingerprint.hex()[:16]}, list {self.crl_number}, key for {sorted(self.wrapped)})"


class LeafRow(Struct, frozen=True, kw_only=True):
    """A certificate issued to a node. `serial` is in hex; times are seconds since 1970; `revoked_s` is 0 or when.
    `recorded` is the generation that brought it: the order of a node's certificates, whatever its clock did."""

    serial: str
    issuer: bytes  # the issuing CA's fingerprint
    node_id: str
    not_after_s: int
    issued_s: int
    spki_sha256: bytes
    certificate: bytes
    recorded: int = 0
    revoked_s: int = 0


class NodeRow(Struct, frozen=True, kw_only=True):
    """A node that was ever issued a certificate: the keys it may show, and the key that secrets are encrypted for."""

    node_id: str
    pins: tuple[bytes, ...] = ()
    sealing_key: bytes = b""  # the node's public X25519 key
    acknowledged: int = 0  # the generation that this node has confirmed
    removed_s: int = 0


class PendingOrders(Struct, frozen=True):
    """The orders given at this node that the cluster may not have yet, and that the rows alone cannot prove."""

    dropped_pins: frozenset[bytes] = frozenset()
    withdrawn_holders: frozenset[str] = frozenset()  # the nodes that are to lose the CAs' keys
    former_holders: dict[bytes, dict[str, bytes]] = {}  # by fingerprint, `wrapped` before this node changed it


class SecurityState(Struct, frozen=True, kw_only=True):
    """All CAs, certificates and nodes at one generation."""

    generation: int
    authorities: Mapping[bytes, AuthorityRow]  # by fingerprint
    leaves: Mapping[str, LeafRow]  # by serial
    nodes: Mapping[str, NodeRow]  # by node id
    pending: PendingOrders = PendingOrders()  # stays on this node

    def live_nodes(self) -> Iterator[NodeRow]:
        return (node for node in self.nodes.values() if not node.removed_s)

    def in_use(self, leaf: LeafRow, now_s: int) -> bool:
        """Whether a peer with this leaf would be let in."""
        node = self.nodes[leaf.node_id]
        return not leaf.revoked_s and leaf.not_after_s >= now_s and leaf.spki_sha256 in node.pins

    def issuing_authority(self) -> AuthorityRow | None:
        """Returns the newest CA that every node has acknowledged, or else the oldest. A node would reject a certificate
        from a CA that it does not know yet."""
        rows = sorted(self.authorities.values(), key=lambda row: row.added)
        known = [row for row in rows if all(node.acknowledged >= row.added for node in self.live_nodes())]
        if known:
            return known[-1]
        return rows[0] if rows else None

    def nodes_unaware_of_authority(self, row: AuthorityRow) -> list[str]:
        """Returns the ids of the nodes that have not acknowledged this CA."""
        return sorted(node.node_id for node in self.live_nodes() if node.acknowledged < row.added)

    def users(self, fingerprint: bytes, now_s: int) -> list[LeafRow]:
        """Returns the CA's certificates that nodes use now, or used recently."""
        shown = [leaf for node in self.live_nodes() for leaf in self.current_leaves(node, now_s)]
        return [leaf for leaf in shown if leaf.issuer == fingerprint]

    def current_leaves(self, node: NodeRow, now_s: int) -> list[LeafRow]:
        """A node's newest leaf, and those that it replaced less than `PIN_OVERLAP_S` ago."""
        good = [leaf for leaf in self.leaves.values() if leaf.node_id == node.node_id and self.in_use(leaf, now_s)]
        newest = max(good, key=lambda leaf: leaf.recorded, default=None)
        if newest is None or newest.issued_s + PIN_OVERLAP_S >= now_s:
            return good
        return [newest]


EMPTY = SecurityState(
    generation=0, authorities=MappingProxyType({}), leaves=MappingProxyType({}), nodes=MappingProxyType({})
)


class ChangeRefused(Exception):
    """A change that the state does not allow; one line that says what to do. Nothing was changed."""


class Conflict(ChangeRefused):
    """The state has changed since it was read. Read it again and retry."""

    def __init__(self, expected: int, found: int) -> None:
        super().__init__(f"the certificates changed meanwhile (generation {found}, not {expected}); try again")


class KeyRevoked(ChangeRefused):
    """A certificate of this key was revoked: the key is not trusted again, make another one."""

    def __init__(self) -> None:
        super().__init__("a certificate of this key was revoked: make another key")


class AddAuthority(Struct, frozen=True, tag=True):
    """Trust another authority; `row.added` is filled in."""

    row: AuthorityRow


class RetireAuthority(Struct, frozen=True, tag=True):
    """Trust an authority no longer, with all its leaves."""

    fingerprint: bytes
    now_s: int


class RecordNodeCertificate(Struct, frozen=True, tag="RecordLeaf"):
    """Records an issued certificate, pins its key and registers its node. `row.recorded` is filled in."""

    row: LeafRow


class RevokeCertificate(Struct, frozen=True, tag="Revoke"):
    """Revokes a certificate, with its CA's updated CRL."""

    serial: str
    crl: bytes
    crl_number: int
    now_s: int


class ReplaceCrl(Struct, frozen=True, tag="ReplaceList"):
    """Replaces a CA's revocation list as it ages."""

    fingerprint: bytes
    crl: bytes
    crl_number: int


class DropPin(Struct, frozen=True, tag=True):
    """Removes a node's pinned key."""

    node_id: str
    spki_sha256: bytes


class RemoveNode(Struct, frozen=True, tag=True):
    """Removes a node permanently."""

    node_id: str
    now_s: int


class AcknowledgeGeneration(Struct, frozen=True, tag="Acknowledge"):
    """Records that a node uses this generation."""

    node_id: str
    generation: int


class RegisterSealingKey(Struct, frozen=True, tag=True):
    """The public key that secrets for this node are encrypted for."""

    node_id: str
    public: bytes


class ReencryptCaKey(Struct, frozen=True, tag="Rewrap"):
    """An authority's private key, encrypted for another set of nodes."""

    fingerprint: bytes
    wrapped: dict[str, bytes]


class AdmitCaKeyHolder(Struct, frozen=True, tag=True):
    """An authority's private key, encrypted for a node that joins."""

    fingerprint: bytes
    node_id: str
    sealed: bytes


class PruneExpired(Struct, frozen=True, tag="Tidy"):
    """Deletes long-expired certificates, and the pins of keys that were replaced `PIN_OVERLAP_S` ago."""

    now_s: int


Change = (
    AddAuthority
    | RetireAuthority
    | RecordNodeCertificate
    | RevokeCertificate
    | ReplaceCrl
    | DropPin
    | RemoveNode
    | AcknowledgeGeneration
    | RegisterSealingKey
    | ReencryptCaKey
    | AdmitCaKeyHolder
    | PruneExpired
)


class SecurityStore(Protocol):
    """Stores the certificate state. Every change is durable when `change` returns."""

    def read(self) -> SecurityState:
        """Returns the current state, or EMPTY if nothing was ever recorded."""

    def generation(self) -> int:
        """Returns the current generation. It is cheap enough to poll."""

    def change(self, expected: int, changes: Sequence[Change]) -> SecurityState:
        """Applies the changes atomically and returns the new state. Raises Conflict if the generation is not
        `expected`, or ChangeRefused if a change is not allowed."""


def apply_changes(state: SecurityState, expected: int, changes: Sequence[Change]) -> SecurityState:
    """Applies the changes as every store's `change` does."""
    if state.generation != expected:
        raise Conflict(expected, state.generation)
    for change in changes:
        state = apply(state, change)
    return state


def apply(state: SecurityState, change: Change) -> SecurityState:
    """Returns the state after one change, with the next generation."""
    following = _HANDLERS[type(change)](state, change)
    return replace(following, generation=state.generation + 1)


def _add_authority(state: SecurityState, change: AddAuthority) -> SecurityState:
    row = replace(change.row, added=state.generation + 1)
    if row.fingerprint in state.authorities:
        raise ChangeRefused("this authority is trusted already")
    if len(state.authorities) >= AUTHORITIES_MAX:
        raise ChangeRefused(f"{AUTHORITIES_MAX} authorities are trusted already: finish a rotation first")
    _check_ca_key_holders(state, row.wrapped)
    return _state_with_authority(state, row)


def _retire_authority(state: SecurityState, change: RetireAuthority) -> SecurityState:
    _require_authority(state, change.fingerprint)
    if len(state.authorities) == 1:
        raise ChangeRefused("the only authority cannot be retired: begin a rotation first")
    issuing = state.issuing_authority()
    if issuing is not None and issuing.fingerprint == change.fingerprint:
        raise ChangeRefused("this authority still issues: not every node trusts the next one yet")
    users = state.users(change.fingerprint, change.now_s)
    if users:
        nodes = ", ".join(sorted({leaf.node_id[:12] for leaf in users})[:8])
        minutes = PIN_OVERLAP_S // 60
        raise ChangeRefused(
            f"{len(users)} certificates of this authority are in use, or were in the last {minutes} minutes "
            f"(nodes {nodes}): nodes renew by themselves, see nodedb-node cert show; then try again"
        )
    left = {key: row for key, row in state.authorities.items() if key != change.fingerprint}
    leaves = {serial: leaf for serial, leaf in state.leaves.items() if leaf.issuer != change.fingerprint}
    return replace(state, authorities=left, leaves=leaves)


def _record_leaf_certificate(state: SecurityState, change: RecordNodeCertificate) -> SecurityState:
    row = replace(change.row, recorded=state.generation + 1)
    _require_authority(state, row.issuer)
    node = state.nodes.get(row.node_id) or _joining_node_row(state, row.node_id)
    if node.removed_s:
        raise ChangeRefused(f"node {row.node_id} was removed: it needs a new identity to return")
    if row.serial in state.leaves:
        raise ChangeRefused(f"serial {row.serial} was issued already")
    if row.node_id not in state.nodes and len(state.nodes) >= NODES_MAX:
        raise ChangeRefused(f"{NODES_MAX} nodes are known already")
    if any(other.pins.count(row.spki_sha256) for other in state.nodes.values() if other.node_id != row.node_id):
        raise ChangeRefused("this key is another node's: every node makes its own")
    if any(leaf.revoked_s and leaf.spki_sha256 == row.spki_sha256 for leaf in state.leaves.values()):
        raise KeyRevoked
    pins = node.pins if row.spki_sha256 in node.pins else (*node.pins, row.spki_sha256)
    if len(pins) > PINS_MAX:
        raise ChangeRefused(f"node {row.node_id} has {PINS_MAX} keys already: drop one first (nodedb-node cert pins)")
    state = _state_with_node(state, replace(node, pins=pins))
    pending = replace(state.pending, dropped_pins=state.pending.dropped_pins - {row.spki_sha256})
    return replace(state, leaves={**state.leaves, row.serial: row}, pending=pending)


def _revoke_certificate(state: SecurityState, change: RevokeCertificate) -> SecurityState:
    leaf = state.leaves.get(change.serial)
    if leaf is None:
        raise ChangeRefused(f"no certificate with serial {change.serial} is known; nodedb-node cert pins shows all")
    if leaf.revoked_s:
        raise ChangeRefused(f"the certificate with serial {change.serial} is revoked already")
    state = _state_with_crl(state, leaf.issuer, change.crl, change.crl_number)
    leaves = {**state.leaves, leaf.serial: replace(leaf, revoked_s=change.now_s)}
    state = replace(state, leaves=leaves)
    others = [other for other in leaves.values() if other.spki_sha256 == leaf.spki_sha256 and not other.revoked_s]
    return state if others else _state_without_key_pin(state, leaf.node_id, leaf.spki_sha256)


def _replace_crl(state: SecurityState, change: ReplaceCrl) -> SecurityState:
    return _state_with_crl(state, change.fingerprint, change.crl, change.crl_number)


def _unpin_node_key(state: SecurityState, change: DropPin) -> SecurityState:
    if change.spki_sha256 not in _require_node(state, change.node_id).pins:
        raise ChangeRefused(f"node {change.node_id} has no such pin")
    pending = replace(state.pending, dropped_pins=state.pending.dropped_pins | {change.spki_sha256})
    return _state_without_key_pin(replace(state, pending=pending), change.node_id, change.spki_sha256)


def _remove_node(state: SecurityState, change: RemoveNode) -> SecurityState:
    node = _require_node(state, change.node_id)
    state = _state_with_node(state, replace(node, pins=(), removed_s=change.now_s))
    for row in state.authorities.values():
        left = {node_id: key for node_id, key in row.wrapped.items() if node_id != change.node_id}
        if not left:
            raise ChangeRefused("this node alone holds an authority's key: wrap it for another node first")
        state = _state_with_authority(state, replace(row, wrapped=left))
    return state


def _record_acknowledged_generation(state: SecurityState, change: AcknowledgeGeneration) -> SecurityState:
    node = _require_node(state, change.node_id)
    if not node.acknowledged <= change.generation <= state.generation:
        raise ChangeRefused(f"generation {change.generation} is not one that node {change.node_id} can have reached")
    return _state_with_node(state, replace(node, acknowledged=change.generation))


def _register_sealing_key(state: SecurityState, change: RegisterSealingKey) -> SecurityState:
    if len(change.public) != 32:
        raise ChangeRefused("a sealing key has 32 bytes")
    node = state.nodes.get(change.node_id) or _joining_node_row(state, change.node_id)
    if node.removed_s:
        raise ChangeRefused(f"node {change.node_id} was removed")
    return _state_with_node(state, replace(node, sealing_key=change.public))


def _replace_sealed_ca_keys(state: SecurityState, change: ReencryptCaKey) -> SecurityState:
    row = _require_authority(state, change.fingerprint)
    _check_ca_key_holders(state, change.wrapped)
    pending = replace(
        state.pending,
        withdrawn_holders=state.pending.withdrawn_holders.union(row.wrapped).difference(change.wrapped),
        former_holders={row.fingerprint: row.wrapped} | state.pending.former_holders,
    )
    return _state_with_authority(replace(state, pending=pending), replace(row, wrapped=change.wrapped))


def _admit_ca_key_holder(state: SecurityState, change: AdmitCaKeyHolder) -> SecurityState:
    row, added = _require_authority(state, change.fingerprint), {change.node_id: change.sealed}
    _check_ca_key_holders(state, added)
    return _state_with_authority(state, replace(row, wrapped=row.wrapped | added))


def _prune_expired(state: SecurityState, change: PruneExpired) -> SecurityState:
    kept = {key: leaf for key, leaf in state.leaves.items() if leaf.not_after_s + LEAVES_KEPT_S >= change.now_s}
    state = replace(state, leaves=kept)
    for node in list(state.live_nodes()):
        state = _state_with_node(state, replace(node, pins=_key_pins_to_keep(state, node, change.now_s)))
    return state


def _key_pins_to_keep(state: SecurityState, node: NodeRow, now_s: int) -> tuple[bytes, ...]:
    """The pins of the leaves that the node shows; all of its pins while it shows none."""
    keys = {leaf.spki_sha256 for leaf in state.current_leaves(node, now_s)}
    return tuple(pin for pin in node.pins if pin in keys) if keys else node.pins


def _check_ca_key_holders(state: SecurityState, wrapped: Mapping[str, bytes]) -> None:
    if not wrapped:
        raise ChangeRefused("an authority's key that nobody holds is lost")
    for node_id in wrapped:
        if not _require_node(state, node_id).sealing_key or state.nodes[node_id].removed_s:
            raise ChangeRefused(f"node {node_id} has no sealing key, or was removed")


def _joining_node_row(state: SecurityState, node_id: str) -> NodeRow:
    """Returns a joining node's row. It receives the current CAs, so it neither delays nor reverses a rotation."""
    return NodeRow(node_id=node_id, acknowledged=state.generation)


def _require_authority(state: SecurityState, fingerprint: bytes) -> AuthorityRow:
    row = state.authorities.get(fingerprint)
    if row is None:
        raise ChangeRefused(f"no authority {fingerprint.hex()[:16]} is trusted")
    return row


def _require_node(state: SecurityState, node_id: str) -> NodeRow:
    node = state.nodes.get(node_id)
    if node is None:
        raise ChangeRefused(f"no node {node_id} is known; nodedb-node cert pins shows whole ids")
    return node


def _state_with_crl(state: SecurityState, fingerprint: bytes, crl: bytes, number: int) -> SecurityState:
    row = _require_authority(state, fingerprint)
    if number <= row.crl_number:
        raise ChangeRefused(f"list {number} is not newer than list {row.crl_number}")
    return _state_with_authority(state, replace(row, crl=crl, crl_number=number))


def _state_with_authority(state: SecurityState, row: AuthorityRow) -> SecurityState:
    return replace(state, authorities={**state.authorities, row.fingerprint: row})


def _state_with_node(state: SecurityState, node: NodeRow) -> SecurityState:
    return replace(state, nodes={**state.nodes, node.node_id: node})


def _state_without_key_pin(state: SecurityState, node_id: str, pin: bytes) -> SecurityState:
    node = _require_node(state, node_id)
    return _state_with_node(state, replace(node, pins=tuple(other for other in node.pins if other != pin)))


_HANDLERS: dict[type[Any], Callable[[SecurityState, Any], SecurityState]] = {
    AddAuthority: _add_authority,
    RetireAuthority: _retire_authority,
    RecordNodeCertificate: _record_leaf_certificate,
    RevokeCertificate: _revoke_certificate,
    ReplaceCrl: _replace_crl,
    DropPin: _unpin_node_key,
    RemoveNode: _remove_node,
    AcknowledgeGeneration: _record_acknowledged_generation,
    RegisterSealingKey: _register_sealing_key,
    ReencryptCaKey: _replace_sealed_ca_keys,
    AdmitCaKeyHolder: _admit_ca_key_holder,
    PruneExpired: _prune_expired,
}
