"""nodedb-node cert: the certificates by which nodes of a cluster know each other. Does I/O: reads files, the clock.

Invariant: what it says of a certificate is what a lane would do with it: the same function judges both. A change is one
change of the catalog's SecurityStore, which a running node looks at every second; so the verbs work beside it as well
as on a directory whose node is stopped, and need nothing but the rights to the data directory's files. Private keys are
neither shown nor taken.
"""

from __future__ import annotations

import datetime
import os
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Struct

from nodedb_node.cli.ask import Asked
from nodedb_node.cli.format import table
from nodedb_node.cli.load import load_config
from nodedb_node.cli.start import flags
from nodedb_node.clocks.system import wall_s
from nodedb_node.config import Config
from nodedb_node.errors import Exit, StartError
from nodedb_node.host.datadir import cluster_of, holder, identity_of, layout_of
from nodedb_node.ids import ClusterId, NodeId
from nodedb_node.membership import levels
from nodedb_node.metadata.catalog import Catalog
from nodedb_node.metadata.security import AuthorityRow, ChangeRefused, LeafRow, NodeRow, SecurityState, SecurityStore
from nodedb_node.rpc.orders import Bar, Done
from nodedb_node.transport.credentials.authority import DAY_S, RequestError, requested_key
from nodedb_node.transport.credentials.certificate import spki_sha256
from nodedb_node.transport.credentials.certificate_authority import trust_of
from nodedb_node.transport.credentials.files import CredentialFiles
from nodedb_node.transport.credentials.reasons import Refusal
from nodedb_node.transport.credentials.renewal import Renewal
from nodedb_node.transport.credentials.schedule import renewal_due_s
from nodedb_node.transport.credentials.trust import Trust, TrustError, authority
from nodedb_node.transport.credentials.verify import Expected, verify_peer

FILE_BYTES_MAX = 1 << 20
NONE_YET = "there are no certificates yet: start the node, or run nodedb-node cert init"
AUTHORITY_COLUMNS = ("authority", "role", "ends", "list", "next list", "key held by")
NODE_COLUMNS = ("node", "state", "serial", "ends", "renewal", "authority", "pins")
PIN_COLUMNS = ("node", "pin", "serial", "ends")


@click.group("cert")
def command() -> None:
    """Manage the certificates that nodes use to authenticate each other.

    The node may be stopped or running. A running node applies changes within seconds."""


class Place(Struct, frozen=True):
    """An open data directory."""

    path: str
    config_file: str | None
    config: Config
    cluster_id: ClusterId
    node_id: NodeId
    store: SecurityStore

    def renewal(self) -> Renewal:
        """The renewal of certificates for the directory's node; makes its sealing key when it has none."""
        leaf_s, files = self.config.peers.certificate_days * DAY_S, CredentialFiles(self.path)
        return Renewal(self.store, files, self.cluster_id, self.node_id, leaf_s, keeps_key=self.in_cluster)

    @property
    def in_cluster(self) -> bool:
        """Whether there are, or were, other nodes."""
        return os.path.exists(os.path.join(self.path, "cluster.json"))

    def members(self) -> dict[str, int]:
        """The numbers of the cluster's nodes, by node id; empty unless there are several."""
        cluster = cluster_of(self.path, identity_of(self.path), layout_of(self.path)) if self.in_cluster else None
        return {node.node_id: node.number for node in cluster.nodes} if cluster and len(cluster.nodes) > 1 else {}

    def check_cut_off(self, node_id: str, loses: Callable[[LeafRow], bool]) -> None:
        """Raises StartError if a member loses the certificate that it uses, and a group cannot do without that node.
        Other nodes refuse it from then on, so it cannot get another one."""
        number, state = self.members().get(node_id), self.store.read()
        shown = state.shown(state.nodes[node_id], wall_s()) if node_id in state.nodes else []
        if number is None or not shown or not loses(max(shown, key=lambda leaf: leaf.recorded)):
            return
        try:
            Asked(self.config_file, self.path).order(Bar(number), Done)
        except StartError as error:
            why = error if holder(self.path) else "this node must run to check that the cluster can do without it"
            line = f"this cuts node {number} off for good, and {why}; --force does it anyway"
            raise StartError(Exit.UNAVAILABLE, line) from error
        click.echo(f"node {number} is cut off: stop it, and run nodedb-node node remove {number}", err=True)

    def trust(self) -> Trust:
        state = self.store.read()
        if not state.authorities:
            raise StartError(Exit.UNAVAILABLE, NONE_YET)
        return trust_of(self.cluster_id, state)


def placed(verb: Callable[..., int]) -> Callable[..., int]:
    """Options that say which data directory."""
    verb = click.option("--data-dir", metavar="DIR", help="The node's data directory (default ./nodedb-data).")(verb)
    return click.option(
        "--config", "config_file", metavar="FILE", help="TOML configuration file (or set $NODEDB_CONFIG)."
    )(verb)


forced = click.option("--force", is_flag=True, help="Even if groups lose their majority by it, perhaps for good.")


@contextmanager
def opened(config_file: str | None, data_dir: str | None, *, change: bool = False) -> Iterator[Place]:
    """The directory's catalog; what is refused becomes one line. With `change` it says who will take it over."""
    config = load_config(config_file, flags({"data_dir": data_dir}))
    path = os.path.abspath(config.node.data_dir)
    if not os.path.isdir(os.path.join(path, "catalog")):
        raise StartError(Exit.NO_INPUT, f"{path} has no catalog: start the node once, and it creates its certificates")
    _check_owner(path)
    with Catalog.open(Path(path) / "catalog") as catalog:
        identity = catalog.identity()
        if identity is None:
            raise StartError(Exit.NO_INPUT, f"{path} was never in use: start the node once")
        ids = ClusterId(identity.cluster_id), NodeId(identity.node_id)
        try:
            yield Place(path, config_file, config, *ids, catalog.security())
        except ChangeRefused as error:
            raise StartError(Exit.UNAVAILABLE, str(error)) from error
        except (RequestError, TrustError) as error:
            raise StartError(Exit.DATA, str(error)) from error
    running = holder(path)
    if change and running is not None:
        click.echo(f"the running node (process {running.pid}) applies this within seconds", err=True)


def _check_owner(path: str) -> None:
    """Files that another user makes here would keep the node from reading them."""
    owner = os.stat(path).st_uid
    if owner != os.geteuid():
        raise StartError(Exit.USAGE, f"{path} belongs to user {owner}: run this as that user")


# ---- what there is ----


@command.command("show", short_help="Show the cluster's CAs and the nodes' certificates.")
@placed
@click.option("--pem", is_flag=True, help="Print the CA certificates and revocation lists, for other programs.")
def show(config_file: str | None, data_dir: str | None, pem: bool) -> int:
    """Show the cluster's CAs, and each node's certificate, next renewal and pinned keys."""
    with opened(config_file, data_dir) as place:
        state = place.store.read()
        if not state.authorities:
            raise StartError(Exit.UNAVAILABLE, NONE_YET)
        for line in pem_lines(state) if pem else lines(place, state, wall_s()):
            click.echo(line)
    return Exit.OK.value


def lines(place: Place, state: SecurityState, now: int) -> Iterator[str]:
    """The state for people."""
    yield f"cluster {place.cluster_id}  generation {state.generation}  peers {place.config.peers.security}"
    held = CredentialFiles(place.path).certificate()
    if held is None:
        yield f"this node {place.node_id[:16]}: no certificate yet; it is created at the next start"
    else:
        found = verify_peer([held.der], place.trust(), now, Expected(place.node_id))
        verdict = f"its peers would refuse it, {found}" if isinstance(found, Refusal) else "its peers accept it"
        yield f"this node {place.node_id[:16]}: {verdict}"
    yield ""
    rows = sorted(state.authorities.values(), key=lambda row: row.added)
    yield from table(AUTHORITY_COLUMNS, (_authority_cells(state, row, now) for row in rows))
    for row in rows:
        unaware = state.unaware(row)
        if unaware and row.added != rows[0].added:
            names = ", ".join(node[:16] for node in unaware)
            yield f"{_mark(row.fingerprint)} issues once these nodes trust it: {names}"
    yield ""
    yield from table(NODE_COLUMNS, (_node_cells(state, node, now) for node in state.nodes.values()))


def _authority_cells(state: SecurityState, row: AuthorityRow, now: int) -> tuple[str, ...]:
    found, issuing = authority(row.certificate, row.crl), state.issuing()
    role = "issues" if issuing is not None and row.fingerprint == issuing.fingerprint else "is trusted"
    late = "STALE " if found.revocations.next_update_s < now else ""
    holders = ",".join(sorted(node[:16] for node in row.wrapped))
    next_list = late + _day(found.revocations.next_update_s)
    return _mark(row.fingerprint), role, _day(found.not_after_s), str(row.crl_number), next_list, holders


def _node_cells(state: SecurityState, node: NodeRow, now: int) -> tuple[str, ...]:
    if node.removed_s:
        return node.node_id[:16], f"removed {_day(node.removed_s)}", "-", "-", "-", "-", "0"
    newest = max(state.shown(node, now), key=lambda leaf: leaf.recorded, default=None)
    if newest is None:
        return node.node_id[:16], "no certificate", "-", "-", "-", "-", str(len(node.pins))
    due = _day(renewal_due_s(newest.issued_s, newest.not_after_s, newest.serial))
    ends, mark = _day(newest.not_after_s), _mark(newest.issuer)
    return node.node_id[:16], "member", newest.serial, ends, due, mark, str(len(node.pins))


def pem_lines(state: SecurityState) -> Iterator[str]:
    """Certificates and lists of all authorities."""
    for row in sorted(state.authorities.values(), key=lambda row: row.added):
        yield pem(row.certificate)
        yield x509.load_der_x509_crl(row.crl).public_bytes(Encoding.PEM).decode().strip()


def pem(certificate_der: bytes) -> str:
    return x509.load_der_x509_certificate(certificate_der).public_bytes(Encoding.PEM).decode().strip()


def _mark(fingerprint: bytes) -> str:
    return fingerprint.hex()[:16]


def _day(seconds: int) -> str:
    return datetime.datetime.fromtimestamp(seconds, datetime.UTC).strftime("%Y-%m-%dT%H:%MZ")


@command.command("verify", short_help="Check a peer's certificates.")
@click.argument("file")
@placed
@click.option("--node", metavar="ID", help="The expected node (default: any member).")
@click.option("--unknown", is_flag=True, help="Also accept a node that is not a member yet, as for metadata catch-up.")
def verify(config_file: str | None, data_dir: str | None, file: str, node: str | None, unknown: bool) -> int:
    """Check whether this node would accept a peer with the certificates in FILE (PEM). Exits with 1 if not."""
    chain = certificates(file)
    with opened(config_file, data_dir) as place:
        now = wall_s()
        found = verify_peer(chain, place.trust(), now, Expected(None if node is None else NodeId(node), unknown))
    if isinstance(found, Refusal):
        click.echo(f"refused, {found}")
        return 1
    click.echo(f"passes, {found.name}, for {(found.until_s - now) // DAY_S} days")
    return Exit.OK.value


# ---- changes ----


@command.command("init")
@placed
def init(config_file: str | None, data_dir: str | None) -> int:
    """Create the cluster's CA and this node's certificate. The first start does this automatically."""
    with opened(config_file, data_dir, change=True) as place:
        made = place.renewal().open(wall_s())
        (mark, *_) = place.store.read().authorities
    click.echo(f"authority {_mark(mark)} {'was made' if made else 'was there already'}")
    return Exit.OK.value


@command.command("issue")
@placed
@click.option("--csr", "request", required=True, metavar="FILE", help="Signing request for a P-256 key (PKCS 10, PEM).")
@click.option("--node", required=True, metavar="ID", help="The id of the node to issue it for (40 hex digits).")
@forced
def issue(config_file: str | None, data_dir: str | None, request: str, node: str, force: bool) -> int:
    """Issue a node certificate to standard output and pin its key.

    Only the key is taken from the request. The same key gets the same certificate; a new key replaces
    the node's old one."""
    try:
        der = x509.load_pem_x509_csr(read(request)).public_bytes(Encoding.DER)
    except ValueError as error:
        raise StartError(Exit.DATA, f"{request} holds no signing request in PEM") from error
    with opened(config_file, data_dir, change=True) as place:
        if not force:
            key = spki_sha256(requested_key(der))
            place.check_cut_off(node, lambda leaf: leaf.spki_sha256 != key)
        row = place.renewal().authority.issue(der, _node_id(node), wall_s())
    click.echo(pem(row.certificate))
    return Exit.OK.value


def _node_id(text: str) -> NodeId:
    if re.fullmatch("[0-9a-f]{40}", text) is None:
        raise StartError(Exit.USAGE, f"{text}: a node's id has 40 lower-case hex digits")
    return NodeId(text)


@command.command("renew", short_help="Renew this node's key and certificate now.")
@placed
def renew(config_file: str | None, data_dir: str | None) -> int:
    """Renew this node's key and certificate now, instead of waiting for automatic renewal.

    A member of a cluster keeps its key, and keeps its certificate until it is due."""
    with opened(config_file, data_dir, change=True) as place:
        renewal = place.renewal()
        row = renewal.renew(wall_s())
        renewal.publish(wall_s())
    click.echo(f"serial {row.serial}, ends {_day(row.not_after_s)}")
    return Exit.OK.value


@command.group("rotate-ca", short_help="Replace the cluster's CA without downtime.")
def rotate() -> None:
    """Replace the cluster's CA without downtime: begin, wait until all nodes have renewed, then finish."""


@rotate.command("begin")
@placed
def begin(config_file: str | None, data_dir: str | None) -> int:
    """Create and trust a new CA. Once every node trusts it, nodes renew automatically; see `cert show`."""
    with opened(config_file, data_dir, change=True) as place:
        row = place.renewal().authority.begin_rotation(wall_s())
    click.echo(
        f"authority {_mark(row.fingerprint)} was created; once all nodes have renewed, run nodedb-node cert "
        "rotate-ca finish"
    )
    return Exit.OK.value


@rotate.command("finish")
@placed
def finish(config_file: str | None, data_dir: str | None) -> int:
    """Stop trusting the old CA. Refused while a node still uses one of its certificates."""
    with opened(config_file, data_dir, change=True) as place:
        place.renewal().authority.finish_rotation(wall_s())
    click.echo("the old authority is retired")
    return Exit.OK.value


@command.command("keepers", short_help="Choose the nodes that keep the CA's private key.")
@click.argument("nodes", nargs=-1, required=True, metavar="NODE...")
@placed
@forced
def keepers(config_file: str | None, data_dir: str | None, nodes: tuple[str, ...], force: bool) -> int:
    """Give the CA's private key to these nodes only, so that only they can issue and revoke.

    The other nodes cannot renew their certificates, so leaving out a member of the cluster needs --force."""
    with opened(config_file, data_dir, change=True) as place:
        ids = [_node_id(node) for node in nodes]
        if not force and (others := [number for node, number in place.members().items() if node not in ids]):
            line = f"without the key, {levels.names(others)} would be cut off when their certificates expire"
            raise StartError(Exit.UNAVAILABLE, f"{line}: name all members, or add --force and renew for them")
        place.renewal().authority.rewrap(ids)
    click.echo(f"the authority's key is sealed for {len(nodes)} nodes")
    return Exit.OK.value


@command.command("revoke", short_help="Revoke a certificate.")
@click.argument("serial")
@placed
@forced
def revoke(config_file: str | None, data_dir: str | None, serial: str, force: bool) -> int:
    """Revoke the certificate with this SERIAL (hex) and its key, and close its connections."""
    with opened(config_file, data_dir, change=True) as place:
        if not force and (revoked := place.store.read().leaves.get(serial.lower())):
            place.check_cut_off(revoked.node_id, lambda leaf: leaf == revoked)
        place.renewal().authority.revoke(serial.lower(), wall_s())
    click.echo(f"{serial} is revoked")
    return Exit.OK.value


@command.command("remove")
@click.argument("node")
@placed
@click.option("--yes", is_flag=True, help="Confirm that this node id will never be admitted again.")
@forced
def remove(config_file: str | None, data_dir: str | None, node: str, yes: bool, force: bool) -> int:
    """Ban NODE permanently, whatever certificate it presents."""
    if not yes:
        raise StartError(Exit.USAGE, f"this would ban node {node} permanently; add --yes")
    with opened(config_file, data_dir, change=True) as place:
        if not force and node != place.node_id:
            place.check_cut_off(node, lambda _: True)
        place.renewal().authority.remove(NodeId(node), wall_s())
    click.echo(f"{node} is removed")
    return Exit.OK.value


@command.command("pins", short_help="List each node's pinned keys.")
@placed
@click.option("--drop", metavar="PIN", help="Unpin this key, so that it is refused (needs --node).")
@click.option("--node", metavar="ID", help="Only this node.")
@forced
def pins(config_file: str | None, data_dir: str | None, drop: str | None, node: str | None, force: bool) -> int:
    """List each node's pinned keys, as the SHA-256 of their SubjectPublicKeyInfo."""
    with opened(config_file, data_dir, change=drop is not None) as place:
        if drop is not None:
            _drop(place, drop, node, force)
        for line in table(PIN_COLUMNS, _pin_cells(place.store.read(), node)):
            click.echo(line)
    return Exit.OK.value


def _drop(place: Place, drop: str, node: str | None, force: bool) -> None:
    if node is None:
        raise StartError(Exit.USAGE, "--drop needs --node to say whose pin it is")
    try:
        pin = bytes.fromhex(drop)
    except ValueError as error:
        raise StartError(Exit.USAGE, f"--drop {drop}: expected hex digits, as `cert pins` shows them") from error
    if not force:
        place.check_cut_off(node, lambda leaf: leaf.spki_sha256 == pin)
    place.renewal().authority.drop_pin(NodeId(node), pin)


def _pin_cells(state: SecurityState, only: str | None) -> Iterator[tuple[str, ...]]:
    for node in state.nodes.values():
        for pin in node.pins if only in (None, node.node_id) else ():
            leaves = [leaf for leaf in state.leaves.values() if leaf.spki_sha256 == pin]
            newest: Any = max(leaves, key=lambda leaf: leaf.recorded, default=None)
            of = ("-", "-") if newest is None else (newest.serial, _day(newest.not_after_s))
            yield node.node_id, pin.hex(), *of


# ---- files ----


def certificates(file: str) -> list[bytes]:
    """The certificates of a PEM file, DER."""
    try:
        return [found.public_bytes(Encoding.DER) for found in x509.load_pem_x509_certificates(read(file))]
    except ValueError as error:
        raise StartError(Exit.DATA, f"{file} holds no certificate in PEM: {error}") from error


def read(file: str) -> bytes:
    try:
        with Path(file).open("rb") as source:
            return source.read(FILE_BYTES_MAX)
    except OSError as error:
        raise StartError(Exit.NO_INPUT, f"{file}: cannot be read: {error.strerror}") from error
