"""What the option DIALECT means. Queries are parsed in dialect 2. Pure.

Dialect 1 groups some queries differently, and those are refused. From dialect 3 on, a JSON path returns all its values
as a JSON array.
"""

from __future__ import annotations

from nodedb_node.errors import Kind
from nodedb_node.membership import levels
from workers.engines.search.query import Group, Node, Parser, QueryError, has_words
from workers.engines.search.schema import Schema

USUAL_DIALECT = 2
ALL_VALUES = b"\0"  # before a path, it makes nd.document return all values (csrc/commands/cmd_search.c)
AMBIGUOUS = "ERR DIALECT 1 would group this query differently: use DIALECT 2, or add parentheses"


class _Dialect1Parser(Parser):
    """Refuses what depends on the precedence of operators. In dialect 1, `|` binds more tightly than a sequence, and
    `-`, `~` and `@field:` reach over all that follows."""

    def add_item(self, group: Group, node: Node, is_signed: bool) -> None:
        is_in_field = has_words(node) and all(part.fields for part in _word_conditions(node))
        is_reached = group.has_sign or (group.has_field and has_words(node) and not is_in_field)
        if is_reached or (group.items and (group.branches or self.peek() == "|")):
            raise QueryError(AMBIGUOUS)
        group.has_sign, group.has_field = is_signed, group.has_field or is_in_field
        super().add_item(group, node, is_signed)


def _word_conditions(node: Node) -> list[Node]:
    if not node.children:
        return [node] if has_words(node) else []
    return [part for child in node.children for part in _word_conditions(child)]


def check_grouping(dialect: int, schema: Schema, query: str, parameters: dict[str, bytes]) -> None:
    """Raises QueryError if the query has another meaning in this dialect."""
    if dialect == 1:
        _Dialect1Parser(query, parameters, schema.tokenizer_flags).parse_query()


def returns_arrays(dialect: int, schema: Schema) -> bool:
    return dialect >= 3 and schema.is_json


def check_arrays_are_supported(level: int, marks_words: bool) -> None:
    """For a search that returns arrays. `marks_words`: it has HIGHLIGHT or SUMMARIZE. Raises QueryError."""
    if level < levels.JSON_ARRAY_REPLIES:
        raise QueryError(Kind.NEWER.value)
    if marks_words:
        raise QueryError("ERR HIGHLIGHT and SUMMARIZE need DIALECT 2 in an index of JSON documents")


def check_loads(dialect: int, schema: Schema, loads_fields: bool) -> None:
    """Raises QueryError if an aggregation would have to load arrays."""
    if loads_fields and returns_arrays(dialect, schema):
        raise QueryError("ERR LOAD gives only the first value of a JSON path, so it needs DIALECT 2")
