"""Divides a client's message into statements, and finds their parameters. Pure."""

from __future__ import annotations

from collections.abc import Callable

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse import postgres
from workers.engines.sql.parse.kinds import classify
from workers.engines.sql.parse.scanner import Edit, apply_edits, tokens
from workers.engines.sql.pgwire.parameter_types import oid_of_name

PARAMETERS_MAX = 65_535


def split_statements(text: str) -> list[str]:
    """The statements of a text, without empty ones. Raises the syntax error of any of them, unless duckdb or the node
    extends the grammar of its kind."""
    found = postgres.split_statements(text)
    for statement in found:
        if not classify(statement).is_extended:
            statement.raise_if_unparsed()
    return [statement.text for statement in found]


def replace_parameters(text: str, parameter: Callable[[int], str]) -> str:
    """Replaces each parameter by the text that `parameter` returns for its number."""
    found = (one for one in tokens(text) if one.kind == "parameter")
    return apply_edits(text, (Edit(one.start, one.end, parameter(_parameter_number(one.text))) for one in found))


def count_parameters(text: str) -> int:
    """The highest number of a parameter; raises SqlError."""
    if "$" not in text:
        return 0
    return max((_parameter_number(token.text) for token in tokens(text) if token.kind == "parameter"), default=0)


def _parameter_number(parameter: str) -> int:
    if len(parameter) > 9 or not 0 < int(parameter[1:]) <= PARAMETERS_MAX:
        raise SqlError("42P02", f"there is no parameter {parameter[:64]}")
    return int(parameter[1:])


def parse_prepare(statement: postgres.Statement) -> tuple[str, str, list[int]]:
    """PREPARE: the name, the prepared text, and the types of its parameters. Raises SqlError."""
    first = next(at for at, one in enumerate(statement.tokens, 1) if (one.text.upper(), one.depth) == ("AS", 0))
    oids = [oid_of_name(one["TypeName"]) for one in statement.fields.get("argtypes", ())]
    return statement.fields["name"], statement.text_between_tokens(first, len(statement.tokens)), oids


def parse_execute_arguments(statement: postgres.Statement, count: int) -> list[str | None]:
    """Returns the arguments of EXECUTE as text. Raises SqlError."""
    if len(given := statement.fields.get("params", ())) != count:
        raise SqlError("42601", f"the prepared statement has {count} parameters, not {len(given)}")
    if not all("A_Const" in one for one in given):
        raise SqlError("0A000", "the arguments of EXECUTE must be constants without casts")
    return [postgres.constant_kind_and_text(one["A_Const"])[1] for one in given]
