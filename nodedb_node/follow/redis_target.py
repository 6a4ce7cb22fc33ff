"""The Redis or Valkey that receives an export. Does I/O: a connection."""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from nodedb_node.client import Connection, ErrorReply, Refused
from nodedb_node.follow.server import Server
from nodedb_node.follow.source import RedisLogin

FORBIDDEN = (b"-ERR unknown", b"-NOPERM")


class ChangeCounters(NamedTuple):
    """The fields of INFO that stay the same while Redis's data changes only by expiry."""

    run_id: str
    evicted_keys: int
    saves: int
    unsaved_changes: int


def _connect(login: RedisLogin) -> Connection:
    connection = Connection.to(login.host, login.port, login.tls)
    if login.user or login.password:
        connection.call(b"AUTH", (login.user or "default").encode(), login.password.encode())
    try:
        connection.call(b"PING")
    except Refused as error:  # Redis may be loading its data, so this is worth a retry
        raise ConnectionRefusedError(str(error)) from error
    return connection


class TargetRedis(Server):
    def __init__(self, login: RedisLogin) -> None:
        """Raises OSError or Refused if the first connection fails."""
        super().__init__(partial(_connect, login), "Redis")
        self.has_functions = self.allows(b"FUNCTION", b"LIST")
        # Valkey's RESTORE has another encoding for hashes with field expiry.
        self.needs_hsetex = "valkey_version" in self.info(b"server") and self.allows(b"HSETEX")

    def allows(self, *command: bytes) -> bool:
        """Runs a command, and returns whether Redis has it and permits it. Other errors do not count."""
        (reply,) = self._with_retries(lambda connection: connection.values([command]))
        return not (isinstance(reply, ErrorReply) and reply.line.startswith(FORBIDDEN))

    def libraries(self) -> set[bytes]:
        return super().libraries() if self.has_functions else set()

    def change_counters(self) -> ChangeCounters:
        info = self.info()
        counts = (int(info.get(name, 0)) for name in ("evicted_keys", "rdb_saves", "rdb_changes_since_last_save"))
        return ChangeCounters(info.get("run_id", ""), *counts)
