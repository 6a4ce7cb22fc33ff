"""Bodies of Prometheus' remote write, as senders make them: Protocol Buffers in a block of Snappy."""

import struct
from collections.abc import Iterable, Mapping

import httpx

Series = tuple[Mapping[str, str], Iterable[tuple[int, float]]]
STALE = struct.unpack("<d", struct.pack("<Q", 0x7FF0000000000002))[0]  # Prometheus' mark for the end of a series
FIRST = {"content-type": "application/x-protobuf", "content-encoding": "snappy"}
SECOND = FIRST | {"content-type": "application/x-protobuf;proto=io.prometheus.write.v2.Request"}


def encode_varint(value: int) -> bytes:
    value &= (1 << 64) - 1
    found = b""
    while value > 0x7F:
        found += bytes([value & 0x7F | 0x80])
        value >>= 7
    return found + bytes([value])


def encode_field(place: int, data: bytes) -> bytes:
    return encode_varint(place << 3 | 2) + encode_varint(len(data)) + data


def encode_sample(ts: int, value: float) -> bytes:
    return b"\x09" + struct.pack("<d", value) + b"\x10" + encode_varint(ts)


def snappy_literals(data: bytes) -> bytes:
    """Encodes the data as a Snappy block that has only literals."""
    pieces = [data[at : at + 60] for at in range(0, len(data), 60)]
    return encode_varint(len(data)) + b"".join(bytes([len(piece) - 1 << 2]) + piece for piece in pieces)


def request_v1(*series: Series) -> bytes:
    """Encodes a request of remote write version 1."""
    body = b""
    for labels, samples in series:
        pairs = (
            encode_field(1, encode_field(1, name.encode()) + encode_field(2, value.encode()))
            for name, value in labels.items()
        )
        body += encode_field(1, b"".join(pairs) + b"".join(encode_field(2, encode_sample(*one)) for one in samples))
    return snappy_literals(body)


def request_v2(*series: Series) -> bytes:
    """Encodes a request of remote write version 2, whose labels are indexes into a table of symbols."""
    symbols, body = [""], b""
    for labels, samples in series:
        places = b""
        for word in (word for pair in labels.items() for word in pair):
            symbols += [] if word in symbols else [word]
            places += encode_varint(symbols.index(word))
        body += encode_field(
            5, encode_field(1, places) + b"".join(encode_field(2, encode_sample(*one)) for one in samples)
        )
    return snappy_literals(b"".join(encode_field(4, word.encode()) for word in symbols) + body)


def post(port: int, body: bytes, retention: str) -> httpx.Response:
    place = f"http://127.0.0.1:{port}/api/v1/write?retention={retention}"
    return httpx.post(place, content=body, headers=FIRST, timeout=60, verify=False)
