"""Words and tags follow Unicode's character classes and case, and may have any length."""

import ctypes.util

import pytest

from nodedb_node.native.index import normalize_term, tokenize
from tests.search.client import Client


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("she said \u201cjam\u201d", "she said jam"),
        ("Anna\u2019s north\u2014south", "anna s north south"),
        ("a\u00a0b\u200bc\u3000d\uff0ce", "a b c d e"),
        ("Redis® 5€ \u2764\ufe0fyou", "redis ® 5 € \u2764 you"),
        ("हिन्दी cafe\u0301 a_1", "हिन्दी cafe\u0301 a_1"),
        ("a\\\u2014b c\\-d", "a\u2014b c-d"),
    ],
)
def test_where_words_end(text: str, words: str) -> None:
    assert [word.folded.decode() for word in tokenize(text.encode())] == words.split()


def test_folding_agrees_with_python_for_every_letter() -> None:
    """Python may know a later version of Unicode than the system's utf8proc."""
    category = ctypes.CDLL(ctypes.util.find_library("utf8proc")).utf8proc_category  # 0 if unassigned
    for letter in map(chr, range(0x1E944)):
        if len(letter.casefold()) == 1 and not 0xD800 <= ord(letter) < 0xE000 and category(ord(letter)):
            assert normalize_term(letter).decode() == letter.casefold(), hex(ord(letter))
    assert normalize_term("İ\u1e9eß").decode() == "ißß"


@pytest.mark.parametrize("word", ["NGUYỄN", "Ștefan", "ΟΔΟΣ", "Ґанок", "Երևան", "İzmir"])
def test_words_and_tags_are_found_in_lower_case(word: str) -> None:
    client, lower = Client("SCHEMA t TEXT tag TAG"), word.replace("İ", "i").lower()
    client.put("1", t=word, tag=word)
    assert client.keys(f"@t:{lower}") == client.keys(f"@tag:{{{lower}}}") == client.keys(f"{lower[:2]}*") == ["1"]


def test_queries_are_split_like_documents() -> None:
    client = Client("SCHEMA t TEXT")
    client.put("1", t="north\u2014south Москва")
    for query in (
        "north\u2014south",
        "north \u2014 south",
        "north\u2014so*",
        '"north\u2014south"',
        "%мосва%",
        "w'м?сква'",
    ):
        assert client.keys(query) == ["1"], query
    assert client.keys("\u2014") == []
    marked = client.ask("ft.search", "south %мосва%", "HIGHLIGHT")[2][1].decode()
    assert marked == "north\u2014<b>south</b> <b>Москва</b>"


def test_chinese_next_to_punctuation() -> None:
    client = Client("LANGUAGE chinese SCHEMA t TEXT")
    client.put("1", t="你好\uff0cRedis\uff01世界")
    for query in ("redis", "你好\uff0cRedis", "世界*", "界"):
        assert client.keys(query) == ["1"], query
    assert client.keys("好世") == []


def test_long_words_and_tags_are_not_truncated() -> None:
    client, stem = Client("SCHEMA t TEXT tag TAG"), "x" * 5000
    for name in ("ann", "bob"):
        client.put(name, t=stem + name, tag=stem + name)
    assert client.keys(f"@t:{stem}bob") == client.keys(f"@tag:{{{stem}bob}}") == client.keys("@tag:{*bob}") == ["bob"]
    assert client.keys(f"@tag:{{{stem}eve}}") == []


def test_phrases_are_found_at_the_end_of_a_long_text() -> None:
    client = Client("SCHEMA t TEXT", 1)
    for _ in range(5):  # the older versions are compacted away
        client.put("1", t="red fox " + "filler " * 70_000 + "fox den far away red")
    assert client.keys('"fox den"') == client.keys('"red fox"') == ["1"]
    assert client.keys("den red", "SLOP", "0") == []
