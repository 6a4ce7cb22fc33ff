"""Compares a mirror's rows with hashes that its source took at known log indexes. Pure.

Invariant: a vShard is compared only when the mirror has applied all its records up to the source's index and none after
it. That moment comes when the merge passes the index, or just before the first later record if that is sooner. In the
second case the verdict waits until the merge has passed the index: the later record may be a slice that has moved ahead
of earlier writes to other keys, and then the mirror never has the source's state.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from nodedb_node.mirror.stream import records
from nodedb_node.mirror.stream.merge import AtomicWrites


class VShardHash(NamedTuple):
    """The hash of a vShard's data when its log was applied up to `applied`."""

    applied: int
    digest: int


class HashComparison:
    """The state of one `mirror verify` run. A vShard that ends neither in `equal` nor in `different` could not be
    compared."""

    def __init__(self, samples: Mapping[int, VShardHash], received: Sequence[int]) -> None:
        """samples: the source's hashes. received: each vShard's last fetched log index; older samples are ignored."""
        self.pending = {vshard: one for vshard, one in samples.items() if one.applied >= received[vshard]}
        self.equal: list[int] = []
        self.different: list[int] = []
        self._early: dict[int, VShardHash | None] = {}  # the mirror's hashes from just before a later record

    def vshards_to_hash_before(self, unit: AtomicWrites) -> set[int]:
        """Returns the vShards that must be hashed now, because this unit takes them past the source's sample."""
        later, earlier = set[int](), set[int]()
        for vshard, record in unit.records:
            if (sample := self.pending.get(vshard)) is not None:
                (later if records.PLACE.unpack_from(record)[1] > sample.applied else earlier).add(vshard)
        for vshard in earlier:
            if vshard in later or vshard in self._early:  # the mirror skips the sampled state, so it cannot compare
                del self.pending[vshard]
        return later.difference(earlier, self._early)

    def save_early_hashes(self, vshards: Iterable[int], found: Mapping[int, VShardHash]) -> None:
        """Saves the mirror's hashes of vShards that are about to pass the sampled index. `found` may lack some."""
        self._early |= {vshard: found.get(vshard) for vshard in vshards}

    def comparable_vshards(self, positions: Sequence[int]) -> set[int]:
        """Returns the vShards whose position has reached the index of the source's sample."""
        return {vshard for vshard, sample in self.pending.items() if positions[vshard] >= sample.applied}

    def compare_hashes(self, vshards: Iterable[int], found: Mapping[int, VShardHash]) -> None:
        """Compares each vShard's hash at the source with the mirror's (saved earlier, or in `found`), and adds the
        vShard to `equal` or `different`. A vShard without a hash at the mirror goes to neither list."""
        for vshard in vshards:
            theirs, own = self.pending.pop(vshard), self._early.get(vshard, found.get(vshard))
            if own is not None:
                (self.equal if own.digest == theirs.digest else self.different).append(vshard)
