"""dump.rdb, the file in which Redis or Valkey keeps all its data: its keys, one after the other. Pure.

Invariant: `validate_dump` reads the whole file before anybody uses a key of it: version, form of every value, checksum.
"""

from collections.abc import Iterator
from typing import NamedTuple

from nodedb_node.config import VALUE_BYTES_MAX
from nodedb_node.native.rdb import (
    KIND_STREAM,
    KIND_STRING,
    Malformed,
    RdbReader,
    row_type_for_rdb_type,
    supports_version,
    unsupported_type_name,
)

MAGICS = b"REDIS", b"VALKEY"
HEAD_BYTES = 9
CRC_BYTES = 8
DATABASES = 16
MODULE = 7  # the type of modules' values; only those of JSON can be imported
JSON_MODULE = "ReJSON-RL"
ARRAY = 28  # the type of Redis 8.8's arrays
MODULE_LETTERS = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
MODULE_TYPES = {
    "TSDB-TYPE": "a time series of RedisTimeSeries",
    "vectorset": "a vector set of Redis",
    "MBbloom--": "a Bloom filter of Redis",
}
OPCODES_FROM = 0xF0  # opcodes count down from 255, and the types of values up from 0
CRC_SINCE = 5  # earlier RDB versions have no checksum
SUM_STEP = 1 << 26


class RdbOpcode:
    """The RDB opcodes, which appear in the position of a value's type byte."""

    END = 0xFF
    DATABASE = 0xFE
    EXPIRES_S = 0xFD
    EXPIRES_MS = 0xFC
    SIZES = 0xFB
    FACT = 0xFA
    FREQUENCY = 0xF9
    IDLE = 0xF8
    MODULE = 0xF7
    FUNCTIONS = 0xF5
    SLOT = 0xF4


class DumpError(Exception):
    """The file is not an importable dump. The message is one line."""


class RdbKey(NamedTuple):
    """A key, and where its value is."""

    db: int
    key: bytes
    type: int  # the RDB type byte
    start: int
    end: int
    expire_ms: int  # 0 = never


class UnsupportedKey(NamedTuple):
    """A key that cannot be imported."""

    db: int
    key: bytes
    why: str

    def __str__(self) -> str:
        name = self.key[:80].decode(errors="backslashreplace")
        return f"key {name!r} of database {self.db}: {self.why}"


class ModuleData(NamedTuple):
    """Data that a module keeps outside of keys, such as the definitions of RediSearch's indexes."""

    module: str


class DumpSummary(NamedTuple):
    """The version of a dump, and the counts of what it holds."""

    version: int
    keys: int
    streams: int
    libraries: int  # the number of function libraries
    unsupported: int
    first_unsupported: UnsupportedKey | None
    modules: list[str]  # the modules that have data outside of keys


def read_rdb_version(data: bytes) -> int:
    """Returns the dump's RDB version. Raises DumpError if it is too new, or if the file is no dump."""
    magic = next((magic for magic in MAGICS if data.startswith(magic)), None)
    if magic is None or not data[len(magic) : HEAD_BYTES].isdigit():
        raise DumpError("it is not a Redis or Valkey dump: it does not start with that name and a version")
    version = int(data[len(magic) : HEAD_BYTES])
    if not supports_version(version):
        raise DumpError(
            f"format version {version} is newer than this node supports (up to Redis 8.10 and Valkey 9); use a "
            "tool that copies keys from server to server"
        )
    return version


def is_from_cluster(data: RdbReader) -> bool:
    """Whether a valid dump has the sizes of slots, which cluster nodes write since Redis 7.4 and Valkey 8."""
    at = HEAD_BYTES
    while True:
        kind, at = data.byte(at), at + 1
        match kind:
            case RdbOpcode.FACT:
                name, at = data.read_string(at)
                if name == b"slot-info":
                    return True
                at = data.skip_value(0, at)
            case RdbOpcode.FUNCTIONS:
                at = data.skip_value(0, at)
            case RdbOpcode.MODULE:
                at = _skip_module_value(data, at)[1]
            case RdbOpcode.DATABASE:
                at = data.read_length(at)[1]
            case RdbOpcode.SIZES:
                at = data.read_length(data.read_length(at)[1])[1]
            case _:
                return kind == RdbOpcode.SLOT


def iter_dump_entries(data: RdbReader) -> Iterator[RdbKey | UnsupportedKey | ModuleData | bytes]:
    """Yields all keys in file order, and the source of each function library, up to the end marker."""
    db, expire_ms, at = 0, 0, HEAD_BYTES
    while True:
        begin = at
        try:
            kind, at = data.byte(at), at + 1
            match kind:
                case RdbOpcode.END:
                    return
                case RdbOpcode.DATABASE:
                    db, at = data.read_length(at)
                case RdbOpcode.EXPIRES_S:
                    expire_ms, at = int.from_bytes(data.read_bytes(at, 4), "little") * 1000, at + 4
                case RdbOpcode.EXPIRES_MS:
                    expire_ms, at = int.from_bytes(data.read_bytes(at, 8), "little"), at + 8
                case RdbOpcode.SIZES:
                    at = data.read_length(data.read_length(at)[1])[1]
                case RdbOpcode.FACT:
                    at = data.skip_value(0, data.skip_value(0, at))
                case RdbOpcode.SLOT:
                    at = data.read_length(data.read_length(data.read_length(at)[1])[1])[1]
                case RdbOpcode.FREQUENCY:
                    data.read_bytes(at, 1)
                    at += 1
                case RdbOpcode.IDLE:
                    at = data.read_length(at)[1]
                case RdbOpcode.FUNCTIONS:
                    library, at = data.read_string(at)
                    yield library
                case RdbOpcode.MODULE:
                    module, at = _skip_module_value(data, at)
                    yield ModuleData(module)
                case _:
                    if row_type_for_rdb_type(kind) == 0 and kind != ARRAY:
                        raise DumpError(f"at byte {begin}: {_describe_unknown_record(data, kind, at)}")
                    key, start = data.read_string(at)
                    at, why = _find_value_end(data, kind, start)
                    if db >= DATABASES:
                        why = f"the node has only the databases 0 to {DATABASES - 1}"
                    yield UnsupportedKey(db, key, why) if why else RdbKey(db, key, kind, start, at, expire_ms)
                    expire_ms = 0
        except Malformed:
            raise DumpError(
                f"the file is damaged or cut short: incomplete value at byte {begin} of {data.size}"
            ) from None


def _describe_unknown_record(data: RdbReader, kind: int, at: int) -> str:
    """Such a record has no known length, so the rest of the file cannot be read either."""
    if name := unsupported_type_name(kind):
        key = data.read_string(at)[0][:80].decode(errors="backslashreplace")
        return f"key {key!r} is {name} (type {kind}), which the node cannot read"
    if kind >= OPCODES_FROM:
        return f"opcode {kind} is not known; the node cannot read hash templates (HIMPORT) or the metadata of keys"
    return f"value type {kind} is not known"


def _find_value_end(data: RdbReader, kind: int, at: int) -> tuple[int, str]:
    """Where a value ends, and why it cannot be imported; "" if it can."""
    if kind == ARRAY:
        return _skip_array(data, at), "it is an array, a type that the node does not have"
    if kind == MODULE:
        module, end = _skip_module_value(data, at)
        if module != JSON_MODULE:
            what = MODULE_TYPES.get(module, f"a value of the module type {module}")
            return end, f"it is {what}, whose format the node cannot read"
    end = data.skip_value(kind, at)
    if row_type_for_rdb_type(kind) == KIND_STRING and end - at > VALUE_BYTES_MAX:
        return end, f"its value is larger than {VALUE_BYTES_MAX >> 20} MiB"
    return end, ""


def _skip_module_value(data: RdbReader, at: int) -> tuple[str, int]:
    """The name of a module's type, and where its data ends. Each part begins with a number that says what it is."""
    number, at = data.read_length(at)
    name = "".join(MODULE_LETTERS[number >> shift & 63] for shift in range(58, 9, -6))
    while True:
        part, at = data.read_length(at)
        match part:
            case 0:
                return name, at
            case 1 | 2:  # an integer
                at = data.read_length(at)[1]
            case 3 | 4:  # a float or a double
                at += 4 if part == 3 else 8
            case 5:
                at = data.skip_value(0, at)
            case _:
                raise Malformed


def _skip_array(data: RdbReader, at: int) -> int:
    """An array has a count, perhaps the index of the next insertion, and an index, a tag and a value per element."""
    count, at = data.read_length(at)
    has_cursor, at = data.read_length(at)
    if has_cursor:
        at = data.read_length(at)[1]
    for _ in range(count):
        tag, at = data.read_length(data.read_length(at)[1])
        at = at + 8 if tag in (1, 2) else data.skip_value(0, at)  # an integer or a double; else a string
    return at


def validate_dump(data: RdbReader) -> DumpSummary:
    """Reads the whole dump and counts its contents. Raises DumpError if it is damaged or truncated."""
    version = read_rdb_version(data.read_bytes(0, min(HEAD_BYTES, data.size)))
    keys = streams = libraries = unsupported = 0
    first, modules = None, set[str]()
    for entry in iter_dump_entries(data):
        if isinstance(entry, RdbKey):
            keys += 1
            streams += row_type_for_rdb_type(entry.type) == KIND_STREAM
        elif isinstance(entry, UnsupportedKey):
            unsupported += 1
            first = first or entry
        elif isinstance(entry, ModuleData):
            modules.add(entry.module)
        else:
            libraries += 1
    if version >= CRC_SINCE:
        _verify_checksum(data)
    return DumpSummary(version, keys, streams, libraries, unsupported, first, sorted(modules))


def _verify_checksum(data: RdbReader) -> None:
    summed = data.size - CRC_BYTES
    if summed < HEAD_BYTES + 1:
        raise DumpError("the file is cut short: its checksum is missing")
    expected, crc = int.from_bytes(data.read_bytes(summed, CRC_BYTES), "little"), 0
    for start in range(0, summed, SUM_STEP):
        crc = data.crc(crc, start, min(start + SUM_STEP, summed))
    if expected not in (0, crc):  # 0 means that the dump was written without a checksum
        raise DumpError("the file is damaged or cut short: its checksum does not match")
