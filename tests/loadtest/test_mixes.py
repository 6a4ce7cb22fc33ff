"""Mixes, sizes and the commands made from them."""

import re

import pytest

from nodedb_node.loadtest import mixes, sizes
from nodedb_node.native.load import DATA, INT, KEY

FILLED = {KEY: b"7" * 12, INT: b"5" * 12, DATA: b"$3\r\nabc\r\n"}


def words(op):
    """The command as a server reads it, by its lengths."""
    raw = b"".join(piece.text + FILLED.get(piece.kind, b"") for piece in op.pieces)
    count, _, rest = raw.partition(b"\r\n")
    found = []
    while rest:
        length, _, rest = rest.partition(b"\r\n")
        size = int(length[1:])
        assert length[:1] == b"$" and rest[size : size + 2] == b"\r\n"
        found.append(rest[:size])
        rest = rest[size + 2 :]
    assert int(count[1:]) == len(found)
    return found


@pytest.mark.parametrize("name", mixes.MIXES)
def test_every_named_mix_is_valid_commands_below_the_prefix(name):
    mix = mixes.parse_mix(name)
    for op in (*mixes.compile_mix(mix, "p:"), *mixes.prefill_ops(mix, "p:")):
        assert re.fullmatch(rb"p:[a-z]:7{12}", words(op)[1])


def test_a_command_of_the_user_keeps_its_words():
    (op,) = mixes.compile_commands(("ZADD __key__ 1 'a b __int__ c'",), "p:")
    assert words(op) == [b"ZADD", b"p:k:777777777777", b"1", b"a b 555555555555 c"]


def test_what_was_written_is_removed():
    ops = mixes.compile_mix(mixes.parse_mix("get=1,set=1,zadd=1"), "p:")
    assert [words(op) for op in mixes.cleanup_ops(ops)] == [
        [b"DEL", b"p:s:777777777777"],
        [b"DEL", b"p:z:777777777777"],
    ]


@pytest.mark.parametrize("text", ["nosuch", "get=", "get=0", "get=x", "", "get=1,,set=1"])
def test_a_mix_that_is_none_is_refused(text):
    with pytest.raises(mixes.MixError):
        mixes.parse_mix(text)


def test_sizes_are_distributions():
    assert sizes.parse_distribution("100") == (100,)
    ranged = sizes.parse_distribution("64-1024")
    assert 64 <= min(ranged) < 70 and 1018 < max(ranged) <= 1024
    shares = sizes.parse_distribution("64:90,4096:10")
    assert shares.count(64) == 9 * shares.count(4096)


@pytest.mark.parametrize("text", ["", "x", "9-3", "64,128", "64:0,1:0", "99999999999", "-5"])
def test_sizes_that_are_none_are_refused(text):
    with pytest.raises(sizes.SizeError):
        sizes.parse_distribution(text)
