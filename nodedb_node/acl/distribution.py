"""Sends changes of the users to the workers, and tracks which version each worker enforces.

Invariants: a change is acknowledged only when every serving worker enforces it. A worker serves clients only after its
welcome message, which follows everything sent to it earlier. So no worker enforces an older version once a change is
acknowledged. Pure: the caller stores each change first, and sends the returned messages.
"""

from typing import NamedTuple

from msgspec import Struct

from nodedb_node.acl.messages import ChangeUsersReply, UsersUpdate


class OutgoingMessage(NamedTuple):
    """A message to send to a worker."""

    worker: int
    message: Struct | None  # None stands for the welcome message
    request: int = 0


class _PendingChange(NamedTuple):
    worker: int
    request: int
    version: int
    missing: set[int]


class UserDistributor:
    """Distributes user changes to the workers."""

    def __init__(self, users: dict[bytes, bytes], version: int, had_named_users: bool) -> None:
        self._users, self.version, self.had_named_users = dict(users), version, had_named_users
        self.is_settled = True  # no worker is welcomed while this is false
        self.wants_files: bytes | None = None  # see UsersUpdate
        self._sent: set[int] = set()  # workers that have received all users since they started
        self._acts_by: dict[int, int] = {}  # worker → the version that it has acknowledged
        self._serving: set[int] = set()  # workers that have been welcomed
        self._waiting: list[_PendingChange] = []

    def on_worker_start(self, worker: int) -> list[OutgoingMessage]:
        """Handles a worker's start, by sending it all users."""
        replies = self.on_worker_exit(worker)
        self._sent.add(worker)
        return [*replies, OutgoingMessage(worker, self._all_users())]

    def send_all_again(self) -> list[OutgoingMessage]:
        return [OutgoingMessage(worker, self._all_users()) for worker in sorted(self._sent)]

    def _all_users(self) -> UsersUpdate:
        return UsersUpdate(self.version, True, sorted(self._users.items()), [], self.had_named_users, self.wants_files)

    def on_worker_exit(self, worker: int) -> list[OutgoingMessage]:
        """Handles a worker's exit. Pending changes no longer wait for it."""
        self._sent.discard(worker)
        self._serving.discard(worker)
        self._acts_by.pop(worker, None)
        self._waiting = [waiting for waiting in self._waiting if waiting.worker != worker]
        return self._complete_changes(worker, self.version)

    def on_worker_ack(self, worker: int, version: int) -> list[OutgoingMessage]:
        self._acts_by[worker] = version
        return [*self._complete_changes(worker, version), *self._send_users_to_new_workers()]

    def acknowledge_when_enforced(self, worker: int, request: int) -> list[OutgoingMessage]:
        """Acknowledges a worker's stored change once all serving workers enforce it."""
        missing = {other for other in self._serving if self._acts_by[other] < self.version}
        self._waiting.append(_PendingChange(worker, request, self.version, missing))
        return [*self._complete_changes(-1, 0), *self._send_users_to_new_workers()]

    @property
    def users(self) -> dict[bytes, bytes]:
        """Each user's record by name."""
        return dict(self._users)

    def broadcast(
        self, puts: list[tuple[bytes, bytes]], drops: list[bytes], had_named_users: bool
    ) -> list[OutgoingMessage]:
        """Makes a stored change the next version."""
        self.version, self.had_named_users = self.version + 1, had_named_users
        self._users.update(puts)
        for name in drops:
            del self._users[name]
        update = UsersUpdate(self.version, False, puts, drops, had_named_users)
        return [OutgoingMessage(worker, update) for worker in sorted(self._sent)]

    def _complete_changes(self, worker: int, version: int) -> list[OutgoingMessage]:
        letters = []
        for waiting in list(self._waiting):
            if version >= waiting.version:
                waiting.missing.discard(worker)
            if not waiting.missing:
                self._waiting.remove(waiting)
                letters.append(OutgoingMessage(waiting.worker, ChangeUsersReply(True), waiting.request))
        return letters

    def _send_users_to_new_workers(self) -> list[OutgoingMessage]:
        fresh = sorted(self._acts_by.keys() - self._serving) if self.is_settled else []
        self._serving.update(fresh)
        return [OutgoingMessage(worker, None) for worker in fresh]
