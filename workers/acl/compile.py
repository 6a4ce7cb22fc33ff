"""A user in the byte form that csrc/clients/acl.h reads. Pure."""

import struct

from workers.acl import commandset
from workers.acl.user import Selector, User

ENABLED, NOPASS = 1, 2
ALL_COMMANDS, ALL_KEYS, ALL_CHANNELS, READS_ROWS = 1, 2, 4, 8
CHANNEL = 4
MAP_BYTES = 128
ROW_READERS = commandset.allowed_commands(
    ("+sql", "+hget", "+hmget", "+hgetall", "+hvals", "+hscan", "+hrandfield", "+dump")
)


def compile_user(user: User) -> bytes:
    flags = ENABLED * user.enabled | NOPASS * user.nopass
    head = struct.pack("<BH", flags, len(user.name)) + user.name + struct.pack("<H", len(user.selectors))
    return head + b"".join(_compile_selector(selector) for selector in user.selectors)


def _compile_selector(selector: Selector) -> bytes:
    bits = commandset.allowed_commands(selector.commands) & ((1 << MAP_BYTES * 8) - 1)
    flags = ALL_COMMANDS * (commandset.OWN & ~bits == 0) | ALL_KEYS * selector.all_keys
    flags |= ALL_CHANNELS * selector.all_channels | READS_ROWS * bool(bits & ROW_READERS)
    patterns = [(pattern.access, pattern.glob) for pattern in selector.patterns]
    patterns += [(CHANNEL, channel) for channel in selector.channels]
    parts = [struct.pack("<B", flags), bits.to_bytes(MAP_BYTES, "little"), struct.pack("<I", len(patterns))]
    parts += [struct.pack("<BI", access, len(glob)) + glob for access, glob in patterns]
    firsts = commandset.first_argument_rules(selector.commands)
    parts += [struct.pack("<I", len(firsts)), *(struct.pack("<HI", id, len(word)) + word for id, word in firsts)]
    return b"".join(parts)
