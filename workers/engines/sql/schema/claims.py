"""The catalog's record of uncommitted definitions. Pure.

A transaction that changes definitions, called a block, changes the catalog at once. It claims each name that it
changes, and the claim keeps the committed definition. Invariant: only its block can change a claimed name, and a
definition that returns has a higher version than the one that it replaces.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct, structs

from workers.engines.sql.errors import SqlError
from workers.engines.sql.schema.table import Table

Definitions = Mapping[str, Table | None]  # by name in lower case; None: the name is free


class Claim(Struct, frozen=True):
    """A block's exclusive use of a name."""

    block: int
    committed: Table | None


Claims = dict[str, Claim]  # by name in lower case


class TableClaimedError(SqlError):
    """Another transaction is changing the table. The statement can be retried when that one has ended."""

    def __init__(self, block: int) -> None:
        super().__init__("55P03", "another transaction is changing the table's definition")
        self.block = block


def tables_by_name(tables: list[Table]) -> dict[str, Table]:
    return {table.name.lower(): table for table in tables}


def visible_tables(block: int, tables: list[Table], claims: Claims) -> list[Table]:
    """The committed definitions, with the changes of this block."""
    others = {name: claim.committed for name, claim in claims.items() if claim.block != block}
    return [table for table in (tables_by_name(tables) | others).values() if table] if others else tables


def conflicting_transactions(block: int, names: frozenset[str] | None, claims: Claims) -> dict[int, bool]:
    """Returns the other blocks that claim these names, and whether to wait for each. Nobody waits for a new table, or
    to list all tables."""
    found = dict[int, bool]()
    for name, claim in claims.items():
        if claim.block != block and (names is None or name in names):
            found[claim.block] = found.get(claim.block) or (names is not None and claim.committed is not None)
    return found


def check_unclaimed(block: int, names: list[str], claims: Claims) -> None:
    """Raises TableClaimedError if another block has one of the names."""
    for name in names:
        if (claim := claims.get(name.lower())) and claim.block != block:
            raise TableClaimedError(claim.block)


def claims_after_change(block: int, before: list[Table], after: list[Table], claims: Claims) -> Claims:
    """The claims after any change of the tables; block 0 commits it at once. Raises TableClaimedError."""
    old, new = tables_by_name(before), tables_by_name(after)
    changed = [name for name in old | new if old.get(name) != new.get(name)]
    check_unclaimed(block, changed, claims)
    return {name: Claim(block, old.get(name)) for name in changed if block} | claims


def claim_names(block: int, names: list[str], tables: list[Table], claims: Claims) -> tuple[list[Table], Claims]:
    """Claims names. Their tables get new versions, so statements that have the old ones begin again. Raises
    TableClaimedError."""
    check_unclaimed(block, names, claims)
    found = tables_by_name(tables)
    new = {name: Claim(block, found.get(name)) for name in names if name not in claims}
    for name in new:
        if (table := found.get(name)) and table.is_owned:
            found[name] = structs.replace(table, version=table.version + 1)
    return [*found.values()], claims | new


def restore_tables(block: int, tables: list[Table], claims: Claims, saved: Definitions) -> list[Table]:
    """The tables after a rollback. Each name of the block gets its saved definition, or else its committed one."""
    found = tables_by_name(tables)
    for name, claim in claims.items():
        if claim.block != block:
            continue
        current, wanted = found.pop(name, None), saved.get(name, claim.committed)
        if wanted is not None:
            version = max(wanted.version, current.version if current else 0) + 1
            found[name] = structs.replace(wanted, version=version) if wanted.is_owned else wanted
    return [*found.values()]
