"""Reads the block of a DO statement with PostgreSQL's parser for PL/pgSQL. Pure.

The library's tree tells neither which block declares a variable nor the size of its type, so the declarations are read
from the tokens. Each block's node gets them under DECLARATIONS.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import msgspec
from postgast.native import lib

from workers.engines.sql.errors import SqlError
from workers.engines.sql.json_depth import check_json_depth
from workers.engines.sql.parse import scanner
from workers.engines.sql.parse.owned_ddl import unsupported_error
from workers.engines.sql.parse.postgres import (
    SHALLOW_BYTES,
    TOO_DEEP,
    Statement,
    Tree,
    find_nodes,
    run_with_stack,
    walk_nodes,
)

DECLARATIONS = "declarations"
STATEMENT_PREFIX = "PLpgSQL_stmt_"
ASSIGNMENTS = (":=", "=", "DEFAULT")
CONDITIONS = {  # the SQLSTATEs by their names; one that ends in 000 stands for its class
    "cardinality_violation": "21000", "data_exception": "22000", "string_data_right_truncation": "22001",
    "numeric_value_out_of_range": "22003", "null_value_not_allowed": "22004", "invalid_datetime_format": "22007",
    "datetime_field_overflow": "22008", "division_by_zero": "22012", "invalid_parameter_value": "22023",
    "invalid_text_representation": "22P02", "case_not_found": "20000", "integrity_constraint_violation": "23000",
    "not_null_violation": "23502", "foreign_key_violation": "23503", "unique_violation": "23505",
    "check_violation": "23514", "dependent_objects_still_exist": "2BP01", "invalid_schema_name": "3F000",
    "insufficient_privilege": "42501", "syntax_error": "42601", "duplicate_column": "42701",
    "undefined_column": "42703", "undefined_object": "42704", "duplicate_object": "42710", "datatype_mismatch": "42804",
    "wrong_object_type": "42809", "undefined_function": "42883", "undefined_table": "42P01",
    "duplicate_schema": "42P06",
    "duplicate_table": "42P07", "invalid_table_definition": "42P16", "object_not_in_prerequisite_state": "55000",
    "lock_not_available": "55P03", "feature_not_supported": "0A000", "raise_exception": "P0001",
    "no_data_found": "P0002", "too_many_rows": "P0003", "assert_failure": "P0004",
}  # fmt: skip


class Declaration(NamedTuple):
    name: str
    type: str  # as it is written
    default: str
    not_null: bool


class Program(NamedTuple):
    block: Tree  # a statement's node
    variables: list[Tree]  # by the numbers in the tree


def parse_do(statement: Statement) -> Program:
    """Raises SqlError."""
    options = {one["defname"]: one["arg"]["String"]["sval"] for one in find_nodes(statement.fields, "DefElem")}
    if (language := options.get("language", "plpgsql")) != "plpgsql":
        raise SqlError("42704", f'language "{language}" does not exist')
    if "as" not in options:
        raise SqlError("42601", "no inline code specified")
    data = statement.text.encode()
    function = _call_parser(data) if len(data) <= SHALLOW_BYTES else run_with_stack(_call_parser, data)
    blocks = [block for block in find_nodes(function["action"], f"{STATEMENT_PREFIX}block") if "lineno" in block]
    sections = [*_declaration_sections(Statement(options["as"]))]
    if len(blocks) != len(sections):
        raise unsupported_error("the name begin without quotes in a block")
    for block, declarations in zip(blocks, sections, strict=True):
        block[DECLARATIONS] = declarations
    for node in walk_nodes(function["action"]):
        if node.get("condname", "others") != "others":
            condition_code(node["condname"])
    return Program(function["action"], function["datums"])


def _call_parser(data: bytes) -> Tree:
    result = lib.pg_query_parse_plpgsql(data)
    try:
        if result.error:
            raise scanner.syntax_error(result.error.contents.message.decode(errors="replace"))
        check_json_depth(tree := result.plpgsql_funcs)
        function: Tree = msgspec.json.decode(tree)[0]["PLpgSQL_function"]
        return function
    except RecursionError:
        raise SqlError(*TOO_DEEP) from None
    except msgspec.DecodeError:
        raise unsupported_error("this form of block") from None
    finally:
        lib.pg_query_free_plpgsql_parse_result(result)


def condition_code(name: str) -> str:
    """Takes a condition's name or an SQLSTATE. Raises SqlError."""
    if name in CONDITIONS or (len(name) == 5 and name.isalnum() and name == name.upper()):
        return CONDITIONS.get(name, name)
    raise unsupported_error(f"the condition {name[:64]}", "use SQLSTATE with its code")


def _declaration_sections(body: Statement) -> Iterator[list[Declaration]]:
    """The declarations before each BEGIN."""
    declarations, first = list[Declaration](), None
    for at, token in enumerate(body.tokens):
        word = "" if token.depth else body.keyword_at(at)
        if word == "BEGIN":
            yield declarations
            declarations, first = [], None
        elif word == "DECLARE":
            first = at + 1
        elif word == ";" and first is not None:
            declarations.append(_parse_declaration(body, first, at))
            first = at + 1


def _parse_declaration(body: Statement, first: int, end: int) -> Declaration:
    words = {at: body.keyword_at(at) for at in range(first + 1, end) if not body.tokens[at].depth}
    if refused := {*words.values()} & {"CURSOR", "ALIAS", "COLLATE"}:
        raise unsupported_error(f"a declaration with {min(refused)}")
    sign = next((at for at, word in words.items() if word in ASSIGNMENTS), end)
    not_null = (words.get(sign - 2), words.get(sign - 1)) == ("NOT", "NULL")
    kind = body.text_between_tokens(first + 1 + (words[first + 1] == "CONSTANT"), sign - 2 * not_null)
    default = body.text_between_tokens(sign + 1, end) if sign < end else ""
    return Declaration(scanner.token_name(body.tokens[first]), kind, default, not_null)


def expression_text(node: Tree) -> str:
    return str(node["PLpgSQL_expr"]["query"])


def split_assignment(text: str) -> tuple[list[str], str]:
    """The parts of the target's name, and the expression. Raises SqlError."""
    statement = Statement(text)
    sign = next(at for at, token in enumerate(statement.tokens) if token.text in ASSIGNMENTS and not token.depth)
    if any(token.text == "[" for token in statement.tokens[:sign]):
        raise unsupported_error("an assignment to an element")
    names = [*map(scanner.token_name, statement.tokens[:sign:2])]
    return names, statement.text_between_tokens(sign + 1, len(statement.tokens))
