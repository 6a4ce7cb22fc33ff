"""Pure functions of the C extension: no call here does I/O, so cores may use them."""

from nodedb_node import families
from nodedb_node._native import ffi, lib


def slot_of_key(key: bytes) -> int:
    """The slot that decides where the key is stored: its family's, or else its hash slot (csrc/base/slot.h)."""
    return int(lib.nd_slot_of(key, len(key)))


def hash_slot(key: bytes) -> int:
    """CRC16 of the key, or of its hash tag, modulo 16384, as cluster clients compute it."""
    return int(lib.nd_hash_slot(key, len(key)))


def key_family_name(key: bytes) -> bytes | None:
    """The name of the key's family, which acts as its hash tag."""
    name = ffi.new("nd_arg *")
    return bytes(ffi.buffer(name.ptr, name.len)) if lib.nd_key_family_of(key, len(key), name) else None


def set_key_family_table(table: families.Table) -> None:
    """Sets the table by which this process places keys. A process calls it once, at its start."""
    lib.nd_families_clear()
    for prefix, kind, delimiter, name in families.rules_by_priority(table):
        lib.nd_families_add(kind, prefix, len(prefix), ord(delimiter or b"\0"), name, len(name))


def glob_matches(pattern: bytes, text: bytes) -> bool:
    """Whether the text matches a Redis glob pattern, as in KEYS (csrc/commands/cmd_util.h)."""
    return bool(lib.cmd_glob(pattern, len(pattern), text, len(text)))


def crc32c(data: bytes, before: int = 0) -> int:
    """CRC-32C (csrc/base/crc32c.h). `before` is the checksum of the bytes that precede `data`."""
    return int(lib.nd_crc32c(before, data, len(data)))
