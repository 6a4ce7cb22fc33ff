"""One worker's access control: the users that control has sent, authentication, changes and denials.

Invariant: connections are checked against the newest users that this worker has acknowledged. A change is answered once
it is durable and every serving worker has it. A request to control ends with its reply, control's death or a deadline.
Does I/O: futures of the event loop.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

import msgspec

from nodedb_node import log
from nodedb_node.acl import messages
from nodedb_node.clocks.system import wall_ms
from nodedb_node.config import ClientsSection
from nodedb_node.errors import ExitCode, Kind, NodeError, StartError
from nodedb_node.membership import documents
from nodedb_node.native.access import AccessEngine, CompiledUser, ControlMessage
from workers.acl import initial
from workers.acl.compile import compile_user
from workers.acl.limiter import Bucket
from workers.acl.logins import Logins, TooManyFailures
from workers.acl.passwords import Argon2Hasher, HashQueueFull, PasswordVerifier, is_argon2
from workers.acl.scram import salt_of_user
from workers.acl.user import DEFAULT, User, decode, default_user, encode
from workers.tasks import Tasks

WRONGPASS = "WRONGPASS invalid username-password pair or user is disabled."
TRIES_MAX = 8
SECOND_US = 1_000_000
NOTES_PER_SECOND = 100  # denials reported to control; any more are only counted
LINES_PER_SECOND = 10

PROTECTED = (
    "-DENIED nodedb-node is running in protected mode because no password is set for the default user. In this mode "
    "connections are only accepted from the loopback interface. To connect from elsewhere do one of the following: "
    "1) give the default user a password: ACL SETUSER default resetpass >PASSWORD from the loopback interface, or "
    "[clients] password_file; 2) switch the default user off: ACL SETUSER default off, after making users of your own; "
    "3) set [clients] protected_mode = false and start the node again, if nobody else can reach it.\r\n"
)


class LoadedUser(NamedTuple):
    """A user, with the compiled rules that C checks commands against."""

    user: User
    compiled: CompiledUser


class Denied(Exception):
    """Authentication failed, or cannot be tried now; the text is the reply."""


class AccessControl:
    """One worker's users, authentication and requests to control."""

    def __init__(
        self,
        engine: AccessEngine,
        metrics: Any,
        clients: ClientsSection,
        cluster_id: str,
        first: bool,
        loop: asyncio.AbstractEventLoop,
        now_us: Callable[[], int],
        flush: Callable[[], None],
        serve: Callable[[], None],
        give_up: Callable[[StartError], None],
        elsewhere: Callable[[ControlMessage], None],
        uses_scram: bool = False,
    ) -> None:
        """elsewhere: handles control's messages that are not about users; type 0 means that control has restarted."""
        self._engine, self._metrics, self._clients, self._loop = engine, metrics, clients, loop
        self._first, self._now_us, self._flush, self._serve, self._give_up = first, now_us, flush, serve, give_up
        self._elsewhere, self._cluster_id = elsewhere, cluster_id
        self.uses_scram = uses_scram
        self._passwords = PasswordVerifier(loop)
        self._logins = Logins(self._passwords, clients.auth_failures_max, now_us)
        self._notes = Bucket(NOTES_PER_SECOND, SECOND_US, now_us())
        self._lines = Bucket(LINES_PER_SECOND, SECOND_US, now_us())
        self._known: dict[bytes, LoadedUser] = {}
        self._version = -1
        self.had_named_users = False  # there has been a user other than `default`
        self._welcome = False
        self._slow = False  # some user's password is slow to compare
        self._asked: dict[int, asyncio.Future[bytes | None]] = {}
        self._next_request = 1
        self._tasks = Tasks()
        self.on_deleted: list[Callable[[bytes], None]] = []  # callbacks for connections that C does not manage
        # Callbacks with a user before and after a change of rules.
        self.on_changed: list[Callable[[User, User], None]] = []
        engine.set_protected_mode_error(PROTECTED if clients.protected_mode else "")
        engine.set_auth_timeout(clients.auth_ms)

    # ---- the users ----

    @property
    def user_names(self) -> list[bytes]:
        return sorted(self._known)

    def find_user(self, name: bytes) -> LoadedUser | None:
        return self._known.get(name)

    def process_control_messages(self) -> None:
        """Processes all pending messages from control."""
        while mail := self._engine.next_control_message():
            self._handle_message(mail)

    def _handle_message(self, mail: ControlMessage) -> None:
        match mail.type:
            case 0:
                for request in list(self._asked):
                    self._complete_control_request(request, None)
            case messages.USERS:
                news = msgspec.msgpack.decode(mail.data, type=messages.UsersUpdate)
                self._apply_users(news)
                if news.full:
                    self._elsewhere(ControlMessage(0, 0, b""))
            case messages.WELCOME:
                if not self._welcome:
                    self._welcome = True
                    self._serve()
            case messages.RESULT | messages.LOG:
                self._complete_control_request(mail.request_id, mail.data)
            case _:
                self._elsewhere(mail)

    def _apply_users(self, news: messages.UsersUpdate) -> None:
        assert news.full or news.version == self._version + 1, f"users {news.version} after {self._version}"
        puts = {name: decode(record) for name, record in news.puts}
        if news.full and DEFAULT not in puts:
            puts[DEFAULT] = default_user()
        gone = set(news.drops) | (set(self._known) - set(puts) if news.full else set())
        for user in puts.values():
            self._install_user(user)
        for name in gone & set(self._known):
            self._engine.replace_user(self._known.pop(name).compiled, None)
            for callback in self.on_deleted:
                callback(name)
        self._slow = any(is_argon2(secret) for known in self._known.values() for secret in known.user.passwords)
        self._version, self.had_named_users = news.version, news.had_named_users
        self._engine.send(messages.ACK, 0, messages.encode(messages.UsersAck(news.version)))
        if news.wants_files is not None and self._first:
            self._tasks.start(self._send_configured_users(news.wants_files))

    def _install_user(self, user: User) -> None:
        before, fresh = self._known.get(user.name), LoadedUser(user, CompiledUser(compile_user(user)))
        self._known[user.name] = fresh
        if user.name == DEFAULT:
            self._engine.set_default(fresh.compiled)
        if before is not None:
            self._engine.replace_user(before.compiled, fresh.compiled)
            for callback in self.on_changed if before.user.selectors != user.selectors else ():
                callback(before.user, user)

    async def _send_configured_users(self, known_digest: bytes) -> None:
        """Sends control what the configuration's files say, once per start of control."""

        def hasher_for(name: bytes) -> Argon2Hasher:
            context = self._salt_context(name)
            return Argon2Hasher(context, salt_of_user((), context) if self.uses_scram else b"")

        try:
            read = partial(initial.read_configured_users, self._clients, known_digest, hasher_for)
            configured = await self._passwords.run_in_thread(read)
        except StartError as error:
            if not self._welcome:
                self._give_up(error)
                return
            log.error("the configured users cannot be read; keeping the current ones", reason=error)
            configured = messages.ConfiguredUsers({}, known_digest, keeps_users_file=True)
        answer = await self._call_control_process(messages.FILES, configured)
        if answer is None:
            return  # control is slow, or its successor will ask again
        if refused := msgspec.msgpack.decode(answer, type=messages.ChangeUsersReply).refused:
            self._give_up(StartError(ExitCode.IO, refused))
        elif configured.has_password_file:
            await self._warn_if_password_is_outdated(decode(configured.entries[messages.PASSWORDS + DEFAULT].record))

    async def _warn_if_password_is_outdated(self, configured: User) -> None:
        stored, hasher = self._known[DEFAULT].user.passwords, self._passwords.hasher()

        def is_accepted() -> bool:
            with suppress(StartError):
                password = initial.read_password(self._clients)
                return any(hasher.matches(password, secret) for secret in stored)
            return False

        if configured.passwords[0] not in stored and not await self._passwords.run_in_thread(is_accepted):
            advice = "to regain access, write a new password into the file and restart"
            log.warning("the password in password_file is not that of the user default", advice=advice)

    # ---- asking control ----

    def send_to_control(self, kind: int, request: int, data: bytes) -> bool:
        """Sends a message to control without waiting for the next turn."""
        self._loop.call_soon(self._flush)
        return self._engine.send(kind, request, data)

    async def request_leadership(self, groups: Sequence[int]) -> str:
        """Requests that this node lead these groups. Returns the reason for a refusal, or ""."""
        answer = await self._call_control_process(documents.LEAD, documents.LeadGroupsRequest(list(groups)))
        if answer is None:
            raise NodeError(Kind.TRYAGAIN, what="the control process does not answer")
        return msgspec.msgpack.decode(answer, type=messages.ChangeUsersReply).refused

    async def _call_control_process(self, kind: int, message: msgspec.Struct) -> bytes | None:
        """Sends a request to control and returns its reply, or None if control died or the deadline passed."""
        request = self._next_request
        self._next_request += 1
        future: asyncio.Future[bytes | None] = self._loop.create_future()
        if not self._engine.send(kind, request, messages.encode(message)):
            raise NodeError(Kind.TRYAGAIN, what="the control process is restarting")
        self._loop.call_soon(self._flush)  # otherwise the message waits for the next turn, up to a tick
        self._asked[request] = future
        timer = self._loop.call_later(self._clients.deadline_ms / 1000, self._complete_control_request, request, None)
        try:
            return await future
        finally:
            timer.cancel()

    def _complete_control_request(self, request: int, data: bytes | None) -> None:
        future = self._asked.pop(request, None)
        if future is not None and not future.done():
            future.set_result(data)

    async def change_users(self, make: Callable[[], tuple[list[User], list[bytes]]], slow: bool) -> None:
        """Stores the users and deletes the names that `make` computes from the current users. After a conflicting
        change, `make` is called again. Raises NodeError, or whatever `make` raises."""
        for _ in range(TRIES_MAX):
            version = self._version
            try:
                puts, drops = await self._passwords.run_in_thread(make) if slow else make()
            except HashQueueFull:
                raise NodeError(
                    Kind.OVERLOAD, retry_ms=100, what="too many passwords are waiting to be hashed"
                ) from None
            change = messages.ChangeUsers(version, [(user.name, encode(user)) for user in puts], drops, wall_ms())
            answer = await self._call_control_process(messages.CHANGE, change)
            if answer is None:
                raise NodeError(Kind.UNKNOWN)
            result = msgspec.msgpack.decode(answer, type=messages.ChangeUsersReply)
            if result.refused == Kind.READONLY.value:
                raise NodeError(Kind.READONLY)
            if result.refused:
                raise NodeError(Kind.INTERNAL, what=result.refused)
            if result.done:
                return
        raise NodeError(Kind.TRYAGAIN, what="users are being changed by others")

    def check_command_permission(self, known: LoadedUser, argv: list[bytes]) -> tuple[int, int]:
        """Checks a well-formed command against the user's rules. Returns the verdict, and the denied argument's
        index."""
        return self._engine.check_permissions(known.compiled, argv)

    def user_of_client(self, conn: int, gen: int) -> tuple[bytes, bool]:
        return self._engine.user_of(conn, gen)

    def filter_key_names(self, conn: int, gen: int, names: bytes) -> tuple[bytes, int]:
        return self._engine.filter_key_names(conn, gen, names)

    def uses_tls(self, conn: int, gen: int) -> bool:
        return self._engine.uses_tls(conn, gen)

    def reset_authentication(self, conn: int, gen: int) -> None:
        self._engine.reset_authentication(conn, gen)

    def hasher(self, name: bytes) -> Argon2Hasher:
        """For the user's new passwords."""
        return Argon2Hasher(scram_salt=self.scram_salt(name) if self.uses_scram else b"")

    def scram_salt(self, name: bytes) -> bytes:
        known = self._known.get(name)
        return salt_of_user(known.user.passwords if known else (), self._salt_context(name))

    def _salt_context(self, name: bytes) -> bytes:
        return b"%s %s" % (self._cluster_id.encode(), name)

    # ---- authentication ----

    async def authenticate(
        self, conn: int, gen: int, name: bytes, password: bytes, where: str, of: ClientDescription
    ) -> None:
        """Checks the password and authenticates the connection. Raises Denied with the error reply."""
        self._engine.set_connection_user(conn, gen, (await self.verify_credentials(name, password, where, of)).compiled)

    def mark_authenticated(self, conn: int, gen: int, name: bytes) -> None:
        """Authenticates the connection as a user whose password has just been checked."""
        known = self._known.get(name)
        if known is not None:
            self._engine.set_connection_user(conn, gen, known.compiled)

    async def verify_credentials(self, name: bytes, password: bytes, where: str, of: ClientDescription) -> LoadedUser:
        """Verifies the password and returns the user. Raises Denied with the error reply."""
        for _ in range(TRIES_MAX):
            known = self._known.get(name)
            try:
                good = await self._logins.check(of.address, known.user if known else User(name), password, self._slow)
            except TooManyFailures as refusal:
                raise self._refuse_address(refusal) from None
            except HashQueueFull:
                raise Denied(Kind.OVERLOAD.value.format(retry_ms=100, what="too many passwords wait")) from None
            if self._known.get(name) is known:  # otherwise the user has changed while the login waited
                if good and known:
                    return known
                break
        self._record_auth_failure(name, where, of)
        raise Denied(WRONGPASS)

    async def verify_scram_proof(self, name: bytes, transcript: bytes, proof: bytes, of: ClientDescription) -> bytes:
        """Returns the server's signature. Raises Denied with the error reply."""
        known = self._known.get(name)
        try:
            signature = await self._logins.check_proof(
                of.address, known.user if known else User(name), transcript, proof
            )
        except TooManyFailures as refusal:
            raise self._refuse_address(refusal) from None
        if signature and self._known.get(name) is known:  # otherwise the user has changed while the login waited
            return signature
        self._record_auth_failure(name, "SQL", of)
        raise Denied(WRONGPASS)

    def _refuse_address(self, refusal: TooManyFailures) -> Exception:
        self._metrics.auth_refusals += 1
        what = "too many failed authentications from this address"
        return Denied(Kind.OVERLOAD.value.format(retry_ms=refusal.wait_ms, what=what))

    def _record_auth_failure(self, name: bytes, where: str, of: ClientDescription) -> None:
        now_us = self._now_us()
        self._metrics.auth_failures += 1
        if self._lines.take_token(now_us):
            log.warning("authentication failed", user=name[:64].decode("latin-1"), address=of.address, by=where)
        self._report_denial(messages.AclLogEntry("auth", "toplevel", where.encode(), name, of.line, of.at_ms))

    # ---- denials ----

    def _report_denial(self, denial: messages.AclLogEntry) -> None:
        if self._notes.take_token(self._now_us()):
            self.send_to_control(messages.DENIED, 0, messages.encode(denial))

    def note_denial(self, reason: str, what: bytes, user: bytes, client: str) -> None:
        """Reports an engine's denial to control, for ACL LOG."""
        self._report_denial(messages.AclLogEntry(reason, "toplevel", what, user, client, wall_ms()))

    def report_engine_denials(self, describe: Callable[[int, int], ClientDescription]) -> None:
        """Reports C's denials to control, for ACL LOG. `describe` identifies a connection's client."""
        while denial := self._engine.next_denial():
            of = describe(denial.conn, denial.gen)
            reason = ("", "command", "key", "channel")[denial.reason]
            name, _ = self._engine.user_of(denial.conn, denial.gen)
            context = "multi" if denial.in_multi else "toplevel"
            self._report_denial(messages.AclLogEntry(reason, context, denial.object, name, of.line, of.at_ms))

    async def read_acl_log(self, count: int, reset: bool = False) -> list[messages.AclLogEntry]:
        """Fetches the entries of ACL LOG from control. Raises NodeError."""
        # Control reads the workers' rings in turn. After one round trip it has what the others sent earlier.
        await self._call_control_process(messages.READ_LOG, messages.ReadAclLog(0, False))
        answer = await self._call_control_process(messages.READ_LOG, messages.ReadAclLog(count, reset))
        if answer is None:
            raise NodeError(Kind.TRYAGAIN, what="the control process is restarting")
        return msgspec.msgpack.decode(answer, type=list[messages.AclLogEntry])


class ClientDescription(NamedTuple):
    """A description of a client, for the log and ACL LOG."""

    address: str
    line: str
    at_ms: int
