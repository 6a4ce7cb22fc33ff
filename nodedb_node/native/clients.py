"""csrc/clients/clients.h: inspects and manages a worker's connections. Does I/O: it closes connections.

Invariant: nothing here runs per command, except for slow commands.
"""

from typing import Any, NamedTuple

from nodedb_node._native import ffi, lib
from nodedb_node.native.engine import ConnectionInfo, Engine
from nodedb_node.native.metrics import WaitReason

PAUSE_NONE: int = lib.ND_PAUSE_NONE
PAUSE_WRITES: int = lib.ND_PAUSE_WRITES
PAUSE_ALL: int = lib.ND_PAUSE_ALL
QUIET_OFF: int = lib.ND_QUIET_OFF
QUIET_NEXT: int = lib.ND_QUIET_NEXT
SLOW_ARGUMENTS_MAX: int = lib.ND_SLOW_ARGS_MAX
SLOW_ARGUMENT_BYTES: int = lib.ND_SLOW_ARG_BYTES


class Connection(NamedTuple):
    """An open connection; sizes in bytes."""

    conn: int
    gen: int
    blocked: bool
    closing: bool
    subscriptions: tuple[int, int, int]  # the numbers of channels, patterns and shard channels
    queued: int  # commands queued after MULTI; -1 outside a transaction
    input: int
    input_room: int
    arguments: int
    queued_bytes: int
    output_room: int
    output: int
    replies: int
    reply_bytes: int
    memory: int
    writing: bool  # output is waiting for the socket to become writable
    command: str  # the last command; empty if there was none or it was rejected
    monitors: bool
    owed: int  # replies, ready or not, that have not reached the output buffer
    watched: int = 0  # number of distinct watched keys
    commands: int = 0  # this and the next three are totals
    bytes_in: int = 0
    bytes_out: int = 0
    waited_us: int = 0
    waits_for: str = ""  # the label of a WaitReason


class SlowCommand(NamedTuple):
    """A slow command, for SLOWLOG and LATENCY."""

    conn: int
    gen: int  # 0 if no client sent the command
    worker: int
    fast: bool  # the command is flagged as fast
    argc: int
    arguments: list[tuple[int, bytes]]  # the length and a prefix of each of the first arguments
    took_us: int
    address: str = ""  # of a client of the PostgreSQL port
    name: bytes = b""


class ClientConnections:
    """The engine's side of CLIENT, SLOWLOG and live settings."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._client, self._slow = ffi.new("nd_client *"), ffi.new("nd_slow *")
        self._bytes, self._len = ffi.new("const uint8_t **"), ffi.new("uint64_t *")

    @property
    def _handle(self) -> Any:
        return self._engine.handle

    def next(self, first: int) -> Connection | None:
        """Returns the first open connection whose number is at least `first`."""
        c = self._client
        if not lib.nd_engine_client_info(self._handle, first, c):
            return None
        return Connection(
            c.conn, c.gen, bool(c.blocked), bool(c.closing), tuple(c.subscriptions)[:3], c.queued, c.input,
            c.input_room, c.argument_bytes, c.queued_bytes, c.output_room, c.output, c.replies, c.reply_bytes, c.memory,
            bool(c.writing), ffi.string(c.command).decode(), bool(c.subscriptions[3]), c.owed,
            self._count_watched_keys(c.conn), c.commands, c.bytes_in, c.bytes_out, c.waited_us,
            WaitReason(c.wait_reason).label if c.wait_reason >= 0 else "",
        )  # fmt: skip

    def _count_watched_keys(self, conn: int) -> int:
        at, key, keys = ffi.new("size_t *"), ffi.new("nd_arg *"), set[bytes]()
        while lib.nd_engine_client_watched(self._handle, conn, at, key):
            keys.add(bytes(ffi.buffer(key.ptr, key.len)))
        return len(keys)

    def publish(self, channel: bytes, message: bytes) -> None:
        """Publishes a message from the node itself to subscribers on all nodes."""
        lib.nd_engine_publish(self._handle, channel, len(channel), message, len(message))

    def kill_connection(self, conn: int, gen: int) -> None:
        lib.nd_engine_client_kill(self._handle, conn, gen)

    def unblock(self, conn: int, gen: int, error: bool) -> bool:
        """Unblocks a client. Returns False if it is not blocked."""
        return bool(lib.nd_engine_client_unblock(self._handle, conn, gen, error))

    def set_reply_mode(self, conn: int, gen: int, quiet: int) -> None:
        """Suppresses the connection's replies by a QUIET_* mode, or enables them with 0."""
        lib.nd_engine_set_reply_mode(self._handle, conn, gen, quiet)

    def pause(self, what: int, until_us: int) -> None:
        lib.nd_engine_pause(self._handle, what, until_us)

    def set_idle_timeout(self, idle_us: int) -> None:
        """Sets the timeout after which idle clients are closed; 0 disables it."""
        lib.nd_engine_set_idle_timeout(self._handle, idle_us)

    def set_query_max(self, size: int) -> None:
        lib.nd_engine_set_query_limit(self._handle, size)

    def set_slowlog_threshold(self, slow_us: int) -> None:
        """Sets the duration from which commands are recorded as slow; -1 disables recording."""
        lib.nd_engine_set_slowlog_threshold(self._handle, slow_us)

    def set_notify(self, classes: int) -> None:
        """Sets which keyspace events are published, as ND_NOTIFY_* bits."""
        lib.nd_engine_set_keyspace_events(self._handle, classes)

    def next_slow_command(self) -> SlowCommand | None:
        """Removes and returns the oldest recorded slow command."""
        s = self._slow
        if not lib.nd_engine_slowlog_next(self._handle, s):
            return None
        shown = [(s.len[i], bytes(ffi.buffer(s.args[i], min(s.len[i], lib.ND_SLOW_ARG_BYTES)))) for i in range(s.shown)]
        return SlowCommand(s.conn, s.gen, s.worker, bool(s.fast), s.argc, shown, s.took_us)

    def next_request(self) -> bytes | None:
        """Returns the next request for this worker's Python code, or None. Answer it before taking another."""
        if not lib.nd_engine_peek_request(self._handle, self._bytes, self._len):
            return None
        return bytes(ffi.buffer(self._bytes[0], self._len[0]))

    def answer(self, reply: bytes) -> None:
        """Answers the current request with one complete RESP reply."""
        lib.nd_engine_answer_request(self._handle, ffi.from_buffer(reply), len(reply))

    def defer_request(self) -> int:
        """Defers the current request, and returns the number to pass to `answer_deferred`."""
        return int(lib.nd_engine_defer_request(self._handle))

    def answer_deferred(self, number: int, reply: bytes) -> None:
        """Answers a deferred request."""
        lib.nd_engine_answer_deferred(self._handle, number, ffi.from_buffer(reply), len(reply))

    def info(self, client: Connection) -> ConnectionInfo:
        """Returns details of a connection that `next` has just returned."""
        found = self._engine.connection(client.conn, client.gen)
        assert found is not None, "it is open"
        return found

    def connection_info(self, conn: int, gen: int) -> ConnectionInfo | None:
        """Returns details of a connection, or None if it has closed."""
        return self._engine.connection(conn, gen)
