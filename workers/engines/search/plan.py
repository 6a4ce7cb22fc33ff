"""Compiles a parsed query to the conditions that C evaluates (csrc/search/query.h). Pure.

A word's weight depends on the documents of all processes. So a query first collects each process's document frequencies
and pattern expansions, and builds the conditions from their sums. Invariant: the process that answers the client builds
them once for all, so scores are identical to the last bit.
"""

from __future__ import annotations

import itertools
import math
import struct
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache

from nodedb_node._native import lib
from nodedb_node.native.index import TAG_MARK, QueryCondition, normalize_term, normalize_vector, to_float32, tokenize
from workers.engines.search.lexicon import Synonyms
from workers.engines.search.query import Node, QueryError, check_pattern_length, unescape
from workers.engines.search.schema import CHINESE, VECTOR_TYPES, Field, Schema, to_bytes, to_str
from workers.engines.search.scorers import USUAL, idf
from workers.engines.search.stems import stem
from workers.engines.search.wire import AS_IT_IS, RELATIONS, SHAPE, STEM, Pattern, TermStats

ALL_FIELDS = (1 << 64) - 1
EXPANSIONS_MAX = 1000  # a pattern that matches more terms gives all of its documents the same score
CHOICES_MAX = 1024  # combinations of word forms that SLOP and INORDER try
OTHER_FORM = 0.5  # what an occurrence of another form counts, beside 1 for the word as the query has it
PLAIN_CHARS_MAX = 64  # ASCII words up to this length are simply lower-cased, under all text rules.
HOW = {
    "prefix": lib.ND_EXPAND_PREFIX,
    "suffix": lib.ND_EXPAND_SUFFIX,
    "infix": lib.ND_EXPAND_INFIX,
    "pattern": lib.ND_EXPAND_PATTERN,
    "fuzzy": lib.ND_EXPAND_FUZZY,
}

Forms = dict[bytes, tuple[int, int]]  # the terms that stand for a word, each with its documents and its mask of fields


def merge_term_stats(answers: Sequence[TermStats]) -> TermStats:
    """Sums the term statistics of all processes."""
    terms: list[dict[bytes, int]] = [{} for _ in answers[0].terms]
    for answer in answers:
        for all_, own in zip(terms, answer.terms, strict=True):
            for term, count in own.items():
                all_[term] = all_.get(term, 0) + count
    chosen = [dict(sorted(found.items())) for found in terms]
    may_grow = len(answers) > 1 and any(answer.may_grow for answer in answers)
    return TermStats(sum(one.documents for one in answers), sum(one.words for one in answers), chosen, may_grow)


@lru_cache(64)
def folded_stopwords(words: tuple[str, ...], rules: int) -> frozenset[bytes]:
    """The words that a query skips: the stop words, and the empty word that stands for punctuation."""
    return frozenset(normalize_term(word, rules) for word in (*words, ""))


class QueryPlan:
    """A query's plan: the term statistics to collect, and the conditions that are built from them."""

    def __init__(
        self,
        schema: Schema,
        tree: Node,
        infields: Sequence[str] = (),
        scored: bool = True,
        verbatim: bool = False,
        language: str = "",
        scorer: str = USUAL,
        stopwords: bool = True,
    ) -> None:
        """`language` is the query's, and defaults to the index's. With `stopwords`, stop words are skipped."""
        self._scorer = scorer
        tree = segment_chinese(tree, schema)
        self._schema, self._tree, self._scored, self._verbatim = schema, tree, scored, verbatim
        self._language = language or schema.language
        self._texts = schema.text_field_bits()
        texts = (field for field in schema.fields if field.kind == "TEXT")
        self._with_stems = sum(1 << bit for bit, field in enumerate(texts) if not field.nostem)
        self._stopwords = folded_stopwords(tuple(schema.stopwords) if stopwords else (), schema.tokenizer_flags)
        self._infields = tuple(infields)
        self.patterns: list[Pattern] = list(dict.fromkeys(self._term_patterns(tree)))
        self._known: Mapping[Pattern, dict[bytes, int]] = {}
        self._documents, self._may_grow = 0, False

    def conditions(self, known: TermStats) -> list[QueryCondition]:
        self._known = dict(zip(self.patterns, known.terms, strict=True))
        self._documents, self._may_grow = known.documents, known.may_grow
        return self._compile_node(self._tree, 1.0)

    def _fold_word_case(self, word: str) -> bytes:
        is_plain = len(word) <= PLAIN_CHARS_MAX and word.isascii() and word.isalnum()
        return word.lower().encode() if is_plain else self._schema.fold_word(word)

    # ---- term statistics ----

    def _term_patterns(self, node: Node) -> Iterator[Pattern]:
        for child in node.children:
            yield from self._term_patterns(child)
        if node.op == "term" and (word := self._fold_word_case(node.words[0])) not in self._stopwords:
            with_stem = self._stem_pattern(node, word)
            if with_stem is not None:
                yield with_stem
            if (with_stem is None and self._scored) or self._stems_in_other_language(with_stem):
                yield Pattern(AS_IT_IS, word)
        elif node.op == "phrase" and self._scored:
            yield from (
                Pattern(AS_IT_IS, word) for word in map(self._fold_word_case, node.words) if word not in self._stopwords
            )
        elif node.op in HOW:
            yield self._expansion_pattern(node)

    def _stem_pattern(self, node: Node, word: bytes) -> Pattern | None:
        """Returns the pattern for all words with this word's stem, or None if stemming does not apply."""
        if self._verbatim or not self._field_mask(node) & self._with_stems:
            return None
        return Pattern(STEM, stem(self._language, word))

    def _stems_in_other_language(self, with_stem: Pattern | None) -> bool:
        """Whether the word is stemmed in a language other than the index's, which may give it a different stem."""
        return with_stem is not None and self._language != self._schema.language

    def _expansion_pattern(self, node: Node) -> Pattern:
        how = HOW[node.op] + sum(map(int, node.numbers))
        return Pattern(how, self._fold_word_case(node.words[0]), 0, EXPANSIONS_MAX + 1)

    def _resolve_field(self, node: Node, *kinds: str) -> tuple[int, Field]:
        name = node.fields[0]
        try:
            number = self._schema.field_number(name)
        except KeyError:
            raise QueryError(f"Unknown field `{name}`") from None
        field = self._schema.fields[number]
        if kinds and field.kind not in kinds:
            raise QueryError(f"Field `{name}` is {field.kind}, but this query needs {' or '.join(kinds)}")
        if field.silent:
            raise QueryError(f"Field `{name}` is NOINDEX, so it can be sorted by but not searched")
        return number, field

    def _tag_patterns(self, node: Node) -> list[Pattern]:
        number, field = self._resolve_field(node, "TAG")
        head, rules = bytes([TAG_MARK, number + 1]), self._schema.tokenizer_flags | field.exact * lib.ND_TEXT_EXACT
        return [tag_pattern(head, tag, rules, EXPANSIONS_MAX + 1) for tag in node.words]

    # ---- conditions ----

    def _field_mask(self, node: Node) -> int:
        """Returns the bit mask of the text fields in which the node may match."""
        names = node.fields or self._infields
        for name in names:
            if name not in self._texts:
                self._resolve_field(Node("term", fields=(name,)), "TEXT")
        return sum(1 << self._texts[name] for name in names) if names else ALL_FIELDS

    def _checked_field_names(self, node: Node) -> tuple[str, ...]:
        """Returns the names of the node's fields, after checking that they exist."""
        for name in node.fields:
            self._resolve_field(Node("empty", fields=(name,)), "TEXT", "TAG")
        return node.fields

    def _exact_form(self, node: Node, word: bytes) -> Forms:
        return {word: (self._known.get(Pattern(AS_IT_IS, word), {}).get(word, 0), self._field_mask(node))}

    def _forms(self, node: Node, word: bytes) -> Forms:
        """A word matches in any of the node's fields, and its other forms only in fields with stemming."""
        pattern = self._stem_pattern(node, word)
        if pattern is None:
            return self._exact_form(node, word)
        fields, counts = self._field_mask(node), self._known.get(pattern, {})
        forms = {text: (n, fields if text == word else fields & self._with_stems) for text, n in counts.items()}
        return forms | self._exact_form(node, word) if self._stems_in_other_language(pattern) else forms

    def _compile_word(self, word: bytes, forms: Forms, weight: float) -> list[QueryCondition]:
        """Compiles a word that scores once, whichever of its forms a document has."""
        if not forms:
            return _match_nothing()
        documents, _ = max(forms.values())
        weight *= idf(self._scorer, self._documents, documents) if self._scored else 0.0
        is_summed = len(forms) > 1 and weight != 0
        own = 1.0 if is_summed else weight
        other = own * OTHER_FORM if word in forms and forms[word][0] else own
        terms = [
            QueryCondition(lib.ND_NODE_TERM, text=text, fields=fields, weight=own if text == word else other)
            for text, (_, fields) in forms.items()
        ]
        if is_summed:
            return [QueryCondition(lib.ND_NODE_FORMS, 1 + len(terms), weight=weight), *terms]
        return terms if len(terms) == 1 else [QueryCondition(lib.ND_NODE_OR, 1 + len(terms)), *terms]

    def _compile_synonyms(self, nodes: Sequence[Node], weight: float) -> list[QueryCondition]:
        """Compiles a word, which comes first, with its synonyms as further forms."""
        return self._compile_word(self._fold_word_case(nodes[0].words[0]), self._forms_of_all(nodes), weight)

    def _forms_of_all(self, nodes: Sequence[Node]) -> Forms:
        forms = Forms()
        for node in nodes:
            for text, (documents, fields) in self._forms(node, self._fold_word_case(node.words[0])).items():
                forms[text] = documents, fields | forms.get(text, (0, 0))[1]
        return forms

    def _compile_near_words(self, node: Node, weight: float) -> list[QueryCondition]:
        """Compiles the words of SLOP or INORDER. They score as usual, and one choice of their forms must be near."""
        words = [child for child in node.children if not self._is_stopword(child)]
        forms = [self._forms_of_all(word.children or [word]).items() for word in words]
        if math.prod(map(len, forms)) > CHOICES_MAX:
            raise QueryError("ERR these words have too many forms for SLOP and INORDER: use fewer, or VERBATIM")
        phrases = [
            _phrase_of(
                node,
                [
                    [QueryCondition(lib.ND_NODE_TERM, text=text, fields=fields, weight=0.0)]
                    for text, (_, fields) in choice
                ],
            )
            for choice in itertools.product(*forms)
        ]
        scored = [self._compile_node(word, weight) for word in words]
        return _combine_conditions(lib.ND_NODE_AND, [*scored, _match_any(phrases)]) if words else _match_nothing()

    def _compile_node(self, node: Node, weight: float) -> list[QueryCondition]:
        weight *= float(node.attributes.get("$weight", 1))
        match node.op:
            case "all":
                return [QueryCondition(lib.ND_NODE_ALL)]
            case "term":
                word = self._fold_word_case(node.words[0])
                return self._compile_word(word, self._forms(node, word), weight)
            case "phrase" if node.children and self._schema.language != CHINESE:
                return self._compile_near_words(node, weight)
            case "phrase":
                texts = [text for text in map(self._fold_word_case, node.words) if text not in self._stopwords]
                words = [self._compile_word(text, self._exact_form(node, text), weight) for text in texts]
                return _phrase_of(node, words) if words else _match_nothing()
            case "empty":
                heads = [
                    bytes([TAG_MARK, self._schema.field_number(name) + 1]) for name in self._checked_field_names(node)
                ]
                return _match_any([[QueryCondition(lib.ND_NODE_TERM, text=head, fields=ALL_FIELDS)] for head in heads])
            case "tag":
                return _match_any([self._compile_tag(pattern) for pattern in self._tag_patterns(node)])
            case "keys":
                listed = b"".join(struct.pack("<I", len(key)) + key for key in map(to_bytes, node.words))
                return [QueryCondition(lib.ND_NODE_KEYS, text=listed)]
            case "range" | "geo" | "near" | "missing":
                return self._compile_value_filter(node)
            case "shape":
                number, _ = self._resolve_field(node, "GEOSHAPE")
                return [shape_condition(number, *node.words)]
            case "not" | "optional":
                op = lib.ND_NODE_NOT if node.op == "not" else lib.ND_NODE_OPTIONAL
                return _combine_conditions(op, [self._compile_node(node.children[0], weight)])
            case "and":
                kept = [child for child in node.children if not self._is_stopword(child)] or node.children
                return _combine_conditions(lib.ND_NODE_AND, [self._compile_node(child, weight) for child in kept])
            case "or" if node.of_synonyms and all(child.op == "term" for child in node.children):
                return self._compile_synonyms(node.children, weight)
            case "or":
                return _combine_conditions(
                    lib.ND_NODE_OR, [self._compile_node(child, weight) for child in node.children]
                )
        return self._compile_expansion(node, weight)

    def _compile_expansion(self, node: Node, weight: float) -> list[QueryCondition]:
        """Compiles a prefix, suffix, wildcard or fuzzy word."""
        pattern, fields = self._expansion_pattern(node), self._field_mask(node)
        counts = self._known.get(pattern, {})
        if len(counts) > EXPANSIONS_MAX:
            return [self._unexpanded_condition(pattern, fields, weight if self._scored else 0.0)]
        known = self._compile_word(pattern.text, {text: (n, fields) for text, n in counts.items()}, weight)
        return _match_any([known, [self._unexpanded_condition(pattern, fields, 0.0)]]) if self._may_grow else known

    def _compile_tag(self, pattern: Pattern) -> list[QueryCondition]:
        if pattern.how >= 0:
            return [self._unexpanded_condition(pattern, ALL_FIELDS, 0.0)]
        return [QueryCondition(lib.ND_NODE_TERM, text=pattern.text, fields=ALL_FIELDS)]

    def _unexpanded_condition(self, pattern: Pattern, fields: int, weight: float) -> QueryCondition:
        """The condition for a pattern whose terms are not listed: each process expands it by itself."""
        how, head = pattern.how, pattern.head
        return QueryCondition(lib.ND_NODE_PATTERN, text=pattern.text, fields=fields, weight=weight, low=how, high=head)

    def _is_stopword(self, node: Node) -> bool:
        return node.op == "term" and self._fold_word_case(node.words[0]) in self._stopwords

    def _compile_value_filter(self, node: Node) -> list[QueryCondition]:
        if node.op == "range":
            low, above, high, below = node.numbers
            low, high = (
                math.nextafter(low, math.inf) if above else low,
                math.nextafter(high, -math.inf) if below else high,
            )
            return [
                QueryCondition(lib.ND_NODE_RANGE, field=self._resolve_field(node, "NUMERIC")[0], low=low, high=high)
            ]
        if node.op == "geo":
            longitude, latitude, radius = node.numbers
            number, _ = self._resolve_field(node, "GEO")
            return [QueryCondition(lib.ND_NODE_CIRCLE, field=number, low=longitude, high=latitude, radius=radius)]
        if node.op == "missing":
            number, field = self._resolve_field(node)
            if field.kind == "GEOSHAPE":
                return _combine_conditions(lib.ND_NODE_NOT, [[shape_condition(number, "THERE", "")]])
            return [QueryCondition(lib.ND_NODE_MISSING, field=number)]
        number, field = self._resolve_field(node, "VECTOR")
        vector = query_vector(field, node.vector)
        return [QueryCondition(lib.ND_NODE_NEAR, field=number, radius=node.numbers[0], vector=vector)]


def shape_condition(field: int, relation: str, text: str) -> QueryCondition:
    return QueryCondition(SHAPE, field=field, text=to_bytes(text), low=RELATIONS.index(relation))


def tag_pattern(head: bytes, tag: str, rules: int, most: int) -> Pattern:
    """Converts a tag of the query to a Pattern. The tag is plain, has `*` at either end, or is w'pattern'."""
    if len(tag) > 2 and tag.startswith("w'") and tag.endswith("'"):
        return Pattern(
            HOW["pattern"], head + normalize_term(check_pattern_length(unescape(tag[2:-1])), rules), len(head), most
        )
    rest = tag[:-1]
    before, after = tag.startswith("*"), tag.endswith("*") and (len(rest) - len(rest.rstrip("\\"))) % 2 == 0
    plain = unescape(tag[before : len(tag) - after])
    how = {(True, True): "infix", (True, False): "suffix", (False, True): "prefix"}.get((before, after))
    return Pattern(HOW[how] if how else AS_IT_IS, head + normalize_term(plain, rules), len(head), most)


def query_vector(field: Field, raw: bytes) -> bytes:
    """Converts a query vector to the index's form: floats, normalized for cosine distance. Raises QueryError."""
    width = lib.nd_vector_width(VECTOR_TYPES[field.data_type])
    if len(raw) != width * field.dimension:
        raise QueryError(
            f"Error parsing vector similarity query: query vector blob size ({len(raw)}) does not match index's "
            f"expected size ({width * field.dimension})."
        )
    if (vector := to_float32(VECTOR_TYPES[field.data_type], raw)) is None:
        raise QueryError("ERR the query vector must consist of finite numbers within the range of FLOAT32")
    return normalize_vector(vector) if field.metric == "COSINE" else vector


def _combine_conditions(
    op: int, parts: Sequence[list[QueryCondition]], low: float = 0.0, high: float = 0.0
) -> list[QueryCondition]:
    return [QueryCondition(op, 1 + sum(map(len, parts)), low=low, high=high), *(row for part in parts for row in part)]


def _phrase_of(node: Node, words: Sequence[list[QueryCondition]]) -> list[QueryCondition]:
    anyhow = node.attributes.get("$inorder", "").lower() == "false"
    slop = max(0.0, float(node.attributes.get("$slop", 0)))
    return _combine_conditions(lib.ND_NODE_PHRASE, words, slop, float(anyhow))


def _match_any(parts: Sequence[list[QueryCondition]]) -> list[QueryCondition]:
    return _combine_conditions(lib.ND_NODE_OR, parts)


def _match_nothing() -> list[QueryCondition]:
    return _match_any([])


def segment_chinese(node: Node, schema: Schema) -> Node:
    """Rewrites a query for a Chinese index, where each ideograph is a word and a run of them is a phrase."""
    if schema.language != CHINESE:
        return node
    if node.op not in ("term", "phrase", "prefix", "suffix", "infix"):
        return replace(node, children=tuple(segment_chinese(child, schema) for child in node.children))
    words = tuple(part for word in node.words for part in _split_ideographs(word, schema.tokenizer_flags))
    if len(words) == len(node.words):
        return node
    if node.op in ("term", "phrase"):
        return replace(node, op="phrase", words=words)
    first = Node("term" if node.op == "prefix" else "suffix", words[:1], fields=node.fields)
    last = Node("term" if node.op == "suffix" else "prefix", words[-1:], fields=node.fields)
    whole = tuple(word for word in words if not word.isascii())  # wildcards add nothing to an ideograph
    inner = (Node("phrase", whole, fields=node.fields),) if len(whole) == len(words) else ()
    middle = (Node("term", (word,), fields=node.fields) for word in words[1:-1])
    return Node("and", children=inner or (first, *middle, last), attributes=node.attributes)


def _split_ideographs(word: str, rules: int) -> list[str]:
    """Splits a word at its ideographs. Punctuation is kept, since the query must have escaped it."""
    escaped = "".join(char if char.isalnum() or not char.isascii() else f"\\{char}" for char in word)
    return [to_str(part.folded) for part in tokenize(to_bytes(escaped), rules)] or [word]


def with_synonyms(node: Node, synonyms: Synonyms, schema: Schema) -> Node:
    """Rewrites the query so that each word also matches its synonyms."""
    same = dict[bytes, list[list[bytes]]]()  # the groups of each word
    for group in synonyms.values():
        words = [*map(schema.fold_word, group)]  # the catalog may have folded them by older rules
        for word in words:
            same.setdefault(word, []).append(words)
    return _expand_synonyms(node, same, schema) if same else node


def _expand_synonyms(node: Node, same: Mapping[bytes, list[list[bytes]]], schema: Schema) -> Node:
    if node.op != "term":
        return replace(node, children=tuple(_expand_synonyms(child, same, schema) for child in node.children))
    own = schema.fold_word(node.words[0])
    words = {word: None for group in same.get(own, []) for word in group if word != own}
    if not words:
        return node
    others = tuple(replace(node, words=(to_str(word),), attributes={}) for word in words)
    return Node("or", children=(replace(node, attributes={}), *others), attributes=node.attributes, of_synonyms=True)
