"""Vectors of each type are read as Redis reads them, from hashes, JSON arrays and queries."""

import struct

import pytest

from tests.search.client import Client
from workers import resp
from workers.engines.search.info import describe_field


def pack(kind: str, *numbers: float) -> bytes:
    if kind == "BFLOAT16":
        return b"".join(struct.pack("<f", number)[2:] for number in numbers)
    letter = {"FLOAT32": "f", "FLOAT64": "d", "FLOAT16": "e", "INT8": "b", "UINT8": "B"}[kind]
    return struct.pack(f"<{len(numbers)}{letter}", *numbers)


def index(kind: str, metric: str = "L2") -> Client:
    return Client(f"SCHEMA v VECTOR FLAT 6 TYPE {kind} DIM 2 DISTANCE_METRIC {metric}", processes=1)


def put_array(client: Client, key: bytes, *numbers: float) -> None:
    """The record of a JSON document."""
    body = key + struct.pack(f"<BBHI{len(numbers)}d", 0, 2, 0, 8 * len(numbers), *numbers)
    client.documents[key] = {}
    client.processes[0].indexes.apply_changes(struct.pack("<IHHqI", 20 + len(body), 0, 0, 0, len(key)) + body)


def distances(client: Client, vector: bytes) -> dict[bytes, float]:
    reply = client.ask("ft.search", "*=>[KNN 9 @v $q AS d]", "RETURN", "1", "d", "PARAMS", "2", "q", vector)
    return {key: float(row[1]) for key, row in zip(reply[1::2], reply[2::2], strict=True)}


@pytest.mark.parametrize("kind", ["FLOAT32", "FLOAT64", "FLOAT16", "BFLOAT16", "INT8", "UINT8"])
@pytest.mark.parametrize("metric", ["L2", "IP", "COSINE"])
def test_distances_are_those_of_the_numbers(kind: str, metric: str) -> None:
    client, x = index(kind, metric), 150 if kind == "UINT8" else -120
    client.put("hash", v=pack(kind, x, 50))
    client.put("short", v=pack(kind, x))
    put_array(client, b"json", x, 50)
    inner = 3 * x + 4 * 50
    far = {"L2": (x - 3) ** 2 + 46**2, "IP": 1 - inner, "COSINE": 1 - inner / 5 / (x * x + 2500) ** 0.5}[metric]
    assert distances(client, pack(kind, 3, 4)) == pytest.approx({b"hash": far, b"json": far}, rel=1e-5)
    assert kind in describe_field(client.schema.fields[0])
    wrong = client.ask("ft.search", "*=>[KNN 1 @v $q]", "PARAMS", "2", "q", pack(kind, 1, 2, 3))
    assert isinstance(wrong, resp.Error) and f"expected size ({len(pack(kind, 1, 2))})" in str(wrong)


@pytest.mark.parametrize(("kind", "least"), [("INT8", -128), ("UINT8", 0)])
def test_a_json_number_must_fit_an_integer_type(kind: str, least: int) -> None:
    client = index(kind)
    for key, number in {b"least": least, b"most": least + 255, b"low": least - 1, b"high": least + 256}.items():
        put_array(client, key, number, 0)
    put_array(client, b"fraction", 1.5, 0)
    assert {*distances(client, pack(kind, 0, 0))} == {b"least", b"most"}


def test_json_numbers_are_rounded_to_the_nearest_bfloat16() -> None:
    client = index("BFLOAT16", "IP")
    for key, number in {b"down": 256.9, b"up": 257.1, b"even": 257, b"odd": 259, b"infinite": 3.4e38}.items():
        put_array(client, key, number, 0)
    client.put("nan", v=pack("BFLOAT16", float("nan"), 0))
    assert distances(client, pack("BFLOAT16", 1, 0)) == {b"down": -255, b"up": -257, b"even": -255, b"odd": -259}
