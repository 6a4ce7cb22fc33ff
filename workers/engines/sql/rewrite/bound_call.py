"""A call whose arguments are bound, as rules see it, and the expansion of its implementation. Pure."""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from workers.engines.sql.parse.postgres import walk_nodes
from workers.engines.sql.parse.stored_expressions import VOLATILE
from workers.engines.sql.parse.syntax_tree import (
    Node,
    constant_text,
    fill_template,
    function_call_node,
    is_constant,
)
from workers.engines.sql.rewrite.binder import Binder
from workers.engines.sql.rewrite.select_parts import has_volatile_call
from workers.engines.sql.rewrite.sql_type import (
    SqlType,
)

ARGUMENT_NAMES = "xyzuvwt"
JsonPath = list[str | int]  # keys and positions
COPIED_NODES_MAX = 100  # a larger argument is not repeated, or nested calls would grow exponentially


class Conversions(Protocol):
    """What rules need from the statement's CallRewriter."""

    binder: Binder
    now: Node  # the constant that tells when the transaction began
    extractions: list[tuple[Node, JsonPath]]  # the documents and paths of the jsonb members that were read so far

    def convert(self, value: Node, family: str) -> Node: ...
    def unify(self, values: Sequence[Node]) -> SqlType: ...


class Call(NamedTuple):
    """A function, an operator or a cast. Its arguments are converted as its signature says."""

    name: str
    node: Node
    arguments: list[Node]
    kinds: list[SqlType]
    rewriter: Conversions

    def text(self, place: int) -> str | None:
        """The value of an argument that is a string constant."""
        return constant_text(self.arguments[place])


def _must_run_once(value: Node) -> bool:
    names = [one.get("function_name", "") for one in itertools.islice(walk_nodes(value), COPIED_NODES_MAX)]
    return len(names) == COPIED_NODES_MAX or any(part in " ".join(names).lower() for part in (*VOLATILE, "unnest"))


def expand(template: str, arguments: Sequence[Node], call: Node | None = None) -> Node:
    """Fills in an implementation. A lambda binds the arguments if one of them may not be repeated."""
    return expand_with(
        template, arguments, lambda values: (call or {}) | {"arguments": function_call_node("", *values)["arguments"]}
    )


def expand_with(template: str, arguments: Sequence[Node], build_native: Callable[[list[Node]], Node]) -> Node:
    """Like `expand`, with a function that builds `native` from the arguments."""
    values, words = dict(zip(ARGUMENT_NAMES, arguments, strict=False)), re.findall(r"\w+", template)
    repeated = [one for name, one in values.items() if words.count(name) + words.count("native") > 1]
    in_lambda = [values[word] for word in re.findall(r"\w+", template.partition("lambda")[2]) if word in values]
    binds = any(map(_must_run_once, repeated)) or has_volatile_call(in_lambda)
    bound = {name: one for name, one in values.items() if binds and not is_constant(one)}
    values |= {name: fill_template(f"given['{name}']") for name in bound}
    native = build_native([*values.values()])
    body, fields = fill_template(template, native=native, **values), ", ".join(f"'{one}': {one}" for one in bound)
    if not bound:
        return body
    return fill_template(f"list_transform([{{{fields}}}], lambda given: body)[1]", body=body, **bound)
