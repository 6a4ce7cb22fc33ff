"""Creates the users that the configuration defines, from [clients] users_file and password_file.

Invariant: a file counts only while no user was ever stored, the password at every start, so that a node whose operator
sets one is closed from then on. A file that cannot be used ends the start with its line number. Does I/O: reads both.
"""

from nodedb_node.config import ClientsSection
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.spelling import as_utf8
from workers.acl import rules
from workers.acl.user import DEFAULT, User, default_user

FILE_BYTES_MAX = 16 << 20


def configured_user_changes(
    clients: ClientsSection, users: dict[bytes, User], version: int, hasher: rules.Hasher
) -> list[User]:
    """Returns the users that must be stored to match the configuration. It is slow if it must hash a password."""
    changed: dict[bytes, User] = {}
    if clients.users_file and version == 0:
        changed.update(parse_users_file(_read_text_file(clients.users_file), clients.users_file, hasher))
    if clients.password_file:
        before = changed.get(DEFAULT) or users.get(DEFAULT) or default_user()
        after = user_with_password(
            before, _read_first_line(_read_text_file(clients.password_file), clients.password_file), hasher
        )
        if after != users.get(DEFAULT):
            changed[DEFAULT] = after
    return list(changed.values())


def user_with_password(user: User, password: bytes, hasher: rules.Hasher) -> User:
    """Returns the user with this as the only password. If that is already so, the same object is returned."""
    if not user.nopass and len(user.passwords) == 1 and hasher.matches(password, user.passwords[0]):
        return user
    return rules.apply_rules(user, [b"resetpass", b">" + password], hasher)


def parse_users_file(text: bytes, file: str, hasher: rules.Hasher) -> dict[bytes, User]:
    """Parses lines of the form `user NAME RULE…`, skipping empty lines and comments. Raises StartError."""
    found: dict[bytes, User] = {}
    for number, line in enumerate(text.splitlines(), 1):
        words = line.split()
        if not words or words[0].startswith(b"#"):
            continue
        if words[0] != b"user" or len(words) < 2:
            raise _users_file_error(file, number, "expected: user NAME RULE…")
        if words[1] in found:
            raise _users_file_error(
                file, number, "Duplicate user found. A user can only be defined once in config files"
            )
        start = default_user() if words[1] == DEFAULT else User(words[1])
        try:
            found[words[1]] = rules.apply_rules(start, rules.join_selector_words(words[2:]), hasher)
        except rules.BadRule as error:
            raise _users_file_error(file, number, f"{error.rule.decode('latin-1')}: {error.why}") from error
        except rules.UnmatchedParenthesis as error:
            raise _users_file_error(
                file, number, f"Unmatched parenthesis in acl selector starting at '{error}'."
            ) from error
    return found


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
