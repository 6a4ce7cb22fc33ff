"""Parses CREATE TABLE and DROP TABLE for tables over a prefix, in the worker. Pure."""

from __future__ import annotations

import json

from msgspec import Struct, structs

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.scanner import quote_literal, strip_quotes, tokens
from workers.engines.sql.schema.table import (
    DIGITS_MAX,
    FIELDS_MAX,
    KEY,
    NAME_BYTES_MAX,
    NUMERIC_SCALE,
    ROW_TYPES,
    SAMPLE,
    SERIES,
    UNITS,
    Column,
    Table,
)

COLUMNS_MAX = 200
TEXT_BYTES_MAX = 65_535  # the longest size of a prefix or a path
TYPES = {  # duckdb's types, each with its accepted names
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
UNSUPPORTED_TYPES = ("timetz", "cidr", "money", "xml", "bit", "varbit")
FULL_SIZES = {"DOUBLE": [53], "TIMESTAMP": [6], "TIMESTAMP WITH TIME ZONE": [6]}  # these sizes limit nothing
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


class TokenReader:
    """Reads tokens one by one. PATH and UNIT are the node's own clauses, which no library parses."""

    def __init__(self, text: str) -> None:
        self._left = [(token.kind, token.text) for token in reversed(tokens(text))]
        while self._left and self._left[0] == ("sign", ";"):
            del self._left[0]

    def __bool__(self) -> bool:
        return bool(self._left)

    def peek(self) -> str:
        """The next word or sign in capitals; nothing at the end."""
        return self._left[-1][1].upper() if self._left else ""

    def accept_keyword(self, *words: str) -> str:
        """Consumes and returns the next token if it is one of these words. Otherwise returns an empty string."""
        return self._left.pop()[1].upper() if self._left and self.peek() in words else ""

    def expect(self, word: str) -> None:
        if not self.accept_keyword(word):
            raise SqlError("42601", f"syntax error at {self.error_context()}: expected {word}")

    def error_context(self) -> str:
        return f'"{self._left[-1][1][:64]}"' if self._left else "end of input"

    def peek_name_as_typed(self) -> str:
        """The next name as it was typed, without taking it."""
        return strip_quotes(self._left[-1][1]) if self._left else ""

    def read_name(self, what: str) -> str:
        """Takes a name, which is folded to lower case unless it is quoted."""
        kind, text = self._left[-1] if self._left else ("", "")
        if kind != "word" and text[:1] != '"':
            raise SqlError("42601", f"syntax error at {self.error_context()}: expected {what}")
        self._left.pop()
        return text[1:-1].replace('""', '"') if kind == "quoted" else text.lower()

    def read_string(self, what: str) -> str:
        kind, text = self._left[-1] if self._left else ("", "")
        if kind != "string" or text != quote_literal(strip_quotes(text)):
            raise SqlError("42601", f"syntax error at {self.error_context()}: {what} must be a string in single quotes")
        self._left.pop()
        return text[1:-1].replace("''", "'")

    def read_integer(self, what: str) -> int:
        kind, text = self._left[-1] if self._left else ("", "")
        if kind != "number" or not text.isdecimal() or len(text) > 9:
            raise SqlError("42601", f"syntax error at {self.error_context()}: {what} must be a number")
        self._left.pop()
        return int(text)


def parse(text: str) -> Create | Drop:
    """Raises SqlError."""
    pieces = TokenReader(text)
    creates = pieces.accept_keyword("CREATE", "DROP") == "CREATE"
    if not pieces.accept_keyword("TABLE"):
        raise SqlError("0A000", f"{'CREATE' if creates else 'DROP'} supports only TABLE, not {pieces.error_context()}")
    found = _parse_create(pieces) if creates else _parse_drop(pieces)
    if pieces:
        raise SqlError("42601", f"syntax error at {pieces.error_context()}")
    return found


def _parse_name(pieces: TokenReader, what: str) -> str:
    name = pieces.read_name(what)
    if len(name.encode(errors="replace")) > NAME_BYTES_MAX:
        raise SqlError("42622", f"{what} can have at most {NAME_BYTES_MAX} bytes")
    return name


def _parse_table_name(pieces: TokenReader) -> str:
    """Parses a table name, which may be qualified by `public`."""
    name = _parse_name(pieces, "a table name")
    if pieces.accept_keyword("."):
        if name != "public":
            raise SqlError("3F000", f'a table over a prefix cannot be in the schema "{name}"', "use public")
        name = _parse_name(pieces, "a table name")
    return name


def _parse_drop(pieces: TokenReader) -> Drop:
    if_there = bool(pieces.accept_keyword("IF"))
    if if_there:
        pieces.expect("EXISTS")
    names = [_parse_table_name(pieces)]
    while pieces.accept_keyword(","):
        names.append(_parse_table_name(pieces))
    pieces.accept_keyword("CASCADE", "RESTRICT")  # nothing depends on a table
    return Drop(names, if_there)


def _parse_create(pieces: TokenReader) -> Create:
    unless_there = bool(pieces.accept_keyword("IF"))
    if unless_there:
        pieces.expect("NOT")
        pieces.expect("EXISTS")
    name, columns = _parse_table_name(pieces), list[Column]()
    pieces.expect("(")
    while pieces.peek() != ")" and (not columns or pieces.accept_keyword(",")):
        columns.append(_parse_column(pieces))
    pieces.expect(")")
    options = _parse_options(pieces)
    kind, prefix = options.get("type", "hash"), options.get("prefix")
    if prefix is None:
        raise SqlError("42601", "WITH (prefix = 'some:') is missing: it selects the keys that become rows")
    if kind not in (*ROW_TYPES, SERIES):
        raise SqlError("22023", f"unknown table type '{kind[:64]}': use {', '.join((*ROW_TYPES, SERIES))}")
    if kind == SERIES and any(column.type != "VARCHAR" for column in columns):
        raise SqlError("22023", "columns of a series table are labels and must be text; ts and value are automatic")
    if kind != SERIES and not columns:
        raise SqlError("42601", "a table needs at least one column besides key")
    table = Table(name, 0, kind, prefix, [_with_default_field_paths(column, kind) for column in columns])
    _validate_table(table)
    return Create(table, unless_there)


def _parse_column(pieces: TokenReader) -> Column:
    """Parses a column. Its path is empty without PATH, and its typed path is its name as written."""
    spelling, name = pieces.peek_name_as_typed(), _parse_name(pieces, "a column name")
    (type_name, sizes), options = _parse_type(pieces), dict[str, str]()
    kind = _duckdb_type(type_name, sizes)
    if sizes not in ([], FULL_SIZES.get(kind)) and not kind.startswith(("VARCHAR", "DECIMAL")):
        raise SqlError("0A000", f'this size of type "{type_name}" is not supported over a prefix', "leave it out")
    while option := pieces.accept_keyword(*{"PATH", "UNIT"} - options.keys()):
        options[option] = pieces.read_string(option)
    if "UNIT" in options and (options["UNIT"] not in UNITS or not kind.startswith("TIMESTAMP")):
        raise SqlError("22023", f"UNIT applies to timestamp columns, and must be one of {', '.join(UNITS)}")
    path, unit, is_json = options.get("PATH", ""), options.get("UNIT", ""), type_name in ("json", "jsonb")
    return Column(name, kind, path, unit, spelling, _declared_length_limit(type_name, sizes), is_json)


def _declared_length_limit(type_name: str, sizes: list[int]) -> int:
    if TYPE_OF[type_name] != "VARCHAR":
        return 0
    if sizes[1:] or sizes == [0]:
        raise SqlError("22023", f"the length of {type_name} must be one number of at least 1")
    return sizes[0] if sizes else int(type_name in ("char", "character"))


def _with_default_field_paths(column: Column, kind: str) -> Column:
    """Without PATH, the unquoted name `userId` reads the field `userId`, or `userid` if a key has only that."""
    if column.path:
        return structs.replace(column, typed_path="")
    typed = "" if column.typed_path == column.name else _default_field_path(column.typed_path, kind)
    return structs.replace(column, path=_default_field_path(column.name, kind), typed_path=typed)


def _default_field_path(column: str, kind: str) -> str:
    return f"$[{json.dumps(column, ensure_ascii=False)}]" if kind == "json" else column


def _validate_table(table: Table) -> None:
    kind, columns = table.kind, table.columns
    own = (KEY, *SAMPLE) if kind == SERIES else (KEY,)
    names = [*own, *(column.name.lower() for column in columns)]  # names are case-insensitive
    twice = next((name for name in names if names.count(name) > 1), None)
    if twice in own:
        raise SqlError("42701", f'column "{twice}" is added automatically: leave it out')
    if twice is not None:
        raise SqlError("42701", f'column "{twice}" specified more than once')
    if len(columns) > COLUMNS_MAX:
        raise SqlError("54011", f"tables can have at most {COLUMNS_MAX} columns")
    if len(table.field_paths) > FIELDS_MAX:
        raise SqlError("54011", "too many column names have capitals", "put the names in double quotes")
    for text in (table.name, table.prefix, *names, *table.field_paths):
        try:
            fits = len(text.encode()) <= TEXT_BYTES_MAX
        except UnicodeEncodeError:
            fits = False
        if not fits:
            raise SqlError("22023", f"names, prefixes and paths must be UTF-8 of at most {TEXT_BYTES_MAX} bytes")


def _parse_type(pieces: TokenReader) -> tuple[str, list[int]]:
    """Parses a type into its name and the numbers in parentheses."""
    name = pieces.read_name("a column type")
    if more := pieces.accept_keyword(*ENDINGS.get(name, ())):
        name += f" {more.lower()}"
        if more in ("WITH", "WITHOUT"):
            pieces.expect("TIME")
            pieces.expect("ZONE")
            name += " time zone"
    _check_known_type(name)
    sizes = list[int]()
    if pieces.accept_keyword("("):
        sizes.append(pieces.read_integer("the size of a type"))
        if pieces.accept_keyword(","):
            sizes.append(pieces.read_integer("the scale of a type"))
        pieces.expect(")")
    return name, sizes


def _check_known_type(name: str) -> None:
    if name not in TYPE_OF:
        hint = f"the types are {', '.join(names[0] for names in TYPES.values())}; without a prefix also uuid and bytea"
        raise SqlError("42704", f'type "{name}" does not exist', hint)


def is_built_in_type(name: str) -> bool:
    """Whether `plain_type` knows the name."""
    return name in TYPE_OF or name in UNSUPPORTED_TYPES


def plain_type(name: str, sizes: list[int]) -> tuple[str, int]:
    """Column.type and Column.chars_max for a column of an owned table. Raises SqlError."""
    if name in UNSUPPORTED_TYPES:
        raise SqlError("0A000", f'a column of type "{name}" is not supported')
    _check_known_type(name)
    kind = _duckdb_type(name, sizes)
    if sizes and not kind.startswith(("VARCHAR", "DECIMAL")):
        raise SqlError("0A000", f'a size is not supported for type "{name}"')
    return kind, _declared_length_limit(name, sizes)


def _duckdb_type(type_name: str, sizes: list[int]) -> str:
    """duckdb's name for a type."""
    if TYPE_OF[type_name] != "DECIMAL":
        return TYPE_OF[type_name]
    digits, scale = (*sizes, 0)[:2] if sizes else (DIGITS_MAX, NUMERIC_SCALE)
    if not 0 < digits <= DIGITS_MAX or scale > digits:
        raise SqlError("22023", f"the precision of numeric must be from 1 to {DIGITS_MAX}, and at least its scale")
    return f"DECIMAL({digits},{scale})"


def _parse_options(pieces: TokenReader) -> dict[str, str]:
    found = dict[str, str]()
    if not pieces.accept_keyword("WITH"):
        return found
    pieces.expect("(")
    while not found or pieces.accept_keyword(","):
        name = pieces.read_name("an option name")
        if name not in ("prefix", "type"):
            raise SqlError("22023", f'unrecognized parameter "{name}": use prefix and type')
        if name in found:
            raise SqlError("22023", f'parameter "{name}" specified more than once')
        pieces.expect("=")
        found[name] = pieces.read_string(name)
    pieces.expect(")")
    return found
