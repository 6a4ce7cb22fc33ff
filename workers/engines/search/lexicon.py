"""Synonym groups and spelling dictionaries. Pure.

They are part of the catalog that all nodes share (schema.py). Words are in lower case, as in the index.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from msgspec import Struct, structs

from nodedb_node.native.index import normalize_term

Synonyms = Mapping[str, Sequence[str]]  # groups of words that mean the same


class Lexicon(Struct, frozen=True, omit_defaults=True):
    """All synonym groups and dictionaries."""

    synonyms: dict[str, dict[str, list[str]]] = {}  # groups of each index, by its name
    dictionaries: dict[str, list[str]] = {}

    @property
    def size(self) -> int:
        groups = [words for groups in self.synonyms.values() for words in groups.values()]
        return sum(map(len, [*groups, *self.dictionaries.values()]))

    def with_synonyms(self, index: str, group: str, words: Iterable[str]) -> Lexicon:
        """Returns a copy with the words added to an index's synonym group."""
        groups = self.synonyms.get(index, {})
        more = [*dict.fromkeys([*groups.get(group, []), *map(fold_case, words)])]
        return structs.replace(self, synonyms=self.synonyms | {index: groups | {group: more}})

    def without_index(self, index: str) -> Lexicon:
        """Returns a copy without the index's synonyms."""
        left = {name: groups for name, groups in self.synonyms.items() if name != index}
        return structs.replace(self, synonyms=left)

    def with_dictionary_words(self, name: str, words: Iterable[str]) -> Lexicon:
        """Returns a copy with the words added to a dictionary."""
        more = sorted({*self.dictionaries.get(name, []), *words})
        return structs.replace(self, dictionaries=self.dictionaries | {name: more})

    def without_dictionary_words(self, name: str, words: Iterable[str]) -> Lexicon:
        """Returns a copy with the words removed from a dictionary, which is dropped if it becomes empty."""
        left = sorted({*self.dictionaries.get(name, [])} - {*words})
        others = {other: of for other, of in self.dictionaries.items() if other != name}
        return structs.replace(self, dictionaries=others | {name: left} if left else others)


def fold_case(word: str) -> str:
    return normalize_term(word).decode("utf-8", "surrogateescape")


def synonym_groups_by_word(synonyms: Synonyms) -> dict[str, list[str]]:
    """The groups that each word is in."""
    found = dict[str, list[str]]()
    for group, words in synonyms.items():
        for word in words:
            found.setdefault(word, []).append(group)
    return found
