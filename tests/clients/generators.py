"""Random arguments of commands: numbers in every spelling, values, words in any case."""

import random
from collections.abc import Callable

Arg = Callable[[random.Random], bytes]
Made = Callable[[random.Random], list[bytes]]

INTEGERS = (
    *(b"0 1 -1 2 5 7 8 9 10 63 64 100 255 256 -2 -3 -100 9223372036854775807 -9223372036854775808".split()),
    *(b"9223372036854775808 -9223372036854775809 99999999999999999999 +1 -0 00 01 1.0 1e3 0x10 abc".split()),
    *(b"", b" 1", b"1 ", b"1\x00", b"4294967296", b"2147483648", b"10000", b"9999"),
)
FLOATS = (
    *(b"0 1 -1 0.1 -0.1 3.14159 1e5 1E-5 5.0e3 1e300 -1e300 1e4932 1e5000 1e-4951 1e-6000".split()),
    *(b"inf -inf nan infinity".split()),
    *(b"0x1p4 0x.8 1. .5 - . e 1e 17179869184 3.0e-17 0.00000000000000001 123456789012345678901234567890".split()),
    *(b"", b" 1", b"1 ", b"+2.5", b"1.5\x00"),
)
VALUES = (b"", b"a", b"hello world", b"\x00", b"\xff\xff\xff\xff", b"\x00\xff\x0f\xf0", b"x" * 44, b"y" * 300)


def one_of(*choices: bytes) -> Arg:
    """Returns a generator that picks one of the words, with random capitalisation."""

    def pick(rng: random.Random) -> bytes:
        word = rng.choice(choices)
        return rng.choice((word, word.lower(), word.upper(), word.swapcase()))

    return pick


def integer(rng: random.Random) -> bytes:
    return rng.choice(INTEGERS) if rng.random() < 0.4 else b"%d" % rng.randint(-20, 20)


def number(rng: random.Random) -> bytes:
    if rng.random() < 0.4:
        return rng.choice(FLOATS)
    return b"%.*f" % (rng.randint(0, 18), rng.uniform(-1000, 1000))


def value(rng: random.Random) -> bytes:
    which = rng.random()
    if which < 0.3:
        return integer(rng)
    if which < 0.4:
        return number(rng)
    return rng.choice(VALUES) if which < 0.7 else rng.randbytes(rng.randint(0, 40))


def pick_from(choices: list[bytes]) -> Arg:
    return lambda rng: rng.choice(choices)
