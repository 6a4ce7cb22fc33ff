"""A client of Prometheus' remote read. Responses are decoded by the libraries for Snappy and Protocol Buffers."""

import struct
from collections.abc import Sequence
from typing import Any

import google_crc32c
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


def request(
    *queries: Sequence[Matcher],
    first: int = 0,
    last: int = EVER,
    hints: Any = None,
    function: str = "",
    chunks: bool = False,
) -> bytes:
    """hints: the first and last time of the selector. function: the hint of what is done with the samples."""
    times = b"\x08" + encode_varint(first) + b"\x10" + encode_varint(last)
    if hints:
        hinted_times = b"\x18" + encode_varint(hints[0]) + b"\x20" + encode_varint(hints[1])
        times += encode_field(4, encode_field(2, function.encode()) + hinted_times)
    body = b"".join(encode_field(1, times + b"".join(encode_matcher(*one) for one in query)) for query in queries)
    return pyarrow.compress(body + (encode_field(2, b"\1\0") if chunks else b""), "snappy", asbytes=True)


def post(port: int, body: bytes, auth: Any = None) -> httpx.Response:
    place = f"http://127.0.0.1:{port}/api/v1/read"
    return httpx.post(place, content=body, headers=FIRST, auth=auth, timeout=90, verify=False)


def fields(message: bytes, *numbers: int) -> list[Any]:
    found = UnknownFieldSet(Empty.FromString(message))
    return [one.data for number in numbers for one in found if one.field_number == number]


def read(port: int, *matchers: Matcher, **times: Any) -> list[tuple[dict[str, str], list[tuple[int, float]]]]:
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


def frames(port: int, *queries: Sequence[Matcher], **times: Any) -> list[tuple[int, dict[str, str], list[bytes]]]:
    """Asks for streamed chunks. Returns the query's number, the labels and the Chunk messages of each frame."""
    answer = post(port, request(*queries, chunks=True, **times)).raise_for_status()
    assert answer.headers["content-type"] == "application/x-streamed-protobuf; proto=prometheus.ChunkedReadResponse"
    stream, found = Bits(answer.content), []
    while stream.at < 8 * len(answer.content):
        size, checksum = stream.varint(), stream.take(32)
        message = stream.take(8 * size).to_bytes(size)
        assert checksum == google_crc32c.value(message)
        (series,) = fields(message, 1)
        labels = dict(map(bytes.decode, fields(label, 1, 2)) for label in fields(series, 1))
        found.append((sum(fields(message, 2)), labels, fields(series, 2)))
    return found


def read_chunks(port: int, *matchers: Matcher, **times: Any) -> list[tuple[dict[str, str], list[tuple[int, float]]]]:
    """Like `read`, by streamed chunks."""
    found = frames(port, matchers, **times)
    return [(labels, [sample for chunk in chunks for sample in decode_chunk(chunk)]) for _, labels, chunks in found]


class Bits:
    def __init__(self, data: bytes) -> None:
        self._data, self.at = data, 0

    def take(self, count: int) -> int:
        first, self.at = self.at // 8, self.at + count
        return int.from_bytes(self._data[first : -(-self.at // 8)]) >> -self.at % 8 & (1 << count) - 1

    def varint(self) -> int:
        byte = self.take(8)
        return byte if byte < 0x80 else byte & 0x7F | self.varint() << 7


def decode_chunk(chunk: bytes) -> list[tuple[int, float]]:
    first, last, encoding, data = fields(chunk, 1, 2, 3, 4)
    stream = Bits(data)
    count, ts, bits = stream.take(16), stream.varint() >> 1, stream.take(64)
    samples, step, leading, length = [(ts, from_bits(bits))], 0, 0, 0
    for number in range(1, count):
        if number == 1:
            step = stream.varint()
        elif size := next((size for size in (0, 14, 17, 20) if not stream.take(1)), 64):
            change = stream.take(size)
            step += change - (1 << size) * (change > 1 << size - 1)
        if stream.take(1):
            if stream.take(1):
                leading, length = stream.take(5), stream.take(6) or 64
            bits ^= stream.take(length) << 64 - leading - length
        ts += step
        samples.append((ts, from_bits(bits)))
    assert (first, last, encoding) == (samples[0][0], ts, 1)
    return samples
