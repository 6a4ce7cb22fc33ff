"""A word scores once, whichever of its stems, completions, misspellings or synonyms a document has."""

import math
import random

import pytest

from tests.search.client import Client
from tests.search.test_index import Group, find
from tests.seeds import run_seed
from workers.engines.search.lexicon import Lexicon
from workers.engines.search.plan import OTHER_FORM
from workers.engines.search.scorers import BY_WORDS

TEXTS = {
    "about": "server server host host",
    "rare": "hosted sever serverless machine",
    "both": "paint brush x x",
    "forms": "paints painted painting x",
    **{f"other{n}": ("server host x x", "paint x x x", "brush x x x", "x x x x")[n % 4] for n in range(80)},
}


def filled(processes: int = 3) -> Client:
    client = Client("SCHEMA body TEXT", processes, Lexicon(synonyms={"idx": {"a": ["host", "machine"]}}))
    for key, text in TEXTS.items():
        client.put(key, body=text)
    return client


@pytest.mark.parametrize(
    ("query", "best"), [("host", "about"), ("serv*", "about"), ("%server%", "about"), ("paint|brush", "both")]
)
def test_rare_forms_do_not_come_first(query: str, best: str) -> None:
    one, three = filled(1), filled(3)
    assert three.keys(query)[0] == best
    assert (
        best.encode() in three.ask(*f"ft.aggregate {query} ADDSCORES LOAD 1 @__key SORTBY 2 @__score DESC".split())[1]
    )
    for scorer in BY_WORDS:
        search = "ft.search", query, "WITHSCORES", "SCORER", scorer, "LIMIT", "0", "99"
        assert one.ask(*search) == three.ask(*search)


def test_scores_are_bm25_of_the_summed_frequencies() -> None:
    """There are enough documents for several windows, and for the loop of frequent terms."""
    rng, group = random.Random(run_seed()), Group()
    shares = {"walk": 20, "walks": 2, "walked": 1, "dog": 1, "dogs": 2}
    texts = {b"%d" % n: rng.choices([*shares], [*shares.values()], k=rng.randrange(1, 9)) for n in range(11_000)}
    for key, text in texts.items():
        group.put(key, {"title": text[0].encode(), "body": " ".join(text[1:]).encode()})
    average = sum(map(len, texts.values())) / len(texts)

    def model(word: str) -> dict[bytes, float]:
        forms = {form: 1 if form == word else OTHER_FORM for form in shares if form[0] == word[0]}
        having = max(sum(form in text for text in texts.values()) for form in forms)
        idf = math.log(1 + (len(texts) - having + 0.5) / (having + 0.5))
        counts = ((key, sum(forms.get(one, 0) for one in text), len(text)) for key, text in texts.items())
        return {key: idf * n * 2.2 / (n + 0.3 + 0.9 * length / average) for key, n, length in counts if n}

    walks, dog = model("walks"), model("dog")
    for query, keys in (("walks dog", walks.keys() & dog), ("walks|dog", texts)):
        assert find([group], query) == pytest.approx({key: walks.get(key, 0) + dog.get(key, 0) for key in keys})
