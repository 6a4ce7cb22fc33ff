"""The state hashes that workers report for their replicas (Type.STATE_HASHES), and their comparison. Pure.

Invariant: hashes are compared only at the same log index. Replicas without a common index get no verdict.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec
from msgspec import Struct

Hashes = dict[int, dict[int, int]]  # group → applied index → hash of all its rows

_decoder = msgspec.msgpack.Decoder(Hashes)


class ReplicaComparison(Struct, frozen=True):
    """The result for one group: the latest index that all replicas reported, and the nodes that have each hash
    there."""

    index: int
    nodes: Mapping[int, tuple[int, ...]]

    @property
    def equal(self) -> bool:
        return len(self.nodes) == 1


def encode(hashes: Hashes) -> bytes:
    return msgspec.msgpack.encode(hashes)


def decode(raw: bytes) -> Hashes:
    """Decodes a worker's hashes. Raises msgspec.DecodeError for invalid bytes."""
    return _decoder.decode(raw)


def compare(told: Mapping[int, Hashes], groups: Iterable[int]) -> dict[int, ReplicaComparison]:
    """Returns a verdict for each group whose replicas have a common index. `told` has each node's hashes."""
    found = {}
    for group in groups:
        rows = {node: hashes[group] for node, hashes in told.items() if group in hashes}
        common = set.intersection(*(set(row) for row in rows.values())) if rows else set()
        if common:
            index = max(common)
            nodes: dict[int, tuple[int, ...]] = {}
            for node, row in sorted(rows.items()):
                nodes[row[index]] = (*nodes.get(row[index], ()), node)
            found[group] = ReplicaComparison(index, nodes)
    return found
