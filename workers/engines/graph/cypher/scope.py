"""The variables that are visible at one place of a query, and what is known about their types before it runs."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from workers.engines.graph.cypher import syntax
from workers.engines.graph.cypher.values import TYPE_NAMES, Types, type_mismatch
from workers.engines.graph.model import GraphError

HIDDEN = "\0"  # The planner's own variables begin with this character, which no name in a query can hold.


class StaticType(NamedTuple):
    """The type of an expression's values other than null, and of their items if they are lists. None is unknown."""

    kind: type | None = None
    item: type | None = None

    def require(self, expected: Types) -> None:
        if self.kind is not None and self.kind not in expected:
            raise type_mismatch(expected, self.kind)


UNKNOWN = StaticType()


@dataclass(slots=True)
class Scope:
    variables: dict[str, StaticType] = field(default_factory=dict)
    # Expressions whose values the rows hold already, such as aggregates, with the variables that hold them.
    computed: Mapping[syntax.Expression, tuple[str, StaticType]] = field(default_factory=dict)

    def __contains__(self, name: object) -> bool:
        return name in self.variables

    def child(self, local: Mapping[str, StaticType] | None = None) -> Scope:
        """A scope with further variables, which hide those of the same names."""
        local = local or {}
        computed = {tree: held for tree, held in self.computed.items() if syntax.free_variables(tree).isdisjoint(local)}
        return Scope({**self.variables, **local}, computed)

    def declare(self, name: str, static: StaticType) -> None:
        if name in self.variables:
            raise GraphError(f"Variable `{name}` already declared")
        self.variables[name] = static

    def bind(self, name: str, static: StaticType) -> None:
        """Declares a variable of a pattern, or checks that the one declared before can have this type."""
        known = self.variables.get(name, UNKNOWN).kind
        if known is not None and static.kind is not None and known is not static.kind:
            raise GraphError(
                f"The alias '{name}' was specified for both a value of type {TYPE_NAMES[known]} "
                f"and one of type {TYPE_NAMES[static.kind]}"
            )
        self.variables[name] = static

    def visible_variables(self) -> list[str]:
        return sorted(name for name in self.variables if not name.startswith(HIDDEN))


def display_name(name: str) -> str:
    """A variable as EXPLAIN shows it."""
    return "" if name.startswith(HIDDEN) else name
