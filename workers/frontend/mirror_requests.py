"""Serves the mirror process's requests: groups' log positions, copies and hashes of vShards, and internal commands.

Invariant: no request holds the worker's loop for longer than one small step, and a copy leaves the disk's floor free.
Does I/O: it writes spool files.
"""

from __future__ import annotations

import asyncio
import errno
import itertools
import os
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from nodedb_node.host.boot import BootParams
from nodedb_node.ids import GroupId
from nodedb_node.membership.placement import SEQUENCER
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror import wire
from nodedb_node.mirror.replica.comparison import VShardHash
from nodedb_node.mirror.stream.copying import RowBatch
from nodedb_node.mirror.stream.records import LENGTH
from nodedb_node.multiraft.log import RaftLog
from nodedb_node.multiraft.snapshot.files import SPOOL
from nodedb_node.native.engine import Engine
from nodedb_node.native.move import VShardSnapshot
from nodedb_node.native.splits import SplitEngine
from nodedb_node.native.store import PAGE_POLL_S, Store
from workers import resp
from workers.frontend.sessions import CommandDispatcher
from workers.frontend.shared_documents import can_read_from_leader
from workers.shard.backup_barrier import barrier_indexes
from workers.shard.checkpoint import Checkpointer
from workers.shard.cluster_documents import SharedDocumentSync
from workers.shard.data_hash import data_hash

STEP_BYTES = 256 << 10
SPOOL_BYTES = 4 << 20  # a spool file of this size takes no further vShard
UNCLAIMED_S = 30.0  # a spool file is deleted after this time; the mirror process has opened it by then, or has died
APPLIED_S = 5.0
LOOK_S = 0.005


@dataclass(kw_only=True)
class MirrorRequestHandler:
    """Handles the mirror process's requests in one worker."""

    boot: Callable[[], BootParams]  # returns the worker's BootParams, with the current member list
    store: Store
    engine: Engine
    log: RaftLog
    checkpointer: Checkpointer
    documents: SharedDocumentSync | None
    sessions: CommandDispatcher
    time_ms: Callable[[], int]
    committed: Callable[[], None]  # begins a checkpoint that is due

    def __post_init__(self) -> None:
        self._splits, self._numbers = SplitEngine(self.engine.handle), itertools.count()

    async def answer(self, body: bytes) -> wire.WorkerReply:
        try:
            found = await self._dispatch_request(msgspec.msgpack.decode(body, type=wire.ToWorker))
            return wire.WorkerReply(msgspec.msgpack.encode(found))
        except Refused as error:
            return wire.WorkerReply(b"", str(error))

    async def _dispatch_request(self, request: wire.ToWorker) -> Any:
        match request:
            case wire.GetLogPositions():
                return self._log_positions()
            case wire.SpoolRowsToFile():
                return await self._write_spool_file(request)
            case wire.GetVShardHashes(vshards):
                return await self._hash_vshards(vshards)
            case wire.ReadDocument(number):
                return await self._read_shared_document(number)
            case wire.ReadFence():
                await self._wait_until_applied()
                return self.store.mirror_fence_state(0)
            case wire.RunInternalCommand(argv):
                reply = await self.sessions.call(0, 0, argv)
                self._publish_shared_documents()
                return reply

    def _publish_shared_documents(self) -> None:
        """Sends changed documents to control and the other workers, before the mirror process gets its reply."""
        assert self.documents is not None, "only worker 0 is asked"
        self.documents.publish_changes()
        for shared in self.sessions.local_admin.shared.values():
            shared.broadcast_if_changed()

    def _log_positions(self) -> list[wire.LogPosition]:
        engine, time_ms, found = self.engine, self.time_ms(), []
        for group in self.log.groups:
            rows, (index, term) = self._splits.stored_vshards(group), engine.applied(group)
            closed_ms = time_ms if engine.is_closed(group) else 0
            found.append(wire.LogPosition(group, rows.start, rows.stop, index, term, closed_ms))
        return found

    async def _hash_vshards(self, vshards: list[int]) -> dict[int, VShardHash]:
        """Hashes the vShards that are led here. Those of one group are hashed in one step, and so at one log index."""
        found = dict[int, VShardHash]()
        for group in list(self.log.groups):
            if group in self.log.groups and self.engine.is_closed(group):
                rows, (index, _) = self._splits.stored_vshards(group), self.engine.applied(group)
                # A mirror may free deleted collections in another order than its source. It frees none by itself, so it
                # always answers.
                settled = (
                    v
                    for v in vshards
                    if v in rows and (self.store.mirror_fence_state(v) or not self.store.has_orphans(v))
                )
                found |= {one: VShardHash(index, data_hash(self.store, one)) for one in settled}
                await asyncio.sleep(0)
        return found

    async def _read_shared_document(self, number: int) -> tuple[int, bytes]:
        """Returns a version of the shared document that is at least as new as the leader's current one."""
        documents = self.documents
        assert documents is not None, "only worker 0 is asked"
        if self.log.has_member_replica(GroupId(SEQUENCER)) or not can_read_from_leader(self.boot()):
            await self._wait_until_applied()
        else:
            try:
                await documents.fetch(number)
            except resp.ReplyError as error:
                raise Refused(str(error)) from error
        return documents.copies.document(number)

    async def _wait_until_applied(self) -> None:
        """Waits until the local replica of vShard 0 reaches its leader's current index."""
        places = await barrier_indexes(partial(self.sessions.call, 0, 0), vshards=1)
        if places.why:
            raise Refused(places.why)
        end_s = time.monotonic() + APPLIED_S
        while self.engine.applied(0)[0] < places.indexes[0]:
            if time.monotonic() > end_s:
                raise Refused("this node has not caught up with the cluster yet: try again in a moment")
            await asyncio.sleep(LOOK_S)
        self._publish_shared_documents()

    def _require_group_leadership(self, vshard: int) -> wire.LogPosition:
        """Returns the position of the vShard's group, which must be led here: a leader's rows are never being deleted
        or replaced."""
        for at in self._log_positions():
            if at.closed_ms and at.first <= vshard < at.stop:
                return at
        raise Refused(f"vShard {vshard} is led elsewhere")

    async def _write_spool_file(self, asked: wire.SpoolRowsToFile) -> str:
        boot, at = self.boot(), self._require_group_leadership(asked.first)
        held = self.store.group(at.group).applied_index
        if held < asked.floor or (self.log.children is not None and not self.log.children.settled):
            self.checkpointer.requested |= not self.checkpointer.running
            self.store.checkpoint_is_awaited = True
            self.committed()
            return ""
        path = os.path.join(boot.worker_dir, "snapshots", f"{SPOOL}mirror-{next(self._numbers)}")
        try:
            with open(path, "wb", opener=partial(os.open, mode=0o600)) as file:
                for piece in self._read_row_batches(range(asked.first, min(asked.stop, at.stop)), held):
                    if piece is None:
                        await self._pause_while_leading(at, PAGE_POLL_S)
                        continue
                    disk, data = os.fstatvfs(file.fileno()), msgspec.msgpack.encode(piece)
                    if piece.rows and disk.f_bavail * disk.f_frsize < boot.config.wal.floor_bytes + len(data):
                        raise OSError(errno.ENOSPC, "the source has no disk space for a copy")
                    file.write(LENGTH.pack(len(data)) + data)
                    if not piece.rows and file.tell() >= SPOOL_BYTES:
                        break
                    await self._pause_while_leading(at, 0)
        except (OSError, Refused) as error:
            _remove_spool_file(path)
            if isinstance(error, OSError) and error.errno == errno.EAGAIN:
                return ""  # a checkpoint is merging the vShard
            raise Refused(str(error)) from error
        asyncio.get_running_loop().call_later(UNCLAIMED_S, _remove_spool_file, path)
        return path

    async def _pause_while_leading(self, at: wire.LogPosition, seconds: float) -> None:
        await asyncio.sleep(seconds)
        if not self.engine.is_closed(at.group) or self._splits.stored_vshards(at.group).stop != at.stop:
            raise Refused(f"group {at.group} has changed its leader or was split")

    def _read_row_batches(self, vshards: range, held: int) -> Iterator[RowBatch | None]:
        """Yields None while the next rows come from disk."""
        for vshard in vshards:
            with VShardSnapshot(self.store, vshard) as cut:
                index = max(held, cut.seal.applied_index)
                while True:
                    while not cut.is_cached(STEP_BYTES):
                        yield None
                    if not (rows := cut.read(STEP_BYTES)):
                        break
                    yield RowBatch(vshard, index, rows)
            yield RowBatch(vshard, index)


def _remove_spool_file(path: str) -> None:
    with suppress(FileNotFoundError):
        os.unlink(path)
