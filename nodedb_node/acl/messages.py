"""Messages about users between control and workers, over their rings. Data only.

Invariant: a user's record is bytes that workers make and read (workers/acl); control orders, stores and hands out
versions of the whole set, and knows only a record's main parts. A version grows by one with each change.
"""

from typing import Final

import msgspec
from msgspec import Struct

# Worker to control.
CHANGE: Final = 1
ACK: Final = 2
DENIED: Final = 3
READ_LOG: Final = 4
FILES: Final = 12
# Control to worker.
USERS: Final = 16
WELCOME: Final = 17
RESULT: Final = 18
LOG: Final = 19

DEFAULT: Final = b"default"
# The key of an entry in the configuration's files is one of these, followed by the user's name.
RULES: Final = b"r"
PASSWORDS: Final = b"p"
ENABLED: Final = b"e"


class ChangeUsers(Struct, frozen=True, array_like=True):
    """Stores `puts` and deletes `drops` if the users are still at version `expected`."""

    expected: int
    puts: list[tuple[bytes, bytes]] = []
    drops: list[bytes] = []
    wall_ms: int = 0


class FileEntry(Struct, frozen=True, array_like=True):
    """A user's rules, passwords, or `on` or `off` in a file. `record` is the whole user."""

    digest: bytes
    record: bytes
    wall_ms: int = 0  # when the file last changed on this host


class ConfiguredUsers(Struct, frozen=True, array_like=True):
    """What worker 0 has read in users_file and password_file. The answer is a ChangeUsersReply."""

    entries: dict[bytes, FileEntry] = {}
    users_file_digest: bytes = b""
    keeps_users_file: bool = False  # that file is as before, so its entries are left out
    has_password_file: bool = False
    default_line_digest: bytes = b""  # of the passwords that users_file gives `default`, even if password_file wins
    users_file_ms: int = 0  # when it last changed on this host


class UsersUpdate(Struct, frozen=True, array_like=True):
    """The users at `version`: all of them, or the changes since the previous version."""

    version: int
    full: bool
    puts: list[tuple[bytes, bytes]]
    drops: list[bytes]
    had_named_users: bool = False  # there has been a user other than `default`
    wants_files: bytes | None = None  # if set, worker 0 must read the files; it is users_file's last known digest


class UsersAck(Struct, frozen=True, array_like=True):
    """Confirms that the worker enforces this version."""

    version: int


class ChangeUsersReply(Struct, frozen=True, array_like=True):
    """The answer to a ChangeUsers: it is done, durable and in effect in every worker; or another change came first; or
    the reason why it cannot be done."""

    done: bool
    refused: str = ""


class AclLogEntry(Struct, frozen=True, array_like=True):
    """An entry of ACL LOG. Times are milliseconds since 1970."""

    reason: str
    context: str
    object: bytes
    username: bytes
    client: str
    at_ms: int
    count: int = 1
    number: int = 0  # `number` and `first_ms` are set by the node's ACL log
    first_ms: int = 0


class ReadAclLog(Struct, frozen=True, array_like=True):
    """Requests the newest `count` entries of the ACL log, or clears it if `reset` is set."""

    count: int
    reset: bool = False


class HttpLoginRequest(Struct, frozen=True, array_like=True):
    """An HTTP client's request to run commands. It travels through `BootParams.door_fds`, not the rings, with a socket
    on which the worker first replies `+OK` or an error."""

    user: str
    password: str | None
    address: str
    local: bool


def encode(message: Struct) -> bytes:
    return msgspec.msgpack.encode(message)
