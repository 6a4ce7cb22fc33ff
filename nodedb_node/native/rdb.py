"""csrc/commands/rdb/rdb.h and base/crc64.h: values and checksums of Redis's dumps. Pure: no call does I/O.

Invariant: any invalid value raises Malformed.
"""

from collections.abc import Iterator
from typing import Any

from nodedb_node._native import ffi, lib

VERSION: int = lib.ND_RDB_VERSION
KIND_STRING = 1
KIND_STREAM = 7
TIMED_HASHES = (22, 24, 25)  # the types of hashes whose fields may expire
SHORT = 64  # shorter strings have a one-byte length; they are common, so Python reads them directly


class Malformed(Exception):
    """The data is truncated, or is not a valid value of its type."""


class RdbReader:
    """A whole dump, which C reads in place."""

    def __init__(self, data: Any) -> None:
        self._data = data
        self._view = ffi.from_buffer("const uint8_t[]", data)
        self.size = len(self._view)
        self._length, self._out = ffi.new("uint64_t *"), ffi.new("uint8_t **")

    def _pointer_at(self, at: int) -> Any:
        if at > self.size:
            raise Malformed
        return self._view + at

    def read_bytes(self, at: int, size: int) -> bytes:
        """Returns `size` raw bytes at offset `at`. Raises Malformed beyond the end."""
        if at + size > self.size:
            raise Malformed
        return bytes(self._data[at : at + size])

    def byte(self, at: int) -> int:
        """Returns the byte at offset `at`. Raises Malformed beyond the end."""
        if at >= self.size:
            raise Malformed
        return int(self._data[at])

    def crc(self, crc: int, start: int, end: int) -> int:
        """Continues the CRC-64 `crc` over the bytes from `start` to `end`."""
        return int(lib.nd_crc64(crc, self._pointer_at(start), end - start))

    def skip_value(self, kind: int, at: int) -> int:
        """Returns the offset after the value that starts at `at`."""
        if kind == 0 and at < self.size and (size := self._data[at]) < SHORT and at + size < self.size:
            return at + 1 + int(size)
        return at + _check_result(lib.nd_rdb_skip(kind, self._pointer_at(at), self.size - at))

    def read_length(self, at: int) -> tuple[int, int]:
        """Decodes a length, and returns it with the offset after it."""
        end = at + _check_result(lib.nd_rdb_length(self._pointer_at(at), self.size - at, self._length))
        return int(self._length[0]), end

    def read_string(self, at: int) -> tuple[bytes, int]:
        """Decodes a string, and returns it with the offset after it."""
        if at < self.size and (size := self._data[at]) < SHORT and at + size < self.size:
            return bytes(self._data[at + 1 : at + 1 + size]), at + 1 + size
        end = at + _check_result(lib.nd_rdb_string(self._pointer_at(at), self.size - at, self._out, self._length))
        return self._take_output(), end

    def collection_to_commands(self, kind: int, start: int, end: int, key: bytes, bytes_max: int) -> tuple[int, bytes]:
        """Converts a collection to RESP commands that add its elements to the key. Returns their number and bytes."""
        count = _check_result(
            lib.nd_rdb_to_commands(
                kind, self._pointer_at(start), end - start, key, len(key), bytes_max, self._out, self._length
            )
        )
        return count, self._take_output()

    def _take_output(self) -> bytes:
        data = bytes(ffi.buffer(self._out[0], self._length[0]))
        lib.nd_rdb_free(self._out[0])
        return data


def split_resp_commands(data: bytes) -> Iterator[list[bytes]]:
    """Yields the arguments of each command that `RdbReader.collection_to_commands` returned."""
    at = 0
    while at < len(data):
        end, words = data.index(b"\r", at), []
        for _ in range(int(data[at + 1 : end])):
            start = data.index(b"\r", end + 2) + 2
            end = start + int(data[end + 3 : start - 2])
            words.append(data[start:end])
        at = end + 2
        yield words


def supports_version(version: int) -> bool:
    """Whether values of this version of the format can be read."""
    return bool(lib.nd_rdb_supports_version(version))


def dump_payload_crc64(data: bytes, before: int = 0) -> int:
    """Returns the CRC-64 that a DUMP payload stores in its last eight bytes. before: the CRC of any preceding data."""
    return int(lib.nd_crc64(before, data, len(data)))


def row_type_for_rdb_type(kind: int) -> int:
    """Returns the store's row type for an RDB type byte, or 0 if it is unknown."""
    return int(lib.nd_rdb_row_type(kind))


def unsupported_type_name(kind: int) -> str:
    """Describes a type of Redis that cannot be read; "" for all other bytes."""
    name = lib.nd_rdb_unsupported_type_name(kind)
    return ffi.string(name).decode() if name else ""


def _check_result(code: int) -> int:
    if code < 0:
        raise Malformed
    return int(code)
