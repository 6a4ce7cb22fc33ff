"""Reads the users that the configuration defines, from [clients] users_file and password_file.

Invariant: equal entries have equal digests on all nodes of a cluster, and no digest makes a password cheaper to guess
than its stored hash does. Control decides what the entries change (nodedb_node/acl/files.py). A file that cannot be
used ends the start with its line number. Does I/O: reads both.
"""

import hashlib
import os
from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.acl.messages import ENABLED, PASSWORDS, RULES, ConfiguredUsers, FileEntry
from nodedb_node.config import ClientsSection
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.spelling import as_utf8
from workers.acl import rules
from workers.acl.user import DEFAULT, User, default_user, encode

FILE_BYTES_MAX = 16 << 20
FILE_CLOCK_LAG_MS = 10  # files get the time of the kernel's last tick

# Returns a hasher whose salt depends only on the cluster and on the argument.
SaltedHasher = Callable[[bytes], rules.Hasher]


def read_configured_users(clients: ClientsSection, known_digest: bytes, hasher_for: SaltedHasher) -> ConfiguredUsers:
    """Returns the files' entries. It is slow, because it hashes passwords, so it skips the users of a users_file that
    still has `known_digest`. Raises StartError."""
    password = read_password(clients)
    entries, digest, is_known, changed_ms = {}, b"", False, 0
    if clients.users_file and known_digest and not os.path.exists(clients.users_file):
        log.warning("users_file is missing, and its users stay as they are", file=clients.users_file)
        digest, is_known = known_digest, True
    elif clients.users_file:
        text = _read_text_file(clients.users_file)
        digest = _digest(hasher_for(b"users file").hash(text))
        is_known = digest == known_digest
        if not is_known:
            changed_ms = _changed_ms(clients.users_file)
            parsed = _parse_users_file(text, clients.users_file, hasher_for)
            entries = {key: replace(entry, wall_ms=changed_ms) for key, entry in parsed.items()}
    default_line_digest = entries[PASSWORDS + DEFAULT].digest if PASSWORDS + DEFAULT in entries else b""
    if password:
        user = rules.apply_rules(default_user(), [b">" + password], hasher_for(DEFAULT))
        entries[PASSWORDS + DEFAULT] = replace(_passwords_entry(user), wall_ms=_changed_ms(clients.password_file))
    return ConfiguredUsers(entries, digest, is_known, bool(password), default_line_digest, changed_ms)


def read_password(clients: ClientsSection) -> bytes:
    """Returns the password in password_file, or b"" if there is no such setting. Raises StartError."""
    path = clients.password_file
    return _read_first_line(_read_text_file(path), path) if path else b""


def _changed_ms(path: str) -> int:
    """Uses the time of the inode, because copies and images keep or reset that of the content. Raises StartError."""
    try:
        return os.stat(path).st_ctime_ns // 1_000_000 + FILE_CLOCK_LAG_MS
    except OSError as error:
        raise StartError(ExitCode.CONFIG, f"{path} cannot be read: {error.strerror}") from error


def _digest(*parts: object) -> bytes:
    return hashlib.blake2b(msgspec.msgpack.encode(parts), digest_size=16).digest()


def _passwords_entry(user: User) -> FileEntry:
    return FileEntry(_digest(user.nopass, sorted(user.passwords)), encode(user))


def _parse_users_file(text: bytes, file: str, hasher_for: SaltedHasher) -> dict[bytes, FileEntry]:
    """Parses lines of the form `user NAME RULE…`, skipping empty lines and comments. Raises StartError."""
    entries: dict[bytes, FileEntry] = {}
    for number, line in enumerate(text.splitlines(), 1):
        words = line.split()
        if not words or words[0].startswith(b"#"):
            continue
        if words[0] != b"user" or len(words) < 2:
            raise _users_file_error(file, number, "expected: user NAME RULE…")
        name, words = words[1], words[2:]
        if RULES + name in entries:
            raise _users_file_error(
                file, number, "Duplicate user found. A user can only be defined once in config files"
            )
        start = default_user() if name == DEFAULT else User(name)
        try:
            user = rules.apply_rules(start, rules.join_selector_words(words), hasher_for(name))
        except rules.BadRule as error:
            raise _users_file_error(file, number, f"{error.rule.decode('latin-1')}: {error.why}") from error
        except rules.UnmatchedParenthesis as error:
            raise _users_file_error(
                file, number, f"Unmatched parenthesis in acl selector starting at '{error}'."
            ) from error
        # The words are digested, because a record also depends on the commands that a version has.
        others = [word for word in words if not rules.is_password_rule(word)]
        rights = [word for word in others if word.lower() not in (b"on", b"off")]
        entries[RULES + name] = FileEntry(_digest(rights), encode(user))
        if name != DEFAULT or len(rights) < len(others):
            entries[ENABLED + name] = FileEntry(_digest(user.enabled), encode(user))
        if name != DEFAULT or len(others) < len(words) or not user.nopass:  # silence does not open `default`
            entries[PASSWORDS + name] = _passwords_entry(user)
    return entries


def _users_file_error(file: str, line: int, why: str) -> StartError:
    return StartError(ExitCode.CONFIG, f"[clients] users_file {file} line {line}: {why}")


def _read_first_line(text: bytes, file: str) -> bytes:
    line = text.split(b"\n", 1)[0].removesuffix(b"\r")
    if not line:
        raise StartError(ExitCode.CONFIG, f"[clients] password_file {file}: its first line is empty")
    return line


def _read_text_file(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return as_utf8(file.read(FILE_BYTES_MAX))
    except UnicodeDecodeError as error:
        raise StartError(ExitCode.CONFIG, f"{path}: {error}; save it as UTF-8") from error
    except OSError as error:
        raise StartError(ExitCode.CONFIG, f"{path} cannot be read: {error.strerror}") from error
