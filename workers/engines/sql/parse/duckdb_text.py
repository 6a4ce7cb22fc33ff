"""Changes the spellings of a statement that duckdb's parser refuses or reads in another way. Pure.

Each function edits the client's text where a node or a token lies, so all else reaches duckdb as it was written.
Changes of meaning that need types are made later, on duckdb's tree (rewrite/).
"""

from __future__ import annotations

from collections.abc import Iterator

from workers.engines.sql.parse.postgres import (
    Statement,
    constant_kind_and_text,
    find_nodes,
    name_parts,
    parse,
    walk_nodes,
)
from workers.engines.sql.parse.scanner import QUERY_STARTS, Edit, apply_edits, quote_literal, strip_quotes

PUBLIC = "public"


def strip_public_schema(text: str) -> str:
    """Removes the schema in which all tables are. Raises SqlError.

    SELECT public.t.a, public.b FROM public.t, u AS public  ->  SELECT t.a, public.b FROM t, u AS public
    """
    if PUBLIC not in text.lower():
        return text
    statement = parse(text)
    tokens = statement.tokens
    places = (
        map(statement.token_index_at, _qualifier_locations(statement))
        if statement.tree
        else _certain_qualifiers(statement)
    )
    return apply_edits(statement.text, (Edit(tokens[at].start, tokens[at + 2].start, "") for at in places))


def _qualifier_locations(statement: Statement) -> Iterator[int]:
    """The locations of the tables, columns, functions and types that name the schema."""
    for node in walk_nodes(statement.tree):
        if "relname" in node:
            qualifiers = [node[part] for part in ("catalogname", "schemaname") if part in node]
        else:
            qualifiers = name_parts(node.get("fields", [])[:-1] or node.get("funcname") or node.get("names", []))[:-1]
        if qualifiers and qualifiers[0].lower() == PUBLIC:
            yield node["location"]


def _certain_qualifiers(statement: Statement) -> list[int]:
    """Finds the tokens `public` that are certainly qualifiers, in a statement that only duckdb can parse."""
    word = statement.keyword_at
    named = [at for at, one in enumerate(statement.tokens) if one.text.strip('"').lower() == PUBLIC]
    dotted = [at for at in named if word(at + 1) == "." != word(at - 1) and at + 2 < len(statement.tokens)]
    return [at for at in dotted if len(dotted) == len(named) or word(at + 3) == "."]


def respell_for_duckdb(text: str) -> str:
    """Rewrites `float` as `float8`, and strings with escapes as plain ones, since duckdb reads both differently."""
    if "float" not in text.lower() and "\\" not in text and "&'" not in text:
        return text
    statement, edits = parse(text), list[Edit]()
    word = statement.keyword_at
    types = {cast["typeName"]["location"] for cast in find_nodes(statement.tree, "TypeCast")}
    for at, token in enumerate(statement.tokens):
        if token.text.lower() == "float" and word(at + 1) != "(":
            is_cast = word(at - 1) == "::" or (word(at - 1), word(at + 1)) == ("AS", ")")
            if token.start in types if statement.tree else is_cast:
                edits.append(Edit(token.start, token.end, "float8"))
        elif token.text.startswith(("e'", "E'", "u&'", "U&'")):
            _, value = constant_kind_and_text(find_nodes(parse(f"SELECT {token.text}").fields, "A_Const")[0])
            edits.append(Edit(token.start, token.end, f" {quote_literal(value)}"))
    return apply_edits(statement.text, edits)


def split_explain(text: str) -> tuple[str, str]:
    """Splits off a leading EXPLAIN with its options, for which duckdb gives no tree. That prefix has only words, commas
    and parentheses, so it cannot change how the rest is parsed."""
    if "explain" not in text.lower() or (statement := parse(text)).verb != "EXPLAIN":
        return "", text
    tokens, word = statement.tokens, statement.keyword_at
    words = ["EXPLAIN", *["ANALYZE"] * (word(1) in ("ANALYZE", "ANALYSE"))]
    if word(first := len(words)) == "(" and word(first + 1) not in QUERY_STARTS:
        last = next((at for at in range(first, len(tokens)) if word(at) == ")"), first)
        options = [one.text for one in tokens[first + 1 : last]]
        if options and all(one == "," or strip_quotes(one).replace("_", "").isalnum() for one in options):
            words += ["(", *options, ")"]
    return " ".join(words), statement.text.encode()[tokens[len(words) - 1].end :].decode()
