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

Definitions = Mapping[str, Table | None]  # by catalog name in lower case; None: the name is free


class Claim(Struct, frozen=True, omit_defaults=True):
    """A block's exclusive right to change a name."""

    block: int
    committed: Table | None
    allows_reads: bool = False  # the block has stored nothing that the committed definition shows


Claims = dict[str, Claim]  # by catalog name in lower case


class TableClaimedError(SqlError):
    """Another transaction is changing the table. The statement can be retried when that one has ended."""

    def __init__(self, block: int) -> None:
        super().__init__("55P03", "another transaction is changing the table's definition")
        self.block = block


def tables_by_name(tables: list[Table]) -> dict[str, Table]:
    return {table.catalog_name.lower(): table for table in tables}


def only_adds(before: Table, after: Table) -> bool:
    """Whether a change keeps all that a query by the old definition reads: its columns and its indexes."""
    kept = [
        structs.replace(new, default=old.default, rules=old.rules, not_null=old.not_null, comment=old.comment)
        for old, new in zip(before.columns, after.columns, strict=False)
    ]
    return kept == before.columns and all(one in after.indexes for one in before.indexes) and not after.is_dropped


def _committed_definition(claim: Claim, current: Table | None) -> Table | None:
    """For readers it gets the current number and version, by which they find the rows in memory and notice the block's
    next change."""
    if claim.allows_reads and claim.committed and current:
        return structs.replace(claim.committed, number=current.number, version=current.version)
    return claim.committed


def visible_tables(block: int, tables: list[Table], claims: Claims) -> list[Table]:
    """The committed definitions, with the changes of this block."""
    current = tables_by_name(tables) if claims else {}
    others = {
        name: _committed_definition(claim, current.get(name)) for name, claim in claims.items() if claim.block != block
    }
    return [table for table in (current | others).values() if table] if others else tables


def conflicting_transactions(block: int, names: frozenset[str] | None, claims: Claims) -> dict[int, bool]:
    """Returns the other blocks that claim these names, and whether to wait for each. Nobody waits for a new table, or
    to list all tables. Queries do not wait for a claim that allows reads."""
    found = dict[int, bool]()
    for name, claim in claims.items():
        if claim.block != block and (names is None or name in names):
            must_wait = names is not None and claim.committed is not None and not claim.allows_reads
            found[claim.block] = found.get(claim.block) or must_wait
    return found


def adding_transactions(block: int, names: frozenset[str] | None, claims: Claims) -> list[int]:
    """Returns the other blocks whose claims on these names allow reads."""
    return [
        one.block for name, one in claims.items() if one.allows_reads and one.block != block and name in (names or ())
    ]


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


def claim_names(
    block: int, names: list[str], tables: list[Table], claims: Claims, allows_reads: bool
) -> tuple[list[Table], Claims]:
    """Claims names, or ends the reads that their claims allow. Their tables get new versions, so statements that have
    the old ones begin again. Raises TableClaimedError."""
    check_unclaimed(block, names, claims)
    found = tables_by_name(tables)
    new = {name: Claim(block, found.get(name), allows_reads) for name in names if name not in claims}
    if not allows_reads:
        new |= {name: Claim(block, one.committed) for name, one in claims.items() if name in names and one.allows_reads}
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
