"""`mirror verify`, between the rounds of a follower. Does I/O: it calls the nodes of both clusters.

The source hashes its vShards without pausing. The mirror ends a round wherever one of them is at the same index, and
hashes its own. So both clusters keep serving, and the mirror falls behind only by the time of these calls.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping

import msgspec

from nodedb_node.membership.rules import Refused
from nodedb_node.mirror import wire
from nodedb_node.mirror.peers import ClusterClient
from nodedb_node.mirror.replica.comparison import HashComparison, VShardHash
from nodedb_node.mirror.stream.merge import AtomicWrites, LogMerger, MergeBookmark, merged_index_by_vshard
from nodedb_node.mirror.stream.receiver import ReplicationStream, TransactionBatch
from nodedb_node.rpc.orders import AuditReply

HASH_S = 3.0  # timeout for a node's hashes
AUDIT_S = 8.0  # timeout for a poll of a node's disk check, which includes connecting
ROUND_UNITS = 256  # most transactions per round during a comparison, since the bookmark is copied after each
Apply = Callable[[list[AtomicWrites], MergeBookmark], Awaitable[None]]


async def check_rows_on_all_nodes(
    clusters: Mapping[str, ClusterClient], token: str, states: dict[str, AuditReply]
) -> AuditReply:
    """Polls the audit of every node of these clusters, and returns their states as one. states: those of the last poll
    with this token, which are updated. A node that has finished or failed is not asked again."""

    async def query_node(peers: ClusterClient, node: str) -> AuditReply:
        try:
            async with asyncio.timeout(AUDIT_S):
                found: AuditReply = await peers.call(node, wire.CheckStoredRows(token), AuditReply)
                return found
        except (Refused, TimeoutError) as error:
            return AuditReply(True, 1.0, problem=f"it is down: {str(error) or 'no answer'}")

    nodes = {f"node {node[:8]} of {name}": (peers, node) for name, peers in clusters.items() for node in peers.nodes()}
    busy = [name for name in nodes if not states.get(name, AuditReply()).done]
    states.update(zip(busy, await asyncio.gather(*(query_node(*nodes[name]) for name in busy)), strict=True))
    return AuditReply(
        done=all(state.done for state in states.values()),
        share=min(state.share for state in states.values()),
        damage=[f"{name}: {line}" for name, state in states.items() for line in state.damage],
        problem="; ".join(f"{name}: {state.problem}" for name, state in states.items() if state.problem),
    )


class MirrorVerifier:
    """A running `mirror verify` request, which compares some vShards with the source."""

    def __init__(self, own: ClusterClient, vshards: Collection[int]) -> None:
        self._own, self._vshards = own, vshards
        self.comparison: HashComparison | None = None
        self.problem = ""  # why some node gave no hashes
        self._merge: LogMerger | None = None
        self._is_closed = False

    def close(self) -> None:
        """Ends the comparison. A round in progress requests no more of the mirror's hashes."""
        self._is_closed = True
        self._own.close()

    @property
    def is_done(self) -> bool:
        return self.comparison is not None and not self.comparison.pending

    async def round(self, stream: ReplicationStream, merge: LogMerger, apply: Apply) -> TransactionBatch:
        """Returns the stream's next round, and compares the vShards that reach the source's sampled index. All earlier
        rounds must be applied. Units that must precede a comparison are passed to `apply` instead."""
        if self.comparison is None or merge is not self._merge:
            received, self._merge = merge.received_indexes(), merge
            self.comparison = HashComparison(await self._fetch_hashes(stream.peers, self._vshards), received)
        comparison = self.comparison
        await self._compare(comparison, comparison.comparable_vshards(merge.positions()))
        before, overtaken, count = msgspec.msgpack.encode(merge.mark), set[int](), 0

        def is_last(unit: AtomicWrites) -> bool:
            nonlocal before, overtaken, count
            overtaken, count = comparison.vshards_to_hash_before(unit), count + 1
            before = before if overtaken else msgspec.msgpack.encode(merge.mark)
            return bool(overtaken) or count == ROUND_UNITS

        units, complete = await stream.round(is_last)
        if not overtaken:
            return TransactionBatch(units, complete)
        mark = msgspec.msgpack.decode(before, type=MergeBookmark)
        if units[:-1]:
            await apply(units[:-1], mark)
        await self._compare(comparison, comparison.comparable_vshards(merged_index_by_vshard(mark)), overtaken)
        return TransactionBatch(units[-1:], complete)

    async def _compare(self, comparison: HashComparison, reached: set[int], overtaken: Collection[int] = ()) -> None:
        if (reached or overtaken) and not self._is_closed:
            found = await self._fetch_hashes(self._own, reached.union(overtaken))
            comparison.save_early_hashes(overtaken, found)
            comparison.compare_hashes(reached, found)

    async def _fetch_hashes(self, peers: ClusterClient, vshards: Collection[int]) -> dict[int, VShardHash]:
        """Returns the vShards' hashes from their leaders, omitting those of nodes that do not answer in time."""

        async def query_node(node: str) -> dict[int, VShardHash]:
            try:
                async with asyncio.timeout(HASH_S):
                    return dict(await peers.call(node, wire.GetVShardHashes(sorted(vshards)), dict[int, VShardHash]))
            except (Refused, TimeoutError) as error:
                self.problem = f"node {node[:8]} gives no hashes: {str(error) or 'no answer'}"
                return {}

        answers = await asyncio.gather(*map(query_node, peers.nodes()))
        return {vshard: sample for answer in answers for vshard, sample in answer.items()}
