"""Keeps compiled plans by the shapes of their statements. Pure.

Statements have the same shape if they differ only in the values of their constants, so a client that puts its values
into the text, as Django does, reuses plans too. Invariant: a plan reads each constant from its Frame, and is used only
with the definition of the table that it was compiled for.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import cached_property, reduce
from operator import getitem
from typing import Any, TypeVar, cast

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import Statement, Tree
from workers.engines.sql.parse.scanner import HAS_NUL
from workers.engines.sql.plan.expressions import Compiler, EvaluationInputs, literal_kind_and_text
from workers.engines.sql.schema.table import Table
from workers.engines.sql.values.scalars import UnsupportedByPlan
from workers.engines.sql.wire import Dialect

CHARS_MAX = 16_384  # the plan of a longer statement is not kept
PLANS_MAX, CONSTANTS_MAX = 512, 256  # plans per process, and constants per cached plan
Path = tuple[str | int, ...]
T = TypeVar("T")


@dataclass(slots=True)
class Plan:
    """The compiled clauses of one shape, by name. None stands for one that duckdb computes."""

    table: Table | None = None
    parts: dict[Hashable, Any] = field(default_factory=dict)
    is_kept: bool = False


def _constant_paths(part: Any, path: Path = ()) -> Iterator[Path]:
    """Yields the paths to the constants and parameters of a tree."""
    if isinstance(part, dict) and ("A_Const" in part or "ParamRef" in part):
        yield path
    elif isinstance(part, dict | list):
        for step, inner in part.items() if isinstance(part, dict) else enumerate(part):
            yield from _constant_paths(inner, (*path, step))


def _lru_get(cache: dict[Any, T], key: Hashable, make: Callable[[], T]) -> T:
    cache[key] = found = cache.pop(key) if key in cache else make()
    if len(cache) > PLANS_MAX:
        del cache[next(iter(cache))]
    return found


class PlanCache:
    """The plan cache of one process."""

    def __init__(self) -> None:
        self._paths, self._plans = dict[str, list[Path] | None](), dict[Hashable, Plan]()

    def bind(
        self, statement: Statement, parameters: Sequence[str | None], dialect: Dialect, now: datetime
    ) -> BoundPlan:
        """Raises SqlError."""
        if any(value and "\0" in value for value in parameters):
            raise SqlError(*HAS_NUL)
        if (leaves := self._constant_nodes(statement)) is None:
            return BoundPlan(Plan(), dialect, EvaluationInputs((), parameters, now))
        found = [literal_kind_and_text(one["A_Const"]) if "A_Const" in one else ("$", None) for one in leaves]
        key = statement.parameterized_text, dialect, *[kind for kind, _ in found]
        plan = _lru_get(self._plans, key, lambda: Plan(is_kept=True))
        return BoundPlan(plan, dialect, EvaluationInputs([text for _, text in found], parameters, now), leaves)

    def _constant_nodes(self, statement: Statement) -> list[Tree] | None:
        def find_constant_paths() -> list[Path] | None:
            return found if len(found := [*_constant_paths(statement.tree)]) <= CONSTANTS_MAX else None

        if not statement.tree or len(statement.text) > CHARS_MAX:
            return None
        try:
            known = _lru_get(self._paths, statement.parameterized_text, find_constant_paths)
            return None if known is None else [reduce(cast(Any, getitem), path, statement.tree) for path in known]
        except (LookupError, RecursionError):
            return None


class BoundPlan:
    """A plan with the values of one statement."""

    def __init__(self, plan: Plan, dialect: Dialect, frame: EvaluationInputs, leaves: Sequence[Tree] = ()) -> None:
        self.plan, self.dialect, self.frame, self._leaves = plan, dialect, frame, leaves

    @cached_property
    def _slot_by_constant(self) -> dict[int, int]:
        return {id(leaf["A_Const"]): slot for slot, leaf in enumerate(self._leaves) if "A_Const" in leaf}

    def compiled_clause(
        self, table: Table, name: Hashable, build: Callable[[Compiler], T], alias: str = "", is_upsert: bool = False
    ) -> T:
        """A clause, which is compiled when it is first needed. Raises UnsupportedByPlan."""
        plan = self.plan
        if plan.table is not table:
            plan.table, plan.parts = table, plan.parts if plan.table == table else {}
        if name not in plan.parts:
            try:
                plan.parts[name] = build(Compiler(table, self.dialect, self._slot_by_constant, alias, is_upsert))
            except (UnsupportedByPlan, RecursionError):
                plan.parts[name] = None
        if (found := plan.parts[name]) is None:
            raise UnsupportedByPlan
        return cast(T, found)
