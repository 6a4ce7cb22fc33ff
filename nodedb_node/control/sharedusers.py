"""Decides who a node's users are, from commands, the configuration's files and the cluster.

Invariant: in a cluster, the shared document is the truth. The catalog holds its newest known version, with the pending
edits of this node's files applied (acl/files.py), so that a new password works without a majority. A command is
acknowledged only once the document has it. A single node's catalog is its own truth. Every change is logged with its
origin. Pure, except for the catalog and the document passed in.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.acl import files
from nodedb_node.acl.distribution import OutgoingMessage, UserDistributor
from nodedb_node.acl.files import EditedUsers, FileEdit, LocalUserState
from nodedb_node.acl.messages import DEFAULT, ChangeUsers, ChangeUsersReply, ConfiguredUsers
from nodedb_node.control.documents import Ended, ReplicatedMetadata
from nodedb_node.errors import Kind
from nodedb_node.membership import documents
from nodedb_node.membership.documents import ReplaceDocumentReply, UsersDocument
from nodedb_node.metadata.catalog import CannotStore, Catalog

NAMES_LOGGED_MAX = 20


class SharedUsers:
    """One node's users. `workers` tracks which worker enforces them, and `send` delivers its messages."""

    def __init__(
        self,
        catalog: Catalog,
        shared: ReplicatedMetadata,
        send: Callable[[list[OutgoingMessage]], None],
        *,
        has_files: bool,
        is_member: bool,
    ) -> None:
        self._catalog, self._documents, self._send = catalog, shared, send
        self.is_member, self._has_files = is_member, has_files
        self.are_mirrored = False  # this cluster is a mirror, so its users come from the source cluster
        users, version = catalog.users()
        self._state = catalog.user_state() or LocalUserState(adopts_users_file=version > 0)
        self._writes: list[tuple[Mapping[bytes, bytes], str]] = []  # those under way, each with its origin
        self._store_error = ""  # why the catalog lacks the document's newest version
        self._is_current = False  # the catalog and the document agree, and nothing is pending
        self.workers = UserDistributor(users, version, self._state.history.with_names(users).had_named_users)
        self.workers.is_settled = not (has_files or self.awaits_users)
        if has_files and not self.awaits_users:
            self.workers.wants_files = self._state.users_file_digest
        if self.workers.is_settled:
            try:
                self._note_files(ConfiguredUsers())
            except CannotStore as error:
                log.error("could not record that the users have no files", reason=error)
        shared.watch(documents.USERS, self.synchronize)

    @property
    def awaits_users(self) -> bool:
        """Whether the node has joined without the users. No worker serves until `adopt_first_users`."""
        return self._state.awaits_users

    def for_joining_node(self) -> tuple[UsersDocument, int]:
        """Returns the users in effect here, and the version of the document that they come from."""
        return UsersDocument(self.workers.users, self._state.history), self._catalog.documents().get(documents.USERS, 0)

    # ---- commands ----

    def change(self, worker: int, request: int, change: ChangeUsers) -> None:
        """Carries out a worker's command. Even an empty change is written: this node's users may be outdated."""

        def reply(how: ReplaceDocumentReply) -> None:
            if how.done:
                self._send(self.workers.acknowledge_when_enforced(worker, request))
            else:
                self._send([OutgoingMessage(worker, ChangeUsersReply(False, how.why), request)])

        users = self.workers.users | dict(change.puts)
        for name in change.drops:
            users.pop(name, None)
        if self.are_mirrored:
            reply(ReplaceDocumentReply(False, Kind.READONLY.value))
        elif change.expected != self.workers.version:
            reply(ReplaceDocumentReply(False))
        else:
            self._commit(users, "command", reply, change.wall_ms)

    def adopt_source_users(self, users: dict[bytes, bytes], ended: Callable[[str], None]) -> None:
        """Replaces all users by the source cluster's, and calls `ended` with the error, or "". If the source has no
        record for its default user, the mirror keeps its own, and so its password."""
        users = {name: record for name, record in self.workers.users.items() if name == DEFAULT} | users
        if users == self.workers.users and not self.is_member:
            ended("")
        else:
            self._commit(users, "source", lambda how: ended("" if how.done else how.why or "a race"))

    def _commit(self, users: dict[bytes, bytes], origin: str, ended: Ended, wall_ms: int = 0) -> None:
        """Makes `users`, which derive from those in effect here, the truth."""
        history = files.apply_edits({}, self._state.history, self._state.pending).history.with_names(users)
        history = history.with_command(self.workers.users, users, wall_ms) if wall_ms else history
        if self._store_error:  # the users in effect are older than the document, which must not be overwritten
            ended(ReplaceDocumentReply(False, self._store_error))
        elif self.is_member:
            self._write(UsersDocument(users, history), origin, ended)
        else:
            try:
                self._store(users, replace(self._state, history=history), origin)
            except CannotStore as error:
                log.error("users were not changed", reason=error)
                ended(ReplaceDocumentReply(False, str(error)))
            else:
                ended(ReplaceDocumentReply(True))

    # ---- files ----

    def apply_files(self, worker: int, request: int, configured: ConfiguredUsers) -> None:
        """Applies what has changed in the files that worker 0 has read. Clients are accepted from then on."""
        try:
            self._note_files(configured)
        except CannotStore as error:
            self._send([OutgoingMessage(worker, ChangeUsersReply(False, str(error)), request)])
            return
        self.workers.is_settled, self.workers.wants_files = True, None
        self.synchronize()
        self._send(self.workers.acknowledge_when_enforced(worker, request))

    def _note_files(self, configured: ConfiguredUsers) -> None:
        before, users = self._state, self.workers.users
        state = files.note_files(before, configured, files.has_no_password(users.get(DEFAULT)))
        edited = files.apply_edits(users, state.history, state.pending)
        if self.is_member:
            state = replace(state, pending=edited.applied)
        else:
            state = replace(state, history=edited.history, pending=())
        self._store(edited.users, state, "file")
        self._is_current = False
        _warn_of_old_entries(before, configured, edited.applied)
        if before.adopts_users_file and configured.users_file_digest:
            listed = {key[1:] for key in configured.entries}
            if unlisted := [*map(_printable, sorted(users.keys() - listed - {DEFAULT}))]:
                advice = "if you have removed them from that file, run ACL DELUSER"
                log.warning("these users are not in users_file", users=unlisted[:NAMES_LOGGED_MAX], advice=advice)

    # ---- the cluster ----

    def synchronize(self) -> None:
        """Adopts the document, and writes to it what only this node has. It is called when the document changes."""
        self._is_current = False
        if not self.is_member or self.awaits_users or not self._documents.known(documents.USERS):
            return
        shared = self._documents.read(documents.USERS, UsersDocument)
        try:
            edited = self._adopt(shared)
        except CannotStore as error:
            if not self._store_error:
                log.error("could not store user changes from other nodes; will retry", reason=error)
            self._store_error = str(error)
            return
        wanted, self._store_error = UsersDocument(edited.users, edited.history), ""
        self._is_current = wanted == (shared or UsersDocument({}))
        if not self._is_current and not self._writes:
            self._write(wanted, "file", lambda _: None)

    def tick(self) -> None:
        """Retries what has failed. Called every second."""
        if not self._is_current:
            self.synchronize()

    def adopt_first_users(self, shared: UsersDocument | None) -> None:
        """Stores the leader's users on a node that awaits them. Raises CannotStore."""
        shared = shared or UsersDocument({})
        self._store(shared.users, LocalUserState(shared.history.with_names(shared.users), is_joining=True), "peer")
        self.workers.is_settled = not self._has_files
        if self._has_files:
            self.workers.wants_files = files.ABSENT
        else:
            self._note_files(ConfiguredUsers())
        self._send(self.workers.send_all_again())

    def _adopt(self, shared: UsersDocument | None) -> EditedUsers:
        """Without a document, the users of the first node's catalog become the cluster's. Version 0.10.0 drops the
        history when it writes, so every node keeps what it knows of that."""
        shared = shared or UsersDocument(self.workers.users)
        history = shared.history.merged_with(self._state.history).with_names(shared.users)
        pending = [edit for edit in self._state.pending if not self.are_mirrored or edit.key[1:] == DEFAULT]
        edited = files.apply_edits(shared.users, history, pending)
        origin = next((origin for users, origin in self._writes if users == shared.users), "peer")
        self._store(edited.users, replace(self._state, history=history, pending=edited.applied), origin)
        return edited

    def _write(self, document: UsersDocument, origin: str, ended: Ended) -> None:
        """The document takes effect here when it comes back, like one from another node."""
        write = document.users, origin

        def on_replaced(how: ReplaceDocumentReply) -> None:
            self._writes.remove(write)
            ended(ReplaceDocumentReply(False, self._store_error) if how.done and self._store_error else how)

        self._writes.append(write)
        self._documents.replace(documents.USERS, document, on_replaced)

    # ---- the catalog ----

    def _store(self, users: Mapping[bytes, bytes], state: LocalUserState, origin: str) -> None:
        """Makes the users durable, and then sends them to the workers. Raises CannotStore."""
        before = self.workers.users
        puts = [(name, record) for name, record in sorted(users.items()) if before.get(name) != record]
        drops = sorted(before.keys() - users.keys())
        had_named_users = state.history.with_names(users).had_named_users
        is_changed = bool(puts or drops) or had_named_users != self.workers.had_named_users
        if is_changed or state != self._state:
            self._catalog.put_users(puts, drops, self.workers.version + is_changed, state)
        self._state = state
        for name in (*dict(puts), *drops):
            verb = "deleted" if name not in users else "changed" if name in before or name == DEFAULT else "created"
            log.info(f"a user was {verb}", user=_printable(name), origin=origin)
        if is_changed:
            self._send(self.workers.broadcast(puts, drops, had_named_users))


def _warn_of_old_entries(before: LocalUserState, configured: ConfiguredUsers, applied: tuple[FileEdit, ...]) -> None:
    """Warns of each new entry in the files that has no effect, or that brings back what it has replaced."""
    keys, ignored, restored = {edit.key for edit in applied}, set[str](), set[str]()
    for key, entry in configured.entries.items():
        taken, user = before.history.taken.get(key, {}), _printable(key[1:])
        if entry.digest == before.seen.get(key) or taken.get(entry.digest) == before.history.last_number(key):
            continue
        if key not in keys:
            ignored.add(user)
        elif entry.digest in taken or before.history.last_change(key).is_command:
            restored.add(user)
        elif before.adopts_users_file:
            log.warning("password_file is the only password of default; later starts apply it only if it has changed")
    for user in sorted(restored):
        log.warning("a file has replaced what a command had set, or gone back to an earlier line", user=user)
    if ignored:
        advice = "compare them with ACL LIST; to apply a line, edit it and restart"
        log.warning("the files' users were not applied", users=sorted(ignored)[:NAMES_LOGGED_MAX], advice=advice)


def _printable(name: bytes) -> str:
    return name.decode(errors="backslashreplace")
