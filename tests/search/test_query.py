"""Queries: what is understood, and what is refused at once."""

import re
from collections.abc import Callable
from functools import partial

import pytest

from workers.engines.search.query import Node, Parser, QueryError, parse


def term(word: str, *fields: str) -> Node:
    return Node("term", (word,), fields=fields)


@pytest.mark.parametrize(
    ("text", "tree"),
    [
        ("hello", term("hello")),
        ("a b | c", Node("or", children=(Node("and", children=(term("a"), term("b"))), term("c")))),
        ("-a b", Node("and", children=(Node("not", children=(term("a"),)), term("b")))),
        ("@t:(a|b)", Node("or", children=(term("a", "t"), term("b", "t")))),
        (r"@t:{a b | c\-d}", Node("tag", ("a b", r"c\-d"), fields=("t",))),
        (r'@t:{"a@b.c | {x}" | \"q}', Node("tag", ("a@b.c | {x}", r"\"q"), fields=("t",))),
        ("@p:[(1 inf]", Node("range", numbers=(1, True, float("inf"), False), fields=("p",))),
        ("@p:[5]", Node("range", numbers=(5, False, 5, False), fields=("p",))),
        ("@g:[1 2 3 km]", Node("geo", numbers=(1, 2, 3000), fields=("g",))),
        ('"big cat"', Node("phrase", ("big", "cat"))),
        ("$q", Node("and", children=(term("two"), term("words")))),
        ("$none", Node("phrase")),
        ("\U0001f6b2 caf\udce9", Node("and", children=(term("\U0001f6b2"), term("caf\udce9")))),
        ("@p:[$low 9]", Node("range", numbers=(3, False, 9, False), fields=("p",))),
    ],
)
def test_what_is_understood(text: str, tree: Node) -> None:
    assert parse(text, {"q": b"two words", "low": b"3", "none": b"?"}) == (tree, None)


@pytest.mark.parametrize(
    "text",
    [
        "a1 b @t:c=>[KNN $k @v $v]",
        "@v:[VECTOR_RANGE 1 $v]=>[KNN 3 @v $v]",
        "a $v",
        "a =>{$weight: 2} w'b' c* d",
        "*=>[KNN 1 @v $none]",
        "a " * 1000 + "a",
    ],
    ids=range(6),
)
def test_shortcuts_change_no_query(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def outcome(parsed: Callable[[], object]) -> object:
        try:
            return parsed()
        except QueryError as error:
            return str(error)

    for parameters in ({"k": k, "v": v} for k in (b"1", b"2") for v in (b"x", b"y" * 40, b"z" * 40)):
        found = outcome(partial(parse, text, parameters))
        with monkeypatch.context() as plain:
            plain.setattr("workers.engines.search.query.PLAIN_WORD", re.compile("(?!)"))
            assert found == outcome(Parser(text, parameters, 0).parse_query)


def test_neighbours() -> None:
    tree, nearest = parse("(@t:{a})=>[KNN 3 @v $q EF_RUNTIME 50 AS d]", {"q": b"\0"})
    assert tree.op == "tag" and nearest is not None
    assert (nearest.count, nearest.field, nearest.vector, nearest.name) == (3, "v", b"\0", "d")


@pytest.mark.parametrize(
    "text",
    [
        *("", "(a", "a)", "@t:{a", "@p:[a b]", "a =>[KNN 3 @v $no]", "@", "=>", "a " * 2000),
        *("(" * 5001 + "a" + ")" * 5001, "(a | b " * 50 + ")" * 50, "@t:{" + "a*|" * 1001 + "}"),
        "@t:{" + "a|" * 100_001 + "}",
        *("~~~~~(" * 20 + "a" + ")" * 20, '"' + "a " * 2000 + '"'),
    ],
    ids=lambda text: text[:30],
)
def test_what_is_refused(text: str) -> None:
    with pytest.raises(QueryError):
        parse(text, {})
