r"""Queries in dialect 2 as trees: a hand-written parser. Pure.

    query    = union [ "=>[" KNN count @field $vector { option value } "]" [ "=>{" $option: value; … "}" ] ]
    union    = sequence { "|" sequence }             a sequence holds everywhere: hello world | "goodbye" moon
    sequence = item { item }
    item     = [ "-" | "~" ] atom [ "=>{" $name: value; … "}" ]       -a b negates only a
    atom     = "(" union ")" | words | ismissing(@name) | "@" name { "|" name } ( ":" target | comparison number )
    words    = "a phrase" | word | prefix* | *suffix | *infix* | %fuzzy% | w'pa?ter*' | $parameter | *
    target   = "{" tag { "|" tag } "}" | "[" low high "]" | "[" lon lat radius unit "]"
               | "[VECTOR_RANGE" radius $vector "]" | "[" (WITHIN|CONTAINS|INTERSECTS|DISJOINT) $shape "]"
               | "(" union ")" | words

A backslash makes any character a part of the word or tag.
"""

from __future__ import annotations

import math
import re
from collections.abc import Container
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import NoReturn

from msgspec import Struct, structs

from nodedb_node._native import lib
from nodedb_node.native.index import tokenize
from workers.engines.search.schema import REACH_MAX, to_bytes, to_str

WORD = re.compile(r"(?:\\.|[\w\u0080-\U0010ffff])+", re.ASCII)
PLAIN_WORD = re.compile(r"[A-Za-z0-9]{1,64}(?=\Z| [A-Za-z0-9@])")  # the fast path for a simple word
NUMBER = re.compile(r"\(?[+-]?(?:inf|\d*\.?\d+(?:e[+-]?\d+)?)", re.IGNORECASE)
COMPARE = re.compile(r"==|!=|>=|<=|>|<")
TAG = re.compile(r"""(?:"((?:\\.|[^\\"])*)"\s*|((?:\\.|[^\\|}])*))([|}])""", re.DOTALL)
FUZZY = re.compile(r"(%{1,3})((?:\\.|[\w\u0080-\U0010ffff])+)\1", re.ASCII)
ATTRIBUTES_AHEAD = re.compile(r"\s*=>\s*\{")
RELATIONS = ("WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT")
METRES = {"m": 1.0, "km": 1000.0, "mi": 1609.34, "ft": 0.3048}
DEPTH_MAX = 80  # nesting depth of operators, each level of which uses C's stack
KEPT_GROUPS = 8  # deeper parentheses are flattened, as (a | b) | c to a | b | c; FT.EXPLAIN and SLOP see the rest
ANY_SLOP = 1 << 20
GROUPS_MAX = 5000
TERMS_MAX = 1000
TAGS_MAX = 100_000  # the limit on plain tags; tag patterns count as terms
QUERY_CHARS_MAX = 1 << 20
# Limits of the parse cache: a query's length, its number of parameters, and the size of a cached value.
CACHED_CHARS_MAX, CACHED_PARAMETERS_MAX, CACHED_BYTES_MAX = 1000, 16, 32
# Limits wildcard and fuzzy patterns, whose cost grows with their length.
PATTERN_CHARS_MAX: int = lib.ND_FUZZY_CHARS_MAX
WORDY = ("term", "phrase", "prefix", "suffix", "infix", "pattern", "fuzzy")  # the conditions that match words
COUNT, REAL, ANY = r"\d{1,9}", r"(\d+\.?\d*|\.\d+)(e[+-]?\d{1,2})?", r".+"
ATTRIBUTES = {"$weight": REAL, "$slop": "-1|" + COUNT, "$inorder": "true|false", "$phonetic": "false"}
RANGE_ATTRIBUTES = {"$yield_distance_as": ANY, "$epsilon": REAL}
KNN_OPTIONS = {  # BATCH_SIZE, EPSILON and SHARD_K_RATIO tune other search strategies, and cannot change a result
    "AS": ANY,
    "YIELD_DISTANCE_AS": ANY,
    "EF_RUNTIME": ANY,
    "HYBRID_POLICY": "adhoc_bf|batches",
    "BATCH_SIZE": COUNT,
    "EPSILON": REAL,
    "SHARD_K_RATIO": REAL,
}


class QueryError(ValueError):
    """The query is invalid. The message is the error reply."""


@dataclass(frozen=True)
class Node:
    """One condition. `op`: all, term, prefix, suffix, infix, pattern, fuzzy, phrase, tag, range, geo, near, shape,
    missing, empty, keys, and, or, not, optional; `words` is what it looks for, `numbers` its bounds."""

    op: str
    words: tuple[str, ...] = ()
    numbers: tuple[float, ...] = ()
    vector: bytes = b""
    fields: tuple[str, ...] = ()  # empty selects every text field
    children: tuple[Node, ...] = ()
    attributes: dict[str, str] = field(default_factory=dict)
    depth: int = field(default=0, compare=False, repr=False)  # the nesting depth of operators in this node
    of_synonyms: bool = False  # an `or` of a word and its synonyms


@dataclass(slots=True)
class Group:
    """A pair of parentheses that is being read, or the whole query."""

    fields: tuple[str, ...] = ()  # the fields in @name:(…)
    signs: list[str] = field(default_factory=list)
    branches: list[Node] = field(default_factory=list)
    items: list[Node] = field(default_factory=list)  # the conditions since the last `|`
    has_sign: bool = False  # for dialects.py: an item begins with - or ~
    has_field: bool = False  # likewise: an item's words are restricted to fields


class KnnClause(Struct, frozen=True):
    """A query's KNN clause."""

    count: int  # K, or 0 for all matches of the query
    field: str
    vector: bytes
    name: str  # the name of the distance in replies
    reach: int = 0  # EF_RUNTIME, or 0 for the field's default
    exact: bool = False  # compare all matching vectors, without the HNSW graph


class Parser:
    """Parses one search query. Raises QueryError."""

    def __init__(self, text: str, parameters: dict[str, bytes], rules: int, withheld: Container[str] = ()) -> None:
        """withheld: parameters that exist, but whose values are not given."""
        if len(text) > QUERY_CHARS_MAX:
            raise QueryError(f"ERR a query may have at most {QUERY_CHARS_MAX} characters")
        self.text, self.at, self.parameters = text, 0, parameters
        self.withheld, self.withheld_vector = withheld, ""  # the latter is KNN's parameter, if withheld
        self.terms = self.plain_tags = self.opened = 0
        self.rules = rules & ~lib.ND_TEXT_IDEOGRAPHS  # plan.py splits ideographs, after adding synonyms

    def parse_query(self) -> tuple[Node, KnnClause | None]:
        tree = self.parse_union()
        nearest = self.parse_knn() if self.accept("=>") else None
        if self.peek():
            self.raise_syntax_error()
        return tree, nearest

    def parse_union(self) -> Node:
        """Parses the query's conditions without recursion, because query builders nest parentheses very deeply."""
        groups = [Group()]
        while True:
            group, flatten = groups[-1], len(groups) > KEPT_GROUPS
            if self.peek() not in ("", ")", "|", "]", "}", "="):
                is_signed = self.text[self.at] in "-~"
                if isinstance(item := self.parse_item(), Group):
                    groups.append(item)
                else:
                    self.add_item(group, item, is_signed)
                continue
            if not group.items:
                self.raise_syntax_error()
            group.branches.append(combine_nodes("and", group.items, flatten))
            group.items = []
            if self.accept("|"):
                continue
            node = combine_nodes("or", groups.pop().branches, flatten)
            if not groups:
                return node
            self.expect(")")
            node = restrict_to_fields(node, group.fields) if group.fields else node
            self.add_item(groups[-1], self.apply_modifiers(node, group.signs), bool(group.signs))

    def add_item(self, group: Group, node: Node, is_signed: bool) -> None:
        group.items.append(node)

    def parse_item(self) -> Node | Group:
        """Parses one condition, or returns a new Group at an opening parenthesis."""
        if self.terms < TERMS_MAX and (plain := PLAIN_WORD.match(self.text, self.at)):
            self.at, self.terms = plain.end(), self.terms + 1
            return Node("term", (plain[0],))
        signs, tags = [], self.plain_tags
        while self.peek() in ("-", "~"):
            signs.append({"-": "not", "~": "optional"}[self.text[self.at]])
            self.at += 1
        node = self.parse_atom()
        if isinstance(node, Group):
            self.opened += 1
            if self.opened > GROUPS_MAX:
                raise QueryError(f"ERR a query may have at most {GROUPS_MAX} pairs of parentheses")
            node.signs = signs
            return node
        self.terms += tags == self.plain_tags
        if self.terms > TERMS_MAX:
            raise QueryError(f"ERR a query may have at most {TERMS_MAX} terms other than tags")
        if self.plain_tags > TAGS_MAX:
            raise QueryError(f"ERR a query may have at most {TAGS_MAX} tags")
        return self.apply_modifiers(node, signs)

    def apply_modifiers(self, node: Node, signs: list[str]) -> Node:
        """Parses the attributes after a condition, and applies them and its prefix operators (- and ~)."""
        if attributes := self.parse_attributes():
            node = with_attributes(node, attributes)
        for sign in reversed(signs):
            node = operator_node(sign, (node,), node.depth + 1)
        return node

    def parse_atom(self) -> Node | Group:
        if self.accept("("):
            return Group()
        if self.accept("ISMISSING("):
            self.expect("@")
            name = self.match_pattern(WORD)
            self.expect(")")
            return Node("missing", fields=(name,))
        if not self.accept("@"):
            return self.parse_words(())
        names = [self.match_pattern(WORD)]
        while self.accept("|"):
            names.append(self.match_pattern(WORD))
        fields = tuple(names)
        if not self.accept(":"):
            return for_each_field(self.parse_comparison(fields))
        match self.peek():
            case "{":
                return for_each_field(Node("tag", tuple(self.parse_tags(len(fields))), fields=fields))
            case "[":
                return for_each_field(self.parse_interval(fields))
            case "(":
                self.expect("(")
                return Group(fields)
        return self.parse_words(fields)

    def parse_comparison(self, fields: tuple[str, ...]) -> Node:
        sign, (number, _) = self.match_pattern(COMPARE), self.parse_bound()
        low = number if sign in ("==", "!=", ">=", ">") else float("-inf")
        high = number if sign in ("==", "!=", "<=", "<") else float("inf")
        node = Node("range", numbers=(low, sign == ">", high, sign == "<"), fields=fields)
        return Node("not", children=(node,)) if sign == "!=" else node

    def parse_tags(self, fields: int) -> list[str]:
        """Parses a tag list, keeping backslash escapes. A quoted tag is taken whole."""
        found = []
        self.expect("{")
        while True:
            self.peek()
            tag = TAG.match(self.text, self.at)
            if not tag:
                self.raise_syntax_error()
            self.at = tag.end()
            name = (tag[2] or "").strip()
            if tag[1] is not None:
                name = escape(unescape(tag[1]))
            elif name.startswith("$"):
                name = escape(to_str(self.parameter_value(name[1:])))
            if name or tag[1] is not None:
                found.append(name)
            if tag[3] == "}":
                patterns = sum(name.startswith(("*", "w'")) or name.endswith("*") for name in found)
                self.terms += patterns
                self.plain_tags += (len(found) - patterns) * fields
                return found

    def parse_interval(self, fields: tuple[str, ...]) -> Node:
        self.expect("[")
        if self.accept("VECTOR_RANGE"):
            radius, _ = self.parse_bound()
            self.expect("$")
            node = Node("near", numbers=(radius,), vector=self.parameter_value(self.match_pattern(WORD)), fields=fields)
        elif relation := next(filter(self.accept, RELATIONS), ""):
            return Node("shape", (relation, self.parse_shape()), fields=fields)
        else:
            low, above = self.parse_bound()
            high, below = self.parse_bound() if self.peek() != "]" else (low, above)
            if self.peek() == "]":
                node = Node("range", numbers=(low, above, high, below), fields=fields)
            else:
                radius, _ = self.parse_bound()
                node = Node("geo", numbers=(low, high, radius * self.parse_distance_unit()), fields=fields)
        self.expect("]")
        return node

    def parse_shape(self) -> str:
        """Parses a WKT shape, or a parameter that holds one, and the closing bracket."""
        if self.peek() != "$":
            return self.read_delimited("", "]")
        shape = self.parse_parameter()
        self.expect("]")
        return shape

    def parse_distance_unit(self) -> float:
        name = self.parse_parameter() if self.peek() == "$" else self.match_pattern(WORD)
        if name.lower() not in METRES:
            self.raise_syntax_error()
        return METRES[name.lower()]

    def parse_words(self, fields: tuple[str, ...]) -> Node:
        if self.peek() == '"':
            quoted = self.read_delimited('"', '"')
            if not quoted and fields:
                return Node("empty", fields=fields)
            phrase = tokenize_words(quoted, self.rules)
            self.terms += len(phrase)
            return Node("phrase", phrase, fields=fields)
        if self.text[self.at : self.at + 2].lower() == "w'":
            self.at += 1
            return Node("pattern", (check_pattern_length(self.read_delimited("'", "'")),), fields=fields)
        if fuzzy := FUZZY.match(self.text, self.at):
            self.at = fuzzy.end()
            return Node("fuzzy", (check_pattern_length(unescape(fuzzy[2])),), (len(fuzzy[1]),), fields=fields)
        before = self.accept("*")
        if before and not (self.text.startswith("$", self.at) or WORD.match(self.text, self.at)):
            return Node("all")
        given = self.peek() == "$"
        found = tokenize_words(self.parse_parameter() if given else self.match_raw(WORD), self.rules)
        after = self.text.startswith("*", self.at)
        self.at += after
        if not found:  # a parameter without words finds nothing; mere punctuation is skipped, like a stop word
            return Node("phrase", fields=fields) if given else Node("term", ("",), fields=fields)
        ops = {(False, False): "term", (False, True): "prefix", (True, False): "suffix", (True, True): "infix"}
        parts = tuple(
            Node(ops[before and at == 0, after and at == len(found) - 1], (word,), fields=fields)
            for at, word in enumerate(found)
        )
        self.terms += len(parts) - 1
        return parts[0] if len(parts) == 1 else Node("and", children=parts)

    def parse_knn(self) -> KnnClause:
        self.expect("[")
        self.expect("KNN")
        count, _ = self.parse_bound()
        self.expect("@")
        name = self.match_pattern(WORD)
        self.expect("$")
        if (parameter := self.match_pattern(WORD)) in self.withheld:
            self.withheld_vector = parameter
        vector = b"" if self.withheld_vector else self.parameter_value(parameter)
        options = {"AS": f"__{name}_score"}
        while not self.accept("]"):
            option = self.match_pattern(WORD).upper()
            options[option] = (
                self.parse_parameter() if self.peek() == "$" else self.match_pattern(re.compile(r"[\w.]+"))
            )
        options |= {name.removeprefix("$").upper(): value for name, value in self.parse_attributes().items()}
        check_options(options, KNN_OPTIONS)
        if not 0 < count <= 1_000_000 or count != int(count):
            raise QueryError("ERR the K of KNN must be a whole number from 1 to 1000000")
        reach = options.get("EF_RUNTIME", "0")
        if "EF_RUNTIME" in options and not (reach.isdecimal() and 0 < int(reach[:9]) <= REACH_MAX and len(reach) < 9):
            raise QueryError(f"ERR EF_RUNTIME must be a number from 1 to {REACH_MAX}")
        exact = options.get("HYBRID_POLICY", "").upper() == "ADHOC_BF"
        return KnnClause(int(count), name, vector, options.get("YIELD_DISTANCE_AS", options["AS"]), int(reach), exact)

    def parse_attributes(self) -> dict[str, str]:
        """Parses the attributes after a condition: =>{$name: value; …}."""
        if not ATTRIBUTES_AHEAD.match(self.text, self.at):
            return {}
        self.accept("=>")
        pairs = (part.split(":", 1) for part in self.read_delimited("{", "}").split(";") if part.strip())
        return {pair[0].strip().lower(): self.resolve_parameter(pair[-1].strip()) for pair in pairs}

    def resolve_parameter(self, value: str) -> str:
        """Returns the parameter's value for `$name`, and any other value unchanged."""
        return to_str(self.parameter_value(value[1:])) if value.startswith("$") else value

    # ---- tokens ----

    def parse_bound(self) -> tuple[float, bool]:
        """Parses a bound of a range, and returns it with whether it is exclusive."""
        self.accept(",")
        outside = self.accept("(")
        text = self.parse_parameter() if self.peek() == "$" else self.match_pattern(NUMBER)
        return parse_range_bound("(" * outside + text)

    def parse_parameter(self) -> str:
        """Parses `$name`, and returns that parameter's value."""
        self.expect("$")
        return to_str(self.parameter_value(self.match_pattern(WORD)))

    def parameter_value(self, name: str) -> bytes:
        if name not in self.parameters:
            raise QueryError(f"No such parameter `{name}`")
        return self.parameters[name]

    def peek(self) -> str:
        """Skips whitespace, and returns the next character."""
        while self.text[self.at : self.at + 1].isspace():
            self.at += 1
        return self.text[self.at : self.at + 1]

    def accept(self, text: str) -> bool:
        self.peek()
        found = self.text[self.at : self.at + len(text)].upper() == text
        self.at += found * len(text)
        return found

    def expect(self, text: str) -> None:
        if not self.accept(text):
            self.raise_syntax_error()

    def match_pattern(self, pattern: re.Pattern[str]) -> str:
        return unescape(self.match_raw(pattern))

    def match_raw(self, pattern: re.Pattern[str]) -> str:
        self.peek()
        found = pattern.match(self.text, self.at)
        if not found:
            self.raise_syntax_error()
        self.at = found.end()
        return found[0]

    def read_delimited(self, opening: str, closing: str) -> str:
        self.expect(opening)
        end = re.escape(closing)
        found = re.compile(rf"((?:\\.|[^\\{end}])*){end}", re.DOTALL).match(self.text, self.at)
        if not found:
            self.raise_syntax_error()
        self.at = found.end()
        return found[1]

    def raise_syntax_error(self) -> NoReturn:
        raise QueryError(f"Syntax error at offset {self.at} near {self.text[self.at : self.at + 12]}")


def combine_nodes(op: str, parts: list[Node], flatten: bool) -> Node:
    """The conjunction or union of the parts. With `flatten`, it takes over the children of parts of the same kind."""
    if len(parts) == 1:
        return parts[0]
    children, depth = list[Node](), 0
    for part in parts:
        is_merged = flatten and part.op == op and not part.attributes
        children += part.children if is_merged else (part,)
        depth = max(depth, part.depth + (not is_merged))
    return operator_node(op, tuple(children), depth)


def operator_node(op: str, children: tuple[Node, ...], depth: int) -> Node:
    if depth > DEPTH_MAX:
        raise QueryError(f"ERR a query may nest at most {DEPTH_MAX} levels of different operators")
    return Node(op, children=children, depth=depth)


def unescape(text: str) -> str:
    return re.sub(r"\\(.)", r"\1", text, flags=re.DOTALL) if "\\" in text else text


def escape(text: str) -> str:
    return re.sub(r"([\\*'])", r"\\\1", text)


def tokenize_words(phrase: str, rules: int) -> tuple[str, ...]:
    """The words that the index would find in the text, in their original case."""
    data = to_bytes(phrase)
    return tuple(unescape(to_str(data[word.begin : word.end])) for word in tokenize(data, rules))


def parse_range_bound(text: str) -> tuple[float, bool]:
    """A bound of a range, and whether it is exclusive."""
    try:
        number = float(text.lstrip("("))
    except ValueError:
        number = math.nan
    if math.isnan(number):
        raise QueryError(f"ERR expected a number, not {text[:64]}")
    return number, text.startswith("(")


def check_pattern_length(pattern: str) -> str:
    if len(pattern) > PATTERN_CHARS_MAX:
        raise QueryError(f"ERR a wildcard or fuzzy pattern may have at most {PATTERN_CHARS_MAX} characters")
    return pattern


def check_options(given: dict[str, str], known: dict[str, str]) -> None:
    """Raises QueryError unless each option is known and its value matches the option's regular expression."""
    for name, value in given.items():
        if name not in known:
            raise QueryError(f"Invalid attribute {name.removeprefix('$')[:64]}")
        if not re.fullmatch(known[name], value, re.IGNORECASE | re.DOTALL | re.ASCII):
            raise QueryError(f"Invalid value ({value[:64]}) for `{name.removeprefix('$')}`")


def with_attributes(node: Node, attributes: dict[str, str]) -> Node:
    check_options(attributes, ATTRIBUTES | RANGE_ATTRIBUTES if node.op == "near" else ATTRIBUTES)
    if node.op in ("and", "or") and {"$slop", "$inorder"} & {*attributes}:
        slop, inorder = int(attributes.get("$slop", -1)), attributes.get("$inorder", "").lower() == "true"
        node = apply_slop(node, slop, inorder) if inorder or slop >= 0 else node
    if "$weight" in attributes and "$weight" in node.attributes:
        attributes = attributes | {"$weight": str(float(attributes["$weight"]) * float(node.attributes["$weight"]))}
    return replace(node, attributes=node.attributes | attributes)


def for_each_field(node: Node) -> Node:
    """@a|b:{x} matches if the condition holds for any of the fields."""
    if node.op == "not":
        return replace(node, children=tuple(map(for_each_field, node.children)))
    if len(node.fields) == 1:
        return node
    return Node("or", children=tuple(replace(node, fields=(name,)) for name in node.fields))


def has_words(node: Node) -> bool:
    return node.op in WORDY or (node.op in ("and", "or") and any(map(has_words, node.children)))


def apply_slop(tree: Node, slop: int, inorder: bool) -> Node:
    """Rewrites the query so that the words of each group must have at most `slop` others between them; slop < 0
    allows any number. Words that are restricted to different fields are not compared."""
    children = [apply_slop(child, slop, inorder) for child in tree.children]
    wordy = [child for child in children if has_words(child)]
    if tree.op != "and" or len(wordy) < 2 or all(child.op == "and" for child in wordy):
        return replace(tree, children=tuple(children))
    if any(child.op != "term" for child in wordy):
        raise QueryError("ERR SLOP and INORDER work on plain words only, not next to patterns, phrases or groups")
    attributes = {"$slop": str(slop if slop >= 0 else ANY_SLOP), "$inorder": str(inorder).lower()}
    parts = list[Node]()
    for fields in dict.fromkeys(child.fields for child in wordy):
        terms = [child for child in wordy if child.fields == fields]
        near = tuple(terms if inorder else {term.words: term for term in terms}.values())
        words = tuple(term.words[0] for term in near)
        phrase = Node("phrase", words, children=near, fields=fields, attributes=attributes)
        parts += terms if len(terms) == 1 else [phrase]
    return replace(tree, children=(*parts, *(child for child in children if not has_words(child))))


def restrict_to_fields(node: Node, fields: tuple[str, ...]) -> Node:
    """Restricts all words in the subtree that name no field to `fields`, as in @title:(a | "b c")."""
    children = tuple(restrict_to_fields(child, fields) for child in node.children)
    return replace(node, children=children, fields=node.fields or (() if children else fields))


def parse(text: str, parameters: dict[str, bytes], rules: int = 0) -> tuple[Node, KnnClause | None]:
    """Parses a query into its tree and its KNN clause. `rules` are the index's tokenizer flags (Schema.rules)."""
    if len(text) <= CACHED_CHARS_MAX and 0 < len(parameters) <= CACHED_PARAMETERS_MAX:
        small = tuple([(name, value if len(value) <= CACHED_BYTES_MAX else None) for name, value in parameters.items()])
        if sum(map(len, parameters)) <= CACHED_CHARS_MAX and (found := _parse_cached(text, small, rules)):
            tree, nearest, vector = found
            return tree, structs.replace(nearest, vector=parameters[vector]) if nearest and vector else nearest
    return Parser(text, parameters, rules).parse_query()


@lru_cache(256)
def _parse_cached(
    text: str, parameters: tuple[tuple[str, bytes | None], ...], rules: int
) -> tuple[Node, KnnClause | None, str] | None:
    """Parses a query for the cache, with large parameters such as vectors withheld as None. Also returns the name of
    KNN's vector if it was withheld. Returns None if the query is invalid or needs another withheld value."""
    given = {name: value for name, value in parameters if value is not None}
    parser = Parser(text, given, rules, dict(parameters).keys() - given.keys())
    try:
        return *parser.parse_query(), parser.withheld_vector
    except QueryError:
        return None
