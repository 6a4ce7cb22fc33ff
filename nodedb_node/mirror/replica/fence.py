"""A mirror's rows, as its receiver writes them: behind a fence, one transaction at a time. Does I/O: it waits.

Invariant: once `acquire_fence` has returned, no transaction of an earlier holder can be applied any more. So the
bookmark that `acquire_fence` reads is final, and a round happens once, whoever dies and however many receivers run.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence

import msgspec
from msgspec import Struct

from nodedb_node.membership import documents
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror import wire
from nodedb_node.mirror.node import LocalNodeClient
from nodedb_node.mirror.stream import records
from nodedb_node.mirror.stream.merge import MergeBookmark
from nodedb_node.mirror.stream.records import PAGE, InternalCommandId, Record
from nodedb_node.partition import VSHARDS

TRANSACTION_BYTES = 8 << 20  # most bytes of records in a transaction; the rest is sent ahead in pages of this size
SUPERSEDED = "another node has taken over the mirror"


class SavedProgress(Struct, frozen=True):
    """The mirror's replication progress, stored in the BOOKMARK document. It is valid only for the source configuration
    (Upstream) with this `epoch`."""

    epoch: str = ""
    mark: MergeBookmark | None = None
    moment_ms: int = 0  # the mirror has every write before this time on the source's clock
    synced_ms: int = 0  # `moment_ms` on the mirror's clock
    loads: str = ""  # the rows are being replaced by the local copy with this name
    rolled_back: bool = False  # the rows have writes that the source has lost, so no new copy may replace them


class FencedWriter:
    """Writes to a read-only (fenced) cluster with a fencing token, which shuts out all earlier writers."""

    def __init__(self, node: LocalNodeClient) -> None:
        self._node, self._token = node, 1 + secrets.randbits(63)

    async def _set_on_all_vshards(self, token: int, how: bytes) -> bool:
        return await self._node.run_transaction(
            [records.encode_fence_command(vshard, token, how) for vshard in range(VSHARDS)]
        )

    async def state(self) -> int:
        return int(await self._node.call_worker(0, wire.ReadFence(), int))

    async def close(self, successor: int) -> None:
        """Makes the cluster refuse writes. Its mirrors see the end of its logs, and that `successor` takes over."""
        await self._set_on_all_vshards(successor, b"close")

    async def acquire_fence(self) -> SavedProgress | None:
        """Becomes the mirror's only writer, and returns the stored progress, or None if the cluster takes writes."""
        if not await self._set_on_all_vshards(self._token, b"take"):
            return None
        return await self.read_progress()

    async def read_progress(self) -> SavedProgress:
        _, data = await self._node.read_cluster_metadata(documents.BOOKMARK)
        return msgspec.msgpack.decode(data, type=SavedProgress) if data else SavedProgress()

    async def set(self, how: bytes) -> None:
        """Sets what clients may do: nothing (`load`), read (`ready`), or read and write (`open`)."""
        if not await self._set_on_all_vshards(self._token, how):
            raise Refused(SUPERSEDED)

    async def apply(self, some: Sequence[Record], saved: SavedProgress | None) -> None:
        """Runs the records and stores the bookmark, as one transaction."""
        bookmark = (
            []
            if saved is None
            else [records.replace_document_record(documents.BOOKMARK, msgspec.msgpack.encode(saved))]
        )
        commands, room = [], TRANSACTION_BYTES
        for vshard, data in records.group_records_by_vshard([*some, *bookmark]).items():
            if len(data) <= room:
                commands.append(records.encode_mirror_command(vshard, self._token, data))
                room -= len(data)
            else:
                commands.append(
                    records.encode_mirror_command(
                        vshard, self._token, b"", await self._stage_large_records(vshard, data)
                    )
                )
        if commands and not await self._node.run_transaction(commands):
            raise Refused(SUPERSEDED)

    async def _stage_large_records(self, vshard: int, data: bytes) -> int:
        """Stores records that exceed one transaction in temporary pages, and returns the number of pages."""
        starts = range(0, len(data), TRANSACTION_BYTES)
        for number, at in enumerate(starts):
            page = records.encode_row(PAGE, b"staged/%d" % number, data[at : at + TRANSACTION_BYTES])
            _, record = records.internal_command_record(InternalCommandId.MIRROR_ROWS, vshard, page)
            if not await self._node.run_transaction([records.encode_mirror_command(vshard, self._token, record)]):
                raise Refused(SUPERSEDED)
        return len(starts)
