"""HIGHLIGHT and SUMMARIZE, which mark a query's matches in the text of a document. Pure."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from fnmatch import fnmatchcase

from msgspec import Struct, structs

from nodedb_node.native.index import tokenize, within_edit_distance
from workers.engines.search.query import WORDY, Node
from workers.engines.search.schema import ArgumentReader, Schema, to_bytes, to_str
from workers.engines.search.stems import stem

Meant = Callable[[bytes], bool]  # tests whether the query matches a case-folded word


class Highlight(Struct, frozen=True):
    """The options of HIGHLIGHT. `fields` is None for all fields."""

    fields: list[str] | None
    before: str = "<b>"
    behind: str = "</b>"

    def apply(self, value: bytes, meant: Meant, rules: int) -> bytes:
        parts, at = list[bytes](), 0
        for begin, end, word in tokenize(value, rules):
            if meant(word):
                parts += [value[at:begin], to_bytes(self.before), value[begin:end], to_bytes(self.behind)]
                at = end
        return b"".join(parts) + value[at:]


class Summary(Struct, frozen=True):
    """The options of SUMMARIZE, which selects the fragments of a text with the most matches."""

    fields: list[str] | None
    parts: int = 3
    words: int = 20  # words per fragment
    separator: str = "... "

    def apply(self, value: bytes, meant: Meant, rules: int) -> bytes:
        places = [*tokenize(value, rules)]
        found = [number for number, word in enumerate(places) if meant(word.folded)]
        chosen = list[tuple[int, int]]()  # the first and last word of each fragment
        worth = dict[tuple[int, int], int]()
        for at, first in enumerate(found):
            behind = bisect_left(found, first + self.words)
            last = found[behind - 1]
            around = (self.words - (last - first + 1)) // 2  # words on either side
            worth[max(0, first - around), min(len(places) - 1, last + around)] = behind - at
        for part in sorted(worth, key=lambda part: (-worth[part], part)):
            if len(chosen) < self.parts and all(part[1] < other[0] or other[1] < part[0] for other in chosen):
                chosen.append(part)
        shown = sorted(chosen) or [(0, min(self.words, len(places)) - 1)] * bool(places)
        return b"".join(
            value[places[first].begin : places[last].end] + to_bytes(self.separator) for first, last in shown
        )


def parse_highlight(words: ArgumentReader) -> Highlight:
    """Parses the options after HIGHLIGHT."""
    fields = words.take_counted_list("fields") if words.accept_keyword("FIELDS") else None
    if words.accept_keyword("TAGS"):
        return Highlight(fields, words.take("the opening tag"), words.take("the closing tag"))
    return Highlight(fields)


def parse_summary(words: ArgumentReader) -> Summary:
    """Parses the options after SUMMARIZE."""
    found = Summary(words.take_counted_list("fields") if words.accept_keyword("FIELDS") else None)
    while option := words.accept_keyword("FRAGS", "LEN", "SEPARATOR"):
        match option:
            case "FRAGS":
                found = structs.replace(found, parts=words.take_integer("FRAGS", 1, 1000))
            case "LEN":
                found = structs.replace(found, words=words.take_integer("LEN", 1, 10_000))
            case _:
                found = structs.replace(found, separator=words.take("the separator"))
    return found


def non_negated_nodes(node: Node) -> Iterator[Node]:
    """Yields all nodes of the query, except for negated subtrees."""
    if node.op == "not":
        return
    yield node
    for child in node.children:
        yield from non_negated_nodes(child)


def word_matcher(schema: Schema, tree: Node, verbatim: bool, language: str = "") -> Meant:
    """Returns a predicate that tests whether the query matches a word of a document."""
    asked = language or schema.language
    plain, stems, patterns = set[bytes](), set[bytes](), list[tuple[Node, bytes]]()
    for node in non_negated_nodes(tree):
        words = [schema.fold_word(word) for word in node.words] if node.op in WORDY else []
        if node.op in ("term", "phrase"):
            plain |= set(words)
            stems |= {stem(asked, word) for word in words if node.op == "term" and not verbatim}
        else:
            patterns += [(node, word) for word in words]

    def matches_query_word(word: bytes) -> bool:
        return (
            word in plain
            or bool(stems and stem(schema.language, word) in stems)
            or any(pattern_matches(node, pattern, word) for node, pattern in patterns)
        )

    return matches_query_word


def pattern_matches(node: Node, pattern: bytes, word: bytes) -> bool:
    """Whether the node's folded pattern matches the word."""
    match node.op:
        case "prefix":
            return word.startswith(pattern)
        case "suffix":
            return word.endswith(pattern)
        case "infix":
            return pattern in word
        case "fuzzy":
            return within_edit_distance(pattern, word, int(node.numbers[0]))
    return fnmatchcase(to_str(word), to_str(pattern).replace("[", "[[]"))
