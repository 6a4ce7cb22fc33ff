"""The function libraries that all nodes share, and how a worker loads them. Pure, apart from the worker's engine.

Invariant: function names are unique, ignoring case.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable

import msgspec
from msgspec import Struct

from nodedb_node.native.rdb import VERSION, Malformed, RdbReader, dump_payload_crc64, supports_version
from nodedb_node.native.scripts import LuaFunction, ScriptCache
from workers import resp

BYTES_MAX = 16 << 20  # limit for all libraries together, since they share one log entry
MARK = 0xF5  # the RDB opcode of a function library
SUM_BYTES, VERSION_BYTES = 8, 2
BAD_NAME = "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long"


class LibraryError(resp.ReplyError):
    """A library is invalid or cannot be added. The message is the error reply."""


class Library(Struct, frozen=True, array_like=True):
    """A library's source code, and the functions that it registers."""

    name: str
    code: bytes
    functions: tuple[LuaFunction, ...]


class Libraries(Struct, frozen=True, array_like=True):
    """All function libraries, as stored in the shared document FUNCTIONS (nodedb_node/membership/documents.py)."""

    all: tuple[Library, ...] = ()

    def find(self, name: str) -> Library | None:
        return next((library for library in self.all if library.name == name), None)

    def without_library(self, name: str) -> Libraries:
        if self.find(name) is None:
            raise LibraryError("ERR Library not found")
        return Libraries(tuple(library for library in self.all if library.name != name))

    def with_libraries(self, libraries: Iterable[Library], replace: bool, quote: str = "'") -> Libraries:
        """Returns a copy with these libraries added, or raises LibraryError. `quote` surrounds the name in the error
        for an existing library."""
        found = {library.name: library for library in self.all}
        for library in libraries:
            if library.name in found and not replace:
                raise LibraryError(f"ERR Library {quote}{library.name}{quote} already exists")
            found.pop(library.name, None)
            taken = {function.name.lower() for other in found.values() for function in other.functions}
            for function in library.functions:
                if function.name.lower() in taken:
                    raise LibraryError(f"ERR Function {function.name} already exists")
            found[library.name] = library
        if sum(len(library.code) for library in found.values()) > BYTES_MAX:
            raise LibraryError(f"ERR function libraries may total at most {BYTES_MAX >> 20} MiB")
        return Libraries(tuple(found.values()))


def parse_library_name(code: bytes) -> str:
    """Parses the library's name from its `#!lua name=…` line. Raises LibraryError."""
    if not code.startswith(b"#!"):
        raise LibraryError("ERR Missing library metadata")
    line, newline, _ = code[2:].partition(b"\n")
    try:
        words = shlex.split(line.decode("latin-1"))
    except ValueError:
        words = []
    if not newline or not words:
        raise LibraryError("ERR Invalid library metadata")
    if words[0].lower() != "lua":
        raise LibraryError(f"ERR Engine '{words[0]}' not found")
    names = []
    for word in words[1:]:
        if not word.lower().startswith("name="):
            raise LibraryError(f"ERR Invalid metadata value given: {word}")
        names.append(word[5:])
    if not names:
        raise LibraryError("ERR Library name was not given")
    if len(names) > 1:
        raise LibraryError("ERR Invalid metadata value, name argument was given multiple times")
    if not names[0].replace("_", "a").isalnum() or not names[0].isascii():
        raise LibraryError(f"ERR {BAD_NAME}")
    return names[0]


def load_library(code: bytes, scripts: ScriptCache) -> Library:
    """Runs a library's code to find the functions that it registers."""
    name, functions = parse_library_name(code), scripts.functions(code)
    if isinstance(functions, str):
        raise LibraryError(functions)
    if not functions:
        raise LibraryError("ERR No functions registered")
    return Library(name, code, functions)


def rdb_records(libraries: Libraries) -> bytes:
    """Encodes the libraries as records of an RDB file."""
    return b"".join(bytes([MARK]) + encode_rdb_length(len(library.code)) + library.code for library in libraries.all)


def dump_libraries(libraries: Libraries) -> bytes:
    """The libraries in the form that FUNCTION RESTORE reads."""
    payload = rdb_records(libraries) + VERSION.to_bytes(VERSION_BYTES, "little")
    return payload + dump_payload_crc64(payload).to_bytes(SUM_BYTES, "little")


def encode_rdb_length(size: int) -> bytes:
    if size < 1 << 6:
        return bytes([size])
    return (size | 1 << 14).to_bytes(2, "big") if size < 1 << 14 else b"\x80" + size.to_bytes(4, "big")


def parse_dump(payload: bytes) -> list[bytes]:
    """Returns the libraries' source code from a FUNCTION DUMP of Redis 7.0 or later, or of Valkey."""
    body, sums = payload[: -SUM_BYTES - VERSION_BYTES], payload[-SUM_BYTES:]
    version = int.from_bytes(payload[-SUM_BYTES - VERSION_BYTES : -SUM_BYTES], "little")
    good = len(payload) >= SUM_BYTES + VERSION_BYTES and supports_version(version)
    if not good or dump_payload_crc64(payload[:-SUM_BYTES]).to_bytes(SUM_BYTES, "little") != sums:
        raise LibraryError("ERR DUMP payload version or checksum are wrong")
    data, at, found = RdbReader(body), 0, list[bytes]()
    while at < len(body):
        if body[at] != MARK:
            raise LibraryError("ERR given type is not a function")
        try:
            code, at = data.read_string(at + 1)
        except Malformed:
            raise LibraryError("ERR Failed loading library payload") from None
        found.append(code)
    return found


class FunctionRegistry:
    """The functions that FCALL finds at one worker."""

    def __init__(self, scripts: ScriptCache) -> None:
        self._scripts = scripts
        self.version, self.libraries = -1, Libraries()

    def adopt(self, version: int, data: bytes) -> None:
        if version <= self.version:
            return
        self.version = version
        self.libraries = msgspec.msgpack.decode(data, type=Libraries) if version else Libraries()
        every = self.libraries.all
        self._scripts.set_functions((library.code, one.name) for library in every for one in library.functions)


def describe_library(library: Library, code: bool, version: int) -> bytes:
    """The library's entry in FUNCTION LIST."""
    functions: list[resp.Value] = [
        {"name": one.name, "description": one.description, "flags": resp.Flags(list(one.flags))}
        for one in library.functions
    ]
    told: dict[resp.Value, resp.Value] = {"library_name": library.name, "engine": "LUA", "functions": functions}
    return resp.encode(told | ({"library_code": library.code} if code else {}), version)
