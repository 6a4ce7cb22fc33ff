"""A client of Prometheus' remote read. Responses are decoded by the libraries for Snappy and Protocol Buffers."""

import struct
from collections.abc import Sequence
from typing import Any

import httpx
import pyarrow
from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet

from tests.clients.remotewrite import FIRST, encode_field, encode_varint

Matcher = tuple[str, str, str]  # a label, an operator and a value
OPERATORS = ("=", "!=", "=~", "!~")
EVER = (1 << 63) - 1


def from_bits(bits: int) -> float:
    return struct.unpack("<d", struct.pack("<Q", bits))[0]


NAN = from_bits(0x7FF8000000000001)  # the NaN that is a value in Prometheus


def encode_matcher(name: str, operator: str, value: str) -> bytes:
    kind = b"\x08" + encode_varint(OPERATORS.index(operator))
    return encode_field(3, kind + encode_field(2, name.encode()) + encode_field(3, value.encode()))


def request(*queries: Sequence[Matcher], first: int = 0, last: int = EVER) -> bytes:
    times = b"\x08" + encode_varint(first) + b"\x10" + encode_varint(last)
    body = b"".join(encode_field(1, times + b"".join(encode_matcher(*one) for one in query)) for query in queries)
    return pyarrow.compress(body, "snappy", asbytes=True)


def post(port: int, body: bytes, auth: Any = None) -> httpx.Response:
    place = f"http://127.0.0.1:{port}/api/v1/read"
    return httpx.post(place, content=body, headers=FIRST, auth=auth, timeout=90, verify=False)


def fields(message: bytes, *numbers: int) -> list[Any]:
    found = UnknownFieldSet(Empty.FromString(message))
    return [one.data for number in numbers for one in found if one.field_number == number]


def read(port: int, *matchers: Matcher, **times: int) -> list[tuple[dict[str, str], list[tuple[int, float]]]]:
    """Returns the labels and samples of the matching series."""
    answer = post(port, request(matchers, **times)).raise_for_status()
    head = next(at for at, byte in enumerate(answer.content, 1) if byte < 0x80)
    (size,) = fields(b"\x08" + answer.content[:head], 1)
    (result,) = fields(pyarrow.decompress(answer.content, size, "snappy", asbytes=True), 1)
    return [
        (
            dict(map(bytes.decode, fields(label, 1, 2)) for label in fields(series, 1)),
            [(ts, from_bits(bits)) for ts, bits in (fields(sample, 2, 1) for sample in fields(series, 2))],
        )
        for series in fields(result, 1)
    ]
