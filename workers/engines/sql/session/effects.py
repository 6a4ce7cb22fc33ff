"""Runs redis_call, pg_notify, NOTIFY, LISTEN and UNLISTEN, and commits their effects. Does I/O: it waits.

Each such statement adds a step to its transaction, so savepoints undo it like a write. Invariant: nothing happens
before the commit, and a Redis command is committed only if its user may run it then.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import islice

import pyarrow as pa
from msgspec import structs

from nodedb_node.membership import levels
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.effect_calls import REDIS_CALL, EffectQuery
from workers.engines.sql.parse.postgres import Statement
from workers.engines.sql.schema.table import Command
from workers.engines.sql.session.definitions import Definitions
from workers.engines.sql.session.state import CommitMode, SessionState, StatementResult
from workers.engines.sql.session.writes import Writes
from workers.engines.sql.txn.effects import Effects, RedisCommand, checked_command, checked_notification
from workers.engines.sql.txn.transaction import ROWS_MAX, StatementStep
from workers.engines.sql.values.rows import encode_column
from workers.engines.sql.values.types import is_bytes, is_list
from workers.engines.sql.wire import MayRun

CHECKED_COMMANDS = 500  # in one request, so that the worker keeps serving
TOO_MANY = "54000", f"a statement can call redis_call and pg_notify at most {ROWS_MAX} times"
NEEDS_UPGRADE = "0A000", "redis_call is not supported until the cluster's upgrade is finished"
IN_CURSOR = "0A000", "a cursor cannot call redis_call or pg_notify", "its rows are computed before they are fetched"

Compute = Callable[[], Awaitable[tuple[StatementResult, Effects]]]


class SessionEffects:
    """The effects of one session. Methods raise SqlError."""

    def __init__(self, state: SessionState, writes: Writes, definitions: Definitions) -> None:
        self._state, self._writes, self._definitions = state, writes, definitions
        self._is_upgraded = False

    async def run_calls(self, query: EffectQuery, run: Callable[[str], Awaitable[StatementResult]]) -> StatementResult:
        """Runs the query's text by `run`, and makes its calls for each row."""
        state, check_result = self._state, self._state.check_result
        if state.take:
            raise SqlError(*IN_CURSOR)
        if any(call.function == REDIS_CALL for call in query.calls):
            state.check_writable()
            self._is_upgraded = self._is_upgraded or await state.node.apply_level() >= levels.SQL_COMMANDS
            if not self._is_upgraded:
                raise SqlError(*NEEDS_UPGRADE)

        async def compute() -> tuple[StatementResult, Effects]:
            result = await run(query.text)
            assert result.table is not None, "a statement with calls gives rows"
            effects = _effects_of_rows(query, result.table, state)
            rows = result.table.select(query.result_positions(result.table.schema))
            if check_result is not None:
                check_result(rows)
            return structs.replace(result, table=rows), effects

        state.cancelled = False
        state.check_result = None  # the arguments are not the client's result
        try:
            return await self._add_effects(compute)
        finally:
            state.check_result = check_result

    async def run_channel_statement(self, statement: Statement) -> StatementResult:
        """NOTIFY, LISTEN or UNLISTEN."""
        state, verb, channel = self._state, statement.verb, statement.fields.get("conditionname", "")
        if verb == "NOTIFY":
            payload = statement.fields.get("payload", "")
            effects = Effects(notifications=[checked_notification(state.pid, channel, payload, state.database)])
        elif state.dialect.postgres:
            effects = Effects(subscriptions=[(channel, verb == "LISTEN")])
        else:
            raise SqlError("0A000", f"{verb} works only on the PostgreSQL port")

        async def compute() -> tuple[StatementResult, Effects]:
            await state.visible_tables(frozenset())  # checks the right to use SQL
            return StatementResult(verb, None), effects

        return await self._add_effects(compute)

    async def _add_effects(self, compute: Compute) -> StatementResult:
        """Outside a block, the statement runs in one of its own, since its rows must wait for its effects."""
        state, transaction = self._state, self._state.transaction
        if not state.dialect.postgres:  # the SQL command has no later commit
            state.check_writable()

        async def add() -> StatementResult:
            first_step = len(transaction.steps)
            result, effects = await compute()
            transaction.add_step(StatementStep(effects=effects))
            return structs.replace(result, deferred=len(transaction.steps) - first_step)

        async def add_and_commit() -> StatementResult:
            try:
                result = await add()
                state.check_cancelled()
                await self.commit()
            finally:
                await self._definitions.roll_back()
            return structs.replace(result, deferred=0)

        if state.mode is not CommitMode.AT_ONCE:
            steps = len(transaction.steps)
            try:
                result = await add()
                await self._check_rights(transaction.effects_of_steps(steps).commands)
            except SqlError:
                transaction.roll_back_to_step(steps)
                raise
            return result
        state.mode = CommitMode.DEFERRED
        try:
            return await self._writes.retry_conflicts(add_and_commit, True)
        finally:
            state.mode = CommitMode.AT_ONCE

    async def _check_rights(self, commands: list[RedisCommand]) -> None:
        distinct: list[Command] = [*dict.fromkeys(command.checked_words for command in commands)]
        for at in range(0, len(distinct), CHECKED_COMMANDS):
            if denial := await self._state.node.may_run(MayRun(self._state.user, distinct[at : at + CHECKED_COMMANDS])):
                kind, name = denial
                raise SqlError("42501", f'permission denied for the Redis {kind} "{name}"', "", "", kind, name)

    async def commit(self) -> None:
        """Commits the transaction. As in PostgreSQL, a LISTEN takes effect just before, and the session has its own
        notifications when this returns."""
        state, transaction = self._state, self._state.transaction
        if not transaction.has_effects:
            await self._definitions.commit()
            return
        effects, listener, feed = transaction.effects_of_steps(), state.listener, state.node.notifications
        channels = listener.channels
        wanted = effects.channels_after(channels)
        try:
            await self._check_rights(effects.commands)
            if not wanted <= channels:
                await feed.add(listener, wanted)
            await self._definitions.commit()
            channels = wanted
        except SqlError:
            await self._definitions.roll_back()
            raise
        finally:
            feed.restrict(listener, channels)
        if any(one.channel in channels for one in effects.notifications):
            with suppress(SqlError):  # they arrive later
                await feed.catch_up()

    def stop_listening(self) -> None:
        if self._state.listener.channels:
            self._state.node.notifications.restrict(self._state.listener, frozenset())


def _effects_of_rows(query: EffectQuery, rows: pa.Table, state: SessionState) -> Effects:
    if rows.num_rows * len(query.calls) > ROWS_MAX:
        raise SqlError(*TOO_MANY)
    effects, arguments = Effects(), list[list[list[list[bytes | None]]]]()  # by call, argument and row
    for call in query.calls if rows.num_rows else ():
        columns = (rows.column(name).combine_chunks() for name in call.arguments)
        arguments.append([*map(_words if call.function == REDIS_CALL else _texts, columns)])
    for row in range(rows.num_rows):
        for call, columns_of_call in zip(query.calls, arguments, strict=True):
            words = [word for column in columns_of_call for word in column[row]]
            if call.function != REDIS_CALL:
                channel, payload = ((word or b"").decode() for word in words)
                effects.notifications.append(checked_notification(state.pid, channel, payload, state.database))
            elif None in words:
                raise SqlError("22004", "an argument of redis_call is NULL", "use coalesce, or leave the row out")
            else:
                effects.commands.append(checked_command(tuple(word or b"" for word in words)))
    return effects


def _texts(column: pa.Array) -> list[list[bytes | None]]:
    """Each value as the client would see it."""
    return [[text] for text in encode_column(column, binary=False).to_pylist()]


def _words(column: pa.Array) -> list[list[bytes | None]]:
    """The arguments of a Redis command that each value stands for: bytes as they are, or the elements of an array."""
    if not is_list(column.type) or pa.types.is_map(column.type):
        return [[word] for word in encode_column(column, binary=is_bytes(column.type)).to_pylist()]
    elements = iter(_words(column.flatten()))
    lengths = column.value_lengths().to_pylist()
    return [
        [None] if length is None else [word for one in islice(elements, length) for word in one] for length in lengths
    ]
