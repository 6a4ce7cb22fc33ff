"""Refuses new defaults, checks and generated columns whose meaning is unverified. Does I/O: it waits for a query.

Stored rows depend on such an expression for ever, so its meaning could not be corrected later.
"""

from __future__ import annotations

from workers.engines.sql.parse.dml import Expression
from workers.engines.sql.parse.scanner import quote_identifier
from workers.engines.sql.schema.table import FORMER_RULES, Table
from workers.engines.sql.values import storing
from workers.engines.sql.write.owned_writes import GIVEN
from workers.engines.sql.write.writes import QueryScope, Select


def _expressions(table: Table) -> list[str]:
    parts = [(column.default or column.expression, column.rules) for column in table.columns]
    parts += [(check.expression, check.rules) for check in table.checks]
    return [text for text, rules in parts if text and rules != FORMER_RULES]


async def refuse_unverified(select: Select, before: Table | None, table: Table) -> None:
    """Raises SqlError."""
    known = {*_expressions(before)} if before else set()
    new = [text for text in _expressions(table) if text not in known and "A_Const" not in Expression.of_text(text).node]
    if new:
        source = f"{quote_identifier(GIVEN)} AS {quote_identifier(table.name)}"
        local = {GIVEN: storing.to_arrow(table, {})}
        scope = QueryScope(None, local, without=table.name, is_definition=True, must_be_verified=True)
        await select(f"SELECT {', '.join(f'({text})' for text in new)} FROM {source}", scope)
