"""Every option of FT.* either has its effect or is refused, and no answer is cut short in silence."""

import struct

import pytest

from tests.search.client import Client
from workers import resp
from workers.engines.search.info import Progress, describe_index
from workers.engines.search.lexicon import Lexicon
from workers.engines.search.schema import SchemaError, parse_create
from workers.engines.search.wire import IndexStats

VECTOR = "VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
ZERO = "PARAMS", "2", "q", struct.pack("<f", 0)


def fields(row: list[bytes]) -> dict[str, str]:
    return {name.decode(): value and value.decode() for name, value in zip(row[::2], row[1::2], strict=True)}


@pytest.fixture(scope="module")
def points() -> Client:
    """Document n lies at n on the axis a, and at 5 - n on the axis b."""
    client = Client(f"SCHEMA t TEXT n NUMERIC a {VECTOR} b {VECTOR}")
    for n in range(6):
        client.put(str(n), t="cat " * (n + 1), n=str(-n), a=struct.pack("<f", n), b=struct.pack("<f", 5 - n))
    return client


def within(name: str, radius: int) -> str:
    return f"@{name}:[VECTOR_RANGE {radius} $q]=>{{$YIELD_DISTANCE_AS: d{name}}}"


def test_each_vector_range_yields_its_distance(points: Client) -> None:
    both, either = f"{within('a', 9)} {within('b', 9)}", f"{within('a', 0)} | {within('b', 1)}"
    rows = points.ask("ft.aggregate", both, "APPLY", "@da + @db", "AS", "sum", *ZERO)[1:]
    assert [*map(fields, rows)] == [{"da": "4", "db": "9", "sum": "13"}, {"da": "9", "db": "4", "sum": "13"}]
    assert [*map(fields, points.ask("ft.aggregate", either, *ZERO)[1:])] == [{"da": "0"}, {"db": "0"}, {"db": "1"}]
    found = points.ask("ft.search", both, "SORTBY", "db", "RETURN", "4", "da", "db", "AS", "far", *ZERO)
    assert found[1::2] == [b"3", b"2"] and fields(found[2]) == {"da": "9", "far": "4"}
    assert points.keys(either, "SORTBY", "db", *ZERO) == ["5", "4", "0"]


@pytest.mark.parametrize("order", [("n", "ASC"), ("da", "DESC")])
def test_a_page_of_a_vector_range_is_cut_after_sorting(points: Client, order: tuple[str, str]) -> None:
    found = points.ask("ft.search", within("a", 16), "NOCONTENT", "SORTBY", *order, "LIMIT", "0", "2", *ZERO)
    assert found == [5, b"4", b"3"]


def test_neighbours_have_the_scores_of_their_words(points: Client) -> None:
    alone = points.ask("ft.search", "cat", "NOCONTENT", "WITHSCORES", "INKEYS", "1", "0")
    assert points.ask("ft.search", "cat=>[KNN 1 @a $q]", "NOCONTENT", "WITHSCORES", *ZERO) == alone


def test_hybrid_takes_its_arguments_in_any_order(points: Client) -> None:
    knn = "KNN", "4", "YIELD_SCORE_AS", "near", "K", "2"
    rows = points.ask("ft.hybrid", "SEARCH", "dog", "VSIM", "@a", "$q", *knn, *ZERO)[3]
    assert [fields(row)["near"] for row in rows] == ["1", "0.5"]


@pytest.mark.parametrize(
    "command",
    [
        "ft.hybrid,SEARCH,cat,VSIM,@a,$q,COMBINE,RRF,2,CONSTANT,-1",
        "ft.hybrid,SEARCH,cat,VSIM,@a,$q,COMBINE,RRF,2,ALPHA,1",
        "ft.hybrid,SEARCH,cat,VSIM,@a,$q,COMBINE,LINEAR,2,ALPHA,nan",
        "ft.hybrid,SEARCH,cat,VSIM,@a,$q,KNN,2,RADIUS,1",
        "ft.hybrid,SEARCH,cat,VSIM,@a,$q,RANGE,2,EPSILON,1",
        "ft.hybrid,SEARCH,cat,VSIM,@a,$q,FILTER,*=>[KNN 1 @b $q]",
        "ft.search,*=>[KNN 1 @a $q SPEED 3]",
        "ft.search,*=>[KNN 1 @a $q HYBRID_POLICY FAST]",
        "ft.search,cat=>{$wieght: 2}",
        "ft.search,cat=>{$weight: nan}",
        "ft.search,cat=>{$phonetic: true}",
        "ft.search,(cat dog)=>{$inorder: yes}",
        "ft.search,cat do*,SLOP,0",
        "ft.search,*,FILTER,n,nan,1",
        "ft.aggregate,*,GROUPBY,0,REDUCE,SUM,2,@n,@t",
        "ft.aggregate,*,GROUPBY,0,REDUCE,QUANTILE,2,@n,50",
        f"ft.search,%{'a' * 251}%",
    ],
)
def test_an_option_without_effect_is_refused(points: Client, command: str) -> None:
    assert isinstance(points.ask(*command.split(","), *ZERO), resp.Error)


def test_a_query_vector_must_be_finite(points: Client) -> None:
    nan = struct.pack("<f", float("nan"))
    assert isinstance(points.ask("ft.search", "*=>[KNN 1 @a $q]", "PARAMS", "2", "q", nan), resp.Error)


@pytest.mark.parametrize(
    "declaration",
    [
        *(
            "SCHEMA t TAG WEIGHT 2",
            "SCHEMA t TEXT SEPARATOR ;",
            "SCHEMA t TEXT CASESENSITIVE",
            "SCHEMA t TEXT WEIGHT nan",
        ),
        *("INDEXALL MAYBE SCHEMA t TEXT", f"SCHEMA v {VECTOR.replace('6', '8')} M 4"),
        f"SCHEMA v {VECTOR.replace('6', '7')} BLOCK_SIZE",
    ],
)
def test_a_declaration_without_effect_is_refused(declaration: str) -> None:
    with pytest.raises(SchemaError):
        parse_create([b"", b"idx", *declaration.encode().split()])


def test_info_reports_the_whole_declaration() -> None:
    vector = "VECTOR HNSW 8 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2 EF_RUNTIME 7 INDEXMISSING"
    client = Client(f"NOHL LANGUAGE german STOPWORDS 1 der SCHEMA t TEXT WITHSUFFIXTRIE SORTABLE UNF v {vector}")
    told = describe_index(client.schema, [Progress(0, 1, IndexStats(0, 0, 0, 0, False, 0))])
    assert (told["index_options"], told["stopwords_list"]) == (["NOHL"], ["der"])
    assert told["index_definition"][-2:] == ["default_language", "german"]
    assert told["attributes"][0][8:] == ["SORTABLE", "UNF", "WITHSUFFIXTRIE"]
    assert told["attributes"][1][-3:] == ["ef_runtime", 7, "INDEXMISSING"]


def test_sortby_takes_every_text_and_ignores_case_unless_unf() -> None:
    client = Client("SCHEMA folded TEXT SORTABLE kept TEXT SORTABLE UNF plain TEXT tag TAG SORTABLE")
    for name in ("Zebra", "apple", "Mango", "Émeu", "élan"):
        client.put(name, folded=name, kept=name, plain=name, tag=name)
    caseless, as_is = ["apple", "Mango", "Zebra", "élan", "Émeu"], ["Mango", "Zebra", "apple", "Émeu", "élan"]
    for field, order in {"folded": caseless, "tag": caseless, "kept": as_is, "plain": as_is}.items():
        assert client.keys("*", "SORTBY", field) == order
        assert client.keys("*", "SORTBY", field, "DESC", "LIMIT", "1", "2") == [order[3], order[2]]
        assert [row[1].decode() for row in client.ask("ft.aggregate", "*", "SORTBY", "1", f"@{field}")[1:]] == order


def test_expanders_and_stop_words() -> None:
    client = Client("SCHEMA t TEXT", lexicon=Lexicon().with_synonyms("idx", "a", ["boy", "lad"]))
    client.put("stem", t="the boys")
    client.put("synonym", t="lad")
    assert client.keys("boy", "EXPANDER", "SBSTEM") == ["stem"]
    assert client.keys("boy", "EXPANDER", "SYNONYM") == ["synonym"]
    assert client.keys("the boys") == ["stem"] and client.keys("the boys", "NOSTOPWORDS") == []


def test_a_condition_on_several_fields_looks_at_each() -> None:
    client = Client("SCHEMA a TAG b TAG m NUMERIC n NUMERIC s TEXT t TEXT")
    client.put("1", a="x", m="1", s="one two", t="three")
    client.put("2", b="x", n="1", s="one more two", t="three")
    assert client.keys("@a|b:{x}") == client.keys("@m|n:[1 1]") == ["1", "2"]
    assert (
        client.keys("@s:one @s:two @t:three", "SLOP", "0") == client.keys("@s:(one two) @a|b:{x}", "SLOP", "0") == ["1"]
    )


def test_a_later_limit_lifts_the_default_of_sortby() -> None:
    client = Client("SCHEMA n NUMERIC")
    for n in range(30):
        client.put(str(n), n=str(n))
    steps = "LOAD 3 @__key AS id SORTBY 1 @n APPLY @n AS m LIMIT 0 25"
    assert [fields(row)["id"] for row in client.ask("ft.aggregate", "*", *steps.split())[1:]] == [*map(str, range(25))]


@pytest.mark.parametrize("count", [300, 1200])
def test_a_pattern_finds_all_of_its_terms(count: int) -> None:
    client = Client("SCHEMA t TEXT other TEXT tag TAG")
    for n in range(count):
        client.put(str(n), t=f"ab{n:04}", tag=f"ab{n:04}")
    client.put("else", other="ab9999")
    totals = {
        "@tag:{ab*}": count,
        "@t:ab*": count,
        "*b*": count + 1,
        "-@tag:{ab*}": 1,
        "@tag:{w'a?0*'}": min(count, 1000),
    }
    for query, total in totals.items():
        assert client.ask("ft.search", query, "LIMIT", "0", "0") == [total], query
    assert len(client.ask("ft.tagvals", "tag")) == count
    assert len(client.ask("ft.spellcheck", "abxxxx", "DISTANCE", "4")[0][2]) == count + 1


def test_filters_as_query_builders_write_them() -> None:
    client = Client("SCHEMA id TAG n NUMERIC", processes=2)
    for n in range(5):
        client.put(str(n), id=f"d{n}", n=str(n))
    tags = [f"@id:{{d{n}}}" for n in range(3, 1500)]
    for query in (
        "@id:{" + "|".join(f"d{n}" for n in range(3, 5000)) + "}",
        "(" * (len(tags) - 1) + tags[0] + "".join(f" | {tag})" for tag in tags[1:]),
        "".join(f"({tag} | " for tag in tags[1:]) + tags[0] + ")" * (len(tags) - 1),
        "(" * 200 + "@n>2" + "".join(f" (-@n:[{n} {n}]))" for n in range(5, 205)),
    ):
        assert client.keys(query) == ["3", "4"]


def test_the_filter_of_a_hybrid_search_may_be_counted(points: Client) -> None:
    def found(words: str) -> list[str] | str:
        reply = points.ask(*f"ft.hybrid SEARCH absent VSIM @a $q KNN 2 K 2 FILTER {words}".split(), *ZERO)
        return reply.text if isinstance(reply, resp.Error) else [fields(row)["__key"] for row in reply[3]]

    for words in ("@n<-2", "1 @n<-2", "3 @n<-2 POLICY ADHOC", "5 @n<-2 POLICY BATCHES BATCH_SIZE 50"):
        assert found(words) == ["3", "4"]
    assert found("2024") == found("1") == []  # queries for a number
    for words in ("0 @n<-2", "2 @n<-2 POLICY", "3 @n<-2 POLICY SOON", "3 @n<-2 BATCH_SIZE 0", "3 @n<-2 K 2"):
        assert isinstance(found(words), str)
