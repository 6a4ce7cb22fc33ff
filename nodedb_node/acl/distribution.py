"""Orders changes to the users, and tracks which version each worker enforces.

Invariants: a change is durable before it is sent to any worker, and is acknowledged only when every serving worker
enforces it. A worker serves clients only after its welcome message, which follows everything sent to it earlier. So no
worker enforces an older version once a change is acknowledged. Each change names the version that it is based on, so
none is lost. Pure: the caller stores the changes and sends the returned messages.
"""

from collections.abc import Callable, Mapping
from typing import NamedTuple

from msgspec import Struct

from nodedb_node.acl.messages import ChangeUsers, ChangeUsersReply, UsersUpdate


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
    """Distributes user changes to the workers. `store(puts, drops, version)` makes a change durable before it
    returns."""

    def __init__(
        self,
        users: dict[bytes, bytes],
        version: int,
        settled: bool,
        store: Callable[[list[tuple[bytes, bytes]], list[bytes], int], None],
    ) -> None:
        self._users, self.version, self._settled, self._store = dict(users), version, settled, store
        self._sent: set[int] = set()  # workers that have received all users since they started
        self._acts_by: dict[int, int] = {}  # worker → the version that it has acknowledged
        self._serving: set[int] = set()  # workers that have been welcomed
        self._waiting: list[_PendingChange] = []

    def on_worker_start(self, worker: int) -> list[OutgoingMessage]:
        """Handles a worker's start, by sending it all users."""
        replies = self.on_worker_exit(worker)
        self._sent.add(worker)
        users = sorted(self._users.items())
        return [*replies, OutgoingMessage(worker, UsersUpdate(self.version, True, not self._settled, users, []))]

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

    def change(self, worker: int, request: int, change: ChangeUsers) -> list[OutgoingMessage]:
        if change.expected != self.version:
            return [OutgoingMessage(worker, ChangeUsersReply(False), request)]
        letters = self._store_and_broadcast(change.puts, change.drops)
        self._settled = self._settled or change.settles
        return [*letters, *self.acknowledge_when_enforced(worker, request)]

    def replace_all_users(self, users: Mapping[bytes, bytes]) -> list[OutgoingMessage]:
        """Replaces all users by the cluster's."""
        puts = [(name, record) for name, record in sorted(users.items()) if self._users.get(name) != record]
        return self._store_and_broadcast(puts, sorted(self._users.keys() - users.keys()))

    def acknowledge_when_enforced(self, worker: int, request: int) -> list[OutgoingMessage]:
        """Acknowledges a worker's stored change once all serving workers enforce it."""
        missing = {other for other in self._serving if self._acts_by[other] < self.version}
        self._waiting.append(_PendingChange(worker, request, self.version, missing))
        return [*self._complete_changes(-1, 0), *self._send_users_to_new_workers()]

    @property
    def users(self) -> dict[bytes, bytes]:
        """Each user's record by name."""
        return dict(self._users)

    def _store_and_broadcast(self, puts: list[tuple[bytes, bytes]], drops: list[bytes]) -> list[OutgoingMessage]:
        if not puts and not drops:
            return []
        self._store(puts, drops, self.version + 1)
        self.version += 1
        self._users.update(puts)
        for name in drops:
            self._users.pop(name, None)
        return [
            OutgoingMessage(other, UsersUpdate(self.version, False, False, puts, drops)) for other in sorted(self._sent)
        ]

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
        fresh = sorted(self._acts_by.keys() - self._serving) if self._settled else []
        self._serving.update(fresh)
        return [OutgoingMessage(worker, None) for worker in fresh]
