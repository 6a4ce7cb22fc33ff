"""Parses CREATE TABLE and DROP TABLE, in the worker. Pure."""

from __future__ import annotations

from msgspec import Struct

from workers.sql.lexer import Pieces, SqlError
from workers.sql.table import KEY, ROW_TYPES, SAMPLE, SERIES, Column, Table

COLUMNS_MAX = 200
NAME_BYTES_MAX = 63  # as in PostgreSQL
TEXT_BYTES_MAX = 65_535  # of a prefix or a path
TYPES = {  # by all names that PostgreSQL or duckdb know them by
    "VARCHAR": ("text", "varchar", "character varying", "char", "character", "string", "json", "jsonb"),
    "BIGINT": ("bigint", "int8", "long"),
    "INTEGER": ("integer", "int", "int4"),
    "SMALLINT": ("smallint", "int2"),
    "DOUBLE": ("double precision", "double", "float8", "float"),
    "FLOAT": ("real", "float4"),
    "BOOLEAN": ("boolean", "bool"),
    "DATE": ("date",),
    "TIMESTAMP": ("timestamp", "timestamp without time zone"),
    "TIMESTAMP WITH TIME ZONE": ("timestamptz", "timestamp with time zone"),
    "DECIMAL": ("numeric", "decimal"),
}
TYPE_OF = {name: kind for kind, names in TYPES.items() for name in names}
ENDINGS = {  # words that may follow the first one of a type
    "character": ("VARYING",),
    "double": ("PRECISION",),
    "timestamp": ("WITH", "WITHOUT"),
}


class Create(Struct, frozen=True):
    """CREATE TABLE; the table has no number yet."""

    table: Table
    unless_there: bool


class Drop(Struct, frozen=True):
    """DROP TABLE."""

    names: list[str]
    if_there: bool


def parse(text: str) -> Create | Drop:
    """Raises SqlError."""
    pieces = Pieces(text)
    creates = pieces.word("CREATE", "DROP") == "CREATE"
    if not pieces.word("TABLE"):
        raise SqlError("0A000", f"{'CREATE' if creates else 'DROP'} is known for tables only, not for {pieces.near()}")
    found = _create(pieces) if creates else _drop(pieces)
    if pieces:
        raise SqlError("42601", f"syntax error at {pieces.near()}")
    return found


def _name(pieces: Pieces, what: str) -> str:
    name = pieces.name(what)
    if len(name.encode(errors="replace")) > NAME_BYTES_MAX:
        raise SqlError("42622", f"{what} has at most {NAME_BYTES_MAX} bytes")
    return name


def _table(pieces: Pieces) -> str:
    """It may stand behind the schema `public`."""
    name = _name(pieces, "the table's name")
    if pieces.word("."):
        if name != "public":
            raise SqlError("3F000", f'schema "{name}" does not exist: tables are in the schema public')
        name = _name(pieces, "the table's name")
    return name


def _drop(pieces: Pieces) -> Drop:
    if_there = bool(pieces.word("IF"))
    if if_there:
        pieces.expect("EXISTS")
    names = [_table(pieces)]
    while pieces.word(","):
        names.append(_table(pieces))
    pieces.word("CASCADE", "RESTRICT")  # nothing depends on a table
    return Drop(names, if_there)


def _create(pieces: Pieces) -> Create:
    unless_there = bool(pieces.word("IF"))
    if unless_there:
        pieces.expect("NOT")
        pieces.expect("EXISTS")
    name, columns = _table(pieces), list[tuple[str, str, str]]()
    pieces.expect("(")
    while pieces.peek() != ")" and (not columns or pieces.word(",")):
        column = _name(pieces, "a column's name")
        columns.append((column, _type(pieces), pieces.string("PATH") if pieces.word("PATH") else ""))
    pieces.expect(")")
    options = _options(pieces)
    kind, prefix = options.get("type", "hash"), options.get("prefix")
    if prefix is None:
        raise SqlError("42601", "WITH (prefix = 'some:') is missing: it says which keys are the rows of the table")
    if kind not in (*ROW_TYPES, SERIES):
        raise SqlError("22023", f"type = '{kind[:64]}' is not known: there are {', '.join((*ROW_TYPES, SERIES))}")
    if kind == SERIES and any(type_ != "VARCHAR" for _, type_, _ in columns):
        raise SqlError("22023", "columns of series are their labels, which are text: ts and value come by themselves")
    if kind != SERIES and not columns:
        raise SqlError("42601", "a table needs a column beside its key")
    found = [Column(name, type_, path or _path(name, kind)) for name, type_, path in columns]
    _check(name, kind, prefix, found)
    return Create(Table(name, 0, kind, prefix, found), unless_there)


def _path(column: str, kind: str) -> str:
    return f'$["{column}"]' if kind == "json" else column


def _check(table: str, kind: str, prefix: str, columns: list[Column]) -> None:
    own = (KEY, *SAMPLE) if kind == SERIES else (KEY,)
    names = [*own, *(column.name.lower() for column in columns)]  # statements know no case
    twice = next((name for name in names if names.count(name) > 1), None)
    if twice in own:
        raise SqlError("42701", f'the table has a column "{twice}" by itself: leave it out')
    if twice is not None:
        raise SqlError("42701", f'column "{twice}" specified more than once')
    if len(columns) > COLUMNS_MAX:
        raise SqlError("54011", f"tables have at most {COLUMNS_MAX} columns")
    for text in (table, prefix, *names, *(column.path for column in columns)):
        try:
            fits = len(text.encode()) <= TEXT_BYTES_MAX
        except UnicodeEncodeError:
            fits = False
        if not fits:
            raise SqlError("22023", f"names, prefixes and paths are UTF-8 of at most {TEXT_BYTES_MAX} bytes")


def _type(pieces: Pieces) -> str:
    name = pieces.name("a column's type")
    if more := pieces.word(*ENDINGS.get(name, ())):
        name += f" {more.lower()}"
        if more in ("WITH", "WITHOUT"):
            pieces.expect("TIME")
            pieces.expect("ZONE")
            name += " time zone"
    kind = TYPE_OF.get(name)
    if kind is None:
        raise SqlError(
            "42704", f'type "{name}" does not exist', f"there are {', '.join(names[0] for names in TYPES.values())}"
        )
    sizes = list[int]()
    if pieces.word("("):
        sizes.append(pieces.integer("the size of a type"))
        if pieces.word(","):
            sizes.append(pieces.integer("the scale of a type"))
        pieces.expect(")")
    if kind != "DECIMAL":
        return kind  # the length of a text is not looked at
    digits, scale = (*sizes, 0)[:2] if sizes else (18, 3)
    if not 0 < digits <= 38 or scale > digits:
        raise SqlError("22023", "numeric has 1 to 38 digits, and no more of them behind the point")
    return f"DECIMAL({digits},{scale})"


def _options(pieces: Pieces) -> dict[str, str]:
    found = dict[str, str]()
    if not pieces.word("WITH"):
        return found
    pieces.expect("(")
    while not found or pieces.word(","):
        name = pieces.name("an option's name")
        if name not in ("prefix", "type"):
            raise SqlError("22023", f'unrecognized parameter "{name}": there are prefix and type')
        pieces.expect("=")
        found[name] = pieces.string(name)
    pieces.expect(")")
    return found
