"""Keeps compiled plans by the shapes of their statements. Pure.

Statements have the same shape if they differ only in the values of their constants, so a client that puts its values
into the text, as Django does, reuses plans too. Invariant: a plan reads each constant from its inputs, and is used only
with the definition of the table that it was compiled for.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import cached_property, reduce
from operator import getitem
from typing import Any, cast

from workers.engines.sql.errors import SqlError
from workers.engines.sql.once import cached_on_argument
from workers.engines.sql.parse.postgres import Statement, Tree
from workers.engines.sql.parse.scanner import HAS_NUL
from workers.engines.sql.plan.expressions import Compiler, EvaluationInputs, literal_kind_and_text
from workers.engines.sql.schema.table import Table
from workers.engines.sql.values.scalars import UnsupportedByPlan
from workers.engines.sql.wire import Dialect, Visible

# A plan weighs one for each constant, and for each 32 characters. The cache is emptied when it is too heavy.
WEIGHT_MIN, WEIGHT_MAX, CACHE_WEIGHT_MAX = 100, 20_000, 50_000
Path = tuple[str | int, ...]


@dataclass(slots=True)
class Plan:
    """The compiled clauses of one shape, by name. One that duckdb computes has the reason instead."""

    table: Table | None = None
    parts: dict[Hashable, Any] = field(default_factory=dict)
    query: tuple[Visible, Any] | None = None  # the part that a query last used, and the tables that it saw then
    direct: tuple[Visible, Any] | None = None  # the same for the query of read/direct.py


def _constant_paths(part: Any, path: Path = ()) -> Iterator[Path]:
    """Yields the paths to the constants and parameters of a tree."""
    if isinstance(part, dict) and ("A_Const" in part or "ParamRef" in part):
        yield path
    elif isinstance(part, dict | list):
        for step, inner in part.items() if isinstance(part, dict) else enumerate(part):
            yield from _constant_paths(inner, (*path, step))


class PlanCache:
    """The plan cache of one process."""

    def __init__(self) -> None:
        self._paths, self._plans = dict[str, list[Path]](), dict[Hashable, Plan]()
        self._weight, self._constants_of = 0, cached_on_argument(self._find_constants)

    def bind(
        self, statement: Statement, parameters: Sequence[str | None], dialect: Dialect, now: datetime
    ) -> BoundPlan:
        """Raises SqlError."""
        plan, frame = self.find(statement, parameters, dialect, now)
        constants = self._constants_of(statement)
        return BoundPlan(plan, dialect, frame, constants[0] if constants else ())

    def find(
        self, statement: Statement, parameters: Sequence[str | None], dialect: Dialect, now: datetime
    ) -> tuple[Plan, EvaluationInputs]:
        """The plan of the statement's shape, and its inputs. Raises SqlError."""
        if "\0" in "".join(filter(None, parameters)):
            raise SqlError(*HAS_NUL)
        if (constants := self._constants_of(statement)) is None:
            return Plan(), EvaluationInputs((), parameters, now)
        leaves, shape, texts = constants
        if (plan := self._plans.get(key := (shape, dialect))) is None:
            self._weight += max(WEIGHT_MIN, len(leaves) + len(statement.parameterized_text) // 32)
            if self._weight > CACHE_WEIGHT_MAX:
                self._paths, self._plans, self._weight = {}, {}, 0
            plan = self._plans[key] = Plan()
        return plan, EvaluationInputs(texts, parameters, now)

    def _find_constants(self, statement: Statement) -> tuple[list[Tree], Hashable, list[str | None]] | None:
        """The nodes of the constants and parameters, the statement's shape, and the constants' texts."""
        if (leaves := self._constant_nodes(statement)) is None:
            return None
        found = [literal_kind_and_text(one["A_Const"]) if "A_Const" in one else ("$", None) for one in leaves]
        return leaves, (statement.parameterized_text, *[kind for kind, _ in found]), [text for _, text in found]

    def _constant_nodes(self, statement: Statement) -> list[Tree] | None:
        if not statement.tree or len(statement.text) > 16 * WEIGHT_MAX:
            return None
        try:
            paths = self._paths.get(text := statement.parameterized_text) or [*_constant_paths(statement.tree)]
            if len(paths) > WEIGHT_MAX:
                return None
            self._paths[text] = paths
            return [reduce(cast(Any, getitem), path, statement.tree) for path in paths]
        except LookupError, RecursionError:
            return None


class BoundPlan:
    """A plan with the values of one statement."""

    def __init__(self, plan: Plan, dialect: Dialect, frame: EvaluationInputs, leaves: Sequence[Tree] = ()) -> None:
        self.plan, self.dialect, self.frame, self._leaves = plan, dialect, frame, leaves
        self.uses_indexes = True

    @cached_property
    def _slot_by_constant(self) -> dict[int, int]:
        return {id(leaf["A_Const"]): slot for slot, leaf in enumerate(self._leaves) if "A_Const" in leaf}

    def compiled_query[T](self, tables: Collection[Table], name: Hashable, build: Callable[[Compiler], T]) -> T:
        """Like `compiled_clause`, for a part that depends on several tables."""
        versions = [(one.number, one.version) for one in tables]
        return self.compiled_clause(min(tables, key=lambda one: one.number), (name, *versions), build)

    def compiled_clause[T](
        self, table: Table, name: Hashable, build: Callable[[Compiler], T], alias: str = "", is_upsert: bool = False
    ) -> T:
        """A clause, which is compiled when it is first needed. Raises UnsupportedByPlan."""
        plan = self.plan
        if plan.table is not table:
            plan.table, plan.parts = table, plan.parts if plan.table == table else {}
        if name not in plan.parts:
            try:
                plan.parts[name] = build(Compiler(table, self.dialect, self._slot_by_constant, alias, is_upsert))
            except (UnsupportedByPlan, RecursionError) as error:
                plan.parts[name] = str(error)
        if isinstance(part := plan.parts[name], str):
            raise UnsupportedByPlan(part)
        return cast(T, part)
