"""The index of one process against a plain model: after any changes the same documents are found."""

import math
import random
import struct
from collections import defaultdict
from itertools import pairwise

import pytest
from msgspec import structs

from nodedb_node._native import lib
from nodedb_node.native.index import QueryCondition, ResultOptions, SearchHit
from tests.seeds import run_seed
from workers.engines.search.indexes import IndexManager
from workers.engines.search.plan import QueryPlan, merge_term_stats
from workers.engines.search.query import parse
from workers.engines.search.schema import Field, Schema
from workers.engines.search.wire import CountTerms, Pattern, TermStats
from workers.sidecar.link import Refused

FIELDS = [
    Field("title", "title", "TEXT"),
    Field("body", "body", "TEXT"),
    Field("tag", "tag", "TAG"),
    Field("price", "price", "NUMERIC", sortable=True),
    Field("place", "place", "GEO"),
    Field("v", "v", "VECTOR", dimension=4, metric="COSINE"),
    Field("code", "code", "TAG", exact=True),
]
SCHEMA = Schema("idx", 1, "HASH", [""], FIELDS, ["the"])
EVER = 1 << 30
ALL = b"\xff" * 128
Row = dict[str, bytes]


def record(key: bytes, row: Row, vshard: int = 0, expire_ms: int = 0) -> bytes:
    """csrc/search/record.h."""
    body = b"".join(
        struct.pack("<BBHI", number, 1, 0, len(row[field.name])) + row[field.name]
        for number, field in enumerate(FIELDS)
        if field.name in row
    )
    return struct.pack("<IHHqI", 20 + len(key) + len(body), 0, vshard, expire_ms, len(key)) + key + body


class Group:
    """One process's index."""

    def __init__(self) -> None:
        self.indexes = IndexManager(EVER, lambda: 0)
        self.indexes.open({0: SCHEMA})
        self.index = self.indexes.find(1).index

    def put(self, key: bytes, row: Row, **more: int) -> None:
        self.indexes.apply_changes(record(key, row, **more))

    def known(self, patterns: list[Pattern]) -> TermStats:
        found: TermStats = self.indexes.answer(CountTerms(1, patterns), 0, ALL)
        return found


def find(
    groups: list[Group], query: str, wanted: ResultOptions | None = None, verbatim: bool = False
) -> dict[bytes, float]:
    """Keys and scores of all that match."""
    tree, _ = parse(query, {})
    plan = QueryPlan(SCHEMA, tree, verbatim=verbatim)
    known = merge_term_stats([group.known(plan.patterns) for group in groups])
    conditions = plan.conditions(known)
    wanted = wanted or ResultOptions(hits_max=EVER, average=known.average_length)
    found = dict[bytes, float]()
    for group in groups:
        total, hits = group.index.search(conditions, wanted, lambda: True)
        assert total == len(hits) or wanted.hits_max < EVER
        found |= {group.index.key(hit.document): hit.score for hit in hits}
    return found


def words(row: Row, *names: str) -> set[str]:
    return {word for name in names for word in row[name].decode().split()}


def model(row: Row) -> dict[str, bool]:
    """Which queries the document answers."""
    everywhere, title, tags = words(row, "title", "body"), words(row, "title"), row["tag"].decode().split(",")
    price, texts = float(row["price"]), [row["title"].decode().split(), row["body"].decode().split()]
    phrase = any(pair == ("w1", "w2") for text in texts for pair in pairwise(text))
    return {
        "w1": "w1" in everywhere,
        "the w1": "w1" in everywhere,
        "w1 w2": {"w1", "w2"} <= everywhere,
        "w1 | w2 w3": "w1" in everywhere or {"w2", "w3"} <= everywhere,
        '"w1 w2"': phrase,
        "w1 -w2": "w1" in everywhere and "w2" not in everywhere,
        "w1 ~w2": "w1" in everywhere,
        "@title:(w1|w2) @tag:{red | green}": bool(title & {"w1", "w2"}) and bool({"red", "green"} & {*tags}),
        "@tag:{r*}": "red" in tags,
        "w1* @price:[(10 50]": any(word.startswith("w1") for word in everywhere) and 10 < price <= 50,
        "*1": any(word.endswith("1") for word in everywhere),
        "w'w?1'": any(len(word) == 3 and word.endswith("1") for word in everywhere),
        "%%w12%%": any(close(word, "w12", 2) for word in everywhere),
        "-@tag:{red}": "red" not in tags,
        "@price>=90 | (w3 w4)": price >= 90 or {"w3", "w4"} <= everywhere,
        "@place:[10 10 600 km]": row["place"] == b"10,12",
        "*": True,
    }


def close(a: str, b: str, most: int) -> bool:
    """Levenshtein's distance."""
    before = list(range(len(b) + 1))
    for i, letter in enumerate(a, 1):
        now = [i]
        for k, other in enumerate(b, 1):
            now.append(min(before[k] + 1, now[-1] + 1, before[k - 1] + (letter != other)))
        before = now
    return before[-1] <= most


def drawn(rng: random.Random) -> Row:
    text = [f"w{int(rng.paretovariate(0.7)) % 300}" for _ in range(20)]
    return {
        "title": " ".join(text[:4]).encode(),
        "body": " ".join(text[4:]).encode(),
        "tag": rng.choice([b"red", b"red,blue", b"green"]),
        "price": b"%d" % rng.randrange(100),
        "place": rng.choice([b"10,12", b"-100,60"]),
        "v": struct.pack("4f", *(rng.gauss(0, 1) for _ in range(4))),
    }


def test_any_number_of_groups_finds_what_a_model_does_with_the_same_scores() -> None:
    """Enough changes to leave out dead documents several times."""
    rng = random.Random(run_seed())
    one, four, rows = [Group()], [Group() for _ in range(4)], dict[bytes, Row]()
    for _ in range(30_000):
        key = b"doc:%d" % rng.randrange(1500)
        row = {} if rng.random() < 0.1 else drawn(rng)
        for group in (one[0], four[key[-1] % 4]):
            group.put(key, row, vshard=key[-1])
        if row:
            rows[key] = row
        else:
            rows.pop(key, None)
    assert one[0].index.stats().held == len(rows)
    expected = {key: model(row) for key, row in rows.items()}
    for query in next(iter(expected.values())):
        found = find(one, query)
        assert found == find(four, query), query
        assert set(found) == {key for key, answers in expected.items() if answers[query]}, query


def test_an_index_without_any_word_leaves_dead_documents_out() -> None:
    indexes = IndexManager(EVER, lambda: 0)
    indexes.open({0: structs.replace(SCHEMA, stopwords=[])})
    for number in range(10_000):
        indexes.apply_changes(record(b"a", {"price": b"%d" % number}))
    stats = indexes.find(1).index.stats()
    assert (stats.held, stats.compactions) == (1, 1)


def test_the_first_ones_are_sorted_and_ties_go_by_key() -> None:
    group = Group()
    for number in range(5000):
        group.put(
            b"%04d" % number, {"price": b"%d" % (number * 7 % 100), "title": b"a"} if number % 9 else {"title": b"a"}
        )
    tree = QueryPlan(SCHEMA, parse("*", {})[0]).conditions(TermStats())

    def first(down: bool) -> list[bytes]:
        wanted = ResultOptions(lib.ND_BY_NUMBER, 3, down, 7)
        return [group.index.key(hit.document) for hit in group.index.search(tree, wanted, lambda: True)[1]]

    numbers = [number for number in range(5000) if number % 9]
    assert first(False) == [b"%04d" % n for n in sorted(numbers, key=lambda n: (n * 7 % 100, n))[:7]]
    assert first(True) == [b"%04d" % n for n in sorted(numbers, key=lambda n: (-(n * 7 % 100), n))[:7]]


def test_documents_have_their_scores_when_they_are_sorted_by_a_field() -> None:
    group = Group()
    group.put(b"a", {"title": b"word", "price": b"1"})
    group.put(b"b", {"title": b"word and more", "price": b"2"})
    by_price = ResultOptions(lib.ND_BY_NUMBER, 3, hits_max=EVER, average=group.known([]).average_length)
    scores = find([group], "word")
    assert find([group], "word", by_price) == scores and scores[b"a"] > scores[b"b"] > 0


def test_the_best_documents_of_a_word_are_known_through_all_changes() -> None:
    """They are kept from one query to the next, and must be those that a look at all documents finds."""
    rng, group = random.Random(run_seed()), Group()
    for turn in range(60):
        for _ in range(rng.choice((0, 1, 200))):
            text = b" ".join(rng.choices((b"cat", b"cat", b"dog", b"owl"), k=rng.choice((1, 4, 4, 9))))
            here = rng.choice((b"title", b"body"))
            text += rng.choice((b"",) * 30 + (b" cow", b" emu emu", b" cow emu"))
            row = {} if rng.random() < 0.2 else {here: text, b"body" if here == b"title" else b"title": b"cat"}
            expire_ms = 50 if rng.random() < 0.01 else 0
            group.put(
                b"%d" % rng.randrange(900), {name.decode(): value for name, value in row.items()}, expire_ms=expire_ms
            )
        if turn == 40:
            group.index.restrict_to_vshards(b"\xff" * 127 + b"\0")
        for query in ("cat", "@title:cat", "owl", "cat|cow", "cow|cat|@body:emu", "%%cat%%", "%%cow%%", "w'c*'"):
            plan = QueryPlan(SCHEMA, parse(query, {})[0], verbatim=True)
            known = merge_term_stats([group.known(plan.patterns)])
            conditions, now_ms, count = plan.conditions(known), rng.choice((1, 99)), rng.choice((0, 1, 10, 128))
            whole, hits = group.index.search(
                conditions, ResultOptions(hits_max=EVER, average=known.average_length, now_ms=now_ms), lambda: True
            )
            wanted = ResultOptions(hits_max=count, average=known.average_length, now_ms=now_ms)
            assert group.index.search(conditions, wanted, lambda: True) == (whole, hits[:count])


def test_documents_whose_word_counts_nothing_come_by_their_keys() -> None:
    rng, indexes = random.Random(run_seed()), IndexManager(EVER, lambda: 0)
    indexes.open(
        {0: Schema("text", 1, "HASH", [""], [Field("title", "", "TEXT", weight=0), Field("body", "", "TEXT")], [])}
    )
    for number in range(1000):
        text, key = b"w " + b"x " * rng.randrange(50) + b"rare" * (number % 100 == 0), b"%d" % number
        parts = b"".join(struct.pack("<BBHI", at, 1, 0, len(text)) + text for at in (0, 1))
        indexes.apply_changes(struct.pack("<IHHqI", 20 + len(key) + len(parts), 0, 0, 0, len(key)) + key + parts)
    index, wanted = indexes.find(1).index, ResultOptions(hits_max=EVER, average=50.0)
    word, rare = (QueryCondition(lib.ND_NODE_TERM, text=text, fields=2, weight=1.0) for text in (b"w", b"rare"))
    any_ = QueryCondition(lib.ND_NODE_OR, 3)
    for tree in ([word._replace(fields=1)], [any_, word._replace(weight=0.0), rare]):
        total, hits = index.search(tree, wanted, lambda: True)
        assert index.search(tree, wanted._replace(hits_max=20), lambda: True) == (total, hits[:20])


def test_neighbours_are_exact() -> None:
    rng, group, vectors = random.Random(run_seed()), Group(), dict[bytes, list[float]]()
    for number in range(500):
        vectors[key] = vector = [rng.gauss(0, 1) for _ in range(4)] if (key := b"%d" % number) else []
        group.put(key, {"v": struct.pack("4f", *vector), "tag": b"red" if number % 2 else b"green"})
    wanted = ResultOptions(lib.ND_BY_DISTANCE, 5, False, 10, struct.pack("4f", 1, 0, 0, 0))
    tree = QueryPlan(SCHEMA, parse("@tag:{red}", {})[0]).conditions(TermStats())
    hits: list[SearchHit] = group.index.search(tree, wanted, lambda: True)[1]

    def cosine(vector: list[float]) -> float:
        return vector[0] / sum(number * number for number in vector) ** 0.5

    nearest = sorted((key for key in vectors if int(key) % 2), key=lambda key: -cosine(vectors[key]))[:10]
    assert [group.index.key(hit.document) for hit in hits] == nearest
    distances = [1 - cosine(vectors[key]) for key in nearest]
    assert [hit.order for hit in hits] == pytest.approx(distances, abs=1e-5)


def test_a_value_that_does_not_fit_keeps_the_document_out() -> None:
    group = Group()
    group.put(b"a", {"title": b"word", "price": b"3"})
    for bad in ({"price": b"much"}, {"price": b"nan"}, {"place": b"200,3"}, {"place": b"1"}, {"v": b"short"}):
        group.put(b"a", {"title": b"word"} | bad)
        assert find([group], "word") == {}
    assert group.index.stats().refused == 5


def test_words_are_found_by_their_stems() -> None:
    group = Group()
    for number, title in enumerate(("running doctors", "she runs", "a runner", "doctor")):
        group.put(b"%d" % number, {"title": title.encode()})
    assert set(find([group], "run")) == set(find([group], "runs")) == {b"0", b"1"}
    assert set(find([group], "doctors")) == {b"0", b"3"} and set(find([group], '"running doctors"')) == {b"0"}
    assert set(find([group], "run", verbatim=True)) == set()


def test_what_has_expired_or_belongs_to_others_is_not_found() -> None:
    group = Group()
    group.put(b"a", {"title": b"word"}, expire_ms=1000)
    group.put(b"b", {"title": b"word"}, vshard=9)
    assert set(find([group], "word")) == {b"a", b"b"}
    assert set(find([group], "word", ResultOptions(hits_max=EVER, now_ms=1000))) == {b"b"}
    group.index.restrict_to_vshards(bytes([1, *bytes(127)]))
    plan = QueryPlan(SCHEMA, parse("*", {})[0]).conditions(TermStats())
    assert group.index.search(plan, ResultOptions(hits_max=EVER), lambda: True)[0] == group.index.stats().documents == 1
    group.indexes.apply_changes(struct.pack("<IHHqI", 20, 0xFFFF, 0, 0, 0))
    assert set(find([group], "word")) == {b"b"}


def test_tags_with_large_letters_are_found_by_them_alone() -> None:
    group, long = Group(), "L" * 300
    group.put(b"a", {"code": b"Abc"})
    group.put(b"b", {"code": long.encode()})
    for query, found in (("Abc", b"a"), ("Ab*", b"a"), ("*Bc", None), ("*bc", b"a"), ("abc", None), (long, b"b")):
        assert set(find([group], f"@code:{{{query}}}")) == ({found} if found else set()), query


def test_no_word_is_taken_for_a_tag() -> None:
    """A tag has no places, so a phrase must not look for them."""
    group = Group()
    group.put(b"a", {"title": b"blue", "tag": b"red"})
    group.put(b"b", {"title": b"blue \\\x01\\\x03red", "tag": b"green"})
    assert set(find([group], "@tag:{red}")) == {b"a"}
    assert find([group], '"\\\x01\\\x03red blue"') == {}


def test_bytes_that_are_no_text_are_found_as_they_are() -> None:
    group = Group()
    group.put(b"a", {"title": b"caf\xe9", "tag": b"\xff"})
    assert set(find([group], "caf\udce9")) == set(find([group], "@tag:{\udcff}")) == {b"a"}


def test_a_question_ends_when_its_time_has_passed() -> None:
    indexes = IndexManager(EVER, lambda: 2)
    indexes.open({0: SCHEMA})
    with pytest.raises(Refused, match="DEADLINE"):
        indexes.answer(CountTerms(1, [Pattern(lib.ND_EXPAND_FUZZY + 1, b"word")]), 1, ALL)


def test_records_that_are_none_are_refused() -> None:
    group, whole = Group(), record(b"key", {"title": b"word"})
    for bad in (whole[:-1], whole + b"x", b"\xff" * 40, whole[:4] + b"\0\0\xff\xff" + whole[8:]):
        with pytest.raises(ValueError, match="bad records"):
            group.indexes.apply_changes(bad)


def test_an_index_without_memory_says_so() -> None:
    group = Group()
    group.indexes = IndexManager(100_000, lambda: 0)
    group.indexes.open({0: SCHEMA})
    for number in range(3000):
        group.put(b"%d" % number, {"title": b"word%d" % number})
    with pytest.raises(Refused, match=r"OVERLOAD.*memory_bytes_max"):
        group.known([])


def test_frequent_words_and_tags_are_found_and_count_like_others() -> None:
    rng, indexes = random.Random(run_seed()), IndexManager(EVER, lambda: 0)
    fields = [Field("title", "title", "TEXT", weight=2), Field("body", "body", "TEXT"), Field("tag", "tag", "TAG")]
    text, tags = Schema("text", 1, "HASH", [""], fields, []), Schema("tags", 2, "HASH", [""], fields[2:], [])
    indexes.open({0: text, 1: tags})
    rows = dict[bytes, tuple[int, int, int]]()  # how often the word stands in title and body, and all words
    for number in range(20_000):
        title, body, more = rng.randrange(3), rng.randrange(40), rng.randrange(300 if number % 50 == 0 else 5)
        key, values = b"%d" % number, [b"w " * title, b"w " * body + b"x " * more, b"t"]
        rows[key] = title, body, title + body + more
        for place, of in enumerate((values, values[2:])):
            parts = b"".join(struct.pack("<BBHI", at, 1, 0, len(value)) + value for at, value in enumerate(of))
            head = struct.pack("<IHHqI", 20 + len(key) + len(parts), place, 0, 0, len(key))
            indexes.apply_changes(head + key + parts)
    word = [QueryCondition(lib.ND_NODE_TERM, text=b"w", fields=3, weight=0.7)]
    wanted = ResultOptions(hits_max=EVER, average=20.0)
    index = indexes.find(1).index
    total, hits = index.search(word, wanted, lambda: True)
    found = {index.key(hit.document): hit.score for hit in hits}
    assert total == len(hits) and found.keys() == {key for key, (title, body, _) in rows.items() if title or body}
    for key, score in found.items():
        often = 2 * rows[key][0] + rows[key][1]
        assert score == pytest.approx(0.7 * often * 2.2 / (often + 0.3 + 0.9 * rows[key][2] / 20))
    few = index.search(word, wanted._replace(hits_max=50), lambda: True)
    assert few == (total, sorted(hits, key=lambda hit: (-hit.score, index.key(hit.document)))[:50])
    only_title = [QueryCondition(lib.ND_NODE_TERM, text=b"w", fields=1)]
    assert index.search(only_title, wanted, lambda: True)[0] == sum(title > 0 for title, _, _ in rows.values())
    tag = [QueryCondition(lib.ND_NODE_TERM, text=b"\x01\x01t", fields=(1 << 64) - 1)]
    assert indexes.find(2).index.search(tag, wanted, lambda: True)[0] == 20_000


def test_rewritten_documents_do_not_fill_an_index() -> None:
    """Their 400 KB are written thirty times, into an index that may take 1 MB."""
    indexes = IndexManager(1 << 20, lambda: 0)
    indexes.open({0: Schema("idx", 1, "HASH", [""], [Field("v", "v", "VECTOR", dimension=1000)], [])})
    for number in range(3000):
        key, value = b"%02d" % (number % 100), struct.pack("<BBHI", 0, 1, 0, 4000) + struct.pack("f", number) * 1000
        indexes.apply_changes(struct.pack("<IHHqI", 22 + len(value), 0, 0, 0, 2) + key + value)
    assert indexes.answer(CountTerms(1, []), 0, ALL).documents == 100


def test_a_full_index_asks_for_its_rows_once_there_is_room() -> None:
    indexes = IndexManager(100_000, lambda: 0)
    indexes.open({0: SCHEMA})
    rows = [record(b"%d" % number, {"title": b"word%d" % number}) for number in range(3000)]
    indexes.apply_changes(b"".join(rows))
    assert indexes.take_indexes_to_rebuild() == []
    indexes.apply_changes(b"".join(record(b"%d" % number, {}) for number in range(2990)))
    assert indexes.take_indexes_to_rebuild() == [1] and indexes.take_indexes_to_rebuild() == []
    indexes.track_rescan(1, done=False)
    with pytest.raises(Refused, match="TRYAGAIN"):
        indexes.answer(CountTerms(1, []), 0, ALL)
    indexes.apply_changes(b"".join(rows[2990:]))
    indexes.track_rescan(1, done=True)
    assert indexes.answer(CountTerms(1, []), 0, ALL).documents == 10


@pytest.mark.parametrize(("built", "victim"), [([1, 2], 1), ([1], 2)])
def test_a_new_index_is_evicted_first_and_otherwise_the_largest(built: list[int], victim: int) -> None:
    indexes, schemas = IndexManager(1 << 20, lambda: 0), {0: SCHEMA, 1: Schema("other", 2, "HASH", [""], FIELDS, [])}
    indexes.open(schemas)
    indexes.mark_built(built)
    for place, count in enumerate((35, 25)):
        for number in range(count):
            row = record(b"%d" % number, {"code": b"%10000d" % number + b"x" * 5000})
            indexes.apply_changes(row[:4] + struct.pack("<H", place) + row[6:])
    with pytest.raises(Refused, match="OVERLOAD"):
        indexes.answer(CountTerms(victim, []), 0, ALL)
    assert indexes.answer(CountTerms(3 - victim, []), 0, ALL).documents == (25, 35)[victim - 1]
    assert indexes.take_indexes_to_rebuild() == []
    indexes.open({victim - 1: schemas[victim - 1]})
    assert indexes.take_indexes_to_rebuild() == [victim]


def test_circles_and_stems_are_found_across_compactions() -> None:
    """Half of the places are at the poles or the 180th meridian."""
    group, rng, places = Group(), random.Random(run_seed()), dict[bytes, tuple[float, float]]()
    for number in range(24_000):
        key = b"%d" % rng.randrange(6000)
        places[key] = tuple(rng.choice((-end, end)) * (1 - rng.random() ** rng.choice((1, 9))) for end in (180, 90))
        group.put(key, {"place": b"%r,%r" % places[key], "title": b"walk%dings" % number})
    assert group.index.stats().compactions and [*find([group], f"walk{number}ing")] == [key]
    points = {
        key: (math.cos(y) * math.cos(x), math.cos(y) * math.sin(x), math.sin(y))
        for key, (x, y) in ((key, map(math.radians, place)) for key, place in places.items())
    }
    for key in rng.sample([*places], 60):
        radians = 10 ** rng.uniform(-5, 0.4)
        circle = QueryCondition(lib.ND_NODE_CIRCLE, field=SCHEMA.field_number("place"), radius=radians * 6372797.560856)
        circle = circle._replace(low=places[key][0], high=places[key][1])
        inside = sum(math.dist(points[key], point) <= 2 * math.sin(radians / 2) for point in points.values())
        assert group.index.search([circle], ResultOptions(), lambda: True)[0] == inside


def test_a_conjunction_scores_its_matches_as_a_disjunction_does():
    rng, indexes = random.Random(run_seed()), IndexManager(EVER, lambda: 0)
    indexes.open({0: Schema("text", 1, "HASH", [""], [Field("body", "body", "TEXT")], [])})
    shares, having = {b"usual": 0.9, b"some": 0.1, b"other": 0.05, b"rare": 0.0004}, defaultdict(set)
    for number in range(20_000):
        key, words = b"%d" % number, [word for word, share in shares.items() if rng.random() < share]
        body = b" ".join(words * rng.randrange(1, 4)) + b" x" * rng.randrange(1, 9)
        for word in words:
            having[word].add(key)
        part = struct.pack("<BBHI", 0, 1, 0, len(body)) + body
        indexes.apply_changes(struct.pack("<IHHqI", 20 + len(key) + len(part), 0, 0, 0, len(key)) + key + part)
    index = indexes.find(1).index

    def search(tree, most=EVER):
        total, hits = index.search(tree, ResultOptions(hits_max=most, average=6.0), lambda: True)
        return total, [(index.key(hit.document), hit.score) for hit in hits]

    for first, *others in ([b"usual", b"some"], [b"rare", b"usual"], [b"some", b"other", b"rare"]):
        head, *rest = (
            QueryCondition(lib.ND_NODE_TERM, text=word, fields=1, weight=len(word)) for word in (first, *others)
        )
        scores = dict(search([QueryCondition(lib.ND_NODE_OR, 2 + len(rest)), head, *rest])[1])
        matches = having[first] & set().union(*map(having.__getitem__, others))
        expected = sorted(((key, scores[key]) for key in matches), key=lambda hit: (-hit[1], hit[0]))
        tree = [
            QueryCondition(lib.ND_NODE_AND, 3 + len(rest)),
            head,
            QueryCondition(lib.ND_NODE_OR, 1 + len(rest)),
            *rest,
        ]
        assert search(tree) == (len(matches), expected)
        assert search(tree, 10) == (len(matches), expected[:10])
