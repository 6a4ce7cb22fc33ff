"""Bodies of a remote write as commands: what senders pack, keys that stay, what is refused."""

import random

import pytest

from nodedb_node.native.remotewrite import SampleCommands, TooLarge, decode_request_body
from tests.clients import remotewrite as made
from tests.seeds import run_seed

UP = {"__name__": "up", "instance": "a:9100", "job": "node"}


def words(commands: bytes) -> list[str]:
    """The arguments, without their lengths."""
    return [line for line in commands.decode().split("\r\n") if line and line[0] not in "*$"]


def test_both_versions_give_the_same_commands() -> None:
    found = decode_request_body(made.request_v1((UP, [(1000, 1), (2000, 0.1)])), second=False, retention_ms=5000)
    assert found == decode_request_body(made.request_v2((UP, [(1000, 1), (2000, 0.1)])), second=True, retention_ms=5000)
    key = "up:2v2H2R5TbOAuoMWT"  # stands on disks: it must never become another one
    assert words(found.adds) == ["TS.MADD", key, "1000", "1", key, "2000", "0.10000000000000001"]
    labels = [word for pair in UP.items() for word in pair]
    assert words(found.creates) == f"TS.CREATE {key} RETENTION 5000 DUPLICATE_POLICY LAST LABELS".split() + labels
    assert (found.commands, found.samples, found.left_out) == (1, 2, {})


def test_the_order_of_labels_and_empty_ones_do_not_count() -> None:
    turned = dict(reversed(UP.items())) | {"empty": ""}
    assert decode_request_body(made.request_v1((turned, [(1, 1)])), False) == decode_request_body(
        made.request_v1((UP, [(1, 1)])), False
    )


def test_special_values_keep_their_identity() -> None:
    values = [made.STALE, *map(float, ("nan", "inf", "-inf", "-0"))]
    found = decode_request_body(made.request_v1((UP, enumerate(values))), False)
    assert words(found.adds)[3::3] == ["nan", "NaN", "+Inf", "-Inf", "-0"] and not found.left_out


def test_a_series_with_bad_labels_is_left_out_alone() -> None:
    found = decode_request_body(made.request_v1(({}, [(1, 1)]), (UP, [(1, 1)]), ({"": "x"}, [(1, 1), (2, 1)])), False)
    assert (found.samples, list(found.left_out.values())) == (1, [3])
    twice = 2 * made.encode_field(1, made.encode_field(1, b"a") + made.encode_field(2, b"b")) + made.encode_field(
        2, made.encode_sample(1, 1)
    )
    found = decode_request_body(
        made.snappy_literals(made.encode_field(1, twice + made.encode_field(3, b"") + made.encode_field(4, b""))), False
    )
    assert (found.samples, list(found.left_out.values())) == (0, [1, 1, 1])


def test_commands_stay_short() -> None:
    found = decode_request_body(made.request_v1((UP, [(at, at) for at in range(2500)]), (UP, [(1, 1)])), False)
    assert (found.commands, found.samples) == (4, 2501)
    assert b"".join(map(found.add, range(4))) == found.adds and found.add(2).count(b"$") == 1 + 3 * 500
    assert [bool(found.create(number)) for number in range(4)] == [True, False, False, True]


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"no snappy",
        made.snappy_literals(b"\x0a\x7fcut off"),
        made.request_v1((UP, [(1, 1)]))[:-1],
    ],
)
def test_damaged_bodies_are_refused(body: bytes) -> None:
    with pytest.raises(ValueError):
        decode_request_body(body, second=False)


def test_large_bodies_are_refused_before_they_are_unpacked() -> None:
    for body in (
        made.encode_varint(1 << 30),
        made.request_v1(({"__name__": "n" * 60_000}, [(at, at) for at in range(5000)])),
    ):
        with pytest.raises(TooLarge):
            decode_request_body(body, second=False)


def test_a_long_symbol_that_is_named_again_and_again_is_refused() -> None:
    """A small body may not become gigabytes, nor take minutes to sort."""
    symbols = [b"", b"v" * 1_000_000, *(b"n%d" % number for number in range(100))]
    series = made.encode_field(
        5, made.encode_field(1, b"".join(made.encode_varint(place) + b"\x01" for place in range(2, 102)))
    )
    body = b"".join(made.encode_field(4, symbol) for symbol in symbols) + 2 * series
    with pytest.raises(TooLarge):
        decode_request_body(made.snappy_literals(body), second=True)


def test_blocks_that_repeat() -> None:
    """What the real library packs; found by pyarrow, which has it."""
    pyarrow = pytest.importorskip("pyarrow")
    draw = random.Random(run_seed())
    series = [(UP | {"cpu": str(draw.randrange(99))}, [(at, draw.random())]) for at in range(300)]
    series += [(UP | {"x": draw.choice("ab") * draw.randrange(1, 3000)}, [(1, 1)]) for _ in range(20)]

    def plain(block: bytes) -> bytes:
        """Decodes a block that `snappy_literals` made."""
        at, found = next(place for place, byte in enumerate(block) if byte < 0x80) + 1, b""
        while at < len(block):
            size = (block[at] >> 2) + 1
            found += block[at + 1 : at + 1 + size]
            at += 1 + size
        return found

    body = made.request_v1(*series)
    again: SampleCommands = decode_request_body(pyarrow.compress(plain(body), codec="snappy", asbytes=True), False)
    assert again == decode_request_body(body, False)
