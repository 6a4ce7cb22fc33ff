"""Stemming, by which a search for "running" also finds "runs". Pure.

Each word of an index is stemmed once, when a query first needs it. A query term expands to all words with its stem, so
the documents store nothing extra.
"""

from __future__ import annotations

from functools import cache

import Stemmer

from nodedb_node.native.index import TAG_MARK, SearchIndex
from workers.engines.search.schema import CHINESE


@cache
def stemmer(language: str) -> Stemmer.Stemmer:
    return Stemmer.Stemmer("english" if language == CHINESE else language)  # ideographs have no stems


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
        self._compactions = self._seen = 0
        self._words: dict[bytes, list[bytes]] = {}

    def words_with_stem(self, index: SearchIndex, wanted: bytes) -> list[bytes]:
        """Returns the index's words with this stem, in byte order."""
        stats = index.stats()
        if stats.compactions != self._compactions:  # a compaction has renumbered the terms
            self._compactions, self._seen, self._words = int(stats.compactions), 0, {}
        for number in range(self._seen, stats.terms):
            word = index.term_text(number)
            if word[0] != TAG_MARK:
                self._words.setdefault(stem(self._language, word), []).append(word)
        self._seen = int(stats.terms)
        return sorted(self._words.get(wanted, []))
