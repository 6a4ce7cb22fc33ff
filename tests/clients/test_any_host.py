"""Replicas apply each write themselves, so its result must not depend on the processor or the C library."""

import ctypes
import hashlib
import math
import random
import re
import subprocess
from decimal import Decimal, localcontext

import pytest

from csrc import build_objects
from nodedb_node._native import lib
from nodedb_node.membership import levels
from tests.clients.command_harness import Harness
from tools.support.raw import texts

APPLYING_LAYERS = ("base", "store", "json", "series", "commands", "groups")
EXACT = re.compile(r"(sqrt|floor|ceil|trunc|l*round|l*rint|fmod|fmin|fmax|ldexp|frexp|nextafter|fe[gs]etround)[fl]?")
HOST_DEPENDENT = re.compile(r"s?rand(om)?|strcoll|strxfrm|localtime(_r)?|mktime|regcomp|fnmatch|(tow|isw|utf8proc_).*")
ONLY_FOR_READS = {"cmd_geo.c": {"sin", "cos", "asin"}, "cmd_suggest.c": {"exp"}, "filter.c": {"pow"}}

PLACES = [(n * 7919 % 36_000 / 100 - 180, n * 104_729 % 16_999 / 100 - 85, n) for n in range(12_000)]
STORE_DISTANCES = [
    *(["GEOADD", "{t}places", *(str(word) for place in PLACES[n::120] for word in place)] for n in range(120)),
    ["GEOSEARCHSTORE", "{t}far", "{t}places", "FROMLONLAT", "10", "51", "BYRADIUS", "30000", "km", "STOREDIST"],
]
DISTANCES_DIGEST = "61fb27ab67d1df4b"  # logs hold such commands, so it must never change


def digest(scores):
    return hashlib.sha256(repr([*scores]).encode()).hexdigest()[:16]


def test_no_write_calls_a_function_whose_result_depends_on_the_host():
    libm, libc, found = ctypes.CDLL("libm.so.6"), ctypes.CDLL("libc.so.6"), {}
    objects = [
        build_objects.object_path(source, build_objects.EXTENSION_OBJECTS)
        for source in build_objects.core_files()
        if source.relative_to(build_objects.CSRC).parts[0] in APPLYING_LAYERS
    ]
    listing = subprocess.check_output(["nm", "--undefined-only", "--print-file-name", *objects], text=True)
    for file, name in re.findall(r"(\w+)\.o: +U (\w+)", listing):
        is_mathematics = hasattr(libm, name) and not hasattr(libc, name)
        if (is_mathematics and not EXACT.fullmatch(name)) or HOST_DEPENDENT.fullmatch(name):
            found.setdefault(f"{file}.c", set()).add(name)
    assert found == ONLY_FOR_READS
    assert all("-ffp-contract=off" in flags for flags in build_objects.MACHINE_FLAGS.values())


def taylor_series(x, power):
    """Returns the sine for power 1, and the cosine for 0."""
    term, total = x if power else Decimal(1), 0
    for n in range(power + 2, 70, 2):
        total, term = total + term, -term * x * x / (n * (n - 1))
    return total


def test_the_portable_functions_are_accurate():
    rng = random.Random(1)
    angles = [
        0.0,
        1e-300,
        1e-9,
        *(n * math.pi / 4 for n in range(-4, 5)),
        *(rng.uniform(-3.9, 3.9) for _ in range(999)),
    ]
    with localcontext(prec=60):
        for x in angles:
            for y, power in (lib.nd_sin(x), 1), (lib.nd_cos(x), 0):
                assert abs(Decimal(y) - taylor_series(Decimal(x), power)) < 0.51 * math.ulp(y), x
        for x in 0.0, 1e-300, 1e-9, 0.5, 1 - 2**-53, *(rng.random() for _ in range(999)):
            y = Decimal(lib.nd_asin(x))
            assert abs(taylor_series(y, 1) - Decimal(x)) / taylor_series(y, 0) < 0.51 * math.ulp(y), x
    assert lib.nd_asin(1) == lib.nd_asin(1 + 2**-52) == math.pi / 2


def test_stored_distances_are_fixed_and_agree_with_those_of_reads(tmp_path):
    with Harness(tmp_path) as harness:

        def run(*words):
            return harness.run(*(word.encode() for word in words))

        def stored(*commands):
            assert [run(*command) for command in commands][-1] == b":12000\r\n"
            return [*map(float, texts(run("ZRANGE", "{t}far", "0", "-1", "WITHSCORES"))[1::2])]

        portable = stored(*STORE_DISTANCES)
        assert digest(portable) == DISTANCES_DIGEST
        around = ("GEORADIUS", "{t}places", "10", "51", "30000", "km")
        assert stored((*around, "STOREDIST", "{t}far")) == portable
        assert re.findall(rb"\d+\.\d+", run(*around, "WITHDIST", "ASC")) == [b"%.4f" % one for one in portable]
        harness.level(levels.PORTABLE_DISTANCES - 1)
        assert stored(STORE_DISTANCES[-1]) == pytest.approx(portable, rel=1e-13)
