"""Finds the clauses of a definition that only tune PostgreSQL's storage or its planner. Pure.

Dumps contain them, and they cannot change a result. Invariant: the client is told about each one that is ignored.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.postgres import Tree, find_nodes, walk_nodes

STORAGE_PARAMETER = re.compile(
    r"fillfactor|(log_)?autovacuum_\w+|vacuum_\w+|toast_tuple_target|parallel_workers|user_catalog_table|"
    r"n_distinct(_inherited)?|deduplicate_items|buffering|fastupdate|gin_pending_list_limit|pages_per_range|"
    r"autosummarize"
)
# The changes of ALTER TABLE, by their names in the tree.
COLUMN_CHANGES = {
    "SetStatistics": "SET STATISTICS",
    "SetStorage": "SET STORAGE",
    "SetCompression": "SET COMPRESSION",
    "SetOptions": "",  # the notice names its parameters
    "ResetOptions": "",
}
STORAGE_CHANGES = COLUMN_CHANGES | {
    "SetRelOptions": "",
    "ResetRelOptions": "",
    "ReplicaIdentity": "REPLICA IDENTITY",
    "ClusterOn": "CLUSTER ON",
    "DropCluster": "SET WITHOUT CLUSTER",
    "SetLogged": "SET LOGGED",
    "SetUnLogged": "SET UNLOGGED",
    "SetTableSpace": "TABLESPACE",
}
SEQUENCE_OPTIONS = ("logged", "unlogged")
CLAUSE_FIELDS = dict.fromkeys(("tablespacename", "tableSpace", "indexspace"), "TABLESPACE")
CLAUSE_FIELDS |= {"storage_name": "STORAGE", "compression": "COMPRESSION", "including": "INCLUDE"}
CLAUSE_FIELDS |= {"is_no_inherit": "NO INHERIT"}


def check_storage_parameters(options: Tree | list[Tree] | None, hint: str = "") -> None:
    """Refuses a parameter that PostgreSQL lacks, since it may be a misspelled one of the node."""
    for option in find_nodes(options, "DefElem"):
        if not STORAGE_PARAMETER.fullmatch(option["defname"]):
            raise SqlError("22023", f'unrecognized parameter "{option["defname"]}"', hint)


def storage_notice(tree: Tree) -> str:
    """The notice for a statement's storage clauses, or nothing."""
    clauses = ", ".join(dict.fromkeys(filter(None, _ignored_clauses(tree))))
    return clauses and f"ignored, since the node stores all tables in one way: {clauses}"


def _ignored_clauses(tree: Tree) -> Iterator[str]:
    for node in walk_nodes(tree):
        yield from (clause for name, clause in CLAUSE_FIELDS.items() if name in node)
        match node:
            case {"relpersistence": "u"}:
                yield "UNLOGGED"
            case {"generated_kind": "v"}:
                yield "VIRTUAL"
            case {"unique": True, "indexIncludingParams": _}:
                yield "INCLUDE"
            case {"defname": name} if name in SEQUENCE_OPTIONS or STORAGE_PARAMETER.fullmatch(name):
                yield name
            case {"subtype": change}:
                yield STORAGE_CHANGES.get(change.removeprefix("AT_"), "")
