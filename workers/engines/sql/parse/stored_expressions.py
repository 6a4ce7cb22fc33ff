"""The expressions that definitions store as text: defaults and checks. They may use duckdb's syntax. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from itertools import pairwise, takewhile

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse import duckdb_writes, postgres
from workers.engines.sql.parse.postgres import Statement, Tree
from workers.engines.sql.parse.scanner import (
    Edit,
    Token,
    apply_edits,
    quote_identifier,
    quote_literal,
    strip_quotes,
    token_name,
    tokens,
)
from workers.engines.sql.schema.namespaces import name_in_schema

AFTER_DEFAULT = (",", "NOT", "NULL", "CONSTRAINT", "PRIMARY", "UNIQUE", "CHECK", "REFERENCES", "DEFAULT", "GENERATED")
VOLATILE = ("random", "uuid", "clock_timestamp", "nextval")  # substrings of the names of volatile functions
STABLE = re.compile(r"now|today|timeofday|(statement|transaction)_timestamp|(get_)?current_\w+|(curr|last|set)val")
STATEFUL = frozenset({"nextval", "currval", "lastval", "setval"})  # the functions of sequences
SET_RETURNING = re.compile(  # the functions that give several rows
    r"unnest|unlist|generate_\w+|regexp_(matches|split_to_table)|\w*_(each|elements|keys)(_text)?"
)
SELECT = "SELECT "


class DefinitionSource:
    """A definition with its tree. If PostgreSQL's parser refuses it, parameters take the places of its expressions."""

    def __init__(self, statement: Statement) -> None:
        """Raises SqlError."""
        if any(token.kind == "parameter" for token in statement.tokens):
            raise SqlError("42P02", "a definition cannot have parameters")
        self.statement, self._replaced, edits = statement, list[str](), list[Edit]()
        for place in () if statement.kind else range(len(statement.tokens)):
            if found := _expression_after(statement, place):
                self._replaced.append(statement.text.encode()[found[0].start : found[-1].end].decode())
                edits.append(Edit(found[0].start, found[-1].end, f" ${len(self._replaced)} "))
        if edits:
            self.statement = postgres.parse(apply_edits(statement.text, edits))

    def nesting_depth(self, fields: Tree) -> int:
        return self.statement.tokens[self.statement.token_index_at(fields["location"])].depth

    def expression(self, node: Tree, depth: int = 0, until: int | None = None) -> str:
        """Returns the text of a default or a check, and refuses subqueries. Raises SqlError."""
        if "ParamRef" in node:
            text: str = self._replaced[node["ParamRef"]["number"] - 1]
        else:
            text = self.statement.clause_text(node, depth, until)
        if any("SubLink" in part or part.get("class") == "SUBQUERY" for part in _parse_nodes(text)):
            raise SqlError("0A000", "cannot use a subquery in a default or a check constraint")
        return text


def _parse_nodes(expression: str) -> Iterator[Tree]:
    """Yields the nodes of PostgreSQL's tree, or of duckdb's if only duckdb can parse it. Raises SqlError."""
    statement = postgres.parse(f"DELETE FROM t RETURNING ({expression or 'NULL'})")
    return postgres.walk_nodes(statement.tree or duckdb_writes.parse_write_with_duckdb(statement))


def _expression_after(statement: Statement, place: int) -> list[Token]:
    """The tokens of the expression that the keyword at this place introduces, if any."""
    depth, words = statement.tokens[place].depth, [statement.keyword_at(place + offset) for offset in (-2, -1, 0, 1)]
    if words[2:] == ["CHECK", "("]:
        return [*takewhile(lambda one: one.depth > depth, statement.tokens[place + 2 :])]
    if words[2] != "DEFAULT" or words[1] == "BY" or words[0] in ("DELETE", "UPDATE"):
        return []
    rest = statement.tokens[place + 1 :]
    return [*takewhile(lambda one: one.depth >= depth + (one.text.upper() in AFTER_DEFAULT), rest)]


def _column_tokens(statement: Statement) -> list[Token]:
    """Returns the tokens that name columns. Without a tree, every name counts that is not evidently something else."""
    found = statement.tokens
    if statement.kind:
        references = postgres.find_nodes(statement.tree, "ColumnRef")
        return [found[statement.token_index_at(one["location"]) + 2 * (len(one["fields"]) - 1)] for one in references]
    return [
        token
        for place, (before, token) in enumerate(pairwise(found), 1)
        if token.kind in ("word", "quoted") and before.kind not in ("number", "string")
        if before.text.upper() not in ("::", "AS") and statement.keyword_at(place + 1) not in ("(", ".")
    ]


def referenced_columns(expression: str) -> set[str]:
    """Returns the columns that an expression uses, in lower case."""
    return {strip_quotes(token.text).lower() for token in _column_tokens(postgres.parse(SELECT + expression))}


def with_column_renamed(expression: str, old: str, new: str) -> str:
    statement = postgres.parse(SELECT + expression)
    found = (token for token in _column_tokens(statement) if strip_quotes(token.text).lower() == old.lower())
    return apply_edits(
        statement.text, [Edit(token.start, token.end, quote_identifier(new)) for token in found]
    ).removeprefix(SELECT)


def without_table_names(expression: str) -> str:
    """Turns each `table.column` into `column`, so that the table can be renamed."""
    statement, edits = postgres.parse(SELECT + expression), list[Edit]()
    for reference in postgres.find_nodes(statement.tree, "ColumnRef"):
        *qualifiers, name = postgres.name_parts(reference["fields"])
        if qualifiers and name:
            last = statement.tokens[statement.token_index_at(reference["location"]) + 2 * len(qualifiers)]
            edits.append(Edit(reference["location"], last.end, quote_identifier(name)))
    return apply_edits(statement.text, edits).removeprefix(SELECT) if edits else expression


def relation_name(text: str) -> str:
    """The name in a text such as 'public."Users"'. Raises SqlError."""
    words = [strip_quotes(one.text) if one.kind == "quoted" else one.text.lower() for one in tokens(text)]
    if not words or words[1:-1] not in ([], ["."]) or len(words) == 2:
        raise SqlError("42P01", f'relation "{text[:128]}" does not exist')
    return name_in_schema(words[0] if words[1:] else "", words[-1])


def strip_casts(node: Tree) -> Tree:
    return strip_casts(node["TypeCast"]["arg"]) if "TypeCast" in node else node


def parse_expression_tree(expression: str) -> Tree:
    """Returns PostgreSQL's tree of an expression, which is empty if only duckdb can parse it."""
    found = postgres.find_nodes(postgres.parse(SELECT + expression).tree, "ResTarget")
    return dict(found[0]["val"]) if found else {}


def index_part_name(expression: str) -> str:
    """What a column or an expression adds to the generated name of its index."""
    match strip_casts(parse_expression_tree(expression)):
        case {"ColumnRef": {"fields": parts}} | {"FuncCall": {"funcname": parts}}:
            return postgres.name_parts(parts)[-1]
    return "expr"


def string_constant_value(expression: str) -> str | None:
    """Returns the value of a string constant, ignoring casts, or None for another expression."""
    text: str | None = strip_casts(parse_expression_tree(expression)).get("A_Const", {}).get("sval", {}).get("sval")
    return text


def _sequence_argument(call: Tree) -> Tree:
    """The constant that a call of nextval has, if it is such a call."""
    is_nextval = postgres.name_parts(call.get("funcname", ()))[-1:] == ["nextval"] and "args" in call
    found: Tree = strip_casts(call["args"][0]).get("A_Const", {}) if is_nextval else {}
    return found if "sval" in found else {}


def nextval_sequence_name(expression: str) -> str:
    """The sequence's name in lower case, if the expression is just a call of nextval."""
    found = _sequence_argument(parse_expression_tree(expression).get("FuncCall", {}))
    return relation_name(found["sval"]["sval"]).lower() if found else ""


def _object_tokens(statement: Statement) -> Iterator[tuple[str, Token]]:
    for kind in (one["typeName"] for one in postgres.find_nodes(statement.tree, "TypeCast")):
        if (parts := postgres.name_parts(kind["names"]))[0] != "pg_catalog":
            yield parts[-1].lower(), statement.tokens[statement.token_index_at(kind["location"]) + 2 * (len(parts) - 1)]
    for found in filter(None, map(_sequence_argument, postgres.find_nodes(statement.tree, "FuncCall"))):
        yield (
            relation_name(found["sval"]["sval"]).lower(),
            statement.tokens[statement.token_index_at(found["location"])],
        )


def referenced_types_and_sequences(expression: str) -> set[str]:
    return named_objects(postgres.parse(SELECT + expression)) if expression else set()


def referenced_sequences(expression: str) -> set[str]:
    return {name for name, token in _object_tokens(postgres.parse(SELECT + expression)) if token.kind == "string"}


def is_volatile(expression: str) -> bool:
    """Whether the expression calls a volatile function, such as random()."""
    calls = (
        postgres.name_parts(one.get("funcname", ())) or [one.get("function_name", "")]
        for one in _parse_nodes(expression)
    )
    return any(part in name[-1].lower() for name in calls for part in VOLATILE)


def is_immutable(expression: str) -> bool:
    """Whether the expression reads neither the clock, the session nor a random number."""
    nodes = [*_parse_nodes(expression)]
    calls = [(postgres.name_parts(one["funcname"])[-1], len(one.get("args", ()))) for one in nodes if "funcname" in one]
    is_stable = ("age", 1) in calls or any(STABLE.fullmatch(name) for name, _ in calls)  # age(x) counts from today
    return not (is_stable or is_volatile(expression) or any("SQLValueFunction" in one for one in nodes))


def returns_set(expression: str) -> bool:
    calls = postgres.find_nodes(parse_expression_tree(expression), "FuncCall")
    names = {postgres.name_parts(one["funcname"])[-1] for one in calls}
    return any(map(SET_RETURNING.fullmatch, names - {"json_keys", "map_keys"}))  # duckdb's two give a list


def named_objects(statement: Statement) -> set[str]:
    """The names of the types and sequences that it uses, in lower case."""
    return {name for name, _ in _object_tokens(statement)}


def respelled_objects(statement: Statement, spell: Callable[[str], str]) -> Iterator[Edit]:
    """Replaces the names of types and sequences for which `spell` returns a text, unless they have a schema."""
    for _, token in _object_tokens(statement):
        is_text = token.kind == "string"
        is_qualified = statement.keyword_at(statement.token_index_at(token.start) - 1) == "."
        if not is_qualified and (
            text := spell(relation_name(strip_quotes(token.text)) if is_text else token_name(token))
        ):
            yield Edit(token.start, token.end, quote_literal(text) if is_text else text)


def with_object_renamed(expression: str, old: str, new: str) -> str:
    if old.lower() not in referenced_types_and_sequences(expression):
        return expression
    statement = postgres.parse(SELECT + expression)
    found = (token for name, token in _object_tokens(statement) if name == old.lower())
    edits = [
        Edit(
            one.start, one.end, quote_literal(quote_identifier(new)) if one.kind == "string" else quote_identifier(new)
        )
        for one in found
    ]
    return apply_edits(statement.text, edits).removeprefix(SELECT)
