"""The messages in which control processes exchange node addresses (Type.PLACES, and announcements). Pure.

Fields are named on the wire, so newer and older nodes can add or omit some.
"""

from __future__ import annotations

import msgspec
from msgspec import Struct


class NodeAddresses(Struct, frozen=True, kw_only=True):
    """The addresses at which clients and peers reach a node, with ports as in membership/cluster.py. `starts` is the
    node's start count, which orders its announcements. An empty host stands for the message's source address."""

    node_id: str
    starts: int
    host: str
    clients: int
    workers: int
    peers: int
    peer_workers: int
    tls_workers: int = 0


class AddressExchange(Struct, frozen=True, kw_only=True):
    """The body of both the request and the reply. `seen_as` is the address at which the responder sees the
    requester."""

    places: tuple[NodeAddresses, ...] = ()
    seen_as: str = ""
    number: int = 0  # in a request: the requester's node number
    removed: bool = False  # in a reply: that number was removed from the member list


_decoder = msgspec.msgpack.Decoder(AddressExchange)


def encode(word: AddressExchange) -> bytes:
    return msgspec.msgpack.encode(word)


def decode(raw: bytes) -> AddressExchange:
    """Decodes an address exchange. Raises msgspec.DecodeError for invalid bytes."""
    return _decoder.decode(raw)
