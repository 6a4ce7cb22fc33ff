"""Message framing of the PostgreSQL protocol, version 3, and the messages that the node sends. Pure."""

from __future__ import annotations

import functools
import struct
from collections.abc import Sequence

import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.values.types import is_list, is_nested, postgres_type_for_arrow

VERSION = 3 << 16  # 3.0
CANCEL, TLS, GSS = 80_877_102, 80_877_103, 80_877_104
START_BYTES_MAX = 10_000
BYTES_MAX = 32 << 20
AUTHENTICATED = b"R\0\0\0\x08\0\0\0\0"
PASSWORD = b"R\0\0\0\x08\0\0\0\x03"  # requests a cleartext password
PARSED, BOUND, CLOSED, NO_ROWS, EMPTY, SUSPENDED = (kind + b"\0\0\0\4" for kind in (b"1", b"2", b"3", b"n", b"I", b"s"))
HEAD, COUNT, SIZE = struct.Struct(">ci"), struct.Struct(">H"), struct.Struct(">i")
UNNAMED_PORTAL, ALL_OF_UNNAMED = b"P\0", bytes(5)  # the bodies of Describe and Execute that drivers usually send
DESCRIBE_AND_EXECUTE = b"D\0\0\0\6" + UNNAMED_PORTAL + b"E\0\0\0\x09" + ALL_OF_UNNAMED
USUAL_ENDING = DESCRIBE_AND_EXECUTE + b"S"  # what most drivers send after Bind
ALL_AS_TEXT = b"\0\0", b"\0\1\0\0"  # the usual formats of a result: none, or one for all columns
TRUNCATED, NOT_UTF8 = ("08P01", "a message is truncated"), ("22021", "a string is not valid UTF-8")
ERROR_FIELDS = {
    "detail": "D", "hint": "H", "schema": "s", "table": "t", "column": "c", "constraint": "n", "routine": "R",
}  # fmt: skip


def message(kind: bytes, body: bytes = b"") -> bytes:
    return kind + struct.pack(">i", len(body) + 4) + body


@functools.cache
def ready_for_query(state: str) -> bytes:
    """Returns ReadyForQuery. The state is I (idle), T (in a transaction) or E (in a failed one)."""
    return message(b"Z", state.encode())


def parameter_status(name: str, value: str) -> bytes:
    return message(b"S", f"{name}\0{value}\0".encode())


@functools.lru_cache(256)
def command_complete(tag: str) -> bytes:
    return message(b"C", tag.encode() + b"\0")


def error(fault: SqlError, fatal: bool = False) -> bytes:
    severity = "FATAL" if fatal else "ERROR"
    fields = {"S": severity, "V": severity, "C": fault.code, "M": fault.message}
    fields |= {ERROR_FIELDS[name]: text for name, text in {"hint": fault.hint, **fault.fields}.items() if text}
    body = "".join(letter + text.replace("\0", "") + "\0" for letter, text in fields.items())
    return message(b"E", body.encode("utf-8", "replace") + b"\0")


def warning(text: str) -> bytes:
    return message(b"N", f"SWARNING\0VWARNING\0C01000\0M{text}\0\0".encode())


def notice(text: str) -> bytes:
    return message(b"N", f"SNOTICE\0VNOTICE\0C00000\0M{text}\0\0".encode())


def notification(pid: int, channel: str, payload: str) -> bytes:
    return message(b"A", pid.to_bytes(4) + f"{channel}\0{payload}\0".encode())


def copy_response(kind: bytes, count: int, is_binary: bool) -> bytes:
    """Begins COPY with so many columns. kind: G = from the client, H = to the client."""
    return message(kind, struct.pack(">bh", is_binary, count) + is_binary.to_bytes(2) * count)


def parameter_description(oids: Sequence[int]) -> bytes:
    return message(b"t", struct.pack(f">H{len(oids)}I", len(oids), *oids))


def row_description(schema: pa.Schema, binary: Sequence[bool]) -> bytes:
    """Returns the RowDescription message."""
    body = [struct.pack(">h", len(schema))]
    for name, kind, form in zip(schema.names, schema.types, binary, strict=True):
        shown = postgres_type_for_arrow(kind)
        listed = is_list(kind) and not is_nested(kind)
        oid, length = (shown.array, -1) if listed else (shown.oid, shown.length)
        body.append(name.encode() + struct.pack(">xihIhih", 0, 0, oid, length, -1, form))
    return message(b"T", b"".join(body))


class MessageReader:
    """The parts of one message; raises SqlError when it ends too early."""

    def __init__(self, body: bytes) -> None:
        self._body, self._at = body, 0

    def read_string(self) -> str:
        end = self._body.find(b"\0", self._at)
        if end < 0:
            raise SqlError("08P01", "a string in a message is not terminated")
        text, self._at = self._body[self._at : end], end + 1
        try:
            return text.decode()
        except UnicodeDecodeError:
            raise SqlError(*NOT_UTF8) from None

    def read_bytes(self, count: int) -> bytes:
        if count < 0 or self._at + count > len(self._body):
            raise SqlError(*TRUNCATED)
        self._at += count
        return self._body[self._at - count : self._at]

    def read_numbers(self, form: str) -> list[int]:
        """Reads a 16-bit count and that many numbers."""
        if not (count := int.from_bytes(self.read_bytes(2))):
            return []
        layout = f">{count}{form}"
        return [*struct.unpack(layout, self.read_bytes(struct.calcsize(layout)))]


def format_codes(data: bytes) -> Sequence[int]:
    """Reads a count, and so many formats. Raises struct.error."""
    return struct.unpack_from(f">{COUNT.unpack_from(data)[0]}h", data, 2)


def parse_bind(body: bytes) -> tuple[str, str, bytes, list[bytes | None], Sequence[int]]:
    """The names of the portal and the statement, the parameters' formats for `format_codes`, their values, and the
    result's formats. Raises SqlError."""
    try:
        portal, statement, rest = body.split(b"\0", 2)
        forms_end = 2 + 2 * COUNT.unpack_from(rest)[0]
        values: list[bytes | None] = []
        at = forms_end + 2
        for _ in range(COUNT.unpack_from(rest, forms_end)[0]):
            (size,) = SIZE.unpack_from(rest, at)
            at += 4
            if size < 0:
                values.append(None)
            else:
                values.append(rest[at : at + size])
                at += size
        ending = rest[at:]
        formats = () if ending in ALL_AS_TEXT else format_codes(ending)
        return portal.decode(), statement.decode(), rest[:forms_end], values, formats
    except UnicodeDecodeError:
        raise SqlError(*NOT_UTF8) from None
    except ValueError, struct.error:
        raise SqlError(*TRUNCATED) from None


def parse_target(body: bytes) -> tuple[bool, str]:
    """For Describe and Close: whether a statement is meant instead of a portal, and its name. Raises SqlError."""
    if body == UNNAMED_PORTAL:
        return False, ""
    reader = MessageReader(body)
    return reader.read_bytes(1) == b"S", reader.read_string()


def parse_execute(body: bytes) -> tuple[str, int]:
    """The portal's name, and the most rows to send. Raises SqlError."""
    if body == ALL_OF_UNNAMED:
        return "", 0
    reader = MessageReader(body)
    return reader.read_string(), int.from_bytes(reader.read_bytes(4), signed=True)
