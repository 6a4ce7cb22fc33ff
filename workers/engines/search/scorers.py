"""The scoring functions of search: their names, their term weights, and the scaling of final scores. Pure."""

from __future__ import annotations

import math
from collections.abc import Callable

from nodedb_node._native import lib
from workers.engines.search.schema import ArgumentReader, SchemaError

USUAL = "BM25STD"
BY_WORDS: dict[str, int] = {
    USUAL: lib.ND_SCORER_BM25STD,
    "BM25STD.NORM": lib.ND_SCORER_BM25STD,
    "BM25STD.TANH": lib.ND_SCORER_BM25STD,
    "TFIDF": lib.ND_SCORER_TFIDF,
    "TFIDF.DOCNORM": lib.ND_SCORER_DOCNORM,
    "BM25": lib.ND_SCORER_BM25,
    "DISMAX": lib.ND_SCORER_DISMAX,
}
BY_DOCUMENT = {"DOCSCORE": 1.0, "HAMMING": 0.0}  # constant scores, since indexes store no document scores or payloads
TANH_FACTOR = 4


def parse_scorer(words: ArgumentReader) -> str:
    """Parses the argument of SCORER."""
    name = words.take("the scorer").upper()
    if name not in BY_WORDS and name not in BY_DOCUMENT:
        raise SchemaError(f"No such scorer {name[:64]}: use one of {', '.join([*BY_WORDS, *BY_DOCUMENT])}")
    return name


def idf(name: str, documents: int, count: int) -> float:
    """Returns the inverse document frequency of a word that occurs in `count` documents."""
    scorer = BY_WORDS.get(name, lib.ND_SCORER_DISMAX)
    if scorer == lib.ND_SCORER_BM25STD:
        return math.log(1 + (documents - count + 0.5) / (count + 0.5))
    return 1.0 if scorer == lib.ND_SCORER_DISMAX else math.floor(math.log2(1 + documents / max(count, 1)))


def score_scaler(name: str, best: float) -> Callable[[float], float]:
    """Returns the function from a raw score to the reported one, given the best raw score."""
    if name in BY_DOCUMENT:
        return lambda score: BY_DOCUMENT[name]
    if name == "BM25STD.NORM":
        return lambda score: score / best if best else 0.0
    if name == "BM25STD.TANH":
        return lambda score: math.tanh(score / TANH_FACTOR)
    return lambda score: score
