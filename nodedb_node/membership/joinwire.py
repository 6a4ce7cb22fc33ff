"""The messages by which a node joins, sealed with a key that both sides derive from a token or a shared secret. Pure.

With a token, a connection carries a JoinRequest and its JoinReply. With the secret, which never expires, a
PresenceRequest and a NodePresence come first, and the JoinRequest is bound to that NodePresence, so that a recorded one
cannot be sent again.

Invariant: neither token nor secret is ever sent, and neither side believes anything that was not sealed with the key;
each reply is bound to its request. A frame is a length and msgpack; what is not readable is ValueError.
"""

from __future__ import annotations

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from msgspec import Struct

from nodedb_node.errors import UNREADABLE
from nodedb_node.families import ConfiguredKeyFamilies
from nodedb_node.membership import levels
from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.membership.documents import UsersDocument
from nodedb_node.membership.forming import OTHER_SECRET, NodePresence

VERSION = 1
REQUEST_BYTES_MAX = 64 << 10
ANSWER_BYTES_MAX = 16 << 20
NONCE_BYTES = 12
BY_SECRET = "secret"  # replaces the token's id when a node joins by the shared secret


class PresenceRequest(Struct, frozen=True):
    """Asks a node for its NodePresence."""


class JoinRequest(Struct, frozen=True):
    """The request of a node that wants to join."""

    version: str  # the joining node's software version
    node: Node  # the joining node, with number 0; an empty host means the address that the member sees
    workers: int  # the number of workers that its operator configured; 0 = unset
    certificate_request: bytes = b""  # DER; empty if peers are not authenticated
    sealing_key: bytes = b""
    level: int = levels.UNTOLD  # the highest apply level that the node supports
    host_workers: int = 0  # the number of workers that suits its machine
    machine: str = "x86_64"  # its processor architecture
    keeps_host: bool = False  # the node announces this host, so it replaces a listed node with the same host
    families: ConfiguredKeyFamilies = ConfiguredKeyFamilies()  # the key families in its configuration


class JoinReply(Struct, frozen=True):
    """The reply to a JoinRequest. A refusal has its reason and advice in `why`."""

    why: str = ""
    cluster: Cluster | None = None
    number: int = 0
    certificate: bytes = b""
    security: dict[bytes, bytes] = {}  # rows of metadata/securitycatalog.py
    machine: str = "x86_64"  # the cluster's processor architecture
    families: tuple[str, ...] = ()  # the cluster's table of key families
    users: UsersDocument | None = None  # version 0.10.0 sends none
    users_version: int = 0  # the node ignores older versions of that document while it catches up


class EncryptedMessage(Struct, frozen=True):
    """An encrypted join message. If `box` is empty, the replying node lacks the key, and `why` is its unverified
    hint."""

    version: int
    token: str
    nonce: bytes = b""
    box: bytes = b""
    why: str = ""


def architecture_mismatch(cluster: str, node: str) -> str:
    """Returns the error for a node of another architecture, whose floating-point results could differ."""
    return f"this cluster runs on {cluster}, and a node on {node} cannot join it: move the data with a backup"


def encrypt_frame(token: str, key: bytes, content: Struct, nonce: bytes, bound_to: bytes = b"") -> bytes:
    """Encrypts `content` into a frame. `nonce` must be new. A reply passes its request's nonce as `bound_to`."""
    box = ChaCha20Poly1305(key).encrypt(nonce, msgspec.msgpack.encode(content), token.encode() + bound_to)
    return encode_frame(EncryptedMessage(VERSION, token, nonce, box))


def presence_reply_frame(question: EncryptedMessage, key: bytes, presence: NodePresence, nonce: bytes) -> bytes:
    """The frame that answers a PresenceRequest. Raises ValueError if that was not sealed with the secret's key."""
    if question.token != BY_SECRET:
        raise ValueError("this node has not joined a cluster yet: ask a member")
    decrypt_message(question, key, PresenceRequest)
    return encrypt_frame(BY_SECRET, key, presence, nonce, question.nonce)


def refusal_frame(why: str) -> bytes:
    """Returns an unencrypted refusal for a sender that has not proved that it has the key."""
    return encode_frame(EncryptedMessage(VERSION, "", why=why))


def encode_frame(sealed: EncryptedMessage) -> bytes:
    body = msgspec.msgpack.encode(sealed)
    return len(body).to_bytes(4, "little") + body


def decode_frame(body: bytes) -> EncryptedMessage:
    """Decodes a frame's body. Raises ValueError for another protocol or a newer version."""
    try:
        found = msgspec.msgpack.decode(body, type=EncryptedMessage)
    except UNREADABLE as error:
        raise ValueError(f"not a join message: {error}") from error
    if found.version != VERSION:
        raise ValueError(
            f"join protocol version {found.version}, but this node has {VERSION}: use the same version on both sides"
        )
    return found


def decrypt_message[T: (JoinRequest, JoinReply, PresenceRequest, NodePresence)](
    sealed: EncryptedMessage, key: bytes, kind: type[T], bound_to: bytes = b""
) -> T:
    """Decrypts and decodes a message. Raises ValueError if it has another key or was tampered with."""
    try:
        data = ChaCha20Poly1305(key).decrypt(sealed.nonce, sealed.box, sealed.token.encode() + bound_to)
        return msgspec.msgpack.decode(data, type=kind)
    except (InvalidTag, ValueError) as error:
        raise ValueError(OTHER_SECRET if sealed.token == BY_SECRET else "the other side has another token") from error
    except UNREADABLE as error:
        raise ValueError("the other side runs another version") from error
