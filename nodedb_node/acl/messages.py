"""Messages about users between control and workers, over their rings. Data only.

Invariant: a user's record is bytes that workers make and read (workers/acl); control orders, stores and hands out
versions of the whole set, and never looks inside one. A version is a number that grows by one with each change.
"""

from typing import Final

import msgspec
from msgspec import Struct

# Worker to control.
CHANGE: Final = 1
ACK: Final = 2
DENIED: Final = 3
READ_LOG: Final = 4
# Control to worker.
USERS: Final = 16
WELCOME: Final = 17
RESULT: Final = 18
LOG: Final = 19


class ChangeUsers(Struct, frozen=True, array_like=True):
    """Stores `puts` and deletes `drops` if the users are still at version `expected`. `settles`: the change includes
    the users from the configuration, so clients may be accepted."""

    expected: int
    puts: list[tuple[bytes, bytes]] = []
    drops: list[bytes] = []
    settles: bool = False


class UsersUpdate(Struct, frozen=True, array_like=True):
    """The users at `version`: all of them, or the changes since the previous version. `unsettled`: worker 0 must add
    the users from the configuration."""

    version: int
    full: bool
    unsettled: bool
    puts: list[tuple[bytes, bytes]]
    drops: list[bytes]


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
