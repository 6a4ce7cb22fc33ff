"""The files of a node's credentials, in `tls` of its data directory. Does I/O.

    sealing.key   the key that secrets are sealed for; lost with it: the authority's key, if no other node holds that
    node.pem      the node's certificate and its key, one file, so that its rename switches both
    next.key      the key of a certificate that is being asked for; a crash goes on with it
    trust         what every process of the node judges peers by, written by control

Invariant: each is replaced by write, fsync, rename, fsync of the directory, and readable by its owner alone; a
directory or file that others can read is refused. The directory is locked while keys are changed. Nothing here is
ever logged.
"""

from __future__ import annotations

import fcntl
import os
import stat
import time
from collections.abc import Iterator
from contextlib import contextmanager

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from msgspec import Struct

from nodedb_node.errors import UNREADABLE, ExitCode, StartError
from nodedb_node.host.datadir import replace_file, sync_dir
from nodedb_node.ids import ClusterId, NodeId
from nodedb_node.transport.credentials import trust
from nodedb_node.transport.credentials.authority import SigningKey
from nodedb_node.transport.credentials.sealing import SealingKey
from nodedb_node.transport.credentials.trust import Membership, Trust

FILE_BYTES_MAX = 64 << 20
LOCK_WAIT_S = 1.0
LOCK_POLL_S = 0.01
SEALING, NODE, NEXT, TRUST = "sealing.key", "node.pem", "next.key", "trust"


class TrustFile(Struct, frozen=True):
    """The file `trust`: a Trust as JSON, read by every process of the node."""

    format: int
    cluster_id: str
    generation: int
    authorities: list[tuple[bytes, bytes]]
    pins: dict[str, list[bytes]]
    removed: list[str]


class NodeCertificate(Struct, frozen=True):
    """The certificate that this node shows to its peers, and its key."""

    der: bytes
    key: SigningKey


class CredentialFiles:
    """The credential files of one data directory."""

    def __init__(self, data_dir: str) -> None:
        self.path = os.path.join(data_dir, "tls")
        self._seen: tuple[int, int] | None = None

    def make(self) -> None:
        """Creates the directory if it is missing. Raises StartError if other users can access it."""
        try:
            os.mkdir(self.path, 0o700)
            sync_dir(os.path.dirname(self.path))
        except FileExistsError:
            self._require_owner_only(self.path)

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Locks out other processes that change keys. Raises StartError if one holds the lock for too long."""
        descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            deadline = time.monotonic() + LOCK_WAIT_S
            while not _try_lock(descriptor):
                if time.monotonic() > deadline:
                    line = f"{self.path} is being changed by another process; try again"
                    raise StartError(ExitCode.TEMPORARY, line)
                time.sleep(LOCK_POLL_S)
            yield
        finally:
            os.close(descriptor)

    def sealing_key(self) -> SealingKey:
        """The node's sealing key; made when there is none."""
        raw = self._read(SEALING)
        if raw is None:
            key = SealingKey.make()
            replace_file(self.path, SEALING, key.raw().hex().encode())
            return key
        try:
            return SealingKey.load(bytes.fromhex(raw.decode("ascii").strip()))
        except (UnicodeDecodeError, ValueError) as error:
            raise self._damaged_error(SEALING) from error

    def next_key(self) -> SigningKey:
        """Returns the key for the next certificate request, and creates it if there is none."""
        raw = self._read(NEXT)
        if raw is not None:
            return self._parse_signing_key(NEXT, raw)
        key = SigningKey.make()
        replace_file(self.path, NEXT, key.pem())
        return key

    def drop_next_key(self) -> None:
        """Deletes the pending key, so that `next_key` creates a new one."""
        if self._read(NEXT) is not None:
            os.unlink(os.path.join(self.path, NEXT))
            sync_dir(self.path)

    def certificate(self) -> NodeCertificate | None:
        """The node's certificate and key; None when it has none yet."""
        raw = self._read(NODE)
        if raw is None:
            return None
        try:
            return NodeCertificate(
                x509.load_pem_x509_certificate(raw).public_bytes(Encoding.DER), self._parse_signing_key(NODE, raw)
            )
        except ValueError as error:
            raise self._damaged_error(NODE) from error

    def install(self, certificate_der: bytes, key: SigningKey) -> None:
        """Stores the certificate and its key as the node's current ones, and drops the pending key."""
        pem = x509.load_der_x509_certificate(certificate_der).public_bytes(Encoding.PEM)
        replace_file(self.path, NODE, pem + key.pem())
        self.drop_next_key()

    def write_trust(self, trusted: Trust) -> None:
        """Writes the Trust file, which every process of the node reads."""
        pins = {str(node_id): sorted(pins) for node_id, pins in sorted(trusted.membership.pins.items())}
        pairs = [(authority.der, authority.crl) for authority in trusted.authorities]
        removed = sorted(trusted.membership.removed)
        content = TrustFile(1, trusted.cluster_id, trusted.generation, pairs, pins, [str(node) for node in removed])
        replace_file(self.path, TRUST, msgspec.json.encode(content))

    def trust(self) -> Trust | None:
        """Reads the Trust that control wrote last, or returns None if there is none. Raises TrustError if invalid."""
        raw = self._read(TRUST)
        if raw is None:
            return None
        try:
            found = msgspec.json.decode(raw, type=TrustFile)
        except UNREADABLE as error:
            raise self._damaged_error(TRUST) from error
        if found.format != 1:
            raise StartError(
                ExitCode.DATA, f"{self.path}/{TRUST} has format {found.format}; use the version that wrote it"
            )
        pins = {NodeId(node_id): frozenset(pins) for node_id, pins in found.pins.items()}
        membership = Membership(pins, frozenset(NodeId(node_id) for node_id in found.removed))
        return trust.build_trust(ClusterId(found.cluster_id), found.generation, found.authorities, membership)

    def changed(self) -> tuple[Trust, NodeCertificate] | None:
        """The Trust and the node's certificate, if the Trust was replaced since the last time: one stat when not. For a
        loop to ask every second; the certificate is replaced no later than the Trust that knows it."""
        try:
            found = os.stat(os.path.join(self.path, TRUST))
        except FileNotFoundError:
            return None
        if (found.st_ino, found.st_mtime_ns) == self._seen:
            return None
        trusted, held = self.trust(), self.certificate()
        if trusted is None or held is None:
            return None
        # The file counts as seen only after a successful read, or a revocation in it could be missed.
        self._seen = (found.st_ino, found.st_mtime_ns)
        return trusted, held

    def _parse_signing_key(self, name: str, raw: bytes) -> SigningKey:
        try:
            key = load_pem_private_key(raw, password=None)
            return SigningKey.of(key)
        except (ValueError, TypeError) as error:
            raise self._damaged_error(name) from error

    def _read(self, name: str) -> bytes | None:
        path = os.path.join(self.path, name)
        try:
            with open(path, "rb") as file:
                self._require_owner_only(path)
                return file.read(min(os.fstat(file.fileno()).st_size, FILE_BYTES_MAX))  # it allocates that much
        except FileNotFoundError:
            return None
        except OSError as error:
            raise StartError(ExitCode.IO, f"{path} cannot be read: {error.strerror}") from error

    def _require_owner_only(self, path: str) -> None:
        mode = stat.S_IMODE(os.stat(path).st_mode)
        if mode & 0o077:
            line = (
                f"{path} can be read by others than its owner (mode {mode:o}): chmod -R go= {self.path}, then renew "
                "its keys. In Kubernetes, set fsGroupChangePolicy: OnRootMismatch first"
            )
            raise StartError(ExitCode.DATA, line)

    def _damaged_error(self, name: str) -> StartError:
        return StartError(ExitCode.DATA, f"{self.path}/{name} is damaged; restore it from a backup")


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return True
    except BlockingIOError:
        return False
