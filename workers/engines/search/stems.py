"""Stemming, by which a search for "running" also finds "runs". Pure.

Each word of an index is stemmed once, when it first appears. A query term expands to all words with its stem, so
the documents store nothing extra.
"""

from __future__ import annotations

from functools import cache

import Stemmer

from nodedb_node.native.index import TAG_MARK, SearchIndex
from workers.engines.search.schema import CHINESE


@cache
def stemmer(language: str) -> Stemmer.Stemmer:
    return Stemmer.Stemmer("english" if language == CHINESE else language, 0)  # ideographs have no stems


def stem(language: str, word: bytes) -> bytes:
    """Returns the word's stem, or the word itself if it is not valid text."""
    try:
        found: bytes = stemmer(language).stemWord(word)
        return found
    except UnicodeDecodeError:
        return word


class StemIndex:
    """The stems of one index's words."""

    def __init__(self, language: str) -> None:
        self._language = language
        self._forms: dict[bytes, tuple[bytes, ...]] = {}  # by stem: the words that differ from it
        self._count = 0  # of those words

    def add_new_words(self, index: SearchIndex) -> None:
        for word in index.take_new_terms():
            root = word if word[0] == TAG_MARK else stem(self._language, word)
            if root != word and word not in (known := self._forms.get(root, ())):
                self._forms[root] = (*known, word)
                self._count += 1
        if self._count > 2 * index.stats().terms:  # most have left the index
            left = ((root, tuple(filter(index.has_term, words))) for root, words in self._forms.items())
            self._forms = {root: words for root, words in left if words}
            self._count = sum(map(len, self._forms.values()))

    def words_with_stem(self, index: SearchIndex, wanted: bytes) -> list[bytes]:
        """Returns the index's words with this stem, in byte order."""
        itself = [wanted] if stem(self._language, wanted) == wanted else []
        return sorted(filter(index.has_term, [*itself, *self._forms.get(wanted, ())]))
