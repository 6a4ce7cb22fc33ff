"""Changes the spellings of a statement that duckdb's parser refuses or reads in another way. Pure.

PostgreSQL's tree tells which tokens to replace, so all else reaches duckdb as it was written. A replacement only
carries syntax through the parser. It gets its meaning later, on the bound tree (rewrite/).
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.locking import split_locking_clauses
from workers.engines.sql.parse.postgres import (
    Statement,
    Tree,
    constant_kind_and_text,
    find_nodes,
    locations,
    name_parts,
    parse,
    walk_nodes,
)
from workers.engines.sql.parse.relations import find_relations
from workers.engines.sql.parse.scanner import QUERY_STARTS, Edit, Token, apply_edits, quote_literal, strip_quotes

PUBLIC = "public"
# duckdb's parser lacks these operators, or binds them too loosely. It gives their stand-ins PostgreSQL's precedence.
ANALYZE = re.compile("analy[sz]e", re.IGNORECASE)
DISABLED_ANALYZE = re.compile(r""""?analy[sz]e"? ['"]?(false|off|0)['"]?""", re.IGNORECASE)
SPELLINGS = {"->": "<->", "#>": "@@>", "#>>": "@@>>", "#-": "@@<", "?": "@@=", "?|": "@@|", "?&": "@@&", "#": "@@^"}
SYMMETRIC = "symmetric bound"  # a call of this name marks the first bound of BETWEEN SYMMETRIC
QUANTIFIED = "quantified "  # a call of this name, and of an operator, marks the patterns of LIKE ANY and LIKE ALL
SIMPLE_CASE = "simple case"  # a call of this name has the operand of CASE x WHEN, and then the CASE without it
COPYING_CALLS_MAX = 2  # NULLIF and CASE x WHEN copy their operand. Around so many of them, it is computed once instead.
LIKE_SIGNS = ("~~", "!~~", "~~*", "!~~*")
ROUNDED_TYPES = ("time", "timestamp", "timestamptz")


def for_duckdb_parser(text: str, is_postgres: bool) -> str:
    """Returns a query without locking clauses, and without the schema in which all tables are. Raises SqlError.

    SELECT public.t.a, public.b FROM public.t, u AS public  ->  SELECT t.a, public.b FROM t, u AS public
    """
    statement = parse(split_locking_clauses(text)[0])
    tokens, located = statement.tokens, map(statement.token_index_at, _qualifier_locations(statement))
    if statement.tree and PUBLIC in text.lower():
        _refuse_hidden_tables(statement)
    qualifiers = located if statement.tree else _certain_qualifiers(statement)
    edits = [Edit(tokens[at].start, tokens[at + 2].start, "") for at in qualifiers]
    if is_postgres:
        edits += [*_respell_nodes(statement), *_respell_tokens(statement), *_respell_nested_cases(statement)]
    return apply_edits(statement.text, edits)


def _refuse_hidden_tables(statement: Statement) -> None:
    """Without its schema, a table's name would mean an entry of WITH."""
    for relation in find_relations(statement.tree):
        if relation.parts[:-1] == [PUBLIC] and (name := relation.parts[-1]).lower() in map(str.lower, relation.entries):
            raise SqlError("0A000", f'the entry "{name}" of WITH hides public.{name}', "give the entry another name")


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


def _replace(token: Token, text: str) -> Edit:
    return Edit(token.start, token.end, f" {text} ")


def _respell_nodes(statement: Statement) -> Iterator[Edit]:
    tokens, word, index_at = statement.tokens, statement.keyword_at, statement.token_index_at
    for node in walk_nodes(statement.tree):
        match node:
            case {"kind": "AEXPR_BETWEEN_SYM" | "AEXPR_NOT_BETWEEN_SYM", "rexpr": {"List": {"items": [_, high]}}}:
                places = range(index_at(node["location"]), index_at(min(locations(high))))
                yield _replace(tokens[min(at for at in places if word(at) == "SYMMETRIC")], f'"{SYMMETRIC}"(')
                yield _replace(tokens[max(at for at in places if word(at) == "AND")], ") AND")
            case {"kind": "AEXPR_OP_ANY" | "AEXPR_OP_ALL", "name": name} | {"operName": name} if (
                name_parts(name)[-1] in LIKE_SIGNS
            ):
                yield from _respell_quantified_like(statement, node, name_parts(name)[-1])
            case {"lexpr": _, "location": start} if (sign := tokens[index_at(start)]).text in SPELLINGS:
                yield _replace(sign, SPELLINGS[sign.text])
            case {"typeName": {"location": start} as kind} if start >= 0:
                yield from _respell_type(statement, kind)
            case {"relname": _, "location": start} if word(index_at(start) - 1) == "ONLY":  # no table has children
                yield _replace(tokens[index_at(start) - 1], "")


def _respell_nested_cases(statement: Statement) -> Iterator[Edit]:
    """CASE x WHEN … END  ->  "simple case"(x, CASE 0 WHEN … END)"""
    tokens, word = statement.tokens, statement.keyword_at
    if statement.text.lower().count("case") <= COPYING_CALLS_MAX:
        return
    for case in find_nodes(statement.tree, "CaseExpr"):
        if sum("arg" in inner for inner in find_nodes(case.get("arg"), "CaseExpr")) >= COPYING_CALLS_MAX:
            first, when = map(statement.token_index_at, (case["location"], case["args"][0]["CaseWhen"]["location"]))
            last, depth = when, 1
            while depth and last + 1 < len(tokens):
                last += 1
                depth += 0 if word(last - 1) in (".", "AS") else {"CASE": 1, "END": -1}.get(word(last), 0)
            yield _replace(tokens[first], f'"{SIMPLE_CASE}"(')
            yield _replace(tokens[when], ", CASE 0 WHEN")
            yield _replace(tokens[last], "END)")


def _respell_quantified_like(statement: Statement, node: Tree, sign: str) -> Iterator[Edit]:
    """a NOT ILIKE ALL (b)  ->  a LIKE "quantified !~~*_all"(b)"""
    tokens, word, first = statement.tokens, statement.keyword_at, statement.token_index_at(node["location"])
    if (last := next((at for at in (first + 1, first + 2) if word(at) in ("ANY", "SOME", "ALL")), None)) is None:
        return
    call = f' LIKE "{QUANTIFIED}{sign}_{"all" if word(last) == "ALL" else "any"}"'
    yield Edit(tokens[first].start, tokens[last].end, call + "(ARRAY" * ("subselect" in node))
    if "subselect" in node:
        yield _replace(next(one for one in tokens[last + 2 :] if one.depth == tokens[last].depth), "))")


def _respell_type(statement: Statement, kind: Tree) -> Iterator[Edit]:
    """duckdb has other default sizes, takes char for varchar, and keeps a time's precision only after a quoted name."""
    at, name = statement.token_index_at(kind["location"]), name_parts(kind["names"])[-1]
    tokens, word = statement.tokens, statement.keyword_at
    first_word = "" if "arrayBounds" in kind else tokens[at].text.upper()
    if name == "bpchar" and first_word in ("CHAR", "CHARACTER", "NCHAR", "NATIONAL"):
        last = at + (first_word == "NATIONAL")
        size = "(1)" * ("typmods" in kind and word(last + 1) != "(")
        yield Edit(tokens[at].start, tokens[last].end, f' "bpchar"{size} ')
    elif first_word == "BIT" and "typmods" in kind and word(at - 1) in ("::", "AS"):
        last = at + (name == "varbit")
        yield Edit(tokens[at].start, tokens[last].end, f' "{name}"{"(1)" * (word(last + 1) != "(")} ')
    elif first_word == "INTERVAL" and "typmods" in kind and word(at - 1) in ("::", "AS"):
        modifiers = [str(constant_kind_and_text(one)[1]) for one in find_nodes(kind, "A_Const")]
        yield _respell_interval(statement, at, modifiers)
    elif word(at + 1) != "(":
        if tokens[at].text.lower() == "float":
            yield _replace(tokens[at], "float8")
        elif tokens[at].text.lower() in ("char", "character") and name == "bpchar" and "typmods" in kind:
            yield _replace(tokens[at], "char(1)")
    elif name in ROUNDED_TYPES and "arrayBounds" not in kind:
        yield _replace(tokens[at], f'"{name}"')
        if (word(at + 5), word(at + 6)) == ("TIME", "ZONE") and word(at + 4) in ("WITH", "WITHOUT"):
            yield Edit(tokens[at + 4].start, tokens[at + 6].end, "")


def _respell_interval(statement: Statement, first: int, modifiers: list[str]) -> Edit:
    """duckdb's parser drops the fields, so the type gets PostgreSQL's numbers for them and for its precision."""
    last = first + (statement.keyword_at(first + 1) != "(")
    last += 2 * (statement.keyword_at(last + 1) == "TO")
    last += 3 * (len(modifiers) > 1)
    return Edit(statement.tokens[first].start, statement.tokens[last].end, f' "interval"({", ".join(modifiers)}) ')


def _respell_tokens(statement: Statement) -> Iterator[Edit]:
    """Resolves the escapes of strings, and gives EXISTS a column. In duckdb's own syntax, it also finds evident casts
    and operators of JSON."""
    tokens, word = statement.tokens, statement.keyword_at
    for at, token in enumerate(tokens):
        if token.text.startswith(("e'", "E'", "u&'", "U&'")):
            _, value = constant_kind_and_text(find_nodes(parse(f"SELECT {token.text}").fields, "A_Const")[0])
            yield _replace(token, quote_literal(value))
        if (
            word(at) == "SELECT"
            and (word(at - 2), word(at - 1)) == ("EXISTS", "(")
            and word(at + 1) in ("FROM", "WHERE", ")")
        ):
            yield _replace(token, "SELECT 1")
        if statement.tree:
            continue
        is_cast = word(at - 1) == "::" or (word(at - 1), word(at + 1)) == ("AS", ")")
        if is_cast and token.text.lower() == "float" and word(at + 1) != "(":
            yield _replace(token, "float8")
        is_key = token.kind in ("string", "parameter", "number") or token.text.upper() == "CAST"
        if is_key and word(at - 1) in SPELLINGS.keys() - {"#"}:  # duckdb's #1 is a column
            yield _replace(tokens[at - 1], SPELLINGS[word(at - 1)])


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
    return _without_disabled_analyze(words), statement.text.encode()[tokens[len(words) - 1].end :].decode()


def _without_disabled_analyze(words: list[str]) -> str:
    """duckdb runs the query whatever value the option ANALYZE has."""
    command, _, listed = " ".join(words).removesuffix(" )").partition(" ( ")
    options = [one for one in listed.split(" , ") if one and not DISABLED_ANALYZE.fullmatch(one)]
    return f"{command} ( {' , '.join(options)} )" if options else command


def is_only_planned(statement: Statement) -> bool:
    """Whether the statement describes a query without running it."""
    if statement.verb == "EXPLAIN":
        return not ANALYZE.search(split_explain(statement.text)[0])
    return statement.verb == "DESCRIBE"
