"""FT.EXPLAIN, which prints the parse tree of a query. Pure."""

from __future__ import annotations

from workers.engines.search.query import KnnClause, Node
from workers.engines.search.schema import Schema, to_str
from workers.engines.search.stems import stem

AROUND = {"prefix": "PREFIX{%s*}", "suffix": "SUFFIX{*%s}", "infix": "INFIX{*%s*}", "pattern": "WILDCARD{%s}"}
GROUPS = {"and": "INTERSECT", "or": "UNION", "not": "NOT", "optional": "OPTIONAL", "phrase": "EXACT"}


def explain_query(schema: Schema, tree: Node, nearest: KnnClause | None, verbatim: bool, language: str) -> str:
    """Formats the query tree with one line per node, followed by its children in braces."""
    lines = _format_node(schema, tree, verbatim, language)
    if nearest is not None:
        lines = ["VECTOR {", *_indent(lines), _format_knn(nearest)]
    return "\n".join(lines) + "\n"


def _format_knn(nearest: KnnClause) -> str:
    return (
        f"}} => {{K={nearest.count} nearest vectors in vector index associated with field @{nearest.field}, "
        f"yields distance as `{nearest.name}`}}"
    )


def _indent(lines: list[str]) -> list[str]:
    return [f"  {line}" for line in lines]


def _format_node(schema: Schema, node: Node, verbatim: bool, language: str) -> list[str]:
    where = f"@{'|'.join(node.fields)}:" if node.fields else ""
    if node.op in ("term", "phrase") and node.words:
        words = [to_str(schema.fold_word(word)) for word in node.words]
        if node.op == "phrase":
            return [f"{where}EXACT {{", *(f"  {where}{word}" for word in words), "}"]
        if verbatim:
            return [f"{where}{words[0]}"]
        root = to_str(stem(language, schema.fold_word(words[0])))
        return [f"{where}UNION {{", f"  {where}{words[0]}", f"  {where}+{root}(expanded)", "}"]
    if node.op in GROUPS:
        inside = [line for child in node.children for line in _indent(_format_node(schema, child, verbatim, language))]
        return [f"{GROUPS[node.op]} {{", *inside, "}"]
    if node.op in AROUND:
        return [f"{where}{AROUND[node.op] % node.words[0]}"]
    return [_format_leaf(node)]


def _format_leaf(node: Node) -> str:
    name = f"@{'|'.join(node.fields)}"
    match node.op:
        case "all":
            return "<WILDCARD>"
        case "fuzzy":
            return f"FUZZY{{{node.words[0]}}}"
        case "tag":
            return f"TAG:{name} {{{' | '.join(node.words)}}}"
        case "range":
            low, above, high, below = node.numbers
            return f"NUMERIC {{{low:f} {'<' if above else '<='} {name} {'<' if below else '<='} {high:f}}}"
        case "geo":
            return f"GEO {name}:{{{node.numbers[0]:f},{node.numbers[1]:f} --> {node.numbers[2]:f} m}}"
        case "near":
            return f"VECTOR {{vectors in vector index associated with field {name} within {node.numbers[0]:g}}}"
        case "shape":
            return f"GEOSHAPE {name}:{{{node.words[0]} {node.words[1]}}}"
        case "empty":
            return f'{name}:""'
        case "missing":
            return f"ISMISSING{{{name}}}"
    return f"IDS {{{','.join(node.words)}}}"
