"""Control's end of the shared-memory message rings: sends the ACL users to workers, receives their user changes and ACL
denials, and exchanges shared documents (replicated cluster metadata) with worker 0. Does I/O.

Invariant: a worker's start and death are noticed in order with its messages, and a turn ends with the wake-up eventfd
armed or signalled. Messages for a full ring wait in the ring set's overflow buffer instead of being dropped. The
supervisor replaces a worker that reads nothing for so long that this fills up.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from itertools import islice

import msgspec
from msgspec import Struct

from nodedb_node import log
from nodedb_node.acl import messages
from nodedb_node.acl.denials import AclLog
from nodedb_node.acl.distribution import OutgoingMessage
from nodedb_node.control.documents import ReplicatedMetadata
from nodedb_node.control.memory import SharedProcessTable
from nodedb_node.control.sharedusers import SharedUsers
from nodedb_node.host.boot import BootParams
from nodedb_node.ids import CONTROL
from nodedb_node.membership import documents
from nodedb_node.membership.cluster import Cluster
from nodedb_node.membership.documents import MetadataDocument
from nodedb_node.membership.mirrors import SourceLink
from nodedb_node.metadata.catalog import CannotStore, Catalog
from nodedb_node.native import shm
from nodedb_node.native.ringset import Message, NativeRingSet, PeerDown
from nodedb_node.rpc.reports import WorkerState

KINDS = {messages.UsersUpdate: messages.USERS, messages.ChangeUsersReply: messages.RESULT}
MESSAGES_PER_TURN = 256
WORKER_0 = 1  # worker 0's process number


class UserSync:
    """Passes messages between the workers and the rest of control."""

    def __init__(self, boot: BootParams, memory: SharedProcessTable, catalog: Catalog) -> None:
        clients = boot.config.clients
        self._denials = AclLog()
        self._catalog, self._shared_memory = catalog, memory.shared
        self.documents = ReplicatedMetadata(
            boot.cluster_id, self._send_to_worker_0, catalog.documents(), self._store_document_versions
        )
        has_files = bool(clients.password_file or clients.users_file)
        self.shared = SharedUsers(
            catalog, self.documents, self._send, has_files=has_files, is_member=boot.cluster is not None
        )
        self._distribution = self.shared.workers
        # Moves the leadership of groups to this node; calls back with the error, or "".
        self.lead: Callable[[documents.LeadGroupsRequest, Callable[[str], None]], None]
        self.on_reaped: Callable[[int, int], None] = lambda process, generation: None
        self._alive: set[int] = set()
        # Pending requests of the mirror process, by id: (process that was asked, callback).
        self._mirror_requests: dict[int, tuple[int, Callable[[bytes | None], None]]] = {}
        self._mirror_request = 0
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
            if worker == WORKER_0 and self.shared.awaits_users:
                self._send_to_worker(worker, documents.FETCH, 0, b"")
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
                self.shared.change(worker, message.request_id, _decode_message(message.data, messages.ChangeUsers))
            case messages.FILES:
                configured = _decode_message(message.data, messages.ConfiguredUsers)
                self.shared.apply_files(worker, message.request_id, configured)
            case documents.FETCHED if self.shared.awaits_users:
                self._adopt_first_users(msgspec.msgpack.decode(message.data, type=list[MetadataDocument]))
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

    # ---- with other nodes ----

    def _store_document_versions(self, versions: dict[int, int]) -> None:
        try:
            self._catalog.put_documents(versions)
        except CannotStore as error:
            log.error("could not store document versions; a restart may adopt outdated ones", reason=error)

    def _adopt_first_users(self, fetched: list[MetadataDocument]) -> None:
        """A failure to store them ends the process, and its successor asks again."""
        users = next(document for document in fetched if document.number == documents.USERS)
        self.documents.handle_reports([messages.encode(users)])
        self.shared.adopt_first_users(self.documents.read(documents.USERS, documents.UsersDocument))

    def _reply_to_takeover(self, worker: int, request: int, refused: str) -> None:
        self._send([OutgoingMessage(worker, messages.ChangeUsersReply(not refused, refused), request)])
        self._rings.publish()

    def broadcast_cluster(self, cluster: Cluster) -> None:
        """Sends the new member list to every worker. From now on, users are shared with the cluster."""
        self.shared.is_member = True
        for worker in sorted(self._alive):
            self._send_to_worker(worker, documents.CLUSTER, 0, messages.encode(cluster))
        self.shared.synchronize()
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

    def adopt_source_users(self, users: dict[bytes, bytes], ended: Callable[[str], None]) -> None:
        self.shared.adopt_source_users(users, ended)
        self._rings.publish()

    def tick(self) -> None:
        self.shared.tick()
        self._rings.publish()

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


def _decode_message[T: Struct](data: bytes, kind: type[T]) -> T:
    return msgspec.msgpack.decode(data, type=kind)
