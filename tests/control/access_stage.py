"""Nodes for the model of users and certificates: control's real code and catalog, with a simulated worker and log."""

import shutil
from collections import deque
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

from msgspec.msgpack import decode, encode

from nodedb_node.acl import messages
from nodedb_node.config import ClientsSection
from nodedb_node.control import usersync
from nodedb_node.control.sharedsecurity import SharedSecurity
from nodedb_node.membership import documents
from nodedb_node.membership.documents import MetadataDocument, ReplaceDocument, ReplaceDocumentReply
from nodedb_node.membership.joinwire import JoinReply
from nodedb_node.metadata.catalog import Catalog
from nodedb_node.metadata.securitycatalog import encode_state
from nodedb_node.native import shm
from nodedb_node.native.ringset import Message
from nodedb_node.supervisor import alone, joining
from nodedb_node.transport.credentials.authority import DAY_S, SigningKey
from nodedb_node.transport.credentials.certificate_authority import CertificateAuthority
from nodedb_node.transport.credentials.sealing import SealingKey
from tests.transport.credentials.kit import CLUSTER, NOW_S
from workers.acl import initial, passwords, rules, user
from workers.engines.sql.errors import SqlError
from workers.engines.sql.pgwire.auth import authenticate

NUMBERS = documents.USERS, documents.SECURITY


class QuickHasher:
    def hash(self, password):
        return passwords.sha256(password)

    def matches(self, password, stored):
        return self.hash(password) == stored


class Log:
    """Every committed version of a cluster's documents, and its clock."""

    def __init__(self):
        self.versions = {number: [MetadataDocument(number, 0)] for number in NUMBERS}
        self.now_s = NOW_S

    def newest(self, number):
        return len(self.versions[number]) - 1

    def commit(self, wanted):
        if wanted.expected != self.newest(wanted.number):
            return False
        self.versions[wanted.number].append(MetadataDocument(wanted.number, wanted.expected + 1, wanted.data))
        return True


class Worker:
    """A node's only worker, which also stands in for control's rings."""

    bell = -1

    def __init__(self, clients, written_ms):
        self.written_ms = written_ms
        self.clients, self.serves, self.version, self.had_named_users = clients, False, -1, False
        self.users = {}
        self.outbox, self.replacements = deque(), deque()
        self.wants_leaders_documents = False
        self._callbacks = []

    def next(self):
        return self.outbox.popleft() if self.outbox else None

    def sleep(self):
        return True

    def event(self, *_):
        return None

    wake = publish = event

    def push(self, _, kind, request, data):
        if kind == messages.USERS:
            self.apply(decode(data, type=messages.UsersUpdate))
        elif kind == messages.WELCOME:
            self.serves = True
        elif kind == messages.RESULT and request:
            self._callbacks[request - 1](decode(data, type=messages.ChangeUsersReply).done)
        elif kind == documents.REPLACE:
            self.replacements.append((request, decode(data, type=ReplaceDocument)))
        self.wants_leaders_documents |= kind == documents.FETCH
        return True

    def send(self, kind, content, request=0):
        self.outbox.append(Message(1, 1, kind, request, encode(content)))

    def apply(self, update):
        kept = {user.DEFAULT: user.default_user()} if update.full else self.users
        kept = {name: known for name, known in kept.items() if name not in update.drops}
        self.users, self.version = kept | {name: user.decode(record) for name, record in update.puts}, update.version
        self.send(messages.ACK, messages.UsersAck(update.version))
        self.read_files(update)

    def read_files(self, update):
        self.had_named_users = update.had_named_users
        if update.wants_files is not None:
            with patch.object(initial, "_changed_ms", lambda path: self.written_ms[Path(path).name]):
                configured = initial.read_configured_users(self.clients, update.wants_files, lambda _: QuickHasher())
            self.send(messages.FILES, configured)

    def change_user(self, name, words, wall_ms, ended):
        """Runs ACL SETUSER, or ACL DELUSER if there are no words."""
        changed = rules.apply_rules(self.users.get(name) or user.User(name), words, QuickHasher())
        puts, drops = ([(name, user.encode(changed))], []) if words else ([], [name])
        self._callbacks.append(ended)
        self.send(messages.CHANGE, messages.ChangeUsers(self.version, puts, drops, wall_ms), len(self._callbacks))

    uses_scram = False

    def find_user(self, name):
        return SimpleNamespace(user=self.users[name]) if name in self.users else None

    def sql_user(self, name):
        """Returns as whom the PostgreSQL port lets this name in without a password, or ""."""
        try:
            authenticate(self, False, SimpleNamespace(user=name.decode(), password=None, local=True)).send(None)
        except StopIteration as end:
            return end.value.user
        except SqlError:
            return ""


@dataclass
class Knowledge:
    """What the model knows about a data directory. A copy of the directory has a copy of it."""

    is_member: bool = False
    received: dict = field(default_factory=lambda: dict.fromkeys(NUMBERS, 0))  # the highest version of each document
    users_at_join: int = 0  # the version of the users when the node joined
    entries: dict | None = None  # those of its files at the previous start; None on a node that has just joined
    refuses: set = field(default_factory=set)  # the certificates that it has known to be invalid


class Node:
    """One node. Its control process exists while `worker` is set."""

    def __init__(self, log, folder: Path, number):
        self.log, self.id, self.folder = log, f"{number:040x}", folder / str(number)
        self.folder.mkdir()
        self.sealing, self.key = SealingKey.make(), SigningKey.make()
        self.knowledge, self.files, self.written_ms = Knowledge(entries={}), {}, {}
        self.worker, self.is_cut_off, self.is_mirror = None, False, False
        self._open()

    def _open(self):
        self.catalog = Catalog.open(self.folder / "catalog")
        self.store = self.catalog.security()
        self.authority = CertificateAuthority(self.store, CLUSTER, self.id, self.sealing, 3000 * DAY_S)

    def start(self, checkpoint=lambda highest: highest):
        """checkpoint: chooses the version of a document at which the replica begins to replay its log."""
        for name, text in self.files.items():
            (self.folder / name).write_text(text)
        clients = ClientsSection(**{name: str(self.folder / name) for name in self.files})
        self.worker = Worker(clients, dict(self.written_ms))
        config = SimpleNamespace(clients=clients, ring=SimpleNamespace(overflow_bytes=0))
        cluster = "a member list" if self.knowledge.is_member else None
        boot = SimpleNamespace(config=config, cluster=cluster, cluster_id=CLUSTER, workers=1, bell_fds=[])
        memory = SimpleNamespace(shared=SimpleNamespace(info=lambda _: SimpleNamespace(state=shm.STARTING)))
        with patch.object(usersync, "NativeRingSet", lambda *_: self.worker):
            self.users = usersync.UserSync(boot, memory, self.catalog)
        if not self.store.read().authorities:
            self.authority.create_first_authority(self.log.now_s)
            self.authority.issue(self.key.request("node"), self.id, self.log.now_s)
        self.start_security()
        self._applied = {number: checkpoint(self.knowledge.received[number]) for number in NUMBERS}
        for number in NUMBERS:
            self.receive(number, 0)

    def start_security(self):
        self.security = SharedSecurity(self.store, self.users.documents, self.id, self.authority.with_complete_crls)

    def synchronize_security(self):
        self.security.synchronize(self.log.now_s)

    def kill(self):
        self.worker = None

    def run(self):
        while self.worker.outbox:
            self.users.process_worker_messages()

    def tick(self):
        self.users.tick()
        if self.knowledge.is_member:
            self.synchronize_security()
        self.run()

    def receive(self, number, count):
        """Lets the replica apply further versions of a document."""
        version = self._applied[number] = min(self._applied[number] + count, self.log.newest(number))
        self.knowledge.received[number] = max(self.knowledge.received[number], version)
        self.worker.send(documents.DOCUMENT, self.log.versions[number][version])
        self.run()

    def forward(self, is_reply_lost=False):
        """Sends the leader this node's oldest request."""
        if self.worker.wants_leaders_documents and not self.is_cut_off:
            self.worker.wants_leaders_documents = False
            self.worker.send(documents.FETCHED, [self.log.versions[number][-1] for number in NUMBERS])
        elif self.worker.replacements:
            request, wanted = self.worker.replacements.popleft()
            reply = ReplaceDocumentReply(not self.is_cut_off and self.log.commit(wanted))
            if self.is_cut_off or is_reply_lost:
                reply = ReplaceDocumentReply(False, "no leader has replied")
            elif reply.done:
                self.receive(wanted.number, self.log.newest(wanted.number))
            self.worker.send(documents.REPLACED, reply, request)
        self.run()

    def catch_up(self):
        """Exchanges messages with the leader until this node has nothing more to write."""
        self.forward()
        for _ in range(20):
            for number in NUMBERS:
                self.receive(number, self.log.newest(number))
            self.tick()
            if not self.worker.replacements:
                return
            self.forward()
        raise AssertionError("a node does not stop writing")

    def admit(self, joiner, sends_users):
        """Does what a member and a joining node do, once the member list has that node."""
        self.authority.issue(joiner.key.request("node"), joiner.id, self.log.now_s)
        self.authority.admit(joiner.id, joiner.sealing.public)
        if not self.knowledge.is_member:
            self.knowledge.is_member = True
            self.users.broadcast_cluster(None)
        self.synchronize_security()
        joiner.knowledge = Knowledge(is_member=True, users_at_join=self.knowledge.received[documents.USERS])
        self.fill_catalog_of(joiner, sends_users)

    def fill_catalog_of(self, joiner, sends_users):
        users, version = self.users.shared.for_joining_node() if sends_users else (None, 0)
        reply = JoinReply(security=encode_state(self.store.read()), users=users, users_version=version)
        joining.fill_catalog(joiner.catalog, decode(encode(reply), type=JoinReply))

    def leave_cluster(self):
        alone.detach_catalog(self.catalog)

    def copy_directory(self):
        return (self.folder / "catalog/data.mdb").read_bytes()

    def put_back(self, copy):
        self.catalog.close()
        shutil.rmtree(self.folder / "catalog")
        (self.folder / "catalog").mkdir()
        (self.folder / "catalog/data.mdb").write_bytes(copy)
        self._open()
