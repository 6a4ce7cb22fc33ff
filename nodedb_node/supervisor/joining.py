"""Makes the data directory of a node that joins a cluster, before it starts for the first time. Does I/O.

Invariant: node.json is written last, so a directory that was left half made joins again, as the same node: its id
follows from a key that is kept. The private keys never leave it. A request that does not fit is refused before the
cluster hears of it, and the cluster's own refusal is one line that says what to do.
"""

from __future__ import annotations

import hashlib
import os
import platform
import secrets
import socket
import time
from pathlib import Path

import msgspec

from nodedb_node import __version__
from nodedb_node.acl.files import LocalUserState
from nodedb_node.config import Config, host_and_port
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.families import families_from_settings
from nodedb_node.host import datadir, pinplan
from nodedb_node.membership import documents, joinwire, levels, rules
from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.membership.joinwire import EncryptedMessage, JoinReply, JoinRequest
from nodedb_node.membership.rules import Refused
from nodedb_node.metadata.catalog import CannotStore, Catalog, NodeIdentity
from nodedb_node.metadata.securitycatalog import decode_state
from nodedb_node.system import read_text
from nodedb_node.transport.credentials.files import CredentialFiles

CONNECT_S = 5.0
RESTART_S = 60.0  # how long to wait for a member's control process to listen again
AGAIN_S = 0.2
ANSWER_S = 30.0
ATTEMPTS = 3


def join(config: Config, address: str, token: str) -> str:
    """Joins the cluster at HOST:PORT, and returns the line for the log. Raises StartError."""
    path = os.path.abspath(config.node.data_dir)
    with datadir.locked(path):
        if os.path.exists(os.path.join(path, "node.json")):
            if os.path.exists(os.path.join(path, "cluster.json")):
                return "this directory's node is already a member"
            line = f"{path} already holds a node: join with an empty --data-dir"
            raise StartError(ExitCode.DATA, line)
        application = JoinAttempt(config, path)
        return application.complete(request_join(address, token, application.request))


class JoinAttempt:
    """A node's request to join, with the keys in its locked data directory."""

    def __init__(self, config: Config, path: str) -> None:
        self._path, self._files = path, CredentialFiles(path)
        self._files.make()
        secure = config.peers.security != "insecure"
        sealing, self._key = self._files.sealing_key().public, self._files.next_key()
        node_id = hashlib.blake2b(sealing, digest_size=20, person=b"nodedb-node id").hexdigest()
        self.request = JoinRequest(
            __version__,
            _describe_node(config, node_id),
            0 if config.cpu.workers == "auto" else config.cpu.workers,
            self._key.request(node_id[:16]) if secure else b"",
            sealing if secure else b"",
            levels.OWN,
            _worker_count_for_host(config),
            platform.machine(),
            keeps_host=bool(config.node.announce),
            families=families_from_settings(config),
        )

    def complete(self, answer: JoinReply) -> str:
        """Writes a member's files to the directory, and returns the line for the log."""
        assert answer.cluster is not None
        node_id = self.request.node.node_id
        _create_member_files(self._path, answer, answer.cluster, node_id)
        if self.request.certificate_request:
            self._files.install(answer.certificate, self._key)
        identity = datadir.new_node_identity(node_id, answer.cluster.cluster_id, answer.families)
        datadir.replace_file(self._path, "node.json", msgspec.json.encode(identity))
        return f"joined cluster {answer.cluster.cluster_id} as node {answer.number}"


def _worker_count_for_host(config: Config) -> int:
    try:
        return pinplan.plan_cpu_pinning(pinplan.read_topology(read_text, os.sched_getaffinity(0)), config.cpu).workers
    except pinplan.PlanError as error:
        raise StartError(ExitCode.CONFIG, str(error)) from error


def require_fixed_ports(config: Config) -> None:
    """Raises StartError if a port is 0 (any free port), because the other nodes have to find the node again."""
    clients, peers = config.clients, config.peers
    ports = {
        "[clients] port": clients.port,
        "[clients] worker_port": clients.worker_port,
        "[peers] port": peers.port,
        "[peers] worker_port": peers.worker_port,
    }
    for name, port in ports.items():
        if not port:
            raise StartError(ExitCode.CONFIG, f"{name} = 0: a cluster member needs fixed ports")


def _describe_node(config: Config, node_id: str) -> Node:
    """Describes this node from its configuration."""
    require_fixed_ports(config)
    clients, peers = config.clients, config.peers
    bound = config.peers_bind if config.peers_bind not in ("0.0.0.0", "::") else ""
    tls = clients.tls_worker_port if clients.tls == "both" else 0
    return Node(
        number=0,
        node_id=node_id,
        host=config.node.announce or bound,
        clients=clients.port,
        workers=clients.worker_port,
        peers=peers.port,
        peer_workers=peers.worker_port,
        tls_workers=tls,
        zone=config.node.zone,
    )


def request_join(address: str, token: str, request: JoinRequest) -> JoinReply:
    """Sends the join request to a member and returns its reply. Raises StartError for a refusal or an invalid reply."""
    host, port = _parse_address(address)
    try:
        number, key = rules.parse_token_id(token), rules.derive_join_key(token.strip())
    except Refused as error:
        raise StartError(ExitCode.USAGE, f"--token: {error}") from error
    nonce = secrets.token_bytes(joinwire.NONCE_BYTES)
    sent = joinwire.encrypt_frame(number, key, request, nonce)
    try:
        sealed = joinwire.decode_frame(_send_with_retries(host, port, sent))
    except OSError as error:
        why = error.strerror or str(error) or "no answer"
        line = f"{address} does not let nodes join ({why}); is it a member's --peer-port, and the token still valid?"
        raise StartError(ExitCode.UNAVAILABLE, line) from error
    except ValueError as error:
        raise StartError(ExitCode.UNAVAILABLE, f"{address}: {error}") from error
    return verify_admission(address, sealed, key, nonce, request)


def verify_admission(
    address: str, sealed: EncryptedMessage, key: bytes, nonce: bytes, request: JoinRequest
) -> JoinReply:
    """Opens a member's reply to the request that was sent with this nonce. Raises StartError unless it admits."""
    if not sealed.box:
        raise StartError(ExitCode.UNAVAILABLE, f"{address} says: {sealed.why}")
    try:
        answer = joinwire.decrypt_message(sealed, key, JoinReply, nonce)
    except ValueError as error:
        raise StartError(ExitCode.UNAVAILABLE, f"{address} could not be verified: {error}") from error
    if answer.why or answer.cluster is None:
        raise StartError(ExitCode.UNAVAILABLE, f"the cluster refused this node: {answer.why}")
    return answer


def _send_with_retries(host: str, port: int, request: bytes, attempts: int = ATTEMPTS) -> bytes:
    """Sends the request and returns the reply. It retries, as the member may restart; the node gets the same number."""
    with _connect_with_retries(host, port, CONNECT_S if attempts == ATTEMPTS else RESTART_S) as link:
        link.settimeout(ANSWER_S)
        try:
            link.sendall(request)
            return _read_frame(link)
        except ConnectionError:
            if attempts == 1:
                raise
    return _send_with_retries(host, port, request, attempts - 1)


def _connect_with_retries(host: str, port: int, wait_s: float) -> socket.socket:
    """Connects with retries, because a member starts listening only shortly after another has created the token."""
    end = time.monotonic() + wait_s
    while True:
        try:
            return socket.create_connection((host, port), CONNECT_S)
        except ConnectionRefusedError:
            if time.monotonic() > end:
                raise
            time.sleep(AGAIN_S)


def _parse_address(text: str) -> tuple[str, int]:
    try:
        return host_and_port(text)
    except ValueError as error:
        line = f"--join {text}: expected HOST:PORT, as printed by nodedb-node token create"
        raise StartError(ExitCode.USAGE, line) from error


def _read_frame(link: socket.socket) -> bytes:
    """Reads one frame and returns its body."""
    end, got = time.monotonic() + ANSWER_S, b""
    while len(got) < 4 or len(got) < 4 + int.from_bytes(got[:4], "little"):
        part = link.recv(1 << 16) if time.monotonic() < end else b""
        got += part
        if not got:
            raise ConnectionResetError("it closed the connection without a reply")
        if not part or len(got) > joinwire.ANSWER_BYTES_MAX:
            raise ValueError("it does not use this version's protocol")
    return got[4:]


def _create_member_files(path: str, answer: JoinReply, cluster: Cluster, node_id: str) -> None:
    """Creates the directory's files except node.json and the certificate. Leaders fill the empty logs later."""
    datadir.write_cluster_json(path, cluster)
    layout = datadir.LayoutFile(1, cluster.workers_of(cluster.node(answer.number)), cluster.groups)
    datadir.make_worker_dirs(path, layout)
    datadir.replace_file(path, "layout", datadir.json_with_checksum(layout))
    with Catalog.open(Path(path) / "catalog") as catalog:
        catalog.claim(NodeIdentity(cluster_id=cluster.cluster_id, node_id=node_id, groups=cluster.groups), 0)
        fill_catalog(catalog, answer)


def fill_catalog(catalog: Catalog, answer: JoinReply) -> None:
    """Stores the cluster's users and certificates, which the node needs before it serves anyone. Raises StartError."""
    try:
        if answer.users is None:
            catalog.put_users([], [], 0, LocalUserState(awaits_users=True))
        else:
            catalog.put_users_of_cluster(answer.users.users, answer.users.history)
            catalog.put_documents({documents.USERS: answer.users_version})
    except CannotStore as error:
        raise StartError(ExitCode.IO, str(error)) from error
    if answer.security:
        store = catalog.security()
        store.adopt(store.generation(), decode_state(answer.security))
