"""Sends a query's requests, through the worker, to the processes that hold its rows.

Invariant: these processes cover each vShard once, and stay the same until the query ends. Does I/O: it waits.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, Protocol

import duckdb
import msgspec
import pyarrow as pa

from workers.engines.sql.database import ENGINE
from workers.engines.sql.memory.snapshot import Snapshot, split_into_pieces
from workers.engines.sql.memory.tables import TableCache
from workers.engines.sql.schema.table import Table
from workers.engines.sql.wire import (
    AddRows,
    Dialect,
    Fragment,
    Gather,
    PeerReply,
    Piece,
    Place,
    Release,
    RenewSnapshot,
    RowCounts,
    Scan,
    Series,
    ShareSnapshot,
    TakeSnapshot,
    Written,
)
from workers.sidecar.link import Refused, decode
from workers.sidecar.wire import Share

NO_VSHARDS = bytes(128)


class Worker(Protocol):
    """The stream to the worker."""

    def call(self, question: Any, answer: Any) -> Awaitable[Any]: ...


class LocalProcess(NamedTuple):
    """The local SQL process and its resources."""

    place: Place
    db: duckdb.DuckDBPyConnection
    shelf: TableCache
    worker: Worker


class SnapshotSizes(NamedTuple):
    """The sizes of a query's snapshots in all processes."""

    rows: dict[int, int]  # row counts by table number
    bytes_elsewhere: int  # the size of the rows in other processes
    alike: bool  # all processes understand each other's fragments


class QueryParticipants:
    """The processes that hold rows for one query, which may include the local one."""

    def __init__(self, home: LocalProcess, moment: int = 0, places: Sequence[Place] = ()) -> None:
        """`moment` identifies an existing snapshot. Without it, `take_snapshots` must be called first."""
        self.home, self.places = home, [*places]
        self.moment = moment or 1 + int.from_bytes(os.urandom(7))
        self._left = dict[int, list[Place]]()  # the processes that have more rows, by scan

    @property
    def remote_processes(self) -> list[Place]:
        return [place for place in self.places if place != self.home.place]

    def local_snapshot(self) -> Snapshot | None:
        """Returns the local snapshot, or None if this process takes no part. Raises Refused."""
        return self.home.shelf.snapshot_rows(self.moment) if self.home.place in self.places else None

    async def _gather_replies(
        self, question: Any, places: Sequence[Place], tables: Sequence[int] = ()
    ) -> list[PeerReply]:
        shares = [Share(*place, NO_VSHARDS) for place in places]
        asked = Gather([*tables], msgspec.msgpack.encode(question), shares)
        told: list[PeerReply] = await self.home.worker.call(asked, list[PeerReply])
        return told

    async def take_snapshots(
        self, tables: Sequence[int], keys: dict[int, list[str]], keep_ms: int, dialect: Dialect, written: Written
    ) -> SnapshotSizes:
        """Takes a snapshot of these tables in every process that serves vShards. Raises Refused."""
        told = await self._gather_replies(
            TakeSnapshot(self.moment, [*tables], keep_ms, ENGINE, dialect, keys, written), [], tables
        )
        return self._note_snapshots(tables, told)

    async def keep_snapshots(self, tables: Sequence[int], keep_ms: int) -> None:
        """Takes snapshots for the queries of a transaction. Raises Refused."""
        question = TakeSnapshot(self.moment, [*tables], keep_ms, ENGINE, is_kept=True)
        self._note_snapshots(tables, await self._gather_replies(question, [], tables))

    async def renew_snapshots(self, keep_ms: int) -> None:
        """Prolongs the snapshots of a transaction. Raises Refused."""
        await self._gather_replies(RenewSnapshot(self.moment, keep_ms), self.places)

    async def share_snapshots(
        self, holders: QueryParticipants, tables: Sequence[int], keep_ms: int, dialect: Dialect
    ) -> SnapshotSizes:
        """Like `take_snapshots`, from those that a transaction keeps. Raises Refused."""
        question = ShareSnapshot(self.moment, holders.moment, [*tables], keep_ms, dialect)
        return self._note_snapshots(tables, await self._gather_replies(question, holders.places))

    def _note_snapshots(self, tables: Sequence[int], told: list[PeerReply]) -> SnapshotSizes:
        self.places = [(one.node, one.worker) for one in told]
        answers = [decode(one.answer, RowCounts | list[int]) for one in told]
        counts = [one if isinstance(one, RowCounts) else RowCounts(one) for one in answers]
        return SnapshotSizes(
            {table: sum(one.rows[at] for one in counts) for at, table in enumerate(tables)},
            sum(one.bytes for one, place in zip(counts, self.places, strict=True) if place != self.home.place),
            all(one.engine == ENGINE for one in counts),
        )

    async def add_rows(self, table: Table, rows: pa.Table) -> None:
        """Adds a table to the snapshots, with all its rows in one process. Raises Refused."""
        await self._gather_replies(AddRows(self.moment, table, b""), self.places)
        for piece in split_into_pieces([rows]):
            await self._gather_replies(AddRows(self.moment, table, piece.rows), self.places[:1])

    async def fetch_first_rows(self, asked: Scan | Fragment, places: Sequence[Place]) -> list[Piece]:
        """The first rows of each of these processes; empty if none has any. Raises Refused."""
        self._left[asked.scan] = [*places]
        return await self.fetch_more_rows(asked)

    async def fetch_more_rows(self, asked: Scan | Fragment) -> list[Piece]:
        """The next rows of each process that has more; empty at the end. Raises Refused."""
        left = self._left[asked.scan]
        asking = [asyncio.ensure_future(self._fetch_result_piece(asked, place)) for place in left]
        try:
            pieces = await asyncio.gather(*asking)
        finally:
            for one in asking:
                one.cancel()  # a process cancels work that is no longer polled
        self._left[asked.scan] = [place for place, piece in zip(left, pieces, strict=True) if piece.more]
        return [piece for piece in pieces if piece.rows]

    async def _fetch_result_piece(self, asked: Scan | Fragment, place: Place) -> Piece:
        while True:
            (told,) = await self._gather_replies(asked, [place])
            piece = msgspec.msgpack.decode(told.answer, type=Piece)
            if piece.rows or not piece.more:
                return piece
            asked = Scan(self.moment, asked.scan)  # the rows are not ready, so poll again

    async def query_time_series(self, vshard: int, words: list[bytes]) -> bytes:
        """The reply of the vShard's leader to nd.series."""
        reply: bytes = await self.home.worker.call(Series(vshard, words), bytes)
        return reply

    async def release_snapshots(self) -> None:
        """Releases the query's snapshots in all processes."""
        asked = Release(self.moment)
        self.home.shelf.handle_request(asked, NO_VSHARDS)
        if self.remote_processes or not self.places:  # after a failed `take_snapshots`, any process may have a snapshot
            with suppress(Refused):  # the snapshot will expire anyway
                await self._gather_replies(asked, self.remote_processes)
