"""The names of keys, which also say which witness has a key.

Generators write names as `{t}name`; a family puts its prefix in the place of `{t}`. The prefixes contain the number of
the round, so a write that arrives late cannot disturb the next round.
"""

from typing import NamedTuple

from tools.torturing.events import Command

PLACEHOLDER = b"{t}"
PREFIX = b"key"  # of all keys that indexes and tables cover
PEER = b"key<"  # of keys that the second node witnesses; Redis has all others
UNTAGGED, TAGGED = b"key<w>", b"key{w}"  # the second node has these keys in one slot, where nothing has to be borrowed
IN_KEY_FAMILY = b"key~in"  # a rule of tools/support/tiny.py keeps the keys of a round with this prefix in one vShard
LONG_BYTES = 600  # more than a key of LMDB may have
RIVAL = b":rival"  # ends the names of the second client's keys
MARKER = b":marker"  # ends the name of a hash whose deletion shows that earlier expiries are done
GUARD = b"guard"  # a watched key that no witness has


class KeyPrefixes(NamedTuple):
    """The prefixes of one round. The keys of a command belong to one family."""

    round: bytes  # is part of every name
    classic: tuple[bytes, ...]
    tagged: bytes
    extended: bytes
    rules: bytes  # series with rules, whose names are the same on the second node because their slots matter


def key_families_for_round(number: int) -> KeyPrefixes:
    mark = b"~%d~" % number
    classic = (PREFIX + mark + b"a:", PREFIX + mark + b"b:".rjust(LONG_BYTES if number % 2 else 0, b"_"))
    classic += (IN_KEY_FAMILY + mark,)
    return KeyPrefixes(mark, classic, PREFIX + b"{%s}" % mark, UNTAGGED + mark, PEER + b"r>" + mark)


def with_key_prefix(command: Command, prefix: bytes) -> Command:
    """The command on the keys of a family."""
    return tuple([prefix + word[3:] if word[:3] == PLACEHOLDER else word for word in command])


def key_arguments(command: Command) -> list[bytes]:
    """The arguments that are keys, or patterns of keys."""
    return [word for word in command if word.startswith((b"key~", b"key{", PEER)) or word.endswith(RIVAL)]


def other_key_in_same_slot(key: bytes, ending: bytes = RIVAL) -> bytes:
    """Another key in the slot of this key."""
    if key.startswith(IN_KEY_FAMILY) and b"{" not in key:
        return b"{%s}%s%s" % (key[: key.index(b"~", len(IN_KEY_FAMILY) + 1)], key, ending)
    tag = key.partition(b"{")[2].partition(b"}")[0]
    return b"{%s}%s%s" % (tag, key, ending) if tag else b"{%s}%s" % (key, ending)
