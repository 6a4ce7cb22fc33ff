"""Control's end of the shared-memory message rings: sends the ACL users to workers, receives their user changes and ACL
denials, and exchanges shared documents (replicated cluster metadata) with worker 0. Does I/O.

In a cluster the users are a shared document. A change is written there before it is acknowledged, and other nodes'
changes are adopted as they arrive. After a start, before there is a leader, the users in the catalog apply. Users from
the configuration take effect here immediately, and are added to the document as soon as possible.

Invariant: a worker's start and death are noticed in order with its messages, and a turn ends with the wake-up eventfd
armed or signalled. Messages for a full ring wait in the ring set's overflow buffer instead of being dropped. The
supervisor replaces a worker that reads nothing for so long that this fills up.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import TypeVar

import msgspec
from msgspec import Struct

from nodedb_node import log
from nodedb_node.acl import messages
from nodedb_node.acl.denials import AclLog
from nodedb_node.acl.distribution import OutgoingMessage, UserDistributor
from nodedb_node.control.documents import ReplicatedMetadata
from nodedb_node.control.memory import SharedProcessTable
from nodedb_node.errors import Kind
from nodedb_node.host.boot import BootParams
from nodedb_node.ids import CONTROL
from nodedb_node.membership import documents
from nodedb_node.membership.cluster import Cluster
from nodedb_node.membership.documents import ReplaceDocumentReply
from nodedb_node.membership.mirrors import SourceLink
from nodedb_node.metadata.catalog import CannotStore, Catalog
from nodedb_node.native import shm
from nodedb_node.native.ringset import Message, NativeRingSet, PeerDown
from nodedb_node.rpc.reports import WorkerState

T = TypeVar("T", bound=Struct)
KINDS = {messages.UsersUpdate: messages.USERS, messages.ChangeUsersReply: messages.RESULT}
MESSAGES_PER_TURN = 256
WORKER_0 = 1  # worker 0's process number


class UserSync:
    """Stores the node's ACL users and distributes them to the workers."""

    def __init__(self, boot: BootParams, memory: SharedProcessTable, catalog: Catalog) -> None:
        users, version = catalog.users()
        clients = boot.config.clients
        settled = not (clients.password_file or (clients.users_file and version == 0))
        self._distribution = UserDistributor(users, version, settled, catalog.put_users)
        self._denials = AclLog()
        self._sharing = False  # _sync_replicated_users is writing the cluster's replicated user list
        self._own: dict[bytes, bytes] = {}  # users from the configuration that are not yet in the replicated user list
        self._catalog, self._shared_memory = catalog, memory.shared
        self.documents = ReplicatedMetadata(
            boot.cluster_id, self._send_to_worker_0, catalog.documents(), self._store_document_versions
        )
        self.documents.watch(documents.USERS, self._sync_replicated_users)
        self.cluster = boot.cluster
        # Moves the leadership of groups to this node; calls back with the error, or "".
        self.lead: Callable[[documents.LeadGroupsRequest, Callable[[str], None]], None]
        self.on_reaped: Callable[[int, int], None] = lambda process, generation: None
        self._alive: set[int] = set()
        # Pending requests of the mirror process, by id: (process that was asked, callback).
        self._mirror_requests: dict[int, tuple[int, Callable[[bytes | None], None]]] = {}
        self._mirror_request = 0
        self.are_mirrored = False  # this cluster is a mirror, so its ACL users come from the source cluster
        self._source = b""  # the encoded link to a mirror's source cluster, as last sent to the workers
        self.worker_states: dict[int, WorkerState] = {}  # the last report of each running worker, by process number
        self._rings = NativeRingSet(memory.shared, CONTROL, boot.bell_fds, boot.config.ring.overflow_bytes)
        self.bell = self._rings.bell
        for worker in range(1, boot.workers + 1):  # read each worker's initial state; later changes arrive as events
            self._on_worker_state(worker, memory.shared.info(worker).state, False)
        self.process_worker_messages()

    def process_worker_messages(self) -> None:
        """Handles pending events and a batch of messages from workers. Call it whenever control's eventfd may have
        fired. If more is waiting, it signals the eventfd and returns, so that heartbeats and HTTP get their turn."""
        self._rings.wake(True)
        while event := self._rings.event():
            if was_reaped := event.generation != event.generation_before:
                self.on_reaped(event.peer, event.generation - 1)
            self._on_worker_state(event.peer, event.state, was_reaped)
        arrived = list(islice(iter(self._rings.next, None), MESSAGES_PER_TURN))
        self.documents.handle_reports(message.data for message in arrived if message.type == documents.DOCUMENT)
        # `ACL LOG` goes last, because an earlier refusal may have come through another worker's ring.
        for message in sorted(arrived, key=lambda one: one.type == messages.READ_LOG):
            if message.type != documents.DOCUMENT:
                self._handle_message(message)
        self._rings.publish()
        if not self._rings.sleep():
            os.eventfd_write(self.bell, 1)

    def _on_worker_state(self, worker: int, state: int, another: bool) -> None:
        """Handles a change in a worker's state. another: the worker has a new process generation. Its predecessor
        has then died, although no event may have shown it as down."""
        alive = state in (shm.STARTING, shm.READY)
        if another or not alive:
            self.worker_states.pop(worker, None)
            for request in [request for request, (asked, _) in self._mirror_requests.items() if asked == worker]:
                self._mirror_requests.pop(request)[1](None)
        if alive and (another or worker not in self._alive):
            self._alive.add(worker)
            self._send(self._distribution.on_worker_start(worker))
            if self._source:
                self._send_to_worker(worker, documents.SOURCE, 0, self._source)
        elif not alive and worker in self._alive:
            self._alive.discard(worker)
            self._send(self._distribution.on_worker_exit(worker))
        if worker == WORKER_0 and (another or not alive):
            self.documents.fail_pending_requests()

    def _handle_message(self, message: Message) -> None:
        worker, distribution = message.peer, self._distribution
        match message.type:
            case messages.CHANGE:
                self._change_users(worker, message.request_id, _decode_message(message.data, messages.ChangeUsers))
            case messages.ACK:
                self._send(distribution.on_worker_ack(worker, _decode_message(message.data, messages.UsersAck).version))
            case messages.DENIED:
                self._denials.add(_decode_message(message.data, messages.AclLogEntry))
            case messages.READ_LOG:
                self._answer_acl_log(worker, message)
            case documents.WORKER_STATE:
                self.worker_states[worker] = _decode_message(message.data, WorkerState)
            case documents.MIRROR_REPLY:
                if asked := self._mirror_requests.pop(message.request_id, None):
                    asked[1](bytes(message.data))
            case documents.LEAD:
                self.lead(
                    _decode_message(message.data, documents.LeadGroupsRequest),
                    partial(self._reply_to_takeover, worker, message.request_id),
                )
            case _:
                known = self.documents.handle_message(message.type, message.request_id, message.data)
                assert known, f"a worker sent a message of type {message.type}"

    def _change_users(self, worker: int, request: int, change: messages.ChangeUsers) -> None:
        try:
            if self.are_mirrored and not change.settles:
                self._send([OutgoingMessage(worker, messages.ChangeUsersReply(False, Kind.READONLY.value), request)])
            elif self.cluster is None or change.settles or change.expected != self._distribution.version:
                self._send(self._distribution.change(worker, request, change))
                self._own |= dict(change.puts) if change.settles else {}
                self._sync_replicated_users()
            else:
                self._replicate_user_change(worker, request, change)
        except CannotStore as error:
            log.error("users were not changed", reason=error)
            self._send([OutgoingMessage(worker, messages.ChangeUsersReply(False, str(error)), request)])

    # ---- with other nodes ----

    def _store_document_versions(self, versions: dict[int, int]) -> None:
        try:
            self._catalog.put_documents(versions)
        except CannotStore as error:
            log.error("could not store document versions; a restart may adopt outdated ones", reason=error)

    def _replicate_user_change(self, worker: int, request: int, change: messages.ChangeUsers) -> None:
        """Writes a user change to the replicated user list. It takes effect here once it has been replicated back, like
        a change from any other node."""
        users = self._distribution.users | dict(change.puts)
        for name in change.drops:
            users.pop(name, None)

        def on_replication_finished(how: ReplaceDocumentReply) -> None:
            if how.done:
                self._send(self._distribution.acknowledge_when_enforced(worker, request))
            else:
                self._send([OutgoingMessage(worker, messages.ChangeUsersReply(False, how.why), request)])

        self.documents.replace(documents.USERS, documents.UsersDocument(users), on_replication_finished)

    def _sync_replicated_users(self) -> None:
        """Adopts the cluster's replicated user list, and adds to it the users that only this node has."""
        if self.cluster is None or not self.documents.known(documents.USERS):
            return
        shared = self.documents.read(documents.USERS, documents.UsersDocument)
        wanted = (shared.users if shared else self._distribution.users) | self._own
        try:
            self._send(self._distribution.replace_all_users(wanted))
        except CannotStore as error:
            log.error("could not store user changes from other nodes; will retry at the next change", reason=error)
        if shared is not None and shared.users == wanted:
            self._own = {}
        elif wanted and not self._sharing:
            self._sharing = True
            self.documents.replace(documents.USERS, documents.UsersDocument(wanted), self._on_users_replaced)

    def _on_users_replaced(self, how: ReplaceDocumentReply) -> None:
        """Ends a write of the replicated user list. If it lost a race or found no leader, `tick` retries."""
        self._sharing = False

    def tick(self) -> None:
        """Retries adding this node's users to the replicated user list. Called every second."""
        if self._own or (
            self.cluster is not None and self.documents.read(documents.USERS, documents.UsersDocument) is None
        ):
            self._sync_replicated_users()

    def _reply_to_takeover(self, worker: int, request: int, refused: str) -> None:
        self._send([OutgoingMessage(worker, messages.ChangeUsersReply(not refused, refused), request)])
        self._rings.publish()

    def broadcast_cluster(self, cluster: Cluster) -> None:
        """Sends the new member list to every worker. From now on, users are shared with the cluster."""
        self.cluster = cluster
        for worker in sorted(self._alive):
            self._send_to_worker(worker, documents.CLUSTER, 0, messages.encode(cluster))
        self._sync_replicated_users()
        self._rings.publish()

    def broadcast_splits(self, wanted: dict[int, int]) -> None:
        """Tells the workers of a node without a cluster which group splits to make."""
        for worker in sorted(self._alive):
            self._send_to_worker(worker, documents.SPLITS, 0, msgspec.msgpack.encode(wanted))
        self._rings.publish()

    def broadcast_mirror_source(self, source: SourceLink | None) -> None:
        """Tells the workers, also those that start later, whether the cluster is a mirror."""
        if (data := msgspec.msgpack.encode(source)) != self._source:
            self._source = data
            for worker in sorted(self._alive):
                self._send_to_worker(worker, documents.SOURCE, 0, data)
            self._rings.publish()

    @property
    def records(self) -> dict[bytes, bytes]:
        """Each ACL user's stored record, by name."""
        return self._distribution.users

    def adopt_source_users(self, users: dict[bytes, bytes], ended: Callable[[str], None]) -> None:
        """Replaces all users by the source cluster's, and calls `ended` with the error, or "". If the source has no
        record for its default user, the mirror keeps its own, and so its password."""
        users = {name: record for name, record in self._distribution.users.items() if name == b"default"} | users
        if users == self._distribution.users:
            ended("")
        elif self.cluster is not None:
            wanted = documents.UsersDocument(users)
            self.documents.replace(documents.USERS, wanted, lambda how: ended("" if how.done else how.why or "a race"))
        else:
            try:
                self._send(self._distribution.replace_all_users(users))
                self._rings.publish()
                ended("")
            except CannotStore as error:
                ended(str(error))

    def forward_mirror_request(self, worker: int, request: bytes, ended: Callable[[bytes | None], None]) -> None:
        """Forwards the mirror process's request to a worker. `ended` gets the reply, or None if it is not ready."""
        self._mirror_request = self._mirror_request % 0x7FFFFFFF + 1
        serves = self._shared_memory.info(worker + 1).state == shm.READY
        if serves and self._send_to_worker(worker + 1, documents.MIRROR_REQUEST, self._mirror_request, request):
            self._mirror_requests[self._mirror_request] = worker + 1, ended
            self._rings.publish()
        else:
            ended(None)

    def _answer_acl_log(self, worker: int, message: Message) -> None:
        asked = _decode_message(message.data, messages.ReadAclLog)
        if asked.reset:
            self._denials.reset()
        found = [] if asked.reset else self._denials.newest(asked.count)
        self._send_to_worker(worker, messages.LOG, message.request_id, msgspec.msgpack.encode(found))

    def _send(self, letters: list[OutgoingMessage]) -> None:
        for letter in letters:
            if letter.message is None:
                self._send_to_worker(letter.worker, messages.WELCOME, 0, b"")
            else:
                data = messages.encode(letter.message)
                self._send_to_worker(letter.worker, KINDS[type(letter.message)], letter.request, data)

    def _send_to_worker_0(self, kind: int, request: int, data: bytes) -> bool:
        """Sends a message to worker 0. Flushes the shared-memory queue immediately, as the caller may be outside
        turn(), which normally does that."""
        told = self._send_to_worker(WORKER_0, kind, request, data)
        self._rings.publish()
        return told

    def _send_to_worker(self, worker: int, kind: int, request: int, data: bytes) -> bool:
        try:
            if self._rings.push(worker, kind, request, data):
                return True
            log.error("a worker is not reading its ring; sending it nothing more", worker=worker - 1)
        except PeerDown:
            log.debug("a worker died before it received the users", worker=worker - 1)
        return False


def _decode_message(data: bytes, kind: type[T]) -> T:
    return msgspec.msgpack.decode(data, type=kind)
