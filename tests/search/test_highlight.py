"""What HIGHLIGHT and SUMMARIZE make of texts."""

import pytest

from workers.engines.registry import EngineCatalog
from workers.engines.search.highlight import Highlight, Meant, Summary, word_matcher
from workers.engines.search.query import parse
from workers.engines.search.request import parse_search
from workers.engines.search.schema import Field, Schema, SchemaError, parse_create, to_bytes

SCHEMA = Schema("idx", 1, "HASH", [""], [Field("title", "title", "TEXT")], [])


def meant(query: str, verbatim: bool = False) -> Meant:
    return word_matcher(SCHEMA, parse(query, {})[0], verbatim)


@pytest.mark.parametrize(
    ("query", "shown"),
    [
        ("run", "[Running], she runs to a doctor"),
        ("doc*", "Running, she runs to a [doctor]"),
        ('"she runs"', "Running, [she] [runs] to a doctor"),
        ("doctor -she", "Running, she runs to a [doctor]"),
    ],
)
def test_words_are_highlighted(query: str, shown: str) -> None:
    text = "Running, she runs to a doctor"
    expected = shown.replace("she runs to", "she [runs] to") if query == "run" else shown
    assert Highlight(None, "[", "]").apply(text.encode(), meant(query), 0).decode() == expected


def test_the_parts_with_most_hits_make_the_summary() -> None:
    text = " ".join(f"w{number}" if number % 40 else "hit" for number in range(200)) + " hit hit"
    shown = Summary(None, parts=2, words=4, separator="|").apply(text.encode(), meant("hit"), 0)
    assert shown == b"hit w1|w199 hit hit|"
    assert Summary(None, 1, 3, "").apply(b"one two three four", meant("five"), 0) == b"one two three"


def test_what_declarations_refuse_by_name() -> None:
    fields, vector = ["SCHEMA", "title", "TEXT"], ["TYPE", "FLOAT32", "DISTANCE_METRIC", "L2"]
    for words, named in (
        (["FILTER", "@a>1", *fields], "FILTER"),
        (["LANGUAGE", "klingon", *fields], "klingon"),
        ([*fields, "PHONETIC", "dm:en"], "PHONETIC"),
        ([*fields, "title", "TAG"], "title"),
        ([*fields, "x", "GEOPOINT"], "x"),
        ([*fields, "v", "VECTOR", "FLAT", "2", "DIM", "3"], "DISTANCE_METRIC"),
        ([*fields, "v", "VECTOR", "FLAT", "6", *vector, "DIM", "0000000019999999999"], "dimensions"),
        (["PREFIX", "1", "p" * 70_000, *fields], "65535"),
        ([*fields, "\udcff", "TAG"], "UTF-8"),
    ):
        with pytest.raises(SchemaError, match=named):
            parse_create([b"ft.create", b"idx", *map(to_bytes, words)])
    for option in ("EXPLAINSCORE", "EXPANDER none", "NOSUCH"):
        with pytest.raises(SchemaError, match=f"(?i){option.split()[0]}"):
            parse_search([b"a b", *option.encode().split()]).parse_query(SCHEMA)


def test_names_of_indexes() -> None:
    schemas = EngineCatalog().with_index(SCHEMA, 50).with_alias("also", "idx")
    assert schemas.find("also") == schemas.find("idx") is not None
    altered = schemas.with_added_fields(schemas.indexes[0], [Field("tag", "tag", "TAG")])
    assert [index.number for index in altered.indexes] == [2] and altered.find("also") == altered.indexes[0]
    assert (
        altered.with_alias("also", None).find("also") is None
        and altered.without_index(altered.indexes[0]).aliases == {}
    )
