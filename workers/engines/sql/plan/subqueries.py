"""Takes the subquery out of `UPDATE … WHERE id IN (SELECT … FOR UPDATE)`, so that both parts have plans. Pure."""

from __future__ import annotations

from typing import NamedTuple

import pyarrow as pa

from workers.engines.sql.parse.postgres import Statement, find_nodes, parse
from workers.engines.sql.parse.scanner import cached_by_text, quote_literal
from workers.engines.sql.plan.conditions import conjuncts
from workers.engines.sql.values.scalars import UnsupportedByPlan
from workers.engines.sql.values.types import INT2, INT4, INT8, TEXT, UUID, is_list, postgres_type_for_arrow


class LockingSubquery(NamedTuple):
    """A subquery that is a whole condition of WHERE, and the text around it."""

    before: str
    query: Statement
    after: str
    is_scalar: bool

    def with_result(self, rows: pa.Table) -> str:
        """The statement with the subquery's values. Raises UnsupportedByPlan."""
        kind = postgres_type_for_arrow(rows.schema.types[0])
        if rows.num_columns > 1 or kind not in (INT2, INT4, INT8, TEXT, UUID) or is_list(rows.schema.types[0]):
            raise UnsupportedByPlan
        if self.is_scalar and rows.num_rows > 1:
            raise UnsupportedByPlan
        values = [quote_literal(str(one)) for one in rows.column(0).to_pylist() if one is not None] or ["NULL"]
        return f"{self.before}{', '.join(f'{one}::{kind.name}' for one in values)}{self.after}"


@cached_by_text
def locking_subquery(text: str) -> LockingSubquery | None:
    statement = parse(text)
    if statement.kind not in ("UpdateStmt", "DeleteStmt") or len(find_nodes(statement.tree, "SelectStmt")) != 1:
        return None
    for term in conjuncts(statement.fields.get("whereClause")):
        match term:
            case {"SubLink": {"subLinkType": "ANY_SUBLINK"} as link} | {
                "A_Expr": {"kind": "AEXPR_OP", "rexpr": {"SubLink": {"subLinkType": "EXPR_SUBLINK"} as link}}
            } if "operName" not in link:
                tokens, between = statement.tokens, statement.text_between_tokens
                first = statement.token_index_at(link["location"]) + 1 + ("SubLink" in term)
                end = next(at for at in range(first, len(tokens)) if tokens[at].depth < tokens[first].depth)
                if statement.keyword_at(first) == "SELECT":
                    return LockingSubquery(
                        between(0, first), parse(between(first, end)), between(end, len(tokens)), "A_Expr" in term
                    )
    return None
