"""What clients ask of words: synonyms, spelling, other languages, and how a query was understood."""

import asyncio
import struct

import pytest

from nodedb_node.membership import levels
from tests.search.client import EVERYBODY, Client
from workers import resp
from workers.engines.registry import EngineCatalog
from workers.engines.search.lexicon import Lexicon, synonym_groups_by_word
from workers.engines.search.schema import SchemaError
from workers.engines.search.wire import RunCommand


def told(reply: object) -> list[str]:
    return [part.decode() for part in reply] if isinstance(reply, list) else []


def test_words_that_mean_the_same_are_found_together() -> None:
    lexicon = Lexicon().with_synonyms("idx", "a", ["Boy", "child"]).with_synonyms("idx", "b", ["child", "baby"])
    assert synonym_groups_by_word(lexicon.synonyms["idx"]) == {"boy": ["a"], "child": ["a", "b"], "baby": ["b"]}
    client = Client("SCHEMA title TEXT", lexicon=lexicon)
    client.put("1", title="two boys")
    client.put("2", title="a baby")
    client.put("3", title="an old man")
    assert set(client.keys("child")) == {"1", "2"} and client.keys("boy -baby") == ["1"]
    assert client.keys("child", "VERBATIM") == [] and client.keys('"child"') == []
    assert client.keys("children man", "EXPANDER", "SYNONYM") == []


def test_all_words_that_are_taught_have_a_limit() -> None:
    many = Lexicon().with_dictionary_words("d", [str(number) for number in range(100_000)])
    schemas = EngineCatalog().with_lexicon(many)
    with pytest.raises(SchemaError, match="at most"):
        schemas.with_lexicon(many.with_synonyms("idx", "a", ["one"]))
    assert schemas.with_lexicon(many.without_dictionary_words("d", ["1"])).lexicon.size == 99_999
    assert Lexicon().with_dictionary_words("d", ["a", "b"]).without_dictionary_words("d", ["a", "b", "c"]) == Lexicon()


def test_the_language_of_a_query_gives_its_words_their_stems() -> None:
    german, english = Client("LANGUAGE german SCHEMA t TEXT"), Client("SCHEMA t TEXT")
    for client in (german, english):
        client.put("1", t="Die Kinder spielen")
    assert german.keys("Kindern") == german.keys("Kindern", "LANGUAGE", "german") == ["1"]
    assert german.keys("Kindern", "LANGUAGE", "english") == []
    assert german.keys("Kinder", "LANGUAGE", "english") == ["1"]  # as it stands there
    assert english.keys("Kind", "LANGUAGE", "german") == []
    marked = german.ask("ft.search", "Kindern", "HIGHLIGHT", "LANGUAGE", "german")
    assert marked[2][1].decode() == "Die <b>Kinder</b> spielen"


def test_what_may_have_been_meant() -> None:
    lexicon = Lexicon().with_dictionary_words("more", ["lore", "lorem", "lorm"])
    client = Client("SCHEMA f TEXT", lexicon=lexicon)
    client.put("1", f="some valid content")
    client.put("2", f="very important lorem ipsum")
    assert client.ask("ft.spellcheck", "impornant content") == [[b"TERM", b"impornant", [[b"0.5", b"important"]]]]
    assert client.ask("ft.spellcheck", "vlis") == [[b"TERM", b"vlis", []]]
    assert client.ask("ft.spellcheck", "vlis", "DISTANCE", "2") == [[b"TERM", b"vlis", [[b"0.5", b"valid"]]]]
    included = client.ask("ft.spellcheck", "lorm", "TERMS", "INCLUDE", "more")
    assert included == [[b"TERM", b"lorm", [[b"0.5", b"lorem"], [b"0", b"lore"], [b"0", b"lorm"]]]]
    assert client.ask("ft.spellcheck", "lorm", "TERMS", "EXCLUDE", "more") == []
    assert isinstance(client.ask("ft.spellcheck", "lorm", "TERMS", "EXCLUDE", "none"), resp.Error)
    assert isinstance(client.ask("ft.spellcheck", "lorm", "DISTANCE", "5"), resp.Error)


def test_others_are_served_while_many_words_are_checked() -> None:
    client, turns = Client("SCHEMA f TEXT", 1, Lexicon().with_dictionary_words("d", ["word"])), [0]
    words = " ".join(f"wort{number}" for number in range(200)).encode()
    argv = [b"ft.spellcheck", b"idx", words, b"TERMS", b"INCLUDE", b"d"]

    async def others() -> None:
        while True:
            turns[0] += 1
            await asyncio.sleep(0)

    async def check() -> bytes:
        beside = asyncio.create_task(others())
        try:
            return await client.processes[0]._run_command(RunCommand(1, argv, 2, 60_000, levels.OWN, 0, EVERYBODY, []))
        finally:
            beside.cancel()

    assert len(resp.decode(asyncio.run(check()))) == 200 and turns[0] >= 200


def test_how_a_query_was_understood() -> None:
    client = Client(
        "SCHEMA title TEXT price NUMERIC kind TAG at GEO v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
    )
    lines = told(client.ask("ft.explaincli", 'running -@title:"a b" @price:[1 (2] (x*|%y%) ~@kind:{c}'))
    assert lines[:8] == ["INTERSECT {", "  UNION {", "    running", "    +run(expanded)", "  }", "  NOT {", *lines[6:8]]
    for part in ("NUMERIC {1.000000 <= @price < 2.000000}", "PREFIX{x*}", "FUZZY{y}", "TAG:@kind {c}"):
        assert any(part in line for line in lines), part
    near = client.ask("ft.explain", "*=>[KNN 3 @v $q]", "PARAMS", "2", "q", "abcd")
    assert b"<WILDCARD>" in near and b"K=3 nearest vectors" in near
    assert isinstance(client.ask("ft.explain", "@none:cat"), resp.Error)


def test_what_each_part_of_a_query_finds() -> None:
    client = Client("SCHEMA t TEXT")
    for key, value in enumerate(("hello", "hell", "help", "helowa")):
        client.put(str(key), t=value)
    answer, profile = client.ask("ft.profile", "SEARCH", "LIMITED", "QUERY", "%hell% hel*", "NOCONTENT")
    assert answer[0] == 3 and [part[0].decode() for part in profile][:2] == ["Total profile time", "Parsing time"]
    whole = profile[4][1]
    assert profile[4][0] == b"Iterators profile" and whole[1] == b"INTERSECT" and whole[5] == 3
    assert whole[7][9] == b"The number of iterators in the union is 3"
    assert whole[8][9] == b"The number of iterators in the union is 4"
    rows, _ = client.ask("ft.profile", "AGGREGATE", "QUERY", "*", "LOAD", "1", "t")
    assert len(rows) == 5
    assert b"Iterators profile" in client.ask("ft.profile", "SEARCH", "QUERY", "hello", version=3)
    assert isinstance(client.ask("ft.profile", "QUERY", "hello"), resp.Error)


def test_neighbours_are_rows_of_an_aggregation() -> None:
    client = Client("SCHEMA t TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2")
    for number in range(10):
        client.put(str(number), t="cat" if number % 2 else "dog", v=bytes([0, 0, 128, 63 + number]))
    asked = "cat=>[KNN 2 @v $q AS far]", "PARAMS", "2", "q", bytes([0, 0, 128, 63])
    reply = client.ask(
        "ft.aggregate", *asked, "LOAD", "1", "@t", "APPLY", "@far + 1", "AS", "more", "SORTBY", "2", "@far", "DESC"
    )
    assert [row[::2] for row in reply[1:]] == [[b"t", b"far", b"more"]] * 2
    assert [float(row[3]) + 1 == float(row[5]) for row in reply[1:]] == [True, True]
    assert float(reply[1][3]) > float(reply[2][3]) > 0


def test_fields_come_in_the_order_in_which_steps_name_them() -> None:
    client = Client("SCHEMA t1 TEXT t2 TEXT n NUMERIC")
    client.put("1", t1="b", t2="a", n="637387878524969984")
    rows = client.ask("ft.aggregate", "*", "SORTBY", "4", "@t2", "ASC", "@t1", "ASC")
    assert rows[1] == [b"t2", b"a", b"t1", b"b"]
    assert client.ask("ft.aggregate", "*", "APPLY", "@n * 10", "AS", "n")[1] == [b"n", b"6373878785249699840"]


def test_how_documents_are_scored() -> None:
    """The scores that RediSearch's documentation and client libraries show."""
    client = Client("SCHEMA t TEXT")
    client.put("1", t="The quick brown fox jumps over the lazy dog")
    client.put(
        "2",
        t="Quick alice was beginning to get very tired of sitting by her quick sister on the bank, and of having "
        "nothing to do.",
    )
    for scorer, score in (
        ("TFIDF", 1),
        ("TFIDF.DOCNORM", 1 / 7),
        ("BM25", 2 / 8.9),
        ("DISMAX", 2),
        ("DOCSCORE", 1),
        ("HAMMING", 0),
        ("BM25STD.NORM", 1),
    ):
        found = client.ask("ft.search", "quick", "SCORER", scorer, "WITHSCORES", "NOCONTENT")
        assert float(found[2]) == pytest.approx(score), scorer
        rows = client.ask("ft.aggregate", "quick", "SCORER", scorer, "ADDSCORES", "SORTBY", "2", "@__score", "DESC")
        assert float(rows[1][1]) == pytest.approx(score), scorer
    best = client.ask("ft.search", "quick|sister|none", "SCORER", "DISMAX", "WITHSCORES", "NOCONTENT")
    assert [float(score) for score in best[2::2]] == [2, 1]
    assert isinstance(client.ask("ft.search", "quick", "SCORER", "none"), resp.Error)


def test_words_near_each_other_in_any_order() -> None:
    client = Client("SCHEMA t TEXT kind TAG")
    client.put("1", t="redis makes a fast server", kind="a")
    client.put("2", t="a server fast enough for people like redis", kind="b")
    client.put("3", t="fast redis", kind="a")
    assert client.keys("redis fast", "SLOP", "0") == client.keys('"redis fast"=>{$inorder: false}') == ["3"]
    assert set(client.keys("redis fast", "SLOP", "1")) == {"1", "3"}  # what is passed over takes no place
    assert set(client.keys("redis fast", "SLOP", "3")) == {"1", "2", "3"}
    assert client.keys("redis fast", "SLOP", "1", "INORDER") == ["1"]
    assert client.keys("(redis fast)=>{$slop: 5; $inorder: true}") == client.keys("redis fast", "INORDER") == ["1"]
    assert client.keys("redis fast @kind:{b}", "SLOP", "9") == ["2"]


def test_slop_and_inorder_match_other_forms_of_the_words() -> None:
    client = Client("SCHEMA t TEXT")
    client.put("1", t="running dogs")
    client.put("2", t="dog runs")
    client.put("3", t="run far away dog")
    assert set(client.keys("run dog", "SLOP", "0")) == {"1", "2"}
    assert set(client.keys("run dog", "INORDER")) == {"1", "3"}
    assert client.keys("run dog", "SLOP", "9") == client.keys("run dog")
    assert client.keys("run dog", "SLOP", "9", "VERBATIM") == ["3"]
    assert client.keys("run cat", "SLOP", "9") == []


def test_texts_that_are_missing_or_empty() -> None:
    client = Client("SCHEMA t TEXT INDEXMISSING INDEXEMPTY kind TAG INDEXEMPTY INDEXMISSING")
    client.put("1", t="", kind="a")
    client.put("2", t="word", kind="")
    client.put("3", t="word")
    client.put("4", kind="b")
    assert client.keys('@t:""') == ["1"] and client.keys('@kind:{""}') == ["2"]
    assert client.keys("ismissing(@t)") == ["4"] and client.keys("ismissing(@kind)") == ["3"]
    assert set(client.keys("-ismissing(@t)")) == {"1", "2", "3"}
    assert client.ask("ft.tagvals", "kind") == [b"a", b"b"]


def test_words_and_vectors_together() -> None:
    client = Client("SCHEMA t TEXT n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2")
    for number in range(6):
        client.put(str(number), t="cat" if number % 2 else "dog", n=str(number), v=struct.pack("<f", number))
    asked = ["ft.hybrid", "SEARCH", "cat", "VSIM", "@v", "$q", "KNN", "2", "K", "2"]
    given = "PARAMS", "2", "q", struct.pack("<f", 4)

    def rows(*more: str | bytes) -> list[dict[str, str]]:
        answer = client.ask(*asked, *more, *given)
        assert answer[::2] == [b"total_results", b"results", b"warnings", b"execution_time"] and answer[5] == []
        texts = [[part.decode() for part in row] for row in answer[3]]
        return [dict(zip(row[::2], row[1::2], strict=True)) for row in texts]

    by_rank = rows()  # words: 1 3 5; vectors: 4, then 3, as near as 5 but before it
    assert [row["__key"] for row in by_rank] == ["3", "1", "4", "5"]
    assert float(by_rank[0]["__score"]) == pytest.approx(2 / 62)
    linear = rows("COMBINE", "LINEAR", "6", "ALPHA", "0", "BETA", "1", "YIELD_SCORE_AS", "s", "LIMIT", "0", "2")
    assert linear == [{"__key": "4", "s": "1"}, {"__key": "3", "s": "0.5"}]
    loaded = rows("LOAD", "2", "@n", "@__score", "APPLY", "@n * 2", "AS", "twice", "SORTBY", "2", "@n", "DESC")
    assert [(row["n"], row["twice"]) for row in loaded] == [("5", "10"), ("4", "8"), ("3", "6"), ("1", "2")]
    assert isinstance(client.ask("ft.hybrid", "SEARCH", "cat", "VSIM", "@v", "$none"), resp.Error)


def test_words_that_no_space_parts() -> None:
    chinese, english = Client("LANGUAGE chinese SCHEMA t TEXT"), Client("SCHEMA t TEXT")
    for client in (chinese, english):
        client.put("1", t="我喜欢编程。cats 也喜欢")
        client.put("2", t="编写程序")
    assert chinese.keys("编程") == ["1"] and chinese.keys("编") == ["2", "1"] and chinese.keys("欢cat") == []
    assert chinese.keys("cat 喜欢") == chinese.keys('"程 cats 也"') == ["1"]
    assert english.keys("编程") == []
