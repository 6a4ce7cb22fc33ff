"""PostgreSQL's advisory lock functions. Does I/O: they wait.

They are called before their query runs, and their results take their places in it. Invariant: a query that might
evaluate such a call more or less than once is refused.
"""

from __future__ import annotations

import copy
from collections.abc import Awaitable, Callable

import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.clauses import build_select_query
from workers.engines.sql.locks.session_locks import SessionLocks
from workers.engines.sql.locks.table import Strength
from workers.engines.sql.parse import postgres
from workers.engines.sql.parse.postgres import Tree

UNLOCK_ALL = "pg_advisory_unlock_all"
STEMS = ("advisory_lock", "advisory_xact_lock", "try_advisory_lock", "try_advisory_xact_lock", "advisory_unlock")
FUNCTIONS = {UNLOCK_ALL, *(f"pg_{stem}{ending}" for stem in STEMS for ending in ("", "_shared"))}
KEY_TYPES = {1: "int8", 2: "int4"}  # by the number of arguments
CONDITIONAL = ("SubLink", "CaseExpr", "BoolExpr", "CoalesceExpr")
MISPLACED = "0A000", "an advisory lock function must be an unconditional part of a SELECT without FROM or WHERE"


def may_call_advisory(text: str) -> bool:
    return "_advisory_" in text.lower()


class AdvisoryQuery:
    """A statement that may call advisory lock functions. Methods raise SqlError."""

    def __init__(self, text: str) -> None:
        self._tree = copy.deepcopy(postgres.parse(text).tree) if may_call_advisory(text) else {}
        self.calls = _find_advisory_calls(self._tree) if self._tree else []
        self.setting: tuple[str, str, bool] | None = None  # the arguments of a set_config that precedes the calls
        if not self.calls:
            return
        select = self._tree.get("SelectStmt", {})
        self.setting = _take_leading_setting(select)
        inner = [postgres.find_nodes(select, kind) for kind in CONDITIONAL] + [one["FuncCall"] for one in self.calls]
        if select.keys() - {"limitOption", "op"} != {"targetList"} or _find_advisory_calls(inner):
            raise SqlError(*MISPLACED)
        for target in postgres.find_nodes(select, "ResTarget"):
            if (name := _function_name(target["val"].get("TypeCast", {}).get("arg", target["val"]))) in FUNCTIONS:
                target.setdefault("name", name)

    def with_typed_keys(self) -> str:
        """A query that has the same parameters, from which their types can be inferred."""
        return build_select_query(
            [key for call in self.calls for key in _typed_lock_keys(call)] or [_typed_constant("", "text")]
        )

    def without_calls(self) -> str:
        """A query with the same columns."""
        for call in self.calls:
            _replace_call(call, None)
        return postgres.deparse(self._tree)

    async def run(self, locks: SessionLocks, step: int, evaluate: Callable[[str], Awaitable[pa.Table]]) -> str:
        """Makes the calls, and returns the query that gives the result. step: the transaction's next one."""
        found = await evaluate(self.with_typed_keys())
        if found.num_rows != 1:
            raise SqlError(*MISPLACED)
        values = (column[0].as_py() for column in found.columns)
        for call in self.calls:
            key = [next(values) for _ in _typed_lock_keys(call)]
            lock = locks.advisory_lock(key)
            _replace_call(
                call, None if None in key else await _run_lock_function(locks, _function_name(call), lock, step)
            )
        return postgres.deparse(self._tree)


def _take_leading_setting(select: Tree) -> tuple[str, str, bool] | None:
    """Removes the source of `WITH s AS (SELECT set_config(…)) SELECT … FROM s`, which sets a lock's timeout in the same
    statement, and returns the constant arguments."""
    match select:
        case {"withClause": {"ctes": [{"CommonTableExpr": cte}]}, "fromClause": [{"RangeVar": source}]}:
            query = cte["ctequery"].get("SelectStmt", {})
        case _:
            return None
    is_plain = query.keys() == {"targetList", "limitOption", "op"} and not postgres.find_nodes(select, "ColumnRef")
    match is_plain and source["relname"] == cte["ctename"] and query["targetList"]:
        case [{"ResTarget": {"val": call}}] if _function_name(call) == "set_config":
            match [one.get("A_Const") for one in call["FuncCall"].get("args", ())]:
                case [{"sval": name}, {"sval": value}, {"boolval": is_local}]:
                    del select["withClause"], select["fromClause"]
                    return name.get("sval", ""), value.get("sval", ""), bool(is_local.get("boolval"))
    return None


async def _run_lock_function(locks: SessionLocks, function: str, lock: str, step: int) -> bool:
    words = function.split("_")
    strength = Strength.SHARE if "shared" in words else Strength.UPDATE
    if function == UNLOCK_ALL:
        await locks.release_all_advisory()
        return True
    if "unlock" in words:
        return await locks.release_advisory(lock, strength)
    return await locks.acquire_advisory(lock, strength, step if "xact" in words else None, "try" not in words)


def _function_name(node: Tree) -> str:
    return postgres.name_parts(node["FuncCall"]["funcname"])[-1] if "FuncCall" in node else ""


def _find_advisory_calls(tree: object) -> list[Tree]:
    return [node for node in postgres.walk_nodes(tree) if _function_name(node) in FUNCTIONS]


def _typed_lock_keys(call: Tree) -> list[Tree]:
    arguments = call["FuncCall"].get("args", [])
    if len(arguments) not in ([0] if _function_name(call) == UNLOCK_ALL else KEY_TYPES):
        raise SqlError("42883", f"function {_function_name(call)} with {len(arguments)} arguments does not exist")
    return [_cast_node(one, KEY_TYPES[len(arguments)]) for one in arguments]


def _cast_node(value: Tree, kind: str) -> Tree:
    names = [{"String": {"sval": name}} for name in (["pg_catalog"] * (kind != "text") + [kind])]
    return {"TypeCast": {"arg": value, "typeName": {"names": names, "typemod": -1}}}


def _typed_constant(text: str | None, kind: str) -> Tree:
    return _cast_node({"A_Const": {"isnull": True} if text is None else {"sval": {"sval": text}}}, kind)


def _replace_call(call: Tree, result: bool | None) -> None:
    """Replaces a call by its result. An empty text stands for PostgreSQL's void."""
    name = _function_name(call)
    is_void = name == UNLOCK_ALL or not ("_try_" in name or "_unlock" in name)
    call.clear()
    call |= _typed_constant(None if result is None else "" if is_void else str(result), "text" if is_void else "bool")
