"""The requests that an algorithm's coordinator sends to the other graph processes.

Each request names its parts and carries all the state it needs, so any process can answer it at any step.

Some replies select nodes by a bitmap. With `dense` it has a bit for each node of the subgraph, and otherwise one for
each id that the graph has ever used.
"""

from __future__ import annotations

import msgspec


class Subgraph(msgspec.Struct, frozen=True, array_like=True):
    """The nodes with any of the labels, and the edges of any of the types between them. Empty means all."""

    labels: tuple[str, ...]
    types: tuple[str, ...]


class _Request(msgspec.Struct, frozen=True, array_like=True, tag=True):
    parts: tuple[int, ...]


class Spread(_Request, frozen=True):
    """One step of PageRank. The reply is the targets of the parts' edges, and the rank that flows to each."""

    run: int  # Identifies the PageRank run. The receiver caches the parts' edges under this id.
    subgraph: Subgraph
    ranks: bytes  # The current rank of each node in the parts, in id order.
    dense: bool = False


class Release(_Request, frozen=True):
    """Lets the receiver free the cached edges of a finished PageRank run. The reply is empty."""

    run: int


class Connect(_Request, frozen=True):
    """Requests the connected components of the parts' edges. The reply maps each node to its component's lowest id."""

    subgraph: Subgraph
    dense: bool = False


class Gather(_Request, frozen=True):
    """Requests the parts' edges. The reply is a source and a target for each, as little-endian 32-bit ids."""

    subgraph: Subgraph


class Summarize(_Request, frozen=True):
    """Requests a column scan of the parts. The reply is a packed Summary."""

    query: str
    parameters: bytes


Request = Spread | Release | Connect | Gather | Summarize

encode = msgspec.msgpack.encode
decode = msgspec.msgpack.Decoder(Request).decode
