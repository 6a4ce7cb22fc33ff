"""FT.SUGADD and the others against a plain model: the commands on suggestions, without a node."""

import random
import re

import pytest

from tests.clients.command_harness import Harness
from tests.seeds import run_seed

LETTERS = "abcBéß"


def texts(reply: bytes) -> list[str]:
    """A flat array of bulk strings."""
    return [line.decode() for line in re.split(rb"\r?\n?\$\d+\r\n", reply.partition(b"\r\n")[2].rstrip())[1:]]


def distance(a: str, b: str) -> int:
    row = [*range(len(b) + 1)]
    for i, one in enumerate(a, 1):
        row, before = [i], row
        for k, other in enumerate(b, 1):
            row.append(min(row[-1] + 1, before[k] + 1, before[k - 1] + (one != other)))
    return row[-1]


def is_close(text: str, wish: str) -> bool:
    return any(distance(text[:end], wish) <= 1 for end in range(len(text) + 1))


def test_the_best_ones_come_first_whatever_case_and_letters(harness: Harness) -> None:
    rng, held = random.Random(run_seed()), dict[str, int]()
    for _ in range(1500):
        word, score = "".join(rng.choices(LETTERS, k=rng.randrange(1, 8))), rng.randrange(1, 1000)
        if word in held and rng.random() < 0.3:
            assert harness.run(b"FT.SUGDEL", b"ac", word.encode()) == b":1\r\n"
            del held[word]
        elif word in held and rng.random() < 0.5:
            harness.run(b"FT.SUGADD", b"ac", word.encode(), b"%d" % score, b"INCR")
            held[word] += score
        else:
            reply = harness.run(b"FT.SUGADD", b"ac", word.encode(), b"%d" % score)
            held[word] = score
            assert reply == b":%d\r\n" % len(held)
    for _ in range(100):
        wish = "".join(rng.choices(LETTERS, k=rng.randrange(4)))
        low = wish.lower()
        found = texts(harness.run(b"FT.SUGGET", b"ac", wish.encode(), b"MAX", b"10000"))
        assert set(found) == {word for word in held if word.lower().startswith(low)}
        worth = [held[word] ** 2 / (1 + len(word) - len(low)) for word in found if word.lower() != low]
        assert worth == sorted(worth, reverse=True)
        assert texts(harness.run(b"FT.SUGGET", b"ac", wish.encode(), b"MAX", b"3")) == found[:3]
        close = texts(harness.run(b"FT.SUGGET", b"ac", wish.encode(), b"FUZZY", b"MAX", b"10000"))
        assert set(close) == {word for word in held if is_close(word.lower(), low)}
    for word in held:
        harness.run(b"FT.SUGDEL", b"ac", word.encode())
    assert harness.run(b"EXISTS", b"ac") == b":0\r\n"


def test_scores_payloads_and_what_is_refused(harness: Harness) -> None:
    run = harness.run
    assert run(b"FT.SUGADD", b"s", b"hello", b"1", b"PAYLOAD", b"p1") == b":1\r\n"
    assert run(b"FT.SUGADD", b"s", b"hell", b"1") == b":2\r\n"
    with_all = run(b"FT.SUGGET", b"s", b"hell", b"FUZZY", b"MAX", b"3", b"WITHSCORES", b"WITHPAYLOADS")
    assert with_all == (
        b"*6\r\n$4\r\nhell\r\n$10\r\n2147483648\r\n$-1\r\n$5\r\nhello\r\n$19\r\n0.70710676908493042\r\n$2\r\np1\r\n"
    )
    assert run(b"FT.SUGLEN", b"s") == b":2\r\n" and run(b"TYPE", b"s") == b"+zset\r\n"
    assert run(b"FT.SUGGET", b"none", b"x") == b"*0\r\n" and run(b"FT.SUGDEL", b"s", b"x") == b":0\r\n"
    for text, score in ((b"", b"1"), (b"a\0b", b"1"), (b"x" * 5000, b"1"), (b"x", b"nan"), (b"x", b"y")):
        assert run(b"FT.SUGADD", b"s", text, score).startswith(b"-ERR")
    run(b"ZADD", b"s", b"0", b"hello")  # no suggestion: passed over
    assert texts(run(b"FT.SUGGET", b"s", b"hello")) == ["hello"]
    run(b"SET", b"text", b"x")
    assert run(b"FT.SUGADD", b"text", b"a", b"1").startswith(b"-WRONGTYPE")


@pytest.mark.parametrize(("middle", "score"), [(b"\x80" * 100_000, b"0"), (b"", b"5")])
def test_members_that_zadd_made_do_no_harm(harness: Harness, middle: bytes, score: bytes) -> None:
    """They may look like suggestions, and be longer than one, or have a score."""
    key = b"odd" + score
    harness.run(b"FT.SUGADD", key, b"b", b"1")
    for number in range(20):
        text = b"b%bz%03d\0" % (middle, number)
        assert harness.run(b"ZADD", key, score, 2 * text + b"\xbf\xf0" + bytes(6)) == b":1\r\n"
    assert harness.run(b"FT.SUGGET", key, b"aq", b"FUZZY") == b"*0\r\n"
    assert texts(harness.run(b"FT.SUGGET", key, b"b"))[0] == "b"
