"""CHECK TABLE and REINDEX TABLE: compares the indexes of an owned table with its rows. Does I/O: it reads keys.

The table may be written meanwhile. Invariant: a difference counts only if its row has not changed from before the row
was read until after its entry was. A row and its entries change together, so a sound table never shows one.
"""

from __future__ import annotations

from functools import partial
from itertools import compress
from typing import NamedTuple

import pyarrow as pa

from workers.engines.sql.ddl.batches import BatchRunner, retry_transient
from workers.engines.sql.plan.index_keys import key_builder
from workers.engines.sql.read.owned_reads import CachingRowReader, split_pipelines
from workers.engines.sql.schema.owned_keys import index_prefix
from workers.engines.sql.schema.table import Command, Index, Table
from workers.engines.sql.values.ordered_keys import Entry, OrderedIndex, entry_commands, row_key_of_member

PROBLEMS_MAX = 1_000  # the most problems that are reported
MISSING, STRAY, DUPLICATE = (
    "the row has no entry",
    "an entry names a row that does not match",
    "the value is not unique",
)


class Problem(NamedTuple):
    """An inconsistency that CHECK TABLE reports."""

    index_name: str
    key: str  # the key of the row
    problem: str


RESULT = pa.schema([(name, pa.string()) for name in Problem._fields])


class IndexChecker:
    """Compares one table's indexes with its rows. Methods raise SqlError."""

    def __init__(self, batches: BatchRunner, table: Table, repairs: bool) -> None:
        self._batches, self._table, self._repairs = batches, table, repairs
        self._indexes = [index for index in table.indexes if index.has_value_sets and index.is_ready]
        self._ordered = {index.name: OrderedIndex(table, index) for index in table.indexes if index.is_ordered}
        self._problems = set[Problem]()

    async def run(self) -> pa.Table:
        """The problems, without those that were repaired."""
        batches, table = self._batches, self._table
        if self._indexes or self._ordered:
            await batches.run_over_prefix(table, table.prefix, self._find_missing_entries)
        for index in self._indexes:
            await batches.run_over_prefix(
                table, index_prefix(table, index.number), partial(self._find_stray_entries, index)
            )
        for name, ordered in self._ordered.items():
            for bucket in ordered.buckets:
                async for members in batches.scan_members(bucket):
                    by_row = dict[str, list[Entry]]()
                    for member in members:
                        by_row.setdefault(row_key_of_member(table, member), []).append((bucket, member))
                    await batches.run(table, [*by_row], partial(self._find_stray_members, name, by_row))
        return pa.Table.from_pylist([problem._asdict() for problem in sorted(self._problems)], RESULT)

    async def _run_commands(self, commands: list[Command]) -> list[int]:
        return [
            reply for some in split_pipelines(commands) for reply in await self._batches.transaction.keys.call(some)
        ]

    async def _record_or_repair(self, reader: CachingRowReader, found: dict[Problem, Command | None]) -> None:
        """Records problems, or queues the commands that repair them."""
        if not found:
            return
        await reader.check_stale_reads()
        for problem, repair in found.items():
            if self._repairs and repair is not None:
                reader.lock(problem.key)
                reader.step.commands.append(repair)
            elif len(self._problems) < PROBLEMS_MAX:
                self._problems.add(problem)

    async def _find_missing_entries(self, reader: CachingRowReader, keys: list[str]) -> None:
        await reader.load_rows_and_entries(rows=keys)
        wanted = {
            Problem(index.name, key, MISSING): (entry.encode(), key.encode())
            for index in self._indexes
            for entry_of in [key_builder(self._table, index).key]
            for key in keys
            if (entry := entry_of(reader.row(key)))
        }
        replies = await self._run_commands([(b"SISMEMBER", *pair) for pair in wanted.values()])
        missing = [problem for problem, is_member in zip(wanted, replies, strict=True) if not is_member]
        await self._record_or_repair(reader, {problem: (b"SADD", *wanted[problem]) for problem in missing})
        for name, ordered in self._ordered.items():
            entries = {key: ordered.entry(key, row) for key in keys if (row := reader.row(key))}
            scores = await self._run_commands([(b"ZSCORE", *entry) for entry in entries.values()])
            absent = [key for key, score in zip(entries, scores, strict=True) if not score]
            await self._record_or_repair(
                reader, {Problem(name, key, MISSING): entry_commands([entries[key]])[0] for key in absent}
            )

    async def _find_stray_members(
        self, name: str, by_row: dict[str, list[Entry]], reader: CachingRowReader, keys: list[str]
    ) -> None:
        """Checks recently read entries of an ordered index against their rows."""
        right = {self._ordered[name].entry(key, row) for key, row in (await reader.existing_rows(keys)).items()}
        stray = [(key, entry) for key in keys for entry in by_row[key] if entry not in right]
        scores = await self._run_commands([(b"ZSCORE", *entry) for _, entry in stray])
        found: dict[Problem, Command | None] = {
            Problem(name, key, f"{STRAY}: {bucket.decode()} {member.hex()}"): (b"ZREM", bucket, member)
            for key, (bucket, member) in compress(stray, scores)
        }
        await self._record_or_repair(reader, found)

    async def _find_stray_entries(self, index: Index, reader: CachingRowReader, entries: list[str]) -> None:
        """Finds index members without a matching row. Large entries are scanned in separate batches."""
        scans: list[Command] = [(b"SSCAN", entry.encode(), b"0", b"COUNT", b"100") for entry in entries]
        replies = [one for some in split_pipelines(scans) for one in await self._batches.transaction.keys.call(some)]
        pairs = list[tuple[str, str]]()
        for entry, (cursor, members) in zip(entries, (reply or (b"0", []) for reply in replies), strict=True):
            if cursor == b"0" and len(pairs) < 10 * len(entries) + 100:
                pairs += [(entry, member.decode()) for member in members]
            else:
                await self._scan_entry(index, entry)
        await self._compare_entries_with_rows(index, reader, pairs)

    async def _scan_entry(self, index: Index, entry: str) -> None:
        batches, cursor = self._batches.nested_runner(), b"0"
        while True:
            command = b"SSCAN", entry.encode(), cursor, b"COUNT", b"1000"
            ((cursor, members),) = await retry_transient(partial(batches.transaction.keys.call, [command]))
            batches.transaction.keys.release()
            await batches.run(
                self._table,
                [member.decode() for member in members],
                lambda reader, keys: self._compare_entries_with_rows(index, reader, [(entry, key) for key in keys]),
            )
            if cursor == b"0":
                return

    async def _compare_entries_with_rows(
        self, index: Index, reader: CachingRowReader, pairs: list[tuple[str, str]]
    ) -> None:
        """Checks recently read pairs of an index entry and a row key against the rows."""
        entry_of = key_builder(self._table, index).key
        await reader.load_rows_and_entries(rows=[key for _, key in pairs])
        stray = [(entry, key) for entry, key in pairs if entry_of(reader.row(key)) != entry]
        replies = await self._run_commands([(b"SISMEMBER", entry.encode(), key.encode()) for entry, key in stray])
        found: dict[Problem, Command | None] = {
            Problem(index.name, key, f"{STRAY}: {entry}"): (b"SREM", entry.encode(), key.encode())
            for (entry, key), is_member in zip(stray, replies, strict=True)
            if is_member
        }
        firsts = dict[str, str]()
        for entry, key in {*pairs} - {*stray} if index.is_unique else ():
            if firsts.setdefault(entry, key) != key:
                found[Problem(index.name, key, DUPLICATE)] = None
        await self._record_or_repair(reader, found)
