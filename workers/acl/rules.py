"""Applies the rules of ACL SETUSER to a user, with the syntax and errors of Redis 7.0.

Invariant: all rules or none: the first that cannot be applied raises, and the user that was given is unchanged.
Passwords are hashed and compared by what the caller gives, which may take its time. Pure.
"""

import re
from collections.abc import Callable
from typing import Protocol

import msgspec

from workers.acl import commandset
from workers.acl.user import ALL, NONE, READ, WRITE, Pattern, Selector, User

UNKNOWN = "Unknown command or category name in ACL"
SYNTAX = "Syntax error"
AFTER_ALL_KEYS = (
    "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. "
    "Try 'resetkeys' to start with an empty list of patterns"
)
AFTER_ALL_CHANNELS = (
    "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. "
    "Try 'resetchannels' to start with an empty list of channels"
)
NO_SUCH_PASSWORD = "The password you are trying to remove from the user does not exist"
BAD_HASH = "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
FIRST_OF_SUBCOMMAND = "Allowing first-arg of a subcommand is not supported"

SHA256 = re.compile(r"[0-9a-f]{64}")
ARGON2 = re.compile(
    r"\$argon2id\$v=19\$m=([1-9]\d{0,6}),t=([1-9]\d?),p=([1-9]\d?)\$[A-Za-z0-9+/]{11,128}\$[A-Za-z0-9+/]{22,128}"
)
ARGON2_MEMORY_KIB_MAX = 1 << 18
SPACES = re.compile(rb"[\x00\s]")


class BadRule(Exception):
    """A rule that cannot be applied, and why, in Redis's words."""

    def __init__(self, rule: bytes, why: str) -> None:
        super().__init__(why)
        self.rule, self.why = rule, why


class UnmatchedParenthesis(Exception):
    """A selector's opening parenthesis is never closed."""


class Hasher(Protocol):
    """Hashes passwords for storage, and verifies them."""

    def hash(self, password: bytes) -> str: ...
    def matches(self, password: bytes, stored: str) -> bool: ...


def join_selector_words(words: list[bytes]) -> list[bytes]:
    """Joins the arguments of each selector, such as (+get ~a*), into one. Raises UnmatchedParenthesis."""
    found: list[bytes] = []
    opened: list[bytes] = []
    for word in words:
        if word[:1] == b"(" and word[-1:] != b")":
            opened = [word]  # as in Redis, an earlier unclosed selector is dropped
        elif opened:
            opened.append(word)
        else:
            found.append(word)
            continue
        if word[-1:] == b")":
            found.append(b" ".join(opened))
            opened = []
    if opened:
        raise UnmatchedParenthesis(opened[0].decode("latin-1"))
    return found


def needs_hashing(words: list[bytes]) -> bool:
    """Whether applying the words needs the hasher, which is slow."""
    return any(word[:1] in (b">", b"<") for word in words)


def is_password_rule(word: bytes) -> bool:
    """Whether the rule affects nothing but a user's passwords."""
    return word[:1] in _PASSWORD or word.lower() in (b"nopass", b"resetpass")


def apply_rules(user: User, words: list[bytes], hasher: Hasher) -> User:
    """The user with the rules applied in order."""
    for word in words:
        user = _apply_user_rule(user, word, hasher)
    return user


def _apply_user_rule(user: User, word: bytes, hasher: Hasher) -> User:
    if not word:
        return user
    simple = _SIMPLE.get(word.lower())
    if simple is not None:
        return simple(user)
    if word[:1] in _PASSWORD:
        return _PASSWORD[word[:1]](user, word, hasher)
    if word[:1] == b"(" and word[-1:] == b")":
        selector = Selector()
        for inner in word[1:-1].split():
            try:
                selector = apply_selector_rule(selector, inner)
            except BadRule as error:
                raise BadRule(word, error.why) from error
        return _replace_user(user, selectors=(*user.selectors, selector))
    return _replace_user(user, selectors=(apply_selector_rule(user.selectors[0], word), *user.selectors[1:]))


def _replace_user(user: User, **fields: object) -> User:
    return msgspec.structs.replace(user, **fields)


def _reset_user(user: User) -> User:
    return User(user.name, sanitize="sanitize-payload")


_SIMPLE: dict[bytes, Callable[[User], User]] = {
    b"on": lambda user: _replace_user(user, enabled=True),
    b"off": lambda user: _replace_user(user, enabled=False),
    b"nopass": lambda user: _replace_user(user, nopass=True, passwords=()),
    b"resetpass": lambda user: _replace_user(user, nopass=False, passwords=()),
    b"sanitize-payload": lambda user: _replace_user(user, sanitize="sanitize-payload"),
    b"skip-sanitize-payload": lambda user: _replace_user(user, sanitize="skip-sanitize-payload"),
    b"clearselectors": lambda user: _replace_user(user, selectors=user.selectors[:1]),
    b"reset": _reset_user,
}


# ---- passwords ----


def _require_valid_hash(word: bytes) -> str:
    """Validates and returns the password hash that follows # or ! in a rule."""
    text = word[1:].decode("latin-1")
    argon2 = ARGON2.fullmatch(text)
    if not SHA256.fullmatch(text) and not (argon2 and int(argon2[1]) <= ARGON2_MEMORY_KIB_MAX):
        raise BadRule(word, BAD_HASH)
    return text


def _add_password(user: User, word: bytes, hasher: Hasher) -> User:
    known = any(hasher.matches(word[1:], stored) for stored in user.passwords)
    passwords = user.passwords if known else (*user.passwords, hasher.hash(word[1:]))
    return _replace_user(user, nopass=False, passwords=passwords)


def _add_password_hash(user: User, word: bytes, hasher: Hasher) -> User:
    stored = _require_valid_hash(word)
    passwords = user.passwords if stored in user.passwords else (*user.passwords, stored)
    return _replace_user(user, nopass=False, passwords=passwords)


def _remove_password(user: User, word: bytes, hasher: Hasher) -> User:
    return _without_passwords(user, word, [stored for stored in user.passwords if hasher.matches(word[1:], stored)])


def _remove_password_hash(user: User, word: bytes, hasher: Hasher) -> User:
    stored = _require_valid_hash(word)
    return _without_passwords(user, word, [known for known in user.passwords if known == stored])


def _without_passwords(user: User, word: bytes, removed: list[str]) -> User:
    if not removed:
        raise BadRule(word, NO_SUCH_PASSWORD)
    return _replace_user(user, passwords=tuple(known for known in user.passwords if known not in removed))


_PASSWORD: dict[bytes, Callable[[User, bytes, Hasher], User]] = {
    b">": _add_password,
    b"#": _add_password_hash,
    b"<": _remove_password,
    b"!": _remove_password_hash,
}


# ---- selectors ----


def apply_selector_rule(selector: Selector, word: bytes) -> Selector:
    """Returns the selector with one rule about commands, keys or channels applied."""
    fixed = _FIXED.get(word.lower())
    if fixed is not None:
        return _replace_selector(selector, **fixed)
    match word[:1]:
        case b"~" | b"%":
            return _add_key_pattern(selector, word)
        case b"&":
            return _add_channel_pattern(selector, word)
        case b"+" | b"-":
            return _replace_selector(selector, commands=_add_command_rule(selector.commands, word))
    raise BadRule(word, SYNTAX)


def _replace_selector(selector: Selector, **fields: object) -> Selector:
    return msgspec.structs.replace(selector, **fields)


_FIXED: dict[bytes, dict[str, object]] = {
    b"allkeys": {"all_keys": True, "patterns": ()},
    b"~*": {"all_keys": True, "patterns": ()},
    b"resetkeys": {"all_keys": False, "patterns": ()},
    b"allchannels": {"all_channels": True, "channels": ()},
    b"&*": {"all_channels": True, "channels": ()},
    b"resetchannels": {"all_channels": False, "channels": ()},
    b"allcommands": {"commands": (ALL,)},
    b"+@all": {"commands": (ALL,)},
    b"nocommands": {"commands": (NONE,)},
    b"-@all": {"commands": (NONE,)},
}


def _add_key_pattern(selector: Selector, word: bytes) -> Selector:
    if selector.all_keys:
        raise BadRule(word, AFTER_ALL_KEYS)
    access, glob = READ | WRITE, word[1:]
    if word[:1] == b"%":
        letters, _, glob = word[1:].partition(b"~")
        access = 0
        for letter in letters.upper():
            bit = {ord("R"): READ, ord("W"): WRITE}.get(letter, 0)
            if bit == 0 or access & bit:
                raise BadRule(word, SYNTAX)
            access |= bit
    if access == 0 or SPACES.search(glob):
        raise BadRule(word, SYNTAX)
    patterns = list(selector.patterns)
    for number, known in enumerate(patterns):
        if known.glob == glob:
            patterns[number] = Pattern(known.access | access, glob)
            break
    else:
        patterns.append(Pattern(access, glob))
    return _replace_selector(selector, patterns=tuple(patterns))


def _add_channel_pattern(selector: Selector, word: bytes) -> Selector:
    if selector.all_channels:
        raise BadRule(word, AFTER_ALL_CHANNELS)
    channel = word[1:]
    if SPACES.search(channel):
        raise BadRule(word, SYNTAX)
    channels = selector.channels if channel in selector.channels else (*selector.channels, channel)
    return _replace_selector(selector, channels=channels)


def _add_command_rule(rules: tuple[str, ...], word: bytes) -> tuple[str, ...]:
    rule = word.decode("latin-1")
    target = rule[1:]
    command = commandset.find_command(target)
    if target.startswith("@"):
        rule = rule.lower()
    elif command is not None:
        rule = rule[0] + command.name
    elif "|" in target and rule[0] == "+":
        rule = _first_argument_rule(word, target)
    try:
        if command is None and rule[0] == "-" and not target.startswith("@"):
            raise commandset.UnknownCommandError(rule)
        return commandset.append_rule(rules, rule)
    except commandset.UnknownCommandError as error:
        raise BadRule(word, UNKNOWN) from error


def _first_argument_rule(word: bytes, target: str) -> str:
    """Validates and normalizes a rule like +select|0. The command must be known and have no subcommands."""
    name, _, first = target.rpartition("|")
    command = commandset.find_command(name)
    if command is None:
        raise BadRule(word, UNKNOWN)
    if command.container is not None:
        raise BadRule(word, FIRST_OF_SUBCOMMAND)
    if not first:
        raise BadRule(word, SYNTAX)
    if commandset.with_subcommands(command) != 1 << command.bit:
        raise BadRule(word, UNKNOWN)
    return f"+{command.name}|{first}"
