"""The server for PostgreSQL clients: connections, TLS and admission. Does I/O.

Invariant: each client has one task, and a disconnect cancels its query. Both the input that arrives during a query and
the unread output are bounded.
"""

from __future__ import annotations

import asyncio
import fcntl
import secrets
import socket
import ssl
import sys
import termios
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, cast

import pyarrow as pa
from cryptography import x509

from nodedb_node import log
from nodedb_node.host.inboxes import Inbox
from workers.engines.sql.errors import CANCELLED, SqlError
from workers.engines.sql.locks.session_locks import ADVISORY_LOST
from workers.engines.sql.pgwire.activity import ActivityMeter
from workers.engines.sql.pgwire.balancer import Balancer, ConnectionCounts
from workers.engines.sql.pgwire.dispatch import Dispatcher
from workers.engines.sql.pgwire.drain import drain_sessions
from workers.engines.sql.pgwire.live_facts import Connection
from workers.engines.sql.pgwire.pids import SessionNumbers
from workers.engines.sql.pgwire.protocol import ConnectionSecurity, Protocol
from workers.engines.sql.pgwire.requests import (
    AskIsMirror,
    AwaitDrain,
    AwaitInput,
    Cancel,
    Commit,
    Describe,
    EncodeRows,
    ForgetSequences,
    InferTypes,
    ListCopiedColumns,
    LoadRows,
    Login,
    Request,
    Rewind,
    RollBack,
    RunStatement,
    StartTls,
    StopListening,
    Unlock,
)
from workers.engines.sql.pgwire.scram import ScramExchange
from workers.engines.sql.pgwire.wire import error
from workers.engines.sql.schema.sequences import LastValues
from workers.engines.sql.txn.marks import UNKNOWN
from workers.engines.sql.wire import Disconnect, DrainSessions, SessionInfo, SignalOutcome, SignalSession
from workers.tasks import Tasks

INPUT_BYTES_MAX = 1 << 20  # reading pauses above this much unparsed input
UNREAD_BYTES = 1 << 20  # sending rows pauses above this much unsent output
HANDSHAKE_S = 4.0
RESERVED_CONNECTIONS = 3  # for administrators, in each process
FULL = "53300", "too many clients are connected", "close some, or raise [sql] connections_max"
ENDING = SqlError("57P01", "the node is shutting down: reconnect in a moment")
KILLED = SqlError("57P01", "terminating connection due to administrator command")
REVOKED = SqlError("28000", "terminating connection because its certificate was revoked")
LOCK_LOST = SqlError(*ADVISORY_LOST)
CHECKED_S = 1.0  # how long after the reply to a pool's check a drain keeps the connection
TERMINATION = DrainSessions(KILLED.message, transactions_s=0, commits_s=2.0)
PID_BYTES = 4
SECRET_BYTES = 4
NAME_BYTES_MAX = 63  # this and the next limit of pg_stat_activity are PostgreSQL's
QUERY_BYTES_MAX = 1023
DELIVERY_LOOK_S = 0.01
REVOCATIONS_S = 0.5  # the interval between checks for revoked certificates

Enter = Callable[[str, str, str | ScramExchange | None, Connection], Awaitable[Dispatcher | ScramExchange | None]]


class ClientGone(Exception):
    """The connection is closed or unusable."""


class Server:
    """Accepts and tracks one process's connections of the PostgreSQL port."""

    def __init__(
        self,
        enter: Enter,
        connections_max: int,
        login_s: float,
        tls: Callable[[], ssl.SSLContext | None],
        only_tls: bool,
        counts: ConnectionCounts,
        numbers: SessionNumbers,
        forward_cancel: Callable[[SignalSession], Awaitable[None]],
        is_administrator: Callable[[str], Awaitable[bool]] | None = None,
    ) -> None:
        """`enter` authenticates (user, database, password, connection). Without a session it replies as for Login, or
        raises SqlError. `tls` returns the current TLS context. `forward_cancel` takes a cancel request to the server of
        its session."""
        self.enter, self.login_s, self.tls, self.only_tls = enter, login_s, tls, only_tls
        self._connections_max = connections_max
        self.activity = ActivityMeter()
        self.clients: dict[int, Client] = {}  # by pid
        # From the login until the locks are released, which may be after the connection has closed.
        self.sessions: dict[int, Client] = {}
        self._counts = counts
        self._numbers = numbers
        self._forward_cancel = forward_cancel
        self._is_administrator = is_administrator
        self._balancer: Balancer | None = None
        self._tasks = Tasks()

    def start(self, listening: socket.socket, inboxes: Sequence[Inbox]) -> None:
        """Starts accepting connections."""
        self._balancer = Balancer(listening, inboxes, self._counts, self._admit)

    def _admit(self, accepted: socket.socket) -> None:
        pid = self._numbers.next_pid(self.clients, self.sessions)
        if pid is None or self._counts.total() >= 2 * (self._connections_max + RESERVED_CONNECTIONS):
            accepted.close()
            return
        self.clients[pid] = Client(self, pid)
        self._counts.publish(len(self.clients))
        self._tasks.start(self._connect(accepted, self.clients[pid]))

    async def _connect(self, accepted: socket.socket, client: Client) -> None:
        try:
            await asyncio.get_running_loop().connect_accepted_socket(lambda: client, accepted)
        except OSError:
            accepted.close()
            self.unregister_client(client.pid)

    async def check_connection_limit(self, client: Client, user: str) -> None:
        """Raises SqlError. Beyond the limit, a few administrators are let in, who can then end other sessions."""
        if self._counts.total() <= self._connections_max:
            return
        may_use_reserve = self._is_administrator is not None and await self._is_administrator(user)
        if not may_use_reserve or sum(one.uses_reserve for one in self.clients.values()) >= RESERVED_CONNECTIONS:
            raise SqlError(*FULL)
        client.uses_reserve = True

    def unregister_client(self, pid: int) -> None:
        self.clients.pop(pid, None)
        self._counts.publish(len(self.clients))

    async def route_cancel(self, key: bytes) -> None:
        """Serves a cancel request, whose session may be anywhere in the cluster."""
        if len(key) == PID_BYTES + SECRET_BYTES:
            request = SignalSession(int.from_bytes(key[:PID_BYTES]), secret=key[PID_BYTES:])
            if self.signal(request) is SignalOutcome.NOT_FOUND:
                await self._forward_cancel(request)

    def signal(self, request: SignalSession) -> SignalOutcome:
        if (client := self.sessions.get(request.pid)) is None:
            return SignalOutcome.NOT_FOUND
        if not client.obeys(request):
            return SignalOutcome.DENIED
        if not request.terminates:
            client.cancel()
        elif not client.is_overdue:
            log.info("an SQL session is terminated", pid=request.pid, by=(request.user or b"").decode())
            if client.is_stalled_without_commit:
                client.terminate(KILLED)
            client.end_after_transaction(KILLED)
            client.interrupt_transaction()  # before the reply, after which no commit may begin
            self._tasks.start(drain_sessions({client.task: client}, TERMINATION))
        return SignalOutcome.SENT

    def list_sessions(self, node: int) -> list[SessionInfo]:
        return [session for client in self.sessions.values() if (session := client.describe(node))]

    def disconnect(self, wanted: Disconnect) -> int:
        """Ends the matching connections, and returns their number."""
        found = [client for client in self.clients.values() if client.matches_kill_filter(wanted)]
        for client in found:
            client.terminate(KILLED)
        return len(found)

    async def watch_revocations(self, revoked: Callable[[x509.Certificate], bool]) -> None:
        """Ends each connection soon after its certificate is revoked."""
        while True:
            await asyncio.sleep(REVOCATIONS_S)
            for client in [one for one in self.clients.values() if one.certificate and revoked(one.certificate)]:
                client.terminate(REVOKED)

    async def drain(self, order: DrainSessions) -> None:
        """Ends the present sessions. The port stays open for cancel requests, and `enter` decides on new logins."""
        await drain_sessions({client.task: client for client in self.sessions.values()}, order)

    def stop(self) -> None:
        """Stops listening, and closes all connections with a shutdown error."""
        if self._balancer is not None:
            self._balancer.close()
        for client in list(self.clients.values()):
            client.abandon(ENDING)


class Client(asyncio.Protocol):
    """One connection."""

    def __init__(self, server: Server, pid: int) -> None:
        self._server = server
        self._transport: Any = None
        self.pid = pid
        self._secret = secrets.token_bytes(SECRET_BYTES)
        self._connected_s = time.time()
        self._dispatcher: Dispatcher | None = None
        self._loop, self._drained = asyncio.get_running_loop(), asyncio.Event()
        self._input: asyncio.Future[None] | None = None  # while the task waits for the client
        self._drained.set()
        self._task: asyncio.Task[None] | None = None
        self._paused = self._gone = False
        self._user: str | None = None  # set when a login begins, since the user may be deleted during it
        self._opened_s = time.monotonic()
        self._replied_s = 0.0
        self._request: Request | None = None  # what the task is doing
        self._farewell: SqlError | None = None  # set when the session has to end
        self.is_overdue = False  # its transaction may not go on
        self.uses_reserve = False  # it was let in beyond the limit
        self._discards_input = False
        self._is_still_sending = False  # input was discarded since the last look
        self.certificate: x509.Certificate | None = None

    # ---- what the loop calls ----

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._tcp_transport = self._transport  # TLS replaces the other
        self._transport.set_write_buffer_limits(high=UNREAD_BYTES)
        if self._gone or transport.get_extra_info("peername") is None:  # it has ended while it was accepted
            transport.close()
            return
        client_host, client_port = transport.get_extra_info("peername")[:2]
        server_host, server_port = transport.get_extra_info("sockname")[:2]
        self._connection = Connection(self.pid, client_host, client_port, server_host, server_port)
        self._peer = _format_address(transport.get_extra_info("peername"))
        peer = ConnectionSecurity(self._connection.is_local, self._server.tls() is not None, self._server.only_tls)
        self._protocol = Protocol(peer, self.pid.to_bytes(PID_BYTES) + self._secret, time.time)
        self._task = asyncio.get_running_loop().create_task(self._serve_connection())

    def data_received(self, data: bytes) -> None:
        if self._task is None or self._discards_input:
            self._is_still_sending = True
            return
        self._protocol.feed_bytes(data)
        self._end_wait_for_input()
        if self._protocol.unparsed_bytes > INPUT_BYTES_MAX and not self._paused:
            self._paused = True
            self._transport.pause_reading()

    def _end_wait_for_input(self) -> None:
        if self._input is not None and not self._input.done():
            self._input.set_result(None)

    def pause_writing(self) -> None:
        self._drained.clear()

    def resume_writing(self) -> None:
        self._drained.set()
        self._loop.call_soon(self._send_notifications)

    def _send_notifications(self) -> None:
        """Sends them to a client that is idle, as fast as it reads."""
        while not self._gone and self._drained.is_set() and self._protocol.write_notifications_if_idle():
            self._flush()

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancels the running statement, whose thread could otherwise run forever, and lets the task end."""
        self._server.unregister_client(self.pid)
        self._gone = True
        self._end_wait_for_input()
        self._drained.set()
        self.cancel()

    def terminate(self, fault: SqlError) -> None:
        """Closes the connection; nothing more is sent or run, even if the client does not read."""
        if self._task is not None:
            if not self._transport.is_closing():
                self._transport.write(error(fault, fatal=True))
                self._transport.close()
            self._protocol.written.clear()
        self.connection_lost(None)

    def matches_kill_filter(self, wanted: Disconnect) -> bool:
        if self._user is None or wanted.user not in (None, self._user.encode()):
            return False
        if wanted.only_unfinished and not (self._protocol.has_unfinished_work or self._protocol.listener.channels):
            return False
        peer, own = (_format_address(self._transport.get_extra_info(name)) for name in ("peername", "sockname"))
        old = time.monotonic() - self._opened_s >= wanted.age_s
        return old and wanted.address in ("", peer) and wanted.local_address in ("", own)

    def cancel(self) -> None:
        """Cancels the running statement."""
        if self._dispatcher is not None:
            self._dispatcher.cancel()

    def obeys(self, request: SignalSession) -> bool:
        if request.user is None:
            return secrets.compare_digest(request.secret, self._secret)
        return request.is_administrator or request.user.decode() == self._user

    def describe(self, node: int) -> SessionInfo | None:
        """Returns None until the client has logged in."""
        if self._dispatcher is None:
            return None
        protocol = self._protocol
        return SessionInfo(
            pid=self.pid,
            node=node,
            owner=self._dispatcher.session.locks.owner,
            user=self._dispatcher.user,
            database=_shorten(self._dispatcher.database, NAME_BYTES_MAX),
            application=_shorten(protocol.settings.application_name, NAME_BYTES_MAX),
            host=self._connection.client_host,
            port=self._connection.client_port,
            state=protocol.activity,
            client_wait=self._client_wait,
            query=_shorten(protocol.last_text, QUERY_BYTES_MAX),
            connected_s=self._connected_s,
            transaction_began_s=protocol.transaction_began_s,
            query_began_s=protocol.query_began_s,
            state_changed_s=protocol.state_changed_s,
        )

    @property
    def _client_wait(self) -> str:
        """The wait event, if the session waits for its client."""
        if isinstance(self._request, AwaitInput):
            return "ClientRead"
        is_sending = isinstance(self._request, AwaitDrain) or self._is_streaming
        return "ClientWrite" if is_sending and not self._drained.is_set() else ""

    @property
    def _is_streaming(self) -> bool:
        return isinstance(self._request, RunStatement) and self._request.encode_rows is not None

    @property
    def is_stalled_without_commit(self) -> bool:
        """Whether the client does not read the rows of a statement that cannot have committed."""
        return self._client_wait == "ClientWrite" and (self._is_streaming or self._protocol.is_in_block)

    @property
    def task(self) -> asyncio.Task[None]:
        assert self._task is not None, "a session has its task"
        return self._task

    # ---- the stages of a drain ----

    def end_after_transaction(self, farewell: SqlError) -> None:
        self._farewell = farewell
        self._protocol.is_ending = True
        self._protocol.honors_check = True
        self._expire_check()
        self._end_wait_for_input()

    def _expire_check(self) -> None:
        """Waits until the client has been silent for CHECKED_S. This process's own delays do not count."""
        if self._gone:
            return
        is_waiting = self._input is not None and not self._input.done()
        is_silent = is_waiting and not _count_queued_bytes(self._tcp_transport, termios.FIONREAD)
        left_s = self._replied_s + CHECKED_S - self._loop.time() if is_silent else CHECKED_S
        if left_s > 0:
            self._loop.call_later(left_s, self._expire_check)
        else:
            self._protocol.honors_check = False
            self._end_wait_for_input()

    def interrupt_transaction(self) -> None:
        """Fails the running statement and all later ones. A commit that has begun goes on, and gets its reply."""
        self.is_overdue = True
        self._end_wait_for_input()
        if not isinstance(self._request, Commit | None):
            self.cancel()

    def abandon(self, farewell: SqlError) -> None:
        """Closes the connection now. A client whose write may be stored is told so, lest it repeat the write."""
        owes_replies = not isinstance(self._request, AwaitInput | Login | None)
        self.terminate(SqlError(*UNKNOWN) if owes_replies else farewell)

    async def _deliver_last_replies(self) -> None:
        """Waits until the client's host has them. Input at a closed socket would reset it, and drop what is unsent."""
        self._discards_input = True
        self._is_still_sending = self._protocol.unparsed_bytes > 0
        if not self._gone:
            self._resume_reading()
        while not self._gone and (self._is_still_sending or _has_undelivered_output(self._tcp_transport)):
            self._is_still_sending = False
            await asyncio.sleep(DELIVERY_LOOK_S)

    # ---- the protocol ----

    async def _serve_connection(self) -> None:
        try:
            async with asyncio.timeout(self._server.login_s or None) as self._limit:
                with suppress(ClientGone):
                    await self._drive_protocol()
        except TimeoutError:
            self.terminate(SqlError("57014", "authentication timed out"))
        except Exception as fault:  # noqa: BLE001 - one client's trouble is not that of others
            log.exception("a client of the SQL port met a fault", error=fault)
            self.terminate(SqlError("XX000", f"internal error: {type(fault).__name__}"))
        finally:
            self._request = None
            self._transport.close()
            if self._dispatcher is not None:
                await self._dispatcher.session.close()

    async def _drive_protocol(self) -> None:
        talk = self._protocol.run_connection()
        send: Callable[[Any], Request] = talk.send
        said: Any = None
        with suppress(StopIteration):
            while True:
                self._request = send(said)
                try:
                    if self._gone:
                        raise ClientGone
                    if self.is_overdue and isinstance(self._request, AwaitInput | RunStatement | LoadRows):
                        raise SqlError(*CANCELLED)
                    send, said = talk.send, await self._start_request(self._request)
                except SqlError as fault:
                    send = talk.throw
                    said = self._farewell if self.is_overdue and (fault.code, fault.message) == CANCELLED else fault
                    if self._dispatcher is not None:
                        peer = _format_address(self._transport.get_extra_info("peername"))
                        await self._dispatcher.session.note_failure(fault, f"addr={peer}")
        self._request = None
        self._flush()
        if self._farewell is not None:
            await self._deliver_last_replies()
            self.terminate(self._farewell)

    def _flush(self) -> None:
        if self._protocol.written and not self._gone:
            self._transport.write(b"".join(self._protocol.written))
            self._protocol.written.clear()
            self._replied_s = self._loop.time()

    def _start_request(self, question: Request) -> Awaitable[Any]:
        if isinstance(question, AwaitInput):
            return self._await_input()
        dispatcher = self._dispatcher
        if dispatcher is not None and dispatcher.settings_version != self._protocol.settings.version:
            dispatcher.use_settings(self._protocol.settings)
        match question:
            case RunStatement():
                return self._call_timed(self._run_statement(question), question.text)
            case LoadRows(table):
                return self._call_timed(self._call_session(question), f"COPY {table}")
            case Commit():
                return self._call_timed(self._call_session(question), "COMMIT")
        return self._perform_request(question)

    async def _perform_request(self, question: Request) -> Any:
        match question:
            case AwaitDrain():
                self._flush()
                await self._drained.wait()
            case StartTls():
                await self._start_tls()
            case Cancel(key):
                await self._server.route_cancel(key)
            case Login():
                return await self._log_in(question)
            case _:
                return await self._call_session(question)
        return None

    async def _log_in(self, login: Login) -> str | ScramExchange | None:
        self._user = login.user
        self._register_session()
        dispatcher = await self._server.enter(login.user, login.database, login.password, self._connection)
        if not isinstance(dispatcher, Dispatcher):
            return dispatcher
        await self._server.check_connection_limit(self, dispatcher.user)
        self._dispatcher, self._user = dispatcher, dispatcher.user
        self._limit.reschedule(None)
        dispatcher.session.locks.on_loss = lambda: self.terminate(LOCK_LOST)
        listener = self._protocol.listener = dispatcher.session.listener
        listener.on_arrival, listener.on_loss = self._send_notifications, self.end_after_transaction
        return dispatcher.user

    def _register_session(self) -> None:
        if self.pid not in self._server.sessions:
            self._server.sessions[self.pid] = self
            self.task.add_done_callback(lambda _: self._server.sessions.pop(self.pid))

    async def _call_timed(self, work: Awaitable[Any], text: str) -> Any:
        locks, application = self._require_dispatcher.session.locks, self._protocol.settings.application_name
        began_us = self._server.activity.begin(locks)
        try:
            return await work
        finally:
            self._server.activity.end(locks, began_us, text, self._peer, application)

    def _run_statement(self, asked: RunStatement) -> Awaitable[Any]:
        dispatcher = self._require_dispatcher
        dispatcher.prepare(asked.timeout_ms, asked.mode, asked.isolation)
        dispatcher.session.check_result = asked.check_result
        if asked.encode_rows is not None:
            return dispatcher.stream_query(asked.text, partial(self._send_batch, asked.encode_rows))
        return dispatcher.run_statement(asked.text, asked.parameters)

    async def _send_batch(self, encode_rows: EncodeRows, rows: pa.Table) -> None:
        for messages in encode_rows(rows):
            if self._gone:
                raise SqlError(*CANCELLED)
            self._protocol.written.append(messages)
            self._flush()
            await self._drained.wait()

    def _resume_reading(self) -> None:
        if self._paused:
            self._paused = False
            self._transport.resume_reading()

    async def _await_input(self) -> None:
        self._flush()
        if self._protocol.listener.channels:
            self._send_notifications()
        self._input = self._loop.create_future()
        if self._paused:
            self._resume_reading()
        limit_ms, fault = self._protocol.idle_limit
        timer = self._loop.call_later(limit_ms / 1000, self.terminate, fault) if limit_ms else None
        await self._input
        if timer is not None:
            timer.cancel()

    async def _call_session(self, question: Request) -> Any:
        match question:
            case LoadRows(table, columns, rows, timeout_ms, mode, isolation, locks_table):
                self._require_dispatcher.prepare(timeout_ms, mode, isolation)
                await self._require_dispatcher.session.insert_copy_batch(table, columns, rows, locks_table)
            case Commit():
                await self._require_dispatcher.session.commit()
            case RollBack():
                await self._require_dispatcher.session.abort()
            case Rewind(kept):
                await self._require_dispatcher.session.roll_back_to_step(kept)
            case Unlock(kept):
                locks = self._require_dispatcher.session.locks
                await (locks.release_all_advisory() if kept is None else locks.release_everywhere(kept))
            case StopListening():
                self._require_dispatcher.session.effects.stop_listening()
            case AskIsMirror():
                return await self._require_dispatcher.is_mirror()
            case ForgetSequences():
                self._require_dispatcher.session.transaction.last_values = LastValues()
            case Describe(text):
                return await self._require_dispatcher.describe(text)
            case ListCopiedColumns(table):
                return await self._require_dispatcher.copied_columns(table)
            case InferTypes(text, count):
                return await self._require_dispatcher.infer_parameter_types(text, count)
        return None

    @property
    def _require_dispatcher(self) -> Dispatcher:
        assert self._dispatcher is not None, "nobody asks before it came in"
        return self._dispatcher

    async def _start_tls(self) -> None:
        self._flush()
        context, loop = self._server.tls(), asyncio.get_running_loop()
        assert context is not None, "TLS was offered"
        try:
            self._transport = await loop.start_tls(
                self._transport, self, context, server_side=True, ssl_handshake_timeout=HANDSHAKE_S
            )
        except (OSError, ssl.SSLError) as fault:
            log.debug("TLS with a client of the SQL port failed", why=fault)
            raise ClientGone from None
        self._transport.set_write_buffer_limits(high=UNREAD_BYTES)
        if shown := self._transport.get_extra_info("ssl_object").getpeercert(binary_form=True):
            self.certificate = x509.load_der_x509_certificate(shown)


def _shorten(text: str, bytes_max: int) -> str:
    return text[:bytes_max].encode(errors="replace")[:bytes_max].decode(errors="ignore")


def _has_undelivered_output(transport: asyncio.Transport) -> bool:
    if transport.is_closing():
        return False
    return transport.get_write_buffer_size() + _count_queued_bytes(transport, termios.TIOCOUTQ) > 0


def _count_queued_bytes(transport: asyncio.Transport, request: int) -> int:
    """Asks the kernel for the length of one of the socket's queues."""
    count = bytearray(4)
    if not transport.is_closing():
        with suppress(OSError):  # some sandboxes lack the request
            fcntl.ioctl(transport.get_extra_info("socket").fileno(), request, count)
    return int.from_bytes(count, sys.byteorder)


def _format_address(address: tuple[str, int] | None) -> str:
    """Formats an address as CLIENT KILL expects it."""
    host, port = (address or ("", 0))[:2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
