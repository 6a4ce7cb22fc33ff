"""The messages of Prometheus remote read: Protocol Buffers, in a Snappy block or in frames. Pure.

A response is built from pieces that are never joined or compressed, so its size delays nothing else in the process.
"""

from __future__ import annotations

import math
from array import array
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from itertools import accumulate, pairwise
from typing import NamedTuple

from nodedb_node.admin.regex_values import values_of_regex
from nodedb_node.native.kernels import crc32c
from nodedb_node.native.remotewrite import NAN_BITS, STALE_BITS, encode_xor_chunks

EQUAL, NOT_EQUAL, MATCHES, DOES_NOT_MATCH = range(4)
PLAIN_SAMPLES, STREAMED_CHUNKS = range(2)  # the response types; a client that lists none accepts the first
LOOKUP_WORDS_MAX, LOOKUP_BYTES_MAX = 1000, 1 << 20
PADDED_HEAD_BYTES = 6
FIELDS_MAX = 128
MATCHERS_MAX = 100
REGEX_BYTES = 16 << 20  # the memory for regular expressions, which the matchers of a request share equally
FIXED_SIZES = {1: 8, 5: 4}  # by wire type
CONTINUED, FINAL = bytes(n | 0x80 for n in range(256)), bytes(n & 0x7F for n in range(256))  # the bytes of a varint


class Unsupported(Exception):
    """A well-formed request that the node does not answer. The message says why."""


class Matcher(NamedTuple):
    """A condition on a label. A missing label has the empty value."""

    kind: int
    name: bytes
    value: bytes
    accepts: Callable[[bytes], bool]
    choices: set[bytes] | None = None  # includes all values that it accepts, if they are few


class Query(NamedTuple):
    """Asks for the samples from `first` to `last`, in ms, of the series that pass all matchers."""

    first: int
    last: int
    matchers: list[Matcher]
    lists_series: bool  # the client uses only the labels

    def required_labels(self) -> list[bytes]:
        """What the label index can look up: for each label its name, the number of its values, and these. Workers of
        older versions use only the first, so the metric's name leads."""
        wanted = [(one.name, sorted(one.choices)) for one in self.matchers if one.choices and b"" not in one.choices]
        words: list[bytes] = []
        for name, values in sorted(wanted, key=lambda label: (len(label[1]), label[0] != b"__name__")):
            more = [*words, name, b"%d" % len(values), *values]
            if len(more) <= LOOKUP_WORDS_MAX and sum(map(len, more)) <= LOOKUP_BYTES_MAX:
                words = more
        return words

    def selects(self, labels: Mapping[bytes, bytes]) -> bool:
        return all(one.accepts(labels.get(one.name, b"")) for one in self.matchers)


class ReadRequest(NamedTuple):
    queries: list[Query]
    response_type: int


# ---- requests ----


def _read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Returns the unsigned number at this offset, and where it ends."""
    value = 0
    for place, byte in enumerate(data[at : at + 10]):
        value |= (byte & 0x7F) << 7 * place
        if byte < 0x80:
            return value % (1 << 64), at + place + 1
    raise ValueError


class Message:
    """The fields of a message, by their numbers. Raises ValueError if it is malformed."""

    def __init__(self, data: bytes) -> None:
        self._fields, at = list[tuple[int, int | bytes]](), 0
        while at < len(data):
            tag, at = _read_varint(data, at)
            kind = tag & 7
            number, at = (FIXED_SIZES[kind], at) if kind in FIXED_SIZES else _read_varint(data, at)
            end = at + number if kind else at
            if kind not in (0, 2, *FIXED_SIZES) or tag < 8 or end > len(data):
                raise ValueError
            self._fields.append((tag >> 3, data[at:end] if kind else number))
            if len(self._fields) > FIELDS_MAX:
                raise Unsupported(f"a request may have {MATCHERS_MAX} matchers")
            at = end

    def strings(self, field: int) -> list[bytes]:
        return [value for number, value in self._fields if number == field and isinstance(value, bytes)]

    def integers(self, field: int) -> list[int]:
        found = (value for number, value in self._fields if number == field and isinstance(value, int))
        return [value - (value >> 63 << 64) for value in found]

    def string(self, field: int) -> bytes:
        return [b"", *self.strings(field)][-1]

    def integer(self, field: int) -> int:
        return [0, *self.integers(field)][-1]


def decode_request(data: bytes) -> ReadRequest:
    """Decodes an uncompressed ReadRequest. Raises Unsupported, or ValueError if it is malformed."""
    request = Message(data)
    accepted = [*request.integers(2), *b"".join(request.strings(2))] or [PLAIN_SAMPLES]
    known = [kind for kind in accepted if kind in (PLAIN_SAMPLES, STREAMED_CHUNKS)]
    if not known:
        raise Unsupported("the request must accept the response type SAMPLES or STREAMED_XOR_CHUNKS")
    queries = [*map(Message, request.strings(1))]
    count = sum(len(query.strings(3)) for query in queries)
    if count > MATCHERS_MAX:
        raise Unsupported(f"a request may have {MATCHERS_MAX} matchers")
    return ReadRequest([_decode_query(REGEX_BYTES // max(count, 1), query) for query in queries], known[0])


def _decode_query(regex_bytes: int, query: Message) -> Query:
    """Prometheus gives every selector the times of the whole expression, and its own times only as hints."""
    hints = Message(query.string(4))
    first = max(0, query.integer(1), hints.integer(3))
    last = min([query.integer(2), *hints.integers(4)[-1:]])
    matchers = [_decode_matcher(regex_bytes, data) for data in query.strings(3)]
    return Query(first, last, matchers, lists_series=hints.string(2) == b"series")


def _decode_matcher(regex_bytes: int, data: bytes) -> Matcher:
    message = Message(data)
    kind, name, value = message.integer(1), message.string(2), message.string(3)
    if kind == EQUAL:
        return Matcher(kind, name, value, value.__eq__, {value})
    if kind == NOT_EQUAL:
        return Matcher(kind, name, value, value.__ne__)
    if kind in (MATCHES, DOES_NOT_MATCH):
        accepts = _compile_regex(value, kind == MATCHES, regex_bytes)
        return Matcher(kind, name, value, accepts, values_of_regex(value) if kind == MATCHES else None)
    raise Unsupported(f"{kind} is not a type of matcher")


def _compile_regex(pattern: bytes, must_match: bool, bytes_max: int) -> Callable[[bytes], bool]:
    """RE2 has the syntax of Prometheus, and takes linear time."""
    import re2  # imported late: most nodes never need it

    options = re2.Options()
    options.log_errors, options.dot_nl, options.never_capture, options.max_mem = False, True, True, bytes_max
    try:
        compiled = re2.compile(pattern, options)
    except re2.error as error:
        raise Unsupported(f"invalid regular expression: {error.args[0][:200].decode(errors='replace')}") from None
    re2.purge()  # the module's cache would keep megabytes for each pattern
    return lru_cache(1024)(lambda value: (compiled.fullmatch(value) is not None) == must_match)


# ---- responses ----


def varint(value: int) -> bytes:
    found = bytearray()
    while value > 0x7F:
        found.append(value & 0x7F | 0x80)
        value >>= 7
    found.append(value)
    return bytes(found)


def _field_head(field: int, size: int) -> bytes:
    return bytes((field << 3 | 2, size)) if size < 0x80 else bytes([field << 3 | 2]) + varint(size)


def encode_labels(labels: Mapping[bytes, bytes]) -> bytes:
    """Encodes the labels of a TimeSeries."""
    pairs = (
        _field_head(1, len(name)) + name + _field_head(2, len(value)) + value
        for name, value in sorted(labels.items())
        if value
    )
    return b"".join([_field_head(1, len(pair)) + pair for pair in pairs])


def _with_stale_marks(values: bytes) -> bytearray:
    """Turns each NaN that means no reading into a stale mark."""
    marked = bytearray(values)
    numbers, bits = memoryview(marked).cast("d"), memoryview(marked).cast("Q")
    if math.isnan(sum(numbers)):
        for at, number in enumerate(numbers):
            if number != number and bits[at] != NAN_BITS:
                bits[at] = STALE_BITS
    return marked


def first_samples(counts: bytes, times: bytes, values: bytes) -> tuple[bytes, bytes, bytes]:
    """Reduces a page to the first sample of each series."""
    bounds = [*pairwise(accumulate(memoryview(counts).cast("I"), initial=0))]
    firsts = [slice(8 * start, 8 * start + 8) for start, end in bounds if start < end]
    return (
        array("I", [start < end for start, end in bounds]).tobytes(),
        b"".join([times[first] for first in firsts]),
        b"".join([values[first] for first in firsts]),
    )


def encode_samples(counts: bytes, times: bytes, values: bytes) -> Iterator[bytearray]:
    """Yields the encoded samples of each series of a page (csrc/commands/series/table.h).

    All times are padded to varints of one length. The samples then have one size, and are filled column by column.
    """
    time_bytes = len(varint(max(memoryview(times).cast("q"), default=0)))
    blank = _field_head(2, 10 + time_bytes) + b"\x09" + bytes(8) + b"\x10" + bytes(time_bytes)
    size, value_at, time_at = len(blank), 3, len(blank) - time_bytes
    encoded, marked = bytearray(blank) * (len(times) // 8), _with_stale_marks(values)
    for place in range(8):
        encoded[value_at + place :: size] = marked[place::8]
    all_times = int.from_bytes(times, "little")
    for place in range(time_bytes):
        column = (all_times >> 7 * place).to_bytes(len(times), "little")[::8]
        encoded[time_at + place :: size] = column.translate(CONTINUED if place + 1 < time_bytes else FINAL)
    at = 0
    for count in memoryview(counts).cast("I"):
        yield encoded[at : (at := at + count * size)]


def padded_head(size: int) -> bytes:
    """What precedes a TimeSeries of this size in a QueryResult, or a QueryResult in a ReadResponse. It always has
    PADDED_HEAD_BYTES, so that it can be filled in afterwards."""
    return bytes((1 << 3 | 2, *(size >> shift & 0x7F | 0x80 for shift in (0, 7, 14, 21)), size >> 28))


def encode_chunks(counts: bytes, times: bytes, values: bytes) -> Iterator[bytes]:
    """Yields the encoded chunks of each series of a page."""
    marked, at = bytes(_with_stale_marks(values)), 0
    for count in memoryview(counts).cast("I"):
        end = at + 8 * count
        yield encode_xor_chunks(times[at:end], marked[at:end])
        at = end


def encode_frame(query_number: int, labels: bytes, chunks_bytes: int, chunks_crc: int) -> tuple[bytes, bytes]:
    """Returns what precedes and what follows a series' chunks in its frame, which is a ChunkedReadResponse with its
    size and checksum."""
    head, tail = _field_head(1, len(labels) + chunks_bytes) + labels, b"\x10" + varint(query_number)
    zeros = bytes(chunks_bytes)  # a CRC is linear, so the chunks can be exchanged for zeros
    crc = crc32c(tail, crc32c(zeros, crc32c(head)) ^ crc32c(zeros) ^ chunks_crc)
    return varint(len(head) + chunks_bytes + len(tail)) + crc.to_bytes(4) + head, tail


def label_order_key(labels: Mapping[bytes, bytes]) -> bytes:
    """Returns bytes that compare as Prometheus compares sets of labels."""
    words = (word for pair in sorted(labels.items()) if pair[1] for word in pair)
    return b"\0\0".join([word.replace(b"\0", b"\0\1") for word in words])


def snappy_literal(data: bytes | bytearray) -> bytes:
    """Wraps data, which must not be empty, as a piece of a Snappy block. A block begins with its size as a varint."""
    return b"\xfc" + (len(data) - 1).to_bytes(4, "little") + data
