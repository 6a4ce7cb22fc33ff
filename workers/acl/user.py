"""An ACL user: its rules, its stored form, and its text in ACL LIST and GETUSER.

Invariant: a user is a value; rules make a new one (rules.py). The words that describe a user, given to ACL SETUSER of a
fresh user, make the same user again. Pure.
"""

import msgspec
from msgspec import Struct

from nodedb_node.acl import messages
from nodedb_node.native.kernels import glob_matches
from workers.acl import commandset

READ, WRITE = 1, 2
DEFAULT = messages.DEFAULT
ALL = "+@all"
NONE = "-@all"


class Pattern(Struct, frozen=True, array_like=True):
    """A key pattern, with the access that it grants: read, write or both."""

    access: int
    glob: bytes

    def as_rule(self) -> bytes:
        prefix = {READ: b"%R~", WRITE: b"%W~", READ | WRITE: b"~"}[self.access]
        return prefix + self.glob


class Selector(Struct, frozen=True, array_like=True):
    """Commands (the first rule is +@all or -@all), keys and channels that are allowed together."""

    commands: tuple[str, ...] = (NONE,)
    all_keys: bool = False
    patterns: tuple[Pattern, ...] = ()
    all_channels: bool = False
    channels: tuple[bytes, ...] = ()

    def keys_text(self) -> bytes:
        return b"~*" if self.all_keys else b" ".join(pattern.as_rule() for pattern in self.patterns)

    def channels_text(self) -> bytes:
        return b"&*" if self.all_channels else b" ".join(b"&" + channel for channel in self.channels)

    def commands_text(self) -> bytes:
        return " ".join(self.commands).encode("latin-1")

    def as_rules(self) -> list[bytes]:
        channels = self.channels_text()
        if not self.all_channels:
            channels = b"resetchannels " + channels
        return [word.strip() for word in (self.keys_text(), channels, self.commands_text()) if word.strip()]


class User(Struct, frozen=True, array_like=True):
    """An ACL user. `passwords` are SHA-256 hex digests or argon2id strings. The first selector is the root selector."""

    name: bytes
    enabled: bool = False
    nopass: bool = False
    sanitize: str = ""  # Redis's sanitize-payload flag, which is stored and shown but has no effect
    passwords: tuple[str, ...] = ()
    selectors: tuple[Selector, ...] = (Selector(),)

    @property
    def flags(self) -> list[str]:
        words = ["on" if self.enabled else "off"]
        return words + ["nopass"] * self.nopass + ([self.sanitize] if self.sanitize else [])

    def _selectors_allowing(self, command: str) -> list[Selector]:
        """Returns the selectors that allow the command. The key patterns of the others do not apply to it."""
        found = commandset.find_command(command)
        assert found is not None, command
        return [one for one in self.selectors if commandset.allowed_commands(one.commands) >> found.bit & 1]

    def may_read(self, key: bytes, command: str) -> bool:
        """Whether the command may read the key."""
        return any(
            selector.all_keys or any(p.access & READ and glob_matches(p.glob, key) for p in selector.patterns)
            for selector in self._selectors_allowing(command)
        )

    def may_access_prefix(self, prefix: bytes, access: int, command: str) -> bool:
        """Whether a single rule gives the command this access to all keys with the prefix."""
        selectors = self._selectors_allowing(command)
        if any(selector.all_keys for selector in selectors):
            return True
        globs = [p.glob for selector in selectors for p in selector.patterns if p.access & access]
        plain = [glob[:-1] for glob in globs if glob.endswith(b"*") and not set(glob[:-1]) & set(b"*?[\\")]
        return any(map(prefix.startswith, plain))

    def acl_list_line(self) -> bytes:
        """ACL LIST's line."""
        secrets = [f"#{password}" for password in self.passwords]
        head = " ".join([*self.flags, *secrets]).encode()
        root, *others = self.selectors
        words = [b"user", self.name, head, *root.as_rules()]
        return b" ".join(words + [b"(" + b" ".join(other.as_rules()) + b")" for other in others])


def default_user() -> User:
    """Returns Redis's default user, who needs no password and may do everything."""
    everything = Selector((ALL,), all_keys=True, all_channels=True)
    return User(DEFAULT, enabled=True, nopass=True, selectors=(everything,))


RECORD = 1  # the format version of a stored user


class StoredUser(User, frozen=True):
    """Up to 0.10.0, a rule that names a module's category was stored twice: `selectors` lists its commands instead."""

    selectors_as_given: tuple[Selector, ...] = ()


def encode(user: User) -> bytes:
    return msgspec.msgpack.encode((RECORD, user))


def decode(record: bytes) -> User:
    form, stored = msgspec.msgpack.decode(record, type=tuple[int, StoredUser])
    assert form == RECORD, f"a user's record has form {form}, this version reads {RECORD}"
    selectors = stored.selectors_as_given or stored.selectors
    return User(stored.name, stored.enabled, stored.nopass, stored.sanitize, stored.passwords, selectors)
