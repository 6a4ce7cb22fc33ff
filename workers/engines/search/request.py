"""Parses the arguments of FT.SEARCH. Pure."""

from __future__ import annotations

from dataclasses import dataclass, field

from workers.engines.search.highlight import Highlight, Summary, parse_highlight, parse_summary
from workers.engines.search.query import METRES, KnnClause, Node, apply_slop, parse, parse_range_bound
from workers.engines.search.schema import ArgumentReader, Schema, SchemaError, parse_language, to_bytes, to_str
from workers.engines.search.scorers import USUAL, parse_scorer
from workers.engines.search.wire import HITS_MAX

EXPANDERS = ("SBSTEM", "SYNONYM", "DEFAULT")  # only stems, only synonyms, both


@dataclass
class Request:
    """The parsed arguments of FT.SEARCH."""

    query: str
    nocontent: bool = False
    scores: bool = False
    sortkeys: bool = False
    payloads: bool = False
    verbatim: bool = False
    filters: list[Node] = field(default_factory=list)
    keys: list[str] | None = None
    infields: list[str] = field(default_factory=list)
    returned: list[tuple[str, str]] | None = None  # names of fields or paths, and what they are called in the reply
    sortby: str = ""
    down: bool = False
    offset: int = 0
    count: int = 10
    parameters: dict[str, bytes] = field(default_factory=dict)
    timeout_ms: int = 0
    highlight: Highlight | None = None
    summary: Summary | None = None
    slop: int = -1  # words that may stand between those of the query; -1 = any number
    inorder: bool = False
    language: str = ""  # empty selects the index's language
    scorer: str = USUAL
    expander: str = "DEFAULT"
    stopwords: bool = True  # drop stop words from the query
    dialect: int = 0  # 0 selects the default
    returns_arrays: bool = False  # each JSON path gives all its values

    @property
    def uses_stemming(self) -> bool:
        return not self.verbatim and self.expander != "SYNONYM"

    @property
    def uses_synonyms(self) -> bool:
        return not self.verbatim and self.expander != "SBSTEM"

    def parse_query(self, schema: Schema) -> tuple[Node, KnnClause | None]:
        """Parses the query, and applies the options SLOP, INORDER, FILTER and GEOFILTER to it."""
        tree, nearest = parse(self.query, self.parameters, schema.tokenizer_flags)
        if self.inorder or self.slop >= 0:
            tree = apply_slop(tree, self.slop, self.inorder)
        return (Node("and", children=(tree, *self.filters)) if self.filters else tree), nearest


def parse_search(argv: list[bytes]) -> Request:
    """Parses FT.SEARCH's arguments, starting at the query. Raises SchemaError."""
    words = ArgumentReader(map(to_str, argv))
    found = Request(words.take("the query"))
    while words:
        option = words.take("an option").upper()
        if not _parse_flag(found, option) and not _parse_filter(found, option, words):
            _parse_option(found, option, words)
    if found.offset + found.count > HITS_MAX:
        raise SchemaError(f"LIMIT exceeds maximum of {HITS_MAX}")
    return found


def _parse_flag(found: Request, option: str) -> bool:
    match option:
        case "NOCONTENT":
            found.nocontent = True
        case "WITHSCORES":
            found.scores = True
        case "WITHPAYLOADS":
            found.payloads = True
        case "WITHSORTKEYS":
            found.sortkeys = True
        case "VERBATIM":
            found.verbatim = True
        case "INORDER":
            found.inorder = True
        case "NOSTOPWORDS":
            found.stopwords = False
        case _:
            return False
    return True


def _parse_filter(found: Request, option: str, words: ArgumentReader) -> bool:
    if option == "FILTER":
        name, low, high = words.take("a field"), words.take("a number"), words.take("a number")
        found.filters.append(Node("range", numbers=(*parse_range_bound(low), *parse_range_bound(high)), fields=(name,)))
    elif option == "GEOFILTER":
        name = words.take("a field")
        longitude, latitude, radius = (words.take_number("a number") for _ in range(3))
        unit = words.take("a unit").lower()
        if unit not in METRES:
            raise SchemaError(f"ERR the unit of a radius must be one of {', '.join(METRES)}, not {unit[:64]}")
        found.filters.append(Node("geo", numbers=(longitude, latitude, radius * METRES[unit]), fields=(name,)))
    else:
        return False
    return True


def _parse_option(found: Request, option: str, words: ArgumentReader) -> None:
    match option:
        case "INKEYS":
            found.keys = words.take_counted_list("keys", 10_000)
        case "INFIELDS":
            found.infields = words.take_counted_list("fields")
        case "RETURN":
            found.returned = _parse_return_fields(ArgumentReader(words.take_counted_list("fields")))
        case "SORTBY":
            found.sortby = words.take("the field after SORTBY")
            found.down = words.accept_keyword("ASC", "DESC") == "DESC"
        case "LIMIT":
            found.offset = words.take_integer("the offset of LIMIT", 0, HITS_MAX)
            found.count = words.take_integer("the number of LIMIT", 0, HITS_MAX)
        case "PARAMS":
            found.parameters |= parse_parameters(words)
        case "TIMEOUT":
            found.timeout_ms = words.take_integer("TIMEOUT", 0, 1 << 31)
        case "DIALECT":
            found.dialect = words.take_integer("DIALECT", 1, 4)
        case "LANGUAGE":
            found.language = parse_language(words)
        case "EXPANDER":
            if (name := words.take("the expander").upper()) not in EXPANDERS:
                raise SchemaError(f"No such query expander: {name[:64]}")
            found.expander = name
        case "HIGHLIGHT":
            found.highlight = parse_highlight(words)
        case "SUMMARIZE":
            found.summary = parse_summary(words)
        case "SLOP":
            found.slop = words.take_integer("SLOP", 0, 1 << 20)
        case "SCORER":
            found.scorer = parse_scorer(words)
        case _:
            raise SchemaError(f"ERR FT.SEARCH does not support {option[:64]}")


def parse_parameters(words: ArgumentReader) -> dict[str, bytes]:
    pairs = words.take_counted_list("names and values of PARAMS", 2000)
    if len(pairs) % 2:
        raise SchemaError("Parameters must be specified in PARAM VALUE pairs")
    return {name: to_bytes(value) for name, value in zip(pairs[::2], pairs[1::2], strict=True)}


def _parse_return_fields(words: ArgumentReader) -> list[tuple[str, str]]:
    found = []
    while words:
        name = words.take("a field")
        found.append((name, words.take("the name after AS") if words.accept_keyword("AS") else name))
    return found


def field_path(schema: Schema, name: str) -> str:
    """Returns the hash field or JSONPath for a field's name in queries."""
    return next((field.path for field in schema.fields if field.name == name), name)
