"""Statements as the trees of PostgreSQL's own parser, libpg_query. Does I/O: a long text is parsed in a thread.

A tree is the library's JSON, in which fields that are 0, false or empty are missing:

    DELETE FROM t WHERE a
    {"DeleteStmt": {"relation": {"relname": "t", …}, "whereClause": {"ColumnRef": {"fields": […], "location": 20}}}}

Trees are cached, so nothing may change one in place.
"""

from __future__ import annotations

import bisect
import functools
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import msgspec
import postgast
from google.protobuf import json_format
from postgast.native import lib

from workers.engines.sql.errors import SqlError
from workers.engines.sql.json_depth import check_json_depth
from workers.engines.sql.parse import scanner
from workers.engines.sql.parse.scanner import REPAIRS_MAX, WRITES, Edit, Token, apply_edits, quote_identifier
from workers.engines.sql.schema.namespaces import missing_schema_error
from workers.engines.sql.schema.table import NAME_BYTES_MAX

Tree = dict[str, Any]

SEVERAL = "42601", "only one statement can be sent at a time"
TOO_DEEP = "54001", "the statement is nested too deeply"
SHALLOW_BYTES = 8_192  # the tree of a shorter text fits any stack
STACK_BYTES, STACK_PER_BYTE = 8 << 20, 256
STACK_LOCK = threading.Lock()
NAMING: tuple[str, ...] = (
    *WRITES,
    "CREATE",
    "ALTER",
    "DROP",
    "TRUNCATE",
    "REINDEX",
    "COPY",
    "SAVEPOINT",
    "RELEASE",
    "ROLLBACK",
)
NAMING += ("DECLARE", "FETCH", "CLOSE", "SET")
BEFORE_EXPRESSION = (",", "=", "FROM", "USING", "WHERE", "RETURNING", "DEFAULT", "SELECT", "LIMIT", "OFFSET")
AFTER_EXPRESSION = (",", ";", "FROM", "WHERE", "RETURNING")
NEEDS_QUOTES, PARENTHESES = "\x01needs quotes\x02", "\x01parentheses\x02"
OPERATIONS = {"A_Expr", "BoolExpr", "NullTest", "BooleanTest", "CollateClause"}


class Statement:
    """One statement. Without a tree it may still be valid in duckdb's dialect, or be one of the node's own."""

    def __init__(self, text: str, tree: Tree | None = None, error: SqlError | None = None) -> None:
        self.text, self.tree, self._error = text, tree or {}, error
        self.kind = next(iter(self.tree), "")  # such as "SelectStmt"

    def raise_if_unparsed(self) -> None:
        """Raises the parser's SqlError if there is no tree."""
        if (error := self._error) is not None:
            raise SqlError(error.code, error.message, error.hint)

    @functools.cached_property
    def fields(self) -> Tree:
        """The fields of the root node. Raises SqlError if the statement has no tree."""
        self.raise_if_unparsed()
        return self.tree[self.kind] if self.kind else {}

    @functools.cached_property
    def tokens(self) -> Sequence[Token]:
        return scanner.tokens(self.text)

    @functools.cached_property
    def verb(self) -> str:
        """The first token in capitals, or empty."""
        word = self.text[:16].partition(" ")[0]
        return (word if word.isalpha() else next((one.text for one in scanner.scan(self.text)), "")).upper()

    @functools.cached_property
    def parameterized_text(self) -> str:
        """The text with parameters in place of its constants. It must have a tree."""
        return str(postgast.normalize(self.text))

    def token_index_at(self, location: int) -> int:
        """The number of the token at a location of the tree."""
        return bisect.bisect_left(self.tokens, location, key=lambda token: token.start)

    def keyword_at(self, place: int) -> str:
        """A token in capitals; empty beyond the text, and for a name after a dot or AS."""
        tokens = self.tokens
        if not 0 <= place < len(tokens):
            return ""
        is_name = place and tokens[place].kind == "word" and tokens[place - 1].text.upper() in (".", "AS")
        return "" if is_name else tokens[place].text.upper()

    @functools.cached_property
    def _utf8_text(self) -> bytes:
        return self.text.encode()

    def text_between_tokens(self, first: int, end: int) -> str:
        """The text of the tokens from `first` up to, but without, `end`."""
        return self._utf8_text[self.tokens[first].start : self.tokens[end - 1].end].decode()

    def clause_token_range(self, part: Any, depth: int = 0, until: int | None = None) -> tuple[int, int]:
        """The tokens of a whole clause or list item. The tree does not tell where a node ends, so the
        part reaches to the delimiters around it. depth: the number of brackets around it. until: the location of what
        follows without such a delimiter."""
        if not (found := locations(part)):
            raise SqlError("0A000", "a query without columns is not supported")
        tokens, first, end = self.tokens, self.token_index_at(min(found)), self.token_index_at(max(found)) + 1

        def is_token_in_clause(place: int, delimiters: Sequence[str]) -> bool:
            own = tokens[place].depth
            return own > depth or (own == depth and self.keyword_at(place) not in delimiters)

        while first and is_token_in_clause(first - 1, BEFORE_EXPRESSION):
            first -= 1
        limit = len(tokens) if until is None else self.token_index_at(until)
        while end < limit and is_token_in_clause(end, AFTER_EXPRESSION):
            end += 1
        return first, end

    def clause_text(self, part: Any, depth: int = 0, until: int | None = None) -> str:
        """Returns the original text of a clause or list item. See `clause_token_range` for the arguments."""
        return self.text_between_tokens(*self.clause_token_range(part, depth, until))


def walk_nodes(tree: Any, without: str = "") -> Iterator[Tree]:
    """All dictionaries of a tree, each before those inside it, except those under the key `without`."""
    waiting = [tree]
    while waiting:
        if type(part := waiting.pop()) is dict:
            yield part
            waiting += [value for name, value in reversed(part.items()) if name != without]
        elif type(part) is list:
            waiting += reversed(part)


def locations(tree: Any) -> list[int]:
    return [node["location"] for node in walk_nodes(tree) if node.get("location", -1) >= 0]


def find_nodes(tree: Any, kind: str, without: str = "") -> list[Tree]:
    """The fields of all nodes of one kind, such as "FuncCall"."""
    return [node[kind] for node in walk_nodes(tree, without) if kind in node]


def name_parts(parts: Sequence[Tree]) -> list[str]:
    """The parts of a qualified name, or a list of names. A star is empty."""
    return [part["String"]["sval"] if "String" in part else "" for part in parts]


def table_name(relation: Tree) -> str:
    """Returns a RangeVar's table name in lower case. Raises SqlError."""
    return spelled_table_name(relation).lower()


def spelled_table_name(relation: Tree) -> str:
    """Raises SqlError."""
    if (schema := relation.get("catalogname") or relation.get("schemaname") or "public").lower() != "public":
        raise missing_schema_error(schema)
    return str(relation["relname"])


def column_list(given: Sequence[str]) -> list[str]:
    """The names in lower case. Raises SqlError if one is repeated."""
    found: dict[str, None] = {}
    for name in map(str.lower, given):
        if name in found:
            raise SqlError("42701", f'column "{name}" specified more than once')
        found[name] = None
    return [*found]


def without_text_cast(node: Tree) -> Tree:
    """The operand of a cast to text, which Django and pg_dump put around a varchar; any other node as it is."""
    match node:
        case {"TypeCast": {"arg": inner, "typeName": name}} if name_parts(name["names"]) == ["text"]:
            return node if "arrayBounds" in name else dict(inner)
    return node


def indexed_column(element: Tree) -> str:
    """The column of an IndexElem, which may apply lower() to it. Raises SqlError."""
    match element:
        case {"name": str(name)}:
            return name
        case {"expr": {"FuncCall": {"funcname": function, "args": [argument]}}} if name_parts(function) == ["lower"]:
            if len(names := name_parts(without_text_cast(argument).get("ColumnRef", {}).get("fields", ()))) == 1:
                return names[0]
    raise SqlError("0A000", "a unique index on an expression other than lower(column) is not supported")


def with_names_cut(text: str) -> tuple[str, str]:
    """Cuts long names as PostgreSQL's parser does. Returns the text, and a notice if it has changed."""
    edits, notices = list[Edit](), dict[str, None]()
    for token in (one for one in scanner.tokens(text) if one.kind in ("word", "quoted")):
        if len((name := scanner.strip_quotes(token.text)).encode()) > NAME_BYTES_MAX:
            short = name.encode()[:NAME_BYTES_MAX].decode(errors="ignore")
            edits.append(Edit(token.start, token.end, short if token.kind == "word" else quote_identifier(short)))
            notices[f'identifier "{name[:128]}" will be truncated to "{short}"'] = None
    return apply_edits(text, edits), " ".join("; ".join(notices).splitlines())


def constant_kind_and_text(fields: Tree) -> tuple[str, str | None]:
    """The kind of an A_Const (sval, ival, fval, boolval, bsval or isnull), and its value as text."""
    kind = next(iter(fields))
    if kind == "isnull":
        return kind, None
    if kind == "boolval":
        return kind, "true" if fields[kind].get(kind) else "false"
    return kind, str(fields[kind].get(kind, 0))


@scanner.cached_by_text
def parse(text: str) -> Statement:
    """Parses one statement. Locations refer to the result's text, which may differ from the given one. Raises SqlError
    for several statements, and for tokens without an end."""
    found = split_statements(text)
    if len(found) > 1:
        raise SqlError(*SEVERAL)
    return found[0] if found else Statement("")


@scanner.cached_by_text
def split_statements(text: str) -> Sequence[Statement]:
    """The statements of a text, without empty ones. Raises SqlError for tokens without an end."""
    text = _with_plain_spaces(text).strip()
    if text.endswith(";") and "--" not in text and not (bare := text[:-1].rstrip()).endswith(";"):
        return split_statements(bare)  # the statement's own text is asked for next, and is then not parsed again
    data = scanner.encode_statement(text)
    trees, error, position = _parse_with_stack(data)
    if error is None and not any("stmt_len" in one or (one.get("stmt_location") and ";" in text) for one in trees):
        return [Statement(text, one["stmt"]) for one in trees]
    if ends := [one.start for one in scanner.tokens(text) if one.text == ";"]:
        parts = zip([-1, *ends], [*ends, len(data)], strict=True)
        return [one for before, end in parts for one in split_statements(data[before + 1 : end].decode())]
    if error is None:
        return [Statement(text, trees[0]["stmt"])]
    failed = Statement(text, None, error)
    return [(_with_quoted_keywords(text, position, failed.verb) if failed.verb in NAMING else None) or failed]


def _with_plain_spaces(text: str) -> str:
    """duckdb takes Unicode's spaces for spaces, and PostgreSQL for letters."""
    spaces = {} if text.isascii() else {ord(one): " " for one in {*text} if one.isspace() and not one.isascii()}
    if not spaces:
        return text
    words = (one for one in scanner.tokens(text) if one.kind == "word")
    return apply_edits(text, (Edit(one.start, one.end, one.text.translate(spaces)) for one in words))


def _with_quoted_keywords(text: str, position: int, verb: str) -> Statement | None:
    """Definitions, and the targets of writes, accept reserved words such as `user` as names without quotes. So
    does SET with values such as `5s`."""
    locations: set[int] = set()
    while len(locations) < REPAIRS_MAX and len(locations) * len(text) <= scanner.TOKENS_MAX:
        start = len(text[: position - 1].encode())
        word = next((one for one in scanner.scan(text) if one.start >= start), None)
        if position < 2 or word is None or word.kind != "word" or not (word.text[0].isalpha() or verb == "SET"):
            return None
        text = apply_edits(text, [Edit(word.start, word.end, quote_identifier(word.text.lower()))])
        locations.add(word.start)
        trees, error, position = _parse_with_stack(text.encode())
        if error is None:
            found = Statement(text, trees[0]["stmt"])
            return found if verb not in WRITES or locations <= _target_locations(found.fields) else None
    return None


def _target_locations(write: Tree) -> set[int]:
    lists = write.get("cols", ()), write.get("onConflictClause", write).get("targetList", ())
    return {write["relation"]["location"], *(one["ResTarget"]["location"] for some in lists for one in some)}


def _parse_with_stack(data: bytes) -> tuple[list[Tree], SqlError | None, int]:
    """The trees, or an error and its position in characters from 1. The library recurses without a limit, once for
    each term of `1+1+…`, so a long text gets a stack that is large enough for any tree of its length."""
    if len(data) <= SHALLOW_BYTES:
        return _call_parser(data)
    return run_with_stack(_call_parser, data)


def run_with_stack[T](parser: Callable[[bytes], T], data: bytes) -> T:
    """Raises SqlError."""
    with ThreadPoolExecutor(1) as thread, STACK_LOCK:
        usual = threading.stack_size(
            STACK_BYTES + (STACK_PER_BYTE * min(len(data), 2 * scanner.TOKENS_MAX) >> 20 << 20)
        )
        try:
            result = thread.submit(parser, data)
        except RuntimeError:
            raise SqlError("53200", "there is not enough memory to parse the statement") from None
        finally:
            threading.stack_size(usual)
    return result.result()


def _call_parser(data: bytes) -> tuple[list[Tree], SqlError | None, int]:
    """postgast.parse is slower, and fails for expressions of more than 47 terms."""
    result = lib.pg_query_parse(data)
    try:
        if result.error:
            error = result.error.contents
            return [], scanner.syntax_error(error.message.decode(errors="replace")), error.cursorpos
        check_json_depth(tree := result.parse_tree)
        return msgspec.json.decode(tree)["stmts"], None, 0
    except RecursionError:
        return [], SqlError(*TOO_DEEP), 0
    finally:
        lib.pg_query_free_parse_result(result)


def deparse(tree: Tree) -> str:
    """The text of a statement's tree. Names are quoted, because duckdb reserves other words. Operations get
    parentheses, some of which the library would lose. Raises SqlError."""
    try:
        copy = msgspec.json.decode(msgspec.json.encode(tree))
        for node in [*walk_nodes(copy)]:
            if not OPERATIONS.isdisjoint(node) or "testexpr" in node.get("SubLink", ()):
                operation = dict([node.popitem()])
                node["FuncCall"] = {"funcname": [{"String": {"sval": PARENTHESES}}], "args": [operation]}
            places = [(node, "relname"), (node, "aliasname"), (node, "ctename"), (node.get("ResTarget", {}), "name")]
            places += [(one.get("String", {}), "sval") for one in node.get("ColumnRef", {}).get("fields", ())]
            for owner, field in places:
                if field in owner:
                    owner[field] += NEEDS_QUOTES
        message = postgast.parse("")
        json_format.ParseDict({"stmts": [{"stmt": copy}]}, message, max_recursion_depth=1_000)
        return (
            str(postgast.deparse(message)).replace(quote_identifier(PARENTHESES), "").replace(f'{NEEDS_QUOTES}"', '"')
        )
    except RecursionError:
        raise SqlError(*TOO_DEEP) from None
    except postgast.PgQueryError as error:
        raise SqlError("0A000", f"this form of statement is not supported: {error.message}") from None
