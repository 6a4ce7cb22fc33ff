"""FT.SPELLCHECK, which suggests corrections for query terms that occur in no document. Pure."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from nodedb_node._native import lib
from nodedb_node.native.index import within_edit_distance
from workers import resp
from workers.engines.search.lexicon import Lexicon
from workers.engines.search.plan import merge_term_stats
from workers.engines.search.query import Node, check_pattern_length, parse
from workers.engines.search.recheck import QueryContext
from workers.engines.search.schema import ArgumentReader, Schema, SchemaError, to_str
from workers.engines.search.wire import AS_IT_IS, TERMS_MAX, CountTerms, Pattern, TermStats

DISTANCE_MAX = 4


@dataclass
class SpellcheckRequest:
    """The parsed arguments of FT.SPELLCHECK."""

    query: str
    distance: int = 1
    include: list[str] = field(default_factory=list)  # dictionaries of additional suggestions
    exclude: list[str] = field(default_factory=list)  # dictionaries of words that need no correction


def parse_spellcheck(argv: list[bytes]) -> SpellcheckRequest:
    """Parses FT.SPELLCHECK's arguments, starting at the query. Raises SchemaError."""
    words = ArgumentReader(map(to_str, argv))
    found = SpellcheckRequest(words.take("the query"))
    while words:
        match words.take("an option").upper():
            case "DISTANCE":
                found.distance = words.take_integer("DISTANCE", 1, DISTANCE_MAX)
            case "DIALECT":
                words.take_integer("DIALECT", 1, 4)
            case "TERMS":
                which = words.accept_keyword("INCLUDE", "EXCLUDE")
                if not which:
                    raise SchemaError("ERR TERMS must be followed by INCLUDE or EXCLUDE and a dictionary")
                (found.include if which == "INCLUDE" else found.exclude).append(words.take("the dictionary"))
            case option:
                raise SchemaError(f"ERR FT.SPELLCHECK does not support {option[:64]}")
    return found


def query_words(node: Node, schema: Schema) -> Iterator[str]:
    if node.op in ("term", "phrase"):
        yield from (to_str(schema.fold_word(check_pattern_length(word))) for word in node.words if word)
    for child in node.children:
        yield from query_words(child, schema)


async def suggest_corrections(
    others: QueryContext,
    schema: Schema,
    check: SpellcheckRequest,
    lexicon: Lexicon,
    rest: Callable[[], Awaitable[None]],
) -> dict[str, dict[str, float]]:
    """Returns suggestions for each unknown word, with the share of documents that contain them, most frequent first.
    `rest` yields to other queries."""
    fold = schema.fold_word
    passed = {to_str(fold(word)) for word in (*schema.stopwords, *dictionary_words(lexicon, check.exclude))}
    tree, _ = parse(check.query, {}, schema.tokenizer_flags)
    words = [word for word in dict.fromkeys(query_words(tree, schema)) if word not in passed]
    patterns = [Pattern(how, fold(word)) for word in words for how in (AS_IT_IS, lib.ND_EXPAND_FUZZY + check.distance)]
    known = (
        merge_term_stats(await others.query_all(CountTerms(schema.number, patterns), TermStats))
        if patterns
        else TermStats()
    )
    right = {word: fold(word) for word in dictionary_words(lexicon, check.include)}
    found = dict[str, dict[str, float]]()
    for word, itself, close in zip(words, known.terms[::2], known.terms[1::2], strict=True):
        if len(close) > TERMS_MAX:
            raise SchemaError(f"ERR more than {TERMS_MAX} terms are close to a word: lower the DISTANCE")
        if not any(itself.values()):
            found[word] = rank_suggestions(close, known.documents, similar_words(fold(word), right, check.distance))
            await rest()  # dictionaries may be long, and words many
    return found


def dictionary_words(lexicon: Lexicon, names: Sequence[str]) -> list[str]:
    """The words of these dictionaries; raises SchemaError."""
    for name in names:
        if name not in lexicon.dictionaries:
            raise SchemaError(f"the dictionary {name[:64]} does not exist")
    return [word for name in names for word in lexicon.dictionaries[name]]


def similar_words(word: bytes, words: Mapping[str, bytes], distance: int) -> list[str]:
    return [other for other, folded in words.items() if within_edit_distance(word, folded, distance)]


def rank_suggestions(close: Mapping[bytes, int], documents: int, right: Sequence[str]) -> dict[str, float]:
    worth = dict.fromkeys(right, 0.0) | {
        to_str(term): count / max(documents, 1) for term, count in close.items() if count
    }
    return dict(sorted(worth.items(), key=lambda one: (-one[1], one[0])))


def encode_reply(found: dict[str, dict[str, float]], version: int) -> bytes:
    """Encodes the suggestions as a RESP2 or RESP3 reply."""
    if version == 3:
        return resp.encode(
            {"results": {word: [{one: worth} for one, worth in of.items()] for word, of in found.items()}}, 3
        )
    return resp.encode(
        [["TERM", word, [[f"{worth:.17g}", one] for one, worth in of.items()]] for word, of in found.items()], 2
    )
