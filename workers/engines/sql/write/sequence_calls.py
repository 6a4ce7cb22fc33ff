"""A session's calls of nextval, currval, lastval, setval and pg_get_serial_sequence. Does I/O: it waits.

Invariant: as in PostgreSQL, no rollback undoes a call.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.scanner import quote_identifier
from workers.engines.sql.parse.stored_expressions import STATEFUL, relation_name
from workers.engines.sql.schema.names import spelling_hint
from workers.engines.sql.schema.namespaces import split_name
from workers.engines.sql.schema.sequences import ColumnSequence, column_sequences, find_sequence
from workers.engines.sql.schema.table import Table
from workers.engines.sql.txn.fences import SchemaFenceCache, fence_key_in_same_vshard
from workers.engines.sql.txn.transaction import Transaction
from workers.engines.sql.wire import Visible


@dataclass(slots=True)
class SequenceFunctions:
    """Runs the sequence functions of one session. Methods raise SqlError."""

    transaction: Transaction
    fences: SchemaFenceCache
    visible: Callable[[frozenset[str] | None], Awaitable[Visible]]
    writable: Callable[[str], Awaitable[Table]]  # raises unless the session may insert into the table
    _is_dry_run: bool = False

    @contextmanager
    def dry_run(self) -> Iterator[None]:
        """Answers calls with a stand-in. duckdb makes some while it only plans, as for a table function's arguments."""
        self._is_dry_run = True
        try:
            yield
        finally:
            self._is_dry_run = False

    async def call(self, words: list[str], count: int) -> list[str | None]:
        """Calls a sequence function `count` times. `words` has its name and its arguments."""
        last_values = self.transaction.last_values
        match words:
            case [function, *_] if self._is_dry_run and function in STATEFUL:
                return ["1"] * count
            case ["nextval", name]:
                values = await self.transaction.next_sequence_values(
                    sequence := await self._find_writable_sequence(name), count
                )
                await self._check_sequence_unchanged(sequence)
                return [*map(str, values)]
            case ["setval", name, value, is_used] if value.removeprefix("-").isdecimal():
                sequence = await self._find_writable_sequence(name)
                if hint := spelling_hint(relation_name(name), [sequence.name]):
                    raise SqlError("42P01", f'sequence "{relation_name(name)}" does not exist', hint)
                await self.transaction.set_sequence_value(sequence, int(value), is_used == "true")
                await self._check_sequence_unchanged(sequence)
                return [value] * count
            case ["pg_get_serial_sequence", table, column]:
                return [await self._column_sequence_name(relation_name(table), column)] * count
            case ["currval", name]:
                last = last_values.by_sequence.get((await self._find_sequence(name)).identity)
            case ["lastval"]:
                last = last_values.by_sequence.get(last_values.last_drawn)
            case _:
                raise SqlError("42883", f"{words[0][:64]} does not take these arguments")
        if last is None:
            raise SqlError("55000", f"{words[0]} is not yet defined in this session")
        return [str(last)] * count

    async def sequences_as_tables(self, names: frozenset[str], is_recorded: bool = False) -> dict[str, pa.Table]:
        """The one row of each sequence that has one of these names. is_recorded: the transaction's later queries fail
        once such a sequence has advanced, since they could show its new numbers."""
        found = {}
        for one in column_sequences((await self.visible(None)).tables):
            if one.name.lower() in names:
                if is_recorded:
                    marks = await self.transaction.keys.watch_key_versions([one.key.encode()])
                    await self.transaction.add_reads(marks, verifies=False)
                counter = await self.transaction.sequence_counter(one)
                last = max(one.least, min(one.most, one.base + counter)) if counter else one.start
                is_used = bool(counter) and (one.base + counter - last) * one.increment >= 0
                last = last if is_used else one.start + counter
                found[one.name] = pa.table({"last_value": [last], "log_cnt": [0], "is_called": [is_used]})
        return found

    async def _find_sequence(self, text: str) -> ColumnSequence:
        name = relation_name(text)
        for names in (frozenset([name.lower()]), None):  # a column's sequence is found only through its table
            if found := find_sequence((await self.visible(names)).tables, name):
                return found
        raise SqlError("42P01", f'sequence "{name}" does not exist')

    async def _find_writable_sequence(self, text: str) -> ColumnSequence:
        await self.writable((found := await self._find_sequence(text)).table.name.lower())
        return found

    async def _check_sequence_unchanged(self, sequence: ColumnSequence) -> None:
        """Raises TableRedefined if DDL may have moved the sequence's counter before the call."""
        fence = fence_key_in_same_vshard(sequence.table, sequence.key).encode()
        await self.fences.verify_definition_current(
            sequence.table, fence, (await self.transaction.keys.watch_key_versions([fence]))[fence]
        )

    async def _column_sequence_name(self, name: str, column: str) -> str | None:
        table = next((one for one in (await self.visible(None)).tables if one.name.lower() == name.lower()), None)
        if table is None:
            raise SqlError("42P01", f'relation "{name}" does not exist')
        if column not in dict(table.column_names_and_types):
            raise SqlError("42703", f'column "{column[:64]}" of relation "{name}" does not exist')
        found = next((one.name for one in column_sequences([table]) if one.column.name == column), None)
        parts = split_name(found, [table.schema]) if found else ()
        return found and ".".join(
            one if one.isidentifier() and one.islower() else quote_identifier(one) for one in parts
        )
