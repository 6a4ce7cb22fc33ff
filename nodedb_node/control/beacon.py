"""Announces this node's address on the local network and listens for other nodes' announcements, for clusters whose
nodes have all moved and have no host names. Does I/O: a UDP multicast socket.

Invariant: an announcement is accepted only if a member signed it with its certificate's key, and even then it is only a
hint of where to connect. It is one datagram, which routers do not forward, and gets no reply. A node that listens on
all addresses does not use multicast, because it could not tell which network to use.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Callable

import msgspec
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Struct

from nodedb_node import log
from nodedb_node.rpc.addresses import NodeAddresses
from nodedb_node.transport.credentials.verify import ANYONE, PeerIdentity
from nodedb_node.transport.quic import Credentials

DATAGRAM_MAX = 1400
REPEAT_S = 10.0  # repeats are ignored for this long: nodes announce every second, and verifying is costly
READ_MAX = 64  # datagrams read per wake-up
SIGNS = b"nodedb-node place 1 "


class AddressAnnouncement(Struct, frozen=True):
    """An announcement datagram. `certificate` and `signature` are empty in insecure mode."""

    cluster_id: str
    place: bytes
    certificate: bytes = b""
    signature: bytes = b""


class MulticastBeacon:
    """The multicast socket on which one control process sends and receives announcements."""

    def __init__(
        self,
        group: tuple[str, int],
        own: str,
        cluster_id: str,
        credentials: Credentials,
        heard: Callable[[NodeAddresses], None],
    ) -> None:
        """own: the address of the interface to use. Raises OSError if it has no multicast or the port is taken."""
        self._group, self._cluster_id, self._credentials, self._heard = group, cluster_id, credentials, heard
        # By node id: the last verified address, and until when repeated announcements of that address are ignored.
        self._verified: dict[str, tuple[NodeAddresses, float]] = {}
        self._socket = sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        try:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # nodes on one machine share the port
            sock.bind(group)
            here = socket.inet_aton(own)
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(group[0]) + here)
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, here)
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, 1)
        except OSError:
            sock.close()
            raise
        asyncio.get_running_loop().add_reader(sock, self._receive_announcements)

    def announce_address(self, place: NodeAddresses) -> None:
        """Sends one announcement. A node that misses it gets the next."""
        body = msgspec.msgpack.encode(place)
        said = AddressAnnouncement(self._cluster_id, body)
        if not self._credentials.insecure:
            own = self._credentials.own()
            signature = own.key.sign(self._signed_payload(body), ec.ECDSA(hashes.SHA256()))
            said = AddressAnnouncement(self._cluster_id, body, own.certificate.public_bytes(Encoding.DER), signature)
        try:
            self._socket.sendto(msgspec.msgpack.encode(said), self._group)
        except OSError as error:
            log.debug("could not announce the node's address", why=error)

    def close(self) -> None:
        asyncio.get_running_loop().remove_reader(self._socket)
        self._socket.close()

    def _receive_announcements(self) -> None:
        for _ in range(READ_MAX):
            try:
                raw = self._socket.recv(DATAGRAM_MAX)
            except OSError:
                return
            place = self._verify_announcement(raw)
            if place is not None:
                self._heard(place)

    def _verify_announcement(self, raw: bytes) -> NodeAddresses | None:
        """Returns the announced address. Returns None if the message is malformed, from another cluster, not signed by
        a member, or repeats one that was just verified."""
        try:
            said = msgspec.msgpack.decode(raw, type=AddressAnnouncement)
            if said.cluster_id != self._cluster_id:
                return None
            place = msgspec.msgpack.decode(said.place, type=NodeAddresses)
        except msgspec.DecodeError:
            return None
        known, until_s = self._verified.get(place.node_id, (None, 0.0))
        if place == known and time.monotonic() < until_s:
            return None
        if self._credentials.insecure:
            return place
        if not self._is_signed(said, place):
            return None
        self._verified[place.node_id] = place, time.monotonic() + REPEAT_S
        return place

    def _is_signed(self, said: AddressAnnouncement, place: NodeAddresses) -> bool:
        found = self._credentials.verify_peer_chain([said.certificate], ANYONE)
        if not isinstance(found, PeerIdentity) or found.node_id != place.node_id:
            return False
        key = certificate_public_key(said.certificate)
        try:
            key.verify(said.signature, self._signed_payload(said.place), ec.ECDSA(hashes.SHA256()))
        except InvalidSignature:
            return False
        return True

    def _signed_payload(self, place: bytes) -> bytes:
        return SIGNS + self._cluster_id.encode() + place


def certificate_public_key(certificate: bytes) -> ec.EllipticCurvePublicKey:
    """Returns the public key of a certificate that has passed verification, and is therefore P-256."""
    from cryptography import x509

    key = x509.load_der_x509_certificate(certificate).public_key()
    assert isinstance(key, ec.EllipticCurvePublicKey)
    return key
