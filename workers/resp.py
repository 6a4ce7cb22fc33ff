"""Encodes and decodes RESP replies in Python, for administrative commands. The data path does this in C.

Invariant: `decode` reads back what `encode` writes. RESP3 types that RESP2 lacks come back in their RESP2 form.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple


class Flags(NamedTuple):
    """A set of words, each encoded as a simple string."""

    words: list[str]


Value = None | int | float | str | bytes | Flags | list["Value"] | dict["Value", "Value"]


class Simple(NamedTuple):
    """A status line, such as +OK."""

    text: str


class Error(NamedTuple):
    """An error line; text begins with its code."""

    text: str


Reply = Value | Simple | Error
OK = b"+OK\r\n"


def error(text: str) -> bytes:
    line = text.replace("\r", " ").replace("\n", " ")
    return f"-{line}\r\n".encode("latin-1", "replace")


def integer(text: bytes) -> int | None:
    """Parses a 64-bit integer as Redis does: decimal, without a plus sign or leading zeros. Returns None if it is
    invalid."""
    if not text.removeprefix(b"-").isdigit() or text != b"%d" % int(text[:21]):
        return None
    number = int(text)
    return number if -(1 << 63) <= number < 1 << 63 else None


def bulk(data: bytes) -> bytes:
    return b"$%d\r\n%s\r\n" % (len(data), data)


def verbatim(text: str, resp: int) -> bytes:
    """Encodes human-readable text: a verbatim string in RESP3, a bulk string in RESP2."""
    data = text.encode()
    return b"=%d\r\ntxt:%s\r\n" % (len(data) + 4, data) if resp == 3 else bulk(data)


def encode(value: Value, resp: int) -> bytes:
    """Encodes a value: strings and bytes as bulk strings, dicts as maps (flat arrays in RESP2)."""
    if value is None:
        return b"_\r\n" if resp == 3 else b"$-1\r\n"
    if isinstance(value, int):
        return b":%d\r\n" % value
    if isinstance(value, float):
        return double(value, resp)
    if isinstance(value, str):
        return bulk(value.encode("utf-8", "surrogateescape"))
    if isinstance(value, bytes):
        return bulk(value)
    if isinstance(value, Flags):
        return encode_status_set(value.words, resp)
    if isinstance(value, list):
        return array([encode(item, resp) for item in value])
    return encode_map_header(len(value), resp) + b"".join(
        encode(key, resp) + encode(item, resp) for key, item in value.items()
    )


def array(parts: Sequence[bytes]) -> bytes:
    """An array of replies that are encoded already."""
    return b"*%d\r\n%b" % (len(parts), b"".join(parts))


def encode_array_header(count: int) -> bytes:
    return b"*%d\r\n" % count


def encode_set_header(count: int, resp: int) -> bytes:
    """The header of a set of `count` replies (an array in RESP2)."""
    return b"~%d\r\n" % count if resp == 3 else b"*%d\r\n" % count


def encode_map_header(pairs: int, resp: int) -> bytes:
    """The header of a map of `pairs` pairs of replies (a flat array in RESP2)."""
    return b"%%%d\r\n" % pairs if resp == 3 else b"*%d\r\n" % (2 * pairs)


def double(value: float, resp: int) -> bytes:
    """Encodes a float with 17 digits, as Redis 7.0 does. In RESP2 it is a bulk string."""
    text = format(value, ".17g").encode()
    return b",%s\r\n" % text if resp == 3 else bulk(text)


def encode_status_set(words: list[str], resp: int) -> bytes:
    """Flags as COMMAND INFO gives them: a set of simple strings."""
    return encode_set_header(len(words), resp) + b"".join(f"+{word}\r\n".encode() for word in words)


class ReplyError(Exception):
    """A worker answered with an error; its text is the reply."""


def bulk_contents(reply: bytes) -> bytes:
    """Returns the contents of a bulk string reply. Raises ReplyError for an error reply."""
    if reply.startswith(b"-"):
        raise ReplyError(reply[1:-2].decode())
    return reply[reply.index(b"\n") + 1 : -2]


def split_array(data: bytes) -> list[bytes]:
    """Splits an array reply into its elements, which stay encoded."""
    at, found = data.index(b"\n") + 1, list[bytes]()
    while at < len(data):
        end = _reply_end(data, at)
        found.append(data[at:end])
        at = end
    return found


def _reply_end(data: bytes, at: int) -> int:
    """Returns the offset after the RESP2 or RESP3 reply that starts at `at`."""
    left = 1
    while left:
        line_end = data.index(b"\r\n", at)
        kind, line = data[at : at + 1], data[at + 1 : line_end]
        at, left = line_end + 2, left - 1
        if kind in b"$=!" and line != b"-1":
            at += int(line) + 2
        elif kind in b"*~>%|" and line != b"-1":
            left += int(line) * (2 if kind in b"%|" else 1) + (kind == b"|")
    return at


def _decode_at(data: bytes, at: int) -> tuple[Reply, int]:
    """Returns the reply that begins at `at`, and its end. A null array is read as an empty one."""
    end = data.index(b"\r\n", at)
    kind, line, at = data[at : at + 1], data[at + 1 : end], end + 2
    if kind == b"$":
        size = int(line)
        return (None, at) if size < 0 else (bytes(data[at : at + size]), at + size + 2)
    if kind == b"*":
        items = list[Any]()
        for _ in range(int(line)):
            item, at = _decode_at(data, at)
            items.append(item)
        return items, at
    if kind == b":":
        return int(line), at
    if kind == b"+":
        return Simple(line.decode()), at
    if kind == b"-":
        return Error(line.decode(errors="replace")), at
    raise ValueError("the reply is not RESP2")


def decode(data: bytes) -> Reply:
    """Decodes exactly one RESP2 reply. Unlike hiredis, it tells a status from a string."""
    value, end = _decode_at(data, 0)
    assert end == len(data), "one reply, whole"
    return value
