"""nodedb-node cert: the certificates by which nodes of a cluster know each other. Does I/O: reads files, the clock.

Invariant: certificates are verified by the same function that lanes use. Each change is one transaction of the
catalog's SecurityStore, which a running node polls every second. So the subcommands work whether or not the node runs,
and need only access to its data directory. Private keys are never shown or accepted.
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

from nodedb_node.cli.ask import AdminClient
from nodedb_node.cli.format import format_table
from nodedb_node.cli.load import load_config
from nodedb_node.cli.start import settings_from_flags
from nodedb_node.clocks.system import wall_s
from nodedb_node.config import Config
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.datadir import lock_holder, read_cluster_file, read_current_layout, read_node_identity
from nodedb_node.ids import ClusterId, NodeId
from nodedb_node.membership import levels
from nodedb_node.metadata.catalog import Catalog
from nodedb_node.metadata.security import AuthorityRow, ChangeRefused, LeafRow, NodeRow, SecurityState, SecurityStore
from nodedb_node.rpc.orders import BarNode, SuccessReply
from nodedb_node.transport.credentials.authority import DAY_S, RequestError, public_key_from_csr
from nodedb_node.transport.credentials.certificate import spki_sha256
from nodedb_node.transport.credentials.certificate_authority import trust_from_security_state
from nodedb_node.transport.credentials.files import CredentialFiles
from nodedb_node.transport.credentials.reasons import Refusal
from nodedb_node.transport.credentials.renewal import CertificateRenewer
from nodedb_node.transport.credentials.schedule import renewal_due_s
from nodedb_node.transport.credentials.trust import Trust, TrustError, load_authority
from nodedb_node.transport.credentials.verify import ExpectedPeer, verify_peer

FILE_BYTES_MAX = 1 << 20
NONE_YET = "there are no certificates yet: start the node, or run nodedb-node cert init"
AUTHORITY_COLUMNS = ("authority", "role", "ends", "list", "next list", "key held by")
NODE_COLUMNS = ("node", "state", "serial", "ends", "renewal", "authority", "pins")
PIN_COLUMNS = ("node", "pin", "serial", "ends")


@click.group("cert")
def command() -> None:
    """Manage the certificates that nodes use to authenticate each other.

    The node may be stopped or running. A running node applies changes within seconds."""


class CertDirectory(Struct, frozen=True):
    """An open data directory."""

    path: str
    config_file: str | None
    config: Config
    cluster_id: ClusterId
    node_id: NodeId
    store: SecurityStore

    def make_renewer(self) -> CertificateRenewer:
        """Returns the certificate renewer for the directory's node, and creates its sealing key if that is missing."""
        leaf_s, files = self.config.peers.certificate_days * DAY_S, CredentialFiles(self.path)
        return CertificateRenewer(self.store, files, self.cluster_id, self.node_id, leaf_s, keeps_key=self.in_cluster)

    @property
    def in_cluster(self) -> bool:
        """Whether there are, or were, other nodes."""
        return os.path.exists(os.path.join(self.path, "cluster.json"))

    def members(self) -> dict[str, int]:
        """The numbers of the cluster's nodes, by node id; empty unless there are several."""
        cluster = (
            read_cluster_file(self.path, read_node_identity(self.path), read_current_layout(self.path))
            if self.in_cluster
            else None
        )
        return {node.node_id: node.number for node in cluster.nodes} if cluster and len(cluster.nodes) > 1 else {}

    def check_quorum_if_cut_off(self, node_id: str, loses: Callable[[LeafRow], bool]) -> None:
        """Raises StartError if a member loses the certificate that it uses, and a group cannot do without that node.
        Other nodes refuse it from then on, so it cannot get another one."""
        number, state = self.members().get(node_id), self.store.read()
        shown = state.current_leaves(state.nodes[node_id], wall_s()) if node_id in state.nodes else []
        if number is None or not shown or not loses(max(shown, key=lambda leaf: leaf.recorded)):
            return
        try:
            AdminClient(self.config_file, self.path).send_request(BarNode(number), SuccessReply)
        except StartError as error:
            why = error if lock_holder(self.path) else "this node must run to check that the cluster can do without it"
            line = f"this cuts node {number} off for good, and {why}; --force does it anyway"
            raise StartError(ExitCode.UNAVAILABLE, line) from error
        click.echo(f"node {number} is cut off: stop it, and run nodedb-node node remove {number}", err=True)

    def trust(self) -> Trust:
        state = self.store.read()
        if not state.authorities:
            raise StartError(ExitCode.UNAVAILABLE, NONE_YET)
        return trust_from_security_state(self.cluster_id, state)


def with_directory_options(verb: Callable[..., int]) -> Callable[..., int]:
    """Adds the options --data-dir and --config to a subcommand."""
    verb = click.option("--data-dir", metavar="DIR", help="The node's data directory (default ./nodedb-data).")(verb)
    return click.option(
        "--config", "config_file", metavar="FILE", help="TOML configuration file (or set $NODEDB_CONFIG)."
    )(verb)


forced = click.option("--force", is_flag=True, help="Even if groups lose their majority by it, perhaps for good.")


@contextmanager
def open_cert_directory(
    config_file: str | None, data_dir: str | None, *, change: bool = False
) -> Iterator[CertDirectory]:
    """Opens the directory's catalog, and turns refusals into one-line errors. With `change`, it prints who will apply
    the change."""
    config = load_config(config_file, settings_from_flags({"data_dir": data_dir}))
    path = os.path.abspath(config.node.data_dir)
    if not os.path.isdir(os.path.join(path, "catalog")):
        raise StartError(
            ExitCode.NO_INPUT, f"{path} has no catalog: start the node once, and it creates its certificates"
        )
    _require_directory_owner(path)
    with Catalog.open(Path(path) / "catalog") as catalog:
        identity = catalog.identity()
        if identity is None:
            raise StartError(ExitCode.NO_INPUT, f"{path} was never in use: start the node once")
        ids = ClusterId(identity.cluster_id), NodeId(identity.node_id)
        try:
            yield CertDirectory(path, config_file, config, *ids, catalog.security())
        except ChangeRefused as error:
            raise StartError(ExitCode.UNAVAILABLE, str(error)) from error
        except (RequestError, TrustError) as error:
            raise StartError(ExitCode.DATA, str(error)) from error
    running = lock_holder(path)
    if change and running is not None:
        click.echo(f"the running node (process {running.pid}) applies this within seconds", err=True)


def _require_directory_owner(path: str) -> None:
    """Raises StartError unless this user owns the directory, as the node could not read another user's files."""
    owner = os.stat(path).st_uid
    if owner != os.geteuid():
        raise StartError(ExitCode.USAGE, f"{path} belongs to user {owner}: run this as that user")


# ---- showing certificates ----


@command.command("show", short_help="Show the cluster's CAs and the nodes' certificates.")
@with_directory_options
@click.option("--pem", is_flag=True, help="Print the CA certificates and revocation lists, for other programs.")
def show_certificates(config_file: str | None, data_dir: str | None, pem: bool) -> int:
    """Show the cluster's CAs, and each node's certificate, next renewal and pinned keys."""
    with open_cert_directory(config_file, data_dir) as place:
        state = place.store.read()
        if not state.authorities:
            raise StartError(ExitCode.UNAVAILABLE, NONE_YET)
        for line in ca_and_crl_pem_lines(state) if pem else format_certificate_state(place, state, wall_s()):
            click.echo(line)
    return ExitCode.OK.value


def format_certificate_state(place: CertDirectory, state: SecurityState, now: int) -> Iterator[str]:
    """Formats the certificate state for the terminal."""
    yield f"cluster {place.cluster_id}  generation {state.generation}  peers {place.config.peers.security}"
    held = CredentialFiles(place.path).certificate()
    if held is None:
        yield f"this node {place.node_id[:16]}: no certificate yet; it is created at the next start"
    else:
        found = verify_peer([held.der], place.trust(), now, ExpectedPeer(place.node_id))
        verdict = f"its peers would refuse it, {found}" if isinstance(found, Refusal) else "its peers accept it"
        yield f"this node {place.node_id[:16]}: {verdict}"
    yield ""
    rows = sorted(state.authorities.values(), key=lambda row: row.added)
    yield from format_table(AUTHORITY_COLUMNS, (_ca_table_row(state, row, now) for row in rows))
    for row in rows:
        unaware = state.nodes_unaware_of_authority(row)
        if unaware and row.added != rows[0].added:
            names = ", ".join(node[:16] for node in unaware)
            yield f"{_short_fingerprint(row.fingerprint)} issues once these nodes trust it: {names}"
    yield ""
    yield from format_table(NODE_COLUMNS, (_node_table_row(state, node, now) for node in state.nodes.values()))


def _ca_table_row(state: SecurityState, row: AuthorityRow, now: int) -> tuple[str, ...]:
    found, issuing = load_authority(row.certificate, row.crl), state.issuing_authority()
    role = "issues" if issuing is not None and row.fingerprint == issuing.fingerprint else "is trusted"
    late = "STALE " if found.revocations.next_update_s < now else ""
    holders = ",".join(sorted(node[:16] for node in row.wrapped))
    next_list = late + _format_time(found.revocations.next_update_s)
    return (
        _short_fingerprint(row.fingerprint),
        role,
        _format_time(found.not_after_s),
        str(row.crl_number),
        next_list,
        holders,
    )


def _node_table_row(state: SecurityState, node: NodeRow, now: int) -> tuple[str, ...]:
    if node.removed_s:
        return node.node_id[:16], f"removed {_format_time(node.removed_s)}", "-", "-", "-", "-", "0"
    newest = max(state.current_leaves(node, now), key=lambda leaf: leaf.recorded, default=None)
    if newest is None:
        return node.node_id[:16], "no certificate", "-", "-", "-", "-", str(len(node.pins))
    due = _format_time(renewal_due_s(newest.issued_s, newest.not_after_s, newest.serial))
    ends, mark = _format_time(newest.not_after_s), _short_fingerprint(newest.issuer)
    return node.node_id[:16], "member", newest.serial, ends, due, mark, str(len(node.pins))


def ca_and_crl_pem_lines(state: SecurityState) -> Iterator[str]:
    """Yields the certificate and the revocation list of each CA, in PEM."""
    for row in sorted(state.authorities.values(), key=lambda row: row.added):
        yield der_to_pem(row.certificate)
        yield x509.load_der_x509_crl(row.crl).public_bytes(Encoding.PEM).decode().strip()


def der_to_pem(certificate_der: bytes) -> str:
    return x509.load_der_x509_certificate(certificate_der).public_bytes(Encoding.PEM).decode().strip()


def _short_fingerprint(fingerprint: bytes) -> str:
    return fingerprint.hex()[:16]


def _format_time(seconds: int) -> str:
    return datetime.datetime.fromtimestamp(seconds, datetime.UTC).strftime("%Y-%m-%dT%H:%MZ")


@command.command("verify", short_help="Check a peer's certificates.")
@click.argument("file")
@with_directory_options
@click.option("--node", metavar="ID", help="The expected node (default: any member).")
@click.option("--unknown", is_flag=True, help="Also accept a node that is not a member yet, as for metadata catch-up.")
def verify_peer_certificate(
    config_file: str | None, data_dir: str | None, file: str, node: str | None, unknown: bool
) -> int:
    """Check whether this node would accept a peer with the certificates in FILE (PEM). Exits with 1 if not."""
    chain = read_certificates(file)
    with open_cert_directory(config_file, data_dir) as place:
        now = wall_s()
        found = verify_peer(chain, place.trust(), now, ExpectedPeer(None if node is None else NodeId(node), unknown))
    if isinstance(found, Refusal):
        click.echo(f"refused, {found}")
        return 1
    click.echo(f"passes, {found.name}, for {(found.until_s - now) // DAY_S} days")
    return ExitCode.OK.value


# ---- changes ----


@command.command("init")
@with_directory_options
def create_cluster_ca(config_file: str | None, data_dir: str | None) -> int:
    """Create the cluster's CA and this node's certificate. The first start does this automatically."""
    with open_cert_directory(config_file, data_dir, change=True) as place:
        made = place.make_renewer().open(wall_s())
        (mark, *_) = place.store.read().authorities
    click.echo(f"authority {_short_fingerprint(mark)} {'was made' if made else 'was there already'}")
    return ExitCode.OK.value


@command.command("issue")
@with_directory_options
@click.option("--csr", "request", required=True, metavar="FILE", help="Signing request for a P-256 key (PKCS 10, PEM).")
@click.option("--node", required=True, metavar="ID", help="The id of the node to issue it for (40 hex digits).")
@forced
def issue_node_certificate(config_file: str | None, data_dir: str | None, request: str, node: str, force: bool) -> int:
    """Issue a node certificate to standard output and pin its key.

    Only the key is taken from the request. The same key gets the same certificate; a new key replaces
    the node's old one."""
    try:
        der = x509.load_pem_x509_csr(read_file(request)).public_bytes(Encoding.DER)
    except ValueError as error:
        raise StartError(ExitCode.DATA, f"{request} holds no signing request in PEM") from error
    with open_cert_directory(config_file, data_dir, change=True) as place:
        if not force:
            key = spki_sha256(public_key_from_csr(der))
            place.check_quorum_if_cut_off(node, lambda leaf: leaf.spki_sha256 != key)
        row = place.make_renewer().authority.issue(der, _parse_node_id(node), wall_s())
    click.echo(der_to_pem(row.certificate))
    return ExitCode.OK.value


def _parse_node_id(text: str) -> NodeId:
    if re.fullmatch("[0-9a-f]{40}", text) is None:
        raise StartError(ExitCode.USAGE, f"{text}: a node's id has 40 lower-case hex digits")
    return NodeId(text)


@command.command("renew", short_help="Renew this node's key and certificate now.")
@with_directory_options
def renew_node_certificate(config_file: str | None, data_dir: str | None) -> int:
    """Renew this node's key and certificate now, instead of waiting for automatic renewal.

    A member of a cluster keeps its key, and keeps its certificate until it is due."""
    with open_cert_directory(config_file, data_dir, change=True) as place:
        renewal = place.make_renewer()
        row = renewal.renew(wall_s())
        renewal.publish(wall_s())
    click.echo(f"serial {row.serial}, ends {_format_time(row.not_after_s)}")
    return ExitCode.OK.value


@command.group("rotate-ca", short_help="Replace the cluster's CA without downtime.")
def ca_rotation_command_group() -> None:
    """Replace the cluster's CA without downtime: begin, wait until all nodes have renewed, then finish."""


@ca_rotation_command_group.command("begin")
@with_directory_options
def begin_ca_rotation(config_file: str | None, data_dir: str | None) -> int:
    """Create and trust a new CA. Once every node trusts it, nodes renew automatically; see `cert show`."""
    with open_cert_directory(config_file, data_dir, change=True) as place:
        row = place.make_renewer().authority.begin_rotation(wall_s())
    click.echo(
        f"authority {_short_fingerprint(row.fingerprint)} was created; "
        f"once all nodes have renewed, run nodedb-node cert "
        "rotate-ca finish"
    )
    return ExitCode.OK.value


@ca_rotation_command_group.command("finish")
@with_directory_options
def finish_ca_rotation(config_file: str | None, data_dir: str | None) -> int:
    """Stop trusting the old CA. Refused while a node still uses one of its certificates."""
    with open_cert_directory(config_file, data_dir, change=True) as place:
        place.make_renewer().authority.finish_rotation(wall_s())
    click.echo("the old authority is retired")
    return ExitCode.OK.value


@command.command("keepers", short_help="Choose the nodes that keep the CA's private key.")
@click.argument("nodes", nargs=-1, required=True, metavar="NODE...")
@with_directory_options
@forced
def set_ca_key_holders(config_file: str | None, data_dir: str | None, nodes: tuple[str, ...], force: bool) -> int:
    """Give the CA's private key to these nodes only, so that only they can issue and revoke.

    NODE is a member's number, or a node's id. The other nodes cannot renew their certificates, so leaving out a member
    of the cluster needs --force."""
    with open_cert_directory(config_file, data_dir, change=True) as place:
        by_number = {str(number): node for node, number in place.members().items()}
        ids = [_parse_node_id(by_number.get(node, node)) for node in nodes]
        if not force and (others := [number for node, number in place.members().items() if node not in ids]):
            line = f"without the key, {levels.format_nodes(others)} would be cut off when their certificates expire"
            raise StartError(ExitCode.UNAVAILABLE, f"{line}: name all members, or add --force and renew for them")
        place.make_renewer().authority.reseal_ca_keys(ids)
    click.echo(f"the authority's key is sealed for {len(nodes)} nodes")
    return ExitCode.OK.value


@command.command("revoke", short_help="Revoke a certificate.")
@click.argument("serial")
@with_directory_options
@forced
def revoke_certificate(config_file: str | None, data_dir: str | None, serial: str, force: bool) -> int:
    """Revoke the certificate with this SERIAL (hex) and its key, and close its connections."""
    with open_cert_directory(config_file, data_dir, change=True) as place:
        if not force and (revoked := place.store.read().leaves.get(serial.lower())):
            place.check_quorum_if_cut_off(revoked.node_id, lambda leaf: leaf == revoked)
        place.make_renewer().authority.revoke(serial.lower(), wall_s())
    click.echo(f"{serial} is revoked")
    return ExitCode.OK.value


@command.command("remove")
@click.argument("node")
@with_directory_options
@click.option("--yes", is_flag=True, help="Confirm that this node id will never be admitted again.")
@forced
def ban_node(config_file: str | None, data_dir: str | None, node: str, yes: bool, force: bool) -> int:
    """Ban NODE permanently, whatever certificate it presents."""
    if not yes:
        raise StartError(ExitCode.USAGE, f"this would ban node {node} permanently; add --yes")
    with open_cert_directory(config_file, data_dir, change=True) as place:
        if not force and node != place.node_id:
            place.check_quorum_if_cut_off(node, lambda _: True)
        place.make_renewer().authority.remove(NodeId(node), wall_s())
    click.echo(f"{node} is removed")
    return ExitCode.OK.value


@command.command("pins", short_help="List each node's pinned keys.")
@with_directory_options
@click.option("--drop", metavar="PIN", help="Unpin this key, so that it is refused (needs --node).")
@click.option("--node", metavar="ID", help="Only this node.")
@forced
def list_pinned_keys(
    config_file: str | None, data_dir: str | None, drop: str | None, node: str | None, force: bool
) -> int:
    """List each node's pinned keys, as the SHA-256 of their SubjectPublicKeyInfo."""
    with open_cert_directory(config_file, data_dir, change=drop is not None) as place:
        if drop is not None:
            _unpin_node_key(place, drop, node, force)
        for line in format_table(PIN_COLUMNS, _pinned_key_table_rows(place.store.read(), node)):
            click.echo(line)
    return ExitCode.OK.value


def _unpin_node_key(place: CertDirectory, drop: str, node: str | None, force: bool) -> None:
    if node is None:
        raise StartError(ExitCode.USAGE, "--drop needs --node to say whose pin it is")
    try:
        pin = bytes.fromhex(drop)
    except ValueError as error:
        raise StartError(ExitCode.USAGE, f"--drop {drop}: expected hex digits, as `cert pins` shows them") from error
    if not force:
        place.check_quorum_if_cut_off(node, lambda leaf: leaf.spki_sha256 == pin)
    place.make_renewer().authority.drop_pin(NodeId(node), pin)


def _pinned_key_table_rows(state: SecurityState, only: str | None) -> Iterator[tuple[str, ...]]:
    for node in state.nodes.values():
        for pin in node.pins if only in (None, node.node_id) else ():
            leaves = [leaf for leaf in state.leaves.values() if leaf.spki_sha256 == pin]
            newest: Any = max(leaves, key=lambda leaf: leaf.recorded, default=None)
            of = ("-", "-") if newest is None else (newest.serial, _format_time(newest.not_after_s))
            yield node.node_id, pin.hex(), *of


# ---- files ----


def read_certificates(file: str) -> list[bytes]:
    """Reads the certificates of a PEM file, and returns them in DER."""
    try:
        return [found.public_bytes(Encoding.DER) for found in x509.load_pem_x509_certificates(read_file(file))]
    except ValueError as error:
        raise StartError(ExitCode.DATA, f"{file} holds no certificate in PEM: {error}") from error


def read_file(file: str) -> bytes:
    try:
        with Path(file).open("rb") as source:
            return source.read(FILE_BYTES_MAX)
    except OSError as error:
        raise StartError(ExitCode.NO_INPUT, f"{file}: cannot be read: {error.strerror}") from error
