"""The kinds of statements, and what each layer must know about them. Pure.

A statement is classified once. Its kind then selects a handler: in `CONNECTION_HANDLERS` of pgwire/protocol.py if it
concerns the connection, and otherwise in `HANDLERS` of session/session.py. A kind without either is refused.
"""

from __future__ import annotations

from enum import Enum, Flag, auto, unique

from workers.engines.sql.once import cached_on_argument
from workers.engines.sql.parse.duckdb_text import is_only_planned, split_explain
from workers.engines.sql.parse.postgres import Statement, Tree, name_parts, parse
from workers.engines.sql.parse.scanner import QUERY_STARTS, WRITES
from workers.engines.sql.parse.with_writes import write_verb


class Trait(Flag):
    NONE = 0
    GIVES_ROWS = auto()  # also without RETURNING
    IS_QUERY = auto()  # it can be the query of a cursor or of COPY
    WRITES_ROWS = auto()
    DEFINES = auto()  # it changes definitions
    IS_COUNTED = auto()  # in the metrics of statements by their way
    IS_EXTENDED = auto()  # duckdb or the node extends its grammar, so it may be valid without a tree


A_QUERY = Trait.GIVES_ROWS | Trait.IS_QUERY | Trait.IS_COUNTED | Trait.IS_EXTENDED
A_WRITE = Trait.WRITES_ROWS | Trait.IS_COUNTED | Trait.IS_EXTENDED


@unique
class Kind(Enum):
    """A row has the first words of its statements, or the root nodes of their trees, which take precedence."""

    QUERY = QUERY_STARTS, A_QUERY
    SET_CONFIG = (), A_QUERY  # a query that only calls set_config
    SUMMARIZE = ("SUMMARIZE",), Trait.GIVES_ROWS | Trait.IS_COUNTED | Trait.IS_EXTENDED
    DESCRIBE = ("DESCRIBE",), Trait.GIVES_ROWS | Trait.IS_EXTENDED
    EXPLAIN = ("EXPLAIN",), Trait.GIVES_ROWS | Trait.IS_EXTENDED
    WRITE = WRITES, A_WRITE
    WITH_WRITES = (), A_WRITE  # WITH contains or precedes a write
    COPY = ("COPY",), Trait.WRITES_ROWS | Trait.IS_EXTENDED
    TRUNCATE = ("TRUNCATE",), Trait.WRITES_ROWS
    CREATE_OR_ALTER = ("CREATE", "ALTER"), Trait.DEFINES | Trait.IS_EXTENDED
    OTHER_DEFINITION = ("DROP", "REINDEX", "COMMENT"), Trait.DEFINES
    DO = ("DO",), Trait.DEFINES
    CREATE_DATABASE = ("CreatedbStmt",), Trait.DEFINES
    DROP_DATABASE = ("DropdbStmt",), Trait.DEFINES
    DEFINITION_BY_QUERY = ("ViewStmt", "CreateTableAsStmt"), Trait.DEFINES
    REFRESH = ("RefreshMatViewStmt",), Trait.DEFINES
    CHECK = ("CHECK",), Trait.GIVES_ROWS | Trait.IS_EXTENDED
    MAINTENANCE = ("VACUUM", "ANALYZE"), Trait.NONE
    LOCK = ("LOCK",), Trait.NONE
    BEGIN = ("BEGIN", "START"), Trait.NONE
    END = ("COMMIT", "END", "ROLLBACK", "ABORT"), Trait.NONE
    SAVEPOINT = ("SAVEPOINT",), Trait.NONE
    RELEASE = ("RELEASE",), Trait.NONE
    SET = ("SET", "RESET"), Trait.NONE
    SET_CONSTRAINTS = ("ConstraintsSetStmt",), Trait.NONE
    SHOW = ("SHOW",), Trait.GIVES_ROWS
    DISCARD = ("DISCARD",), Trait.NONE
    PREPARE = ("PrepareStmt",), Trait.NONE
    EXECUTE = ("EXECUTE",), Trait.NONE
    DEALLOCATE = ("DEALLOCATE",), Trait.NONE
    DECLARE = ("DECLARE",), Trait.IS_EXTENDED
    FETCH = ("FETCH",), Trait.GIVES_ROWS | Trait.IS_EXTENDED
    MOVE = ("MOVE",), Trait.IS_EXTENDED
    CLOSE = ("CLOSE",), Trait.NONE
    LISTEN = ("LISTEN", "UNLISTEN"), Trait.NONE
    NOTIFY = ("NOTIFY",), Trait.NONE
    EMPTY = ("",), Trait.NONE
    UNKNOWN = (), Trait.NONE

    def __init__(self, starts: tuple[str, ...], traits: Trait) -> None:
        self.starts = starts
        self.gives_rows = Trait.GIVES_ROWS in traits
        self.is_query = Trait.IS_QUERY in traits
        self.writes_rows = Trait.WRITES_ROWS in traits
        self.defines = Trait.DEFINES in traits
        self.changes = self.writes_rows or self.defines
        self.is_counted = Trait.IS_COUNTED in traits
        self.is_extended = Trait.IS_EXTENDED in traits


BY_START = {start: kind for kind in Kind for start in kind.starts}


@cached_on_argument
def classify(statement: Statement) -> Kind:
    if statement.kind and statement.kind in BY_START:
        return BY_START[statement.kind]
    if write_verb(statement):
        return Kind.WITH_WRITES
    if statement.verb == "SELECT" and set_config_arguments(statement):
        return Kind.SET_CONFIG
    return BY_START.get(statement.verb, Kind.UNKNOWN)


def kind_of(text: str) -> Kind:
    """Raises SqlError."""
    return classify(parse(text))


def executed_statement(statement: Statement) -> Statement:
    """The statement without a leading EXPLAIN ANALYZE. Raises SqlError."""
    if classify(statement) is not Kind.EXPLAIN or is_only_planned(statement):
        return statement
    return parse(split_explain(statement.text)[1])


def set_config_arguments(statement: Statement) -> list[Tree]:
    """The arguments of a query that only calls set_config, as Django does to set the time zone."""
    query = statement.tree.get("SelectStmt", {})
    match query.keys() == {"targetList", "limitOption", "op"} and query["targetList"]:
        case [{"ResTarget": {"val": {"FuncCall": {"args": [_, _, {"A_Const": {"boolval": _}}]} as call}} as item}]:
            is_plain = "name" not in item and all("A_Const" in one or "ParamRef" in one for one in call["args"])
            if is_plain and name_parts(call["funcname"]) in (["set_config"], ["pg_catalog", "set_config"]):
                return list(call["args"])
    return []
