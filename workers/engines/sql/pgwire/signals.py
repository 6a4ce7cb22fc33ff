"""pg_cancel_backend and pg_terminate_backend. Does I/O: they wait.

The query runs with the pids in place of the calls, and the sessions in its result are signalled afterwards. Invariant:
no session is signalled for a row that the query does not return. Queries for which that is unclear are refused.
"""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Awaitable, Callable
from typing import NamedTuple

import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse import postgres
from workers.engines.sql.parse.postgres import Tree
from workers.engines.sql.wire import SignalOutcome

CANCEL = "pg_cancel_backend"
TERMINATE = "pg_terminate_backend"
MARK = "(signal {})"  # the name of a column of pids
ENDED_LOOK_S = 0.05
MISPLACED = "0A000", f"{CANCEL} and {TERMINATE} must be columns of the outermost SELECT, alone or in count()"
IN_CURSOR = "0A000", f"a cursor cannot call {CANCEL} or {TERMINATE}", "its rows are computed before they are fetched"
DENIED = "42501", "permission denied to signal another user's session", "it needs the right to run CLIENT KILL"

Signal = Callable[[int, bool], Awaitable[SignalOutcome]]  # takes a pid, and whether to terminate its session


class _Call(NamedTuple):
    column_name: str
    terminates: bool
    is_counted: bool
    timeout_ms: int


def may_signal(text: str) -> bool:
    lower = text.lower()
    return CANCEL in lower or TERMINATE in lower


class SignalQuery:
    """A statement that may signal sessions. `text` is the query to run instead. Methods raise SqlError."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.calls = dict[str, _Call]()  # by the name of the column with the pids
        self.warnings = list[str]()
        if not may_signal(text):
            return
        tree = copy.deepcopy(postgres.parse(text).tree)
        select = tree.get("SelectStmt", {})
        for target in () if "distinctClause" in select else select.get("targetList", ()):
            self._replace_call(target["ResTarget"])
        if any(_function_name(node) in (CANCEL, TERMINATE) for node in postgres.walk_nodes(tree)):
            raise SqlError(*MISPLACED)
        if self.calls:
            self.text = postgres.deparse(tree)

    def _replace_call(self, target: Tree) -> None:
        value = target["val"]
        outer = value.get("FuncCall", {})
        is_counted = _function_name(value) == "count" and len(outer.get("args", ())) == 1
        call = outer["args"][0] if is_counted else value
        function = _function_name(call)
        if function not in (CANCEL, TERMINATE) or "agg_distinct" in outer or "over" in outer:
            return
        match call["FuncCall"].get("args", []):
            case [pid]:
                timeout_ms = 0
            case [pid, {"A_Const": {"ival": timeout}}] if function == TERMINATE and timeout.get("ival", 0) >= 0:
                timeout_ms = timeout.get("ival", 0)
            case _:
                raise SqlError("42883", f"{function} takes a pid", f"{TERMINATE} also takes a constant timeout")
        mark = MARK.format(len(self.calls))
        column_name = target.get("name", _function_name(value))
        self.calls[mark] = _Call(column_name, function == TERMINATE, is_counted, timeout_ms)
        target["name"] = mark
        if is_counted:
            outer["funcname"] = [{"String": {"sval": "array_agg"}}]
        integer = [{"String": {"sval": name}} for name in ("pg_catalog", "int4")]
        call.clear()
        call["TypeCast"] = {"arg": pid, "typeName": {"names": integer, "typemod": -1}}

    def result_schema(self, schema: pa.Schema) -> pa.Schema:
        """The client's columns, given those of `text`."""
        for mark, call in self.calls.items():
            field = pa.field(call.column_name, pa.int64() if call.is_counted else pa.bool_())
            schema = schema.set(schema.get_field_index(mark), field)
        return schema

    async def signal_sessions(self, rows: pa.Table, own_pid: int, signal: Signal) -> pa.Table:
        """Takes the result of `text`, and returns the client's. The client's own session comes last."""
        schema = self.result_schema(rows.schema)
        for mark, call in self.calls.items():
            position = rows.schema.get_field_index(mark)
            cells = rows.column(position).to_pylist()
            groups = [[pid for pid in (cell or [] if call.is_counted else [cell]) if pid is not None] for cell in cells]
            pids = sorted({pid for group in groups for pid in group}, key=lambda pid: (pid == own_pid, pid))
            successes = {pid: await self._signal_session(call, pid, signal) for pid in pids}
            values = [*map(len, groups)] if call.is_counted else [*map(successes.get, cells)]
            field = schema.field(position)
            rows = rows.set_column(position, field, pa.array(values, field.type))
        return rows

    async def _signal_session(self, call: _Call, pid: int, signal: Signal) -> bool:
        outcome = await signal(pid, call.terminates)
        if outcome is SignalOutcome.DENIED:
            raise SqlError(*DENIED)
        if outcome is SignalOutcome.NOT_FOUND:
            self.warnings.append(f"PID {pid} is not a PostgreSQL backend process")
            return False
        now = asyncio.get_running_loop().time
        until_s = now() + call.timeout_ms / 1000
        while call.timeout_ms and await signal(pid, True) is SignalOutcome.SENT:
            if now() > until_s:
                self.warnings.append(f"backend with PID {pid} did not terminate within {call.timeout_ms} milliseconds")
                return False
            await asyncio.sleep(ENDED_LOOK_S)
        return True


def _function_name(node: Tree) -> str:
    return postgres.name_parts(node["FuncCall"]["funcname"])[-1] if "FuncCall" in node else ""
