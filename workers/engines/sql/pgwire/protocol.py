"""The protocol state machine of one PostgreSQL connection: bytes go in, and bytes and requests come out. Pure.

Invariant: messages get their replies in order, and after an error everything up to the next Sync is skipped. A password
in clear is requested only on a connection that cannot be eavesdropped on.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import pyarrow as pa

from workers.engines.sql.errors import SqlError
from workers.engines.sql.once import cached_on_argument
from workers.engines.sql.parse import postgres
from workers.engines.sql.parse.around_queries import Copy, parse_copy, parse_declare, parse_fetch
from workers.engines.sql.parse.effect_calls import effect_query
from workers.engines.sql.parse.kinds import Kind, classify, executed_statement, kind_of, set_config_arguments
from workers.engines.sql.parse.locking import has_locking_clause
from workers.engines.sql.parse.postgres import Tree
from workers.engines.sql.parse.scanner import STATEMENT_BYTES_MAX, quote_identifier
from workers.engines.sql.pgwire import wire
from workers.engines.sql.pgwire.constants import check_constants
from workers.engines.sql.pgwire.copying import CopyFormat, CopyInBuffer, CopyOutEncoder, Row
from workers.engines.sql.pgwire.cursors import ClientCursors, Portal
from workers.engines.sql.pgwire.prepared import (
    BoundStatement,
    Statement,
    binary_format_flags,
    cast_parameters,
    check_room_to_prepare,
    column_type_oids,
    needs_types,
    plan_binding,
    returns_rows,
)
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
from workers.engines.sql.pgwire.settings import SessionSettings
from workers.engines.sql.pgwire.signals import IN_CURSOR, SignalQuery
from workers.engines.sql.pgwire.statements import (
    count_parameters,
    parse_execute_arguments,
    parse_prepare,
    split_statements,
)
from workers.engines.sql.session import effects
from workers.engines.sql.session.known_settings import ROLE_SETTINGS
from workers.engines.sql.session.listeners import Listener
from workers.engines.sql.session.state import CommitMode
from workers.engines.sql.txn.transaction import Isolation
from workers.engines.sql.values import rows
from workers.engines.sql.values.parameters import read_parameters

type Talk[T] = Generator[Request, Any, T]
Values = list[str | None] | tuple[()]  # of a statement's parameters
PORTALS_MAX = 100
DESCRIPTIONS_MAX = 64
SMALL_COPY_BATCHES = 10
IDLE_IN_TRANSACTION = SqlError("25P03", "terminating connection due to idle-in-transaction timeout")
IDLE_SESSION = SqlError("57P05", "terminating connection due to idle-session timeout")
IDLE_STATES = {"I": "idle", "T": "idle in transaction", "E": "idle in transaction (aborted)"}
AWAIT_INPUT = AwaitInput()
CONNECTION_CHECKS = "", "select 1", "-- ping"  # what pools send before they hand a connection out
UNSENT_BYTES = 1 << 16  # rows are buffered up to this size before a flush


@dataclass(frozen=True, slots=True)
class ConnectionSecurity:
    """The security properties of a client's connection."""

    local: bool  # the client is on this machine
    offers_tls: bool
    demands_tls: bool = False


class Protocol:
    """The state machine of one connection. The server drives `run_connection`, and sends `written` to the client."""

    def __init__(self, peer: ConnectionSecurity, key: bytes, clock: Callable[[], float]) -> None:
        """`key` has the pid and the secret with which another connection can cancel this one's statement."""
        self._clock = clock
        self.query_began_s = 0.0
        self.transaction_began_s = 0.0  # 0 between transactions
        self.state_changed_s = clock()
        self._peer, self._key = peer, key
        self._buffer, self._tls = bytearray(), False
        self.written = list[bytes]()
        self._unsent_bytes = 0  # bytes of rows since the last flush
        self._statements: dict[str, Statement] = {}
        self._bound: dict[str, BoundStatement] = {}
        self._cursors = ClientCursors()
        self._descriptions = dict[tuple[int, ...], tuple[pa.Schema, bytes]]()
        self._state = "I"
        self._writes = 0  # statements and batches of COPY that wait for a commit
        self._deferring = False  # the session has a transaction to end
        self._alone = False  # the running statement is all that the client sends before it waits
        self._is_ready = True  # no message has followed the last ReadyForQuery
        self.last_text = ""  # of the last query or bound statement
        self.is_ending = False  # `run_connection` returns between two transactions
        self.honors_check = False  # but not right after a login or a pool's check, which promise a usable connection
        self.settings = SessionSettings("", {})
        self._reported = dict[str, str]()  # the settings as the client knows them
        self.listener = Listener()  # the session's, after the login

    @property
    def has_unfinished_work(self) -> bool:
        """Whether it has unread rows or uncommitted writes. The user's rights are not checked again for these."""
        portals = (bound.portal for bound in self._bound.values())
        return self._writes > 0 or self._cursors.has_rows or any(portal and portal.rows_left for portal in portals)

    @property
    def activity(self) -> str:
        """The session's state in pg_stat_activity."""
        return IDLE_STATES[self._state] if self._is_ready else "active"

    @property
    def is_in_block(self) -> bool:
        return self._state != "I"

    def _note_query(self, text: str) -> None:
        self.last_text = text
        self.query_began_s = self._clock()
        self.state_changed_s = self.query_began_s

    @property
    def _may_end(self) -> bool:
        if self._state != "I" or not self._is_ready:
            return False
        return not (self.honors_check and self.last_text.strip("; ").lower() in CONNECTION_CHECKS)

    @property
    def idle_limit(self) -> tuple[int, SqlError]:
        """For how many milliseconds the client may now be silent, or 0 for ever, and the error after that."""
        if self._state != "I":
            return self.settings.idle_in_transaction_ms, IDLE_IN_TRANSACTION
        return self.settings.idle_ms if self._is_ready else 0, IDLE_SESSION

    # ---- bytes ----

    def feed_bytes(self, data: bytes) -> None:
        self._buffer += data

    @property
    def unparsed_bytes(self) -> int:
        """The number of received bytes that are not yet parsed."""
        return len(self._buffer)

    def _read_bytes(self, size: int) -> Talk[bytes]:
        while len(self._buffer) < size:
            yield AwaitInput()
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data

    def _take_message(self, most: int = wire.BYTES_MAX) -> tuple[bytes, bytes] | None:
        """The kind and the body of the next message, if it has arrived completely."""
        buffer = self._buffer
        if (length := len(buffer)) < wire.HEAD.size:
            return None
        kind, size = wire.HEAD.unpack_from(buffer)
        if not 4 <= size <= most:
            raise SqlError("54000", f"a message of {size} bytes is too long: the limit is {most}")
        if length <= size:
            return None
        body = bytes(buffer[5 : size + 1])
        del buffer[: size + 1]
        return kind, body

    def _read_message(self, most: int = wire.BYTES_MAX) -> Talk[tuple[bytes, bytes]]:
        while (message := self._take_message(most)) is None:
            yield AwaitInput()
        return message

    # ---- coming in ----

    def run_connection(self) -> Talk[None]:
        """Runs the protocol from the startup message until the client disconnects or the session ends."""
        try:
            if (yield from self._handle_startup()):
                yield from self._serve_messages()
        except SqlError as fault:
            self.written.append(wire.error(fault, fatal=True))

    def _handle_startup(self) -> Talk[bool]:
        """Negotiates TLS and authenticates. Returns False for a cancel request."""
        while True:
            size, code = struct.unpack(">iI", (yield from self._read_bytes(8)))
            if not 8 <= size <= wire.START_BYTES_MAX:
                raise SqlError("08P01", "this port speaks the PostgreSQL protocol")
            body = yield from self._read_bytes(size - 8)
            if code == wire.CANCEL:
                yield Cancel(body)
                return False
            if code == wire.TLS and self._peer.offers_tls and not self._tls:
                if self._buffer:  # plaintext must not pass for encrypted data
                    raise SqlError("08P01", "received unencrypted data after the request for TLS")
                self.written.append(b"S")
                yield StartTls()
                self._tls = True
            elif code in (wire.TLS, wire.GSS):
                self.written.append(b"N")
            else:
                break
        if code >> 16 != 3:
            raise SqlError("0A000", f"protocol {code >> 16}.{code & 0xFFFF} is not supported: use 3.0")
        return (yield from self._login(code & 0xFFFF, body))

    def _login(self, minor: int, body: bytes) -> Talk[bool]:
        reader, given = wire.MessageReader(body), dict[str, str]()
        while name := reader.read_string():
            given[name] = reader.read_string()
        unknown = [name for name in given if name.startswith("_pq_.")]
        if minor or unknown:
            names = b"".join(name.encode() + b"\0" for name in unknown)
            self.written.append(wire.message(b"v", struct.pack(">ii", wire.VERSION, len(unknown)) + names))
        if "user" not in given:
            raise SqlError("28000", "the startup message has no user name")
        if self._peer.demands_tls and not self._tls:
            raise SqlError("28000", "this node requires TLS", "connect with sslmode=require")
        user, database = given["user"], given.get("database") or given["user"]
        name = yield Login(user, database, None)
        if isinstance(exchange := name, ScramExchange):
            initial_response = yield from self._ask_for_secret(exchange.offer())
            exchange.take_proof((yield from self._ask_for_secret(exchange.challenge(initial_response))))
            name = yield Login(user, database, exchange)
            self.written.append(exchange.confirmation())
        elif name is None:
            if not (self._tls or self._peer.local):
                hint = "connect with sslmode=require; the node offers TLS if [clients] tls is enabled"
                raise SqlError("28000", "passwords are accepted only over TLS or from this machine", hint)
            password = yield from self._ask_for_secret(wire.PASSWORD)
            name = yield Login(user, database, wire.MessageReader(password).read_string())
        self.settings = SessionSettings(name, given)
        self.written.append(wire.AUTHENTICATED)
        self._report_settings()
        self.written += [wire.message(b"K", self._key), wire.ready_for_query("I")]
        return True

    def _ask_for_secret(self, request: bytes) -> Talk[bytes]:
        self.written.append(request)
        kind, body = yield from self._read_message(wire.START_BYTES_MAX)
        if kind != b"p":
            raise SqlError("08P01", "a password was expected")
        return body

    # ---- messages ----

    def _serve_messages(self) -> Talk[None]:
        failed = False  # after an error, messages are skipped until Sync
        while not (self.is_ending and self._may_end):
            if not self._buffer or (message := self._take_message()) is None:
                yield AWAIT_INPUT
                continue
            kind, body = message
            self._is_ready = False
            if kind == b"X":
                return
            if kind == b"S":
                failed = False
                if self._state == "I":
                    self._bound.clear()
            elif not failed:
                try:
                    yield from self._handle_message(kind, body)
                except SqlError as fault:
                    if self.is_ending and fault.code == "57P01":  # as in PostgreSQL, it is FATAL, and nothing follows
                        raise
                    yield from self._send_error(fault)
                    failed = kind != b"Q"
            if kind in (b"Q", b"S"):
                yield from self._send_ready()

    def _send_ready(self) -> Talk[None]:
        """Commits an implicit transaction, and sends ReadyForQuery."""
        if self._state == "I":
            try:
                yield from self._end_transaction(commit=True)
            except SqlError as fault:
                self.written.append(wire.error(fault))
            if self.listener.channels:
                self._write_notifications()
        self.written.append(wire.ready_for_query(self._state))
        self._is_ready = True
        self.state_changed_s = self._clock()

    def write_notifications_if_idle(self) -> bool:
        """Writes some of those that wait, but only between transactions. Returns whether it did."""
        return self._state == "I" and self._is_ready and self._write_notifications()

    def _write_notifications(self) -> bool:
        taken = self.listener.take(UNSENT_BYTES)
        self.written += [wire.notification(one.pid, one.channel, one.payload) for one in taken]
        return bool(taken)

    def _end_transaction(self, commit: bool) -> Talk[None]:
        """Ends the transaction."""
        deferring, self._deferring, self._writes = self._deferring, False, 0
        committed = False
        try:
            if deferring:
                yield Commit() if commit else RollBack()
            committed = commit
        finally:
            self.transaction_began_s = 0.0
            self._cursors.end_transaction(committed)
            if self.settings.end_transaction(committed):
                self._report_settings()

    def _report_settings(self) -> None:
        """Tells the client which settings have changed."""
        before, self._reported = self._reported, self.settings.reported_parameters
        self.written += [
            wire.parameter_status(name, now) for name, now in self._reported.items() if now != before.get(name)
        ]

    def _send_warning(self, message: str) -> None:
        if self.settings.get("client_min_messages") != "error":
            self.written.append(wire.warning(message))

    def _send_error(self, fault: SqlError) -> Talk[None]:
        self.written.append(wire.error(fault))
        if self._state == "I":
            try:
                yield from self._end_transaction(commit=False)
            except SqlError as lost:
                self.written.append(wire.warning(lost.message))
        else:
            self._state = "E"
            if self._deferring:
                yield Unlock(self.settings.writes_at_last_savepoint)

    def _handle_message(self, kind: bytes, body: bytes) -> Talk[None]:
        match kind:
            case b"Q":
                yield from self._run_simple_query(wire.MessageReader(body).read_string())
            case b"P":
                self._handle_parse_message(wire.MessageReader(body))
            case b"B":
                yield from self._handle_bind_message(*wire.parse_bind(body))
            case b"D":
                yield from self._handle_describe_message(*wire.parse_target(body))
            case b"E":
                yield from self._handle_execute_message(*wire.parse_execute(body))
            case b"C":
                is_statement, name = wire.parse_target(body)
                (self._statements if is_statement else self._bound).pop(name, None)
                self.written.append(wire.CLOSED)
            case b"H":
                pass  # output is flushed whenever the input runs out
            case b"d" | b"c" | b"f":
                pass  # the rest of a COPY that was refused
            case _:
                raise SqlError("08P01", f"unknown message type {kind!r}")

    def _run_simple_query(self, text: str) -> Talk[None]:
        self._note_query(_check_length(text))
        statements = split_statements(text)
        if not statements:
            self.written.append(wire.EMPTY)
        self._alone = len(statements) == 1
        for statement in statements:
            portal = yield from self._run_statement(statement, ())
            if portal.table is not None:
                self._send_description(portal.table.schema, ())
            yield from self._send_rows(portal, (), 0)

    def _handle_parse_message(self, reader: wire.MessageReader) -> None:
        self._prepare_statement(reader.read_string(), _check_length(reader.read_string()), reader.read_numbers("I"))
        self.written.append(wire.PARSED)

    def _prepare_statement(self, name: str, text: str, oids: list[int]) -> None:
        if name and name in self._statements:
            raise SqlError("42P05", f'prepared statement "{name}" already exists')
        if name:
            check_room_to_prepare(self._statements.values(), text)
        statements = split_statements(text)
        if len(statements) > 1:
            raise SqlError("42601", "cannot insert multiple commands into a prepared statement")
        if kind_of(text := "".join(statements)) is Kind.EXECUTE:
            raise SqlError("0A000", "EXECUTE works only in a simple query", "bind the statement itself")
        oids += [0] * (count_parameters(text) - len(oids))
        self._statements[name] = Statement(text, oids)

    def _find_statement(self, name: str) -> Statement:
        if name not in self._statements:
            raise SqlError("26000", f'prepared statement "{name}" does not exist')
        return self._statements[name]

    def _handle_bind_message(
        self, name: str, statement_name: str, forms: bytes, given: list[bytes | None], formats: Sequence[int]
    ) -> Talk[None]:
        statement = self._find_statement(statement_name)
        self._note_query(statement.text)
        if len(given) != len(statement.oids):
            raise SqlError("08P01", f"received {len(given)} parameters, but the statement has {len(statement.oids)}")
        if len(self._bound) >= PORTALS_MAX:
            raise SqlError("53400", f"{PORTALS_MAX} portals are open: close some")
        if 0 in statement.oids and needs_types(statement, forms, given):
            yield from self._infer_parameter_types(statement)
        if statement.binding is None or statement.binding.forms != forms:
            statement.binding = plan_binding(statement, forms)
        binding = statement.binding
        bound = BoundStatement(statement, binding.text, read_parameters(binding.readers, given), formats)
        self._bound[name] = bound
        self.written.append(wire.BOUND)
        if not name and binding.returns_rows and self._buffer.startswith(wire.USUAL_ENDING):
            del self._buffer[: len(wire.DESCRIBE_AND_EXECUTE)]
            self._alone = True
            portal = yield from self._run_bound_statement_once(bound)
            self._describe_portal(portal, formats)
            yield from self._send_rows(portal, formats, 0)

    def _handle_describe_message(self, is_statement: bool, name: str) -> Talk[None]:
        if is_statement:
            statement = self._find_statement(name)
            self._note_query(statement.text)
            yield from self._infer_parameter_types(statement)
            self.written.append(wire.parameter_description(statement.oids))
            schema = yield from self._result_schema(statement)
            statement.schema = schema
            if schema is None:
                self.written.append(wire.NO_ROWS)
            else:
                self._send_description(schema, ())
            return
        bound = self._find_portal(name)
        if not bound.text:
            self.written.append(wire.NO_ROWS)
            return
        if not returns_rows(bound.text):
            self.written.append(wire.NO_ROWS)
            return
        writes = kind_of(bound.text).writes_rows or effect_query(bound.text)
        if writes and not self._buffer.startswith(b"E") and bound.portal is None:
            schema = yield Describe(cast_parameters(bound.statement, "NULL"))  # only Execute may write
            self._send_description(schema, bound.formats)
            return
        self._alone = self._buffer.startswith(b"E") and self._buffer.startswith(
            b"S", 1 + int.from_bytes(self._buffer[1:5])
        )
        self._describe_portal((yield from self._run_bound_statement_once(bound)), bound.formats)

    def _describe_portal(self, portal: Portal, formats: Sequence[int]) -> None:
        assert portal.table is not None, "a statement that gives rows gave none"
        self._send_description(portal.table.schema, formats)

    def _infer_parameter_types(self, statement: Statement) -> Talk[None]:
        if not all(statement.oids):
            found = yield InferTypes(statement.text, len(statement.oids))
            statement.oids = [own or other for own, other in zip(statement.oids, found, strict=True)]
            statement.binding = None

    def _result_schema(self, statement: Statement) -> Talk[pa.Schema | None]:
        if not returns_rows(statement.text):
            return None
        if (kind := kind_of(statement.text)) is Kind.FETCH:  # describing must not move the cursor
            rows_ = self._cursors.find(parse_fetch(postgres.parse(statement.text))[0]).table
            return None if rows_ is None else rows_.schema
        if kind is Kind.SHOW:
            table = (yield from self._run_statement(statement.text, ())).table
            return None if table is None else table.schema
        return (yield Describe(cast_parameters(statement, "NULL")))

    def _find_portal(self, name: str) -> BoundStatement:
        if name in self._bound:
            return self._bound[name]
        text = f"FETCH ALL FROM {quote_identifier(name)}"  # a cursor of DECLARE is a portal, too
        return BoundStatement(Statement(text, []), text, [], portal=self._cursors.find(name))

    def _run_bound_statement_once(self, bound: BoundStatement) -> Talk[Portal]:
        """Runs a bound statement at its first Describe or Execute, and returns its result."""
        if bound.portal is None:
            portal = yield from self._run_statement(bound.text, bound.values, bound)
            if portal.table is not None:
                bound.check_result_columns(portal.table)
            bound.portal = portal
        return bound.portal

    def _handle_execute_message(self, name: str, most: int) -> Talk[None]:
        bound = self._find_portal(name)
        if not bound.text:
            self.written.append(wire.EMPTY)
            return
        while not self._buffer and kind_of(bound.text).changes:  # a Sync or a Flush must follow
            yield AwaitInput()
        self._alone = self._buffer[:1] == b"S"
        portal = bound.portal or (yield from self._run_bound_statement_once(bound))
        yield from self._send_rows(portal, bound.formats, max(most, 0))

    # ---- answers ----

    def _send_description(self, schema: pa.Schema, formats: Sequence[int]) -> None:
        """Sends a cached RowDescription. A plan's results share one schema object, which keeps its `id` while it is
        held here."""
        if (key := (id(schema), *formats)) not in self._descriptions:
            if len(self._descriptions) >= DESCRIPTIONS_MAX:
                self._descriptions.clear()
            self._descriptions[key] = schema, wire.row_description(schema, binary_format_flags(formats, len(schema)))
        self.written.append(self._descriptions[key][1])

    def _send_rows(self, portal: Portal, formats: Sequence[int], most: int) -> Talk[None]:
        """Sends up to `most` further rows, or all rows if it is 0."""
        if portal.table is None:
            self.written.append(wire.command_complete(portal.tag))
            return
        part = portal.next_rows(most or portal.table.num_rows)
        for some in rows.data_row_messages(part, binary_format_flags(formats, part.num_columns)):
            self.written.append(some)
            self._unsent_bytes += len(some)
            if self._unsent_bytes > UNSENT_BYTES:
                self._unsent_bytes = 0
                yield AwaitDrain()
        if most and portal.rows_left:
            self.written.append(wire.SUSPENDED)
            return
        tag = f"SELECT {part.num_rows}" if portal.tag.startswith("SELECT") else portal.tag
        self.written.append(wire.command_complete(tag))

    def _run_statement(self, text: str, values: Values, bound: BoundStatement | None = None) -> Talk[Portal]:
        """Runs a statement that concerns the connection, or passes it to the session."""
        self.transaction_began_s = self.transaction_began_s or self.query_began_s
        for setting in self.settings.constant_settings:
            check_constants(setting, text, values)
        kind = classify(statement := postgres.parse(text))
        if self._state == "E" and kind is not Kind.END:
            raise SqlError(
                "25P02", "current transaction is aborted, commands ignored until end of transaction block", "ROLLBACK"
            )
        if (handler := CONNECTION_HANDLERS.get(kind)) is None:
            return (yield from self._run_in_session(statement, values, None if kind is Kind.EXPLAIN else bound))
        outcome = handler(self, statement, values)
        portal = outcome if isinstance(outcome, Portal) else (yield from outcome)
        self._report_settings()
        return portal

    # ---- statements ----

    def _begin(self, statement: postgres.Statement, _: Values) -> Portal:
        self.settings.begin_transaction(statement.fields.get("options", []))
        self._state = "T"
        return Portal("BEGIN" if statement.verb == "BEGIN" else "START TRANSACTION")

    def _add_savepoint(self, statement: postgres.Statement, _: Values) -> Portal:
        self.settings.add_savepoint(statement.fields["savepoint_name"], self._writes)
        return Portal("SAVEPOINT")

    def _release_savepoint(self, statement: postgres.Statement, _: Values) -> Portal:
        self.settings.release_savepoint(statement.fields["savepoint_name"], False)
        self._cursors.release_savepoints(self.settings.savepoint_count)
        return Portal("RELEASE")

    def _set(self, statement: postgres.Statement, _: Values) -> Portal:
        if self.settings.set(statement.fields) and self._state == "I" and self._alone:
            self._send_warning("SET LOCAL and SET TRANSACTION can only be used in transaction blocks")
        return Portal(statement.verb)

    def _lock_tables(self, statement: postgres.Statement, values: Values) -> Talk[Portal]:
        if self._state == "I" and self._alone:
            raise SqlError("25P01", "LOCK TABLE can only be used in transaction blocks")
        self._deferring = True  # a failed LOCK may hold some locks
        return (yield from self._run_in_session(statement, values))

    def _prepare(self, statement: postgres.Statement, _: Values) -> Portal:
        self._prepare_statement(*parse_prepare(statement))
        return Portal("PREPARE")

    def _execute(self, statement: postgres.Statement, _: Values) -> Talk[Portal]:
        prepared = self._find_statement(statement.fields["name"])
        arguments = parse_execute_arguments(statement, len(prepared.oids))
        return (yield from self._run_statement(cast_parameters(prepared, "${}"), arguments))

    def _deallocate(self, statement: postgres.Statement, _: Values) -> Portal:
        if (name := statement.fields.get("name")) is None:
            self._statements.clear()
        elif self._statements.pop(name, None) is None:
            raise SqlError("26000", f'prepared statement "{name}" does not exist')
        return Portal("DEALLOCATE" + " ALL" * (name is None))

    def _declare_cursor(self, statement: postgres.Statement, values: Values) -> Talk[Portal]:
        name, query, holds = parse_declare(statement)
        if not kind_of(query).is_query:
            raise SqlError("42601", "a cursor needs a query")
        if SignalQuery(query).calls:
            raise SqlError(*IN_CURSOR)
        if effect_query(query):
            raise SqlError(*effects.IN_CURSOR)
        portal = yield from self._run_in_session(postgres.parse(query), values)
        self._cursors.open(name, portal, holds or self._is_own_transaction, self.settings.savepoint_count)
        return Portal("DECLARE CURSOR")

    def _fetch(self, statement: postgres.Statement, _: Values) -> Portal:
        return self._cursors.fetch(statement)

    def _close_cursor(self, statement: postgres.Statement, _: Values) -> Portal:
        self._cursors.close(statement.fields.get("portalname"))
        return Portal("CLOSE CURSOR")

    def _discard(self, statement: postgres.Statement, _: Values) -> Talk[Portal]:
        if (target := statement.fields["target"].removeprefix("DISCARD_")) == "ALL":
            if self._state != "I":
                raise SqlError("25001", "DISCARD ALL cannot run inside a transaction block")
            self._statements.clear()
            self._cursors.close()
            self.settings.reset("all")
            yield Unlock(None)
            if self.listener.channels:
                yield StopListening()
        if target in ("ALL", "SEQUENCES"):
            yield ForgetSequences()
        return Portal(f"DISCARD {target}")

    def _run_in_session(
        self,
        statement: postgres.Statement,
        values: Values,
        bound: BoundStatement | None = None,
        encode_rows: EncodeRows | None = None,
    ) -> Talk[Portal]:
        settings, text = self.settings, statement.text
        settings.mark_query_started()
        mode, isolation = CommitMode.READ_ONLY, settings.isolation
        if _needs_commit(statement):
            mode = self._next_commit_mode()
        if isolation is not Isolation.READ_COMMITTED and not classify(statement).changes:
            self._deferring = True
        check_result = partial(self._check_result, bound)
        answer = yield RunStatement(text, values, settings.timeout_ms, mode, isolation, check_result, encode_rows)
        if answer.deferred:
            self._writes += answer.deferred
            self._deferring |= answer.deferred > 0
        if answer.notice and settings.get("client_min_messages") not in ("warning", "error"):
            self.written.append(wire.notice(answer.notice))
        if answer.unverified and settings.get("client_min_messages").startswith("debug"):
            self.written += [wire.notice(f"unverified: {operation}") for operation in answer.unverified]
        if answer.warning:
            self._send_warning(answer.warning)
        if answer.table is not None:
            settings.check_output_formats(answer.table)
        return Portal(answer.tag, answer.table)

    def _check_result(self, bound: BoundStatement | None, result: pa.Table) -> None:
        self.settings.check_output_formats(result)
        if bound is not None:
            bound.check_result_columns(result)

    @property
    def _is_own_transaction(self) -> bool:
        """Whether the running statement is all of its transaction."""
        return self._state == "I" and self._alone and not self._deferring

    def _next_commit_mode(self) -> CommitMode:
        """Returns the commit mode for the next write."""
        if self.settings.read_only:
            return CommitMode.READ_ONLY
        self._deferring = not self._is_own_transaction
        return CommitMode.DEFERRED if self._deferring else CommitMode.AT_ONCE

    def _copy(self, statement: postgres.Statement, _: Values) -> Talk[Portal]:
        copy = parse_copy(statement)
        if copy.table and not copy.columns and (implied := (yield ListCopiedColumns(copy.table))):
            copy = parse_copy(statement, implied)
        form = CopyFormat(copy.options)
        if copy.incoming:
            self.settings.mark_query_started()
            if self.settings.read_only:
                raise SqlError("25006", "cannot execute COPY FROM in a read-only transaction")
            if not (form.is_atomic or self._is_own_transaction):
                raise SqlError("25001", "COPY with ATOMIC false cannot run inside a transaction block")
            oids = column_type_oids((yield Describe(copy.query)))
            self.written.append(wire.copy_response(b"G", len(oids), form.is_binary))
            return Portal(f"COPY {(yield from self._copy_in(copy, CopyInBuffer(form, oids), form))}")
        if not classify(query := postgres.parse(copy.query)).is_query:
            raise SqlError("42601", "COPY needs a table or a query")
        encoder = CopyOutEncoder(form, self.settings.check_output_formats)
        remaining = (yield from self._run_in_session(query, (), encode_rows=encoder.encode)).table
        assert remaining is not None, "a query gave no rows"
        for messages in encoder.encode(remaining):
            self.written.append(messages)
            yield AwaitDrain()
        self.written.append(encoder.finish())
        return Portal(f"COPY {encoder.row_count}")

    def _copy_in(self, copy: Copy, incoming: CopyInBuffer, form: CopyFormat) -> Talk[int]:
        """Batches wait until it is clear whether there are several, and whether so many that their table should be
        locked at once: two large loads that lock it later would deadlock."""
        is_alone = self._is_own_transaction
        waiting, count, kind = list[list[Row]](), 0, b""
        try:
            while kind != b"c":
                kind, body = yield from self._read_copy_message()
                for batch in incoming.batches(body, last=kind == b"c"):
                    waiting.append(batch)
                    if count or not form.is_atomic or len(waiting) > SMALL_COPY_BATCHES:
                        self._deferring |= form.is_atomic
                        locks_table = form.is_atomic and not count and (is_alone or form.freeze)
                        count += yield from self._load_batches(copy, waiting, locks_table)
                        waiting = []
            self._deferring |= len(waiting) > 1
            count += yield from self._load_batches(copy, waiting, False)
        except SqlError as fault:
            if count and not self._deferring:
                raise SqlError(fault.code, f"{fault.message}; the first {count} rows are committed") from None
            raise
        if is_alone:  # the count must not precede the error of a commit
            yield from self._end_transaction(commit=True)
        return count

    def _load_batches(self, copy: Copy, batches: list[list[Row]], locks_table: bool) -> Talk[int]:
        settings = self.settings
        for batch in batches:
            mode = self._next_commit_mode()
            yield LoadRows(copy.table, copy.columns, batch, settings.timeout_ms, mode, settings.isolation, locks_table)
            self._writes += mode is CommitMode.DEFERRED
        return sum(map(len, batches))

    def _read_copy_message(self) -> Talk[tuple[bytes, bytes]]:
        kind, body = yield from self._read_message()
        if kind not in b"dcHS":
            raise SqlError("57014", "COPY was ended by the client")
        return kind, body + self._take_copy_data() if kind == b"d" else body

    def _take_copy_data(self) -> bytes:
        """The data of the further messages that have arrived. Many clients send one for each row."""
        bodies = list[bytes]()
        while self._buffer.startswith(b"d") and (message := self._take_message()):
            bodies.append(message[1])
        return b"".join(bodies)

    def _commit_or_roll_back(self, statement: postgres.Statement, _: Values) -> Talk[Portal]:
        if (fields := statement.fields)["kind"].endswith("PREPARED"):
            raise SqlError("0A000", "prepared transactions are not supported")
        if "chain" in fields:
            raise SqlError("0A000", "AND CHAIN is not supported", "send BEGIN again")
        if "savepoint_name" in fields:
            self._writes = self.settings.release_savepoint(fields["savepoint_name"], True)
            self._cursors.roll_back_to(self.settings.savepoint_count)
            if self._deferring:
                yield Rewind(self._writes)
            self._state = "T"
            return Portal("ROLLBACK")
        commits, self._state = statement.verb in ("COMMIT", "END") and self._state != "E", "I"
        self._bound.clear()
        yield from self._end_transaction(commits)
        return Portal("COMMIT" if commits else "ROLLBACK")

    def _set_config(self, statement: postgres.Statement, values: Values) -> Portal:
        def argument_text(node: Tree) -> str:
            if "A_Const" in node:
                return postgres.constant_kind_and_text(node["A_Const"])[1] or ""
            if not 0 < (number := node["ParamRef"].get("number", 0)) <= len(values):
                raise SqlError("42P02", f"there is no parameter ${number}")
            return values[number - 1] or ""

        name, value, local = map(argument_text, set_config_arguments(statement))
        self.settings.put(name, value, local == "true")
        return Portal("SELECT 1", pa.table({"set_config": [value]}))

    def _show(self, statement: postgres.Statement, values: Values) -> Talk[Portal]:
        if (name := statement.fields["name"]).lower() in (*ROLE_SETTINGS, "all"):
            self.settings.is_mirror = yield AskIsMirror()
        if not self.settings.has_setting(name):
            return (yield from self._run_in_session(statement, values))
        if name.lower() == "all":
            settings = self.settings.all()
            names, texts = list(settings), list(settings.values())
            return Portal("SHOW", pa.table({"name": names, "setting": texts, "description": [""] * len(names)}))
        return Portal("SHOW", pa.table({name: [self.settings.get(name)]}))


CONNECTION_HANDLERS: dict[Kind, Callable[[Protocol, postgres.Statement, Values], Portal | Talk[Portal]]] = {
    Kind.BEGIN: Protocol._begin,
    Kind.END: Protocol._commit_or_roll_back,
    Kind.SAVEPOINT: Protocol._add_savepoint,
    Kind.RELEASE: Protocol._release_savepoint,
    Kind.LOCK: Protocol._lock_tables,
    Kind.SET: Protocol._set,
    Kind.SET_CONFIG: Protocol._set_config,
    Kind.SHOW: Protocol._show,
    Kind.DISCARD: Protocol._discard,
    Kind.PREPARE: Protocol._prepare,
    Kind.EXECUTE: Protocol._execute,
    Kind.DEALLOCATE: Protocol._deallocate,
    Kind.DECLARE: Protocol._declare_cursor,
    Kind.FETCH: Protocol._fetch,
    Kind.MOVE: Protocol._fetch,
    Kind.CLOSE: Protocol._close_cursor,
    Kind.COPY: Protocol._copy,
}


def _check_length(text: str) -> str:
    if len(text) > STATEMENT_BYTES_MAX:
        raise SqlError("54000", f"the statement is too long: the limit is {STATEMENT_BYTES_MAX} bytes")
    return text


@cached_on_argument
def _needs_commit(statement: postgres.Statement) -> bool:
    kind = classify(executed := executed_statement(statement))
    adds_step = kind.changes or kind in (Kind.SET_CONSTRAINTS, Kind.LISTEN, Kind.NOTIFY)
    return adds_step or has_locking_clause(executed) or bool(effect_query(statement.text))
