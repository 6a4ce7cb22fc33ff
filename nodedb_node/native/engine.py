"""csrc/turn/turn.h: the data path of one worker. Does I/O: it reads and writes client sockets.

Invariant: each step of a turn is one C call. Nothing here runs per command, except for commands implemented in Python.
A negative return code is fatal for the worker and becomes an OSError.
"""

import locale
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import IntEnum
from typing import Any, NamedTuple, cast

from nodedb_node._native import ffi, lib
from nodedb_node.errors import Kind
from nodedb_node.ids import NodeNumber
from nodedb_node.native.shm import SharedMemory, check
from nodedb_node.native.store import Store
from nodedb_node.native.timeouts import Timeouts
from nodedb_node.partition import worker_of_vshard

PROPOSE: int = lib.ND_TURN_PROPOSE
PYTHON: int = lib.ND_TURN_PYTHON
CALLS: int = lib.ND_TURN_CALLS
MORE: int = lib.ND_TURN_MORE
EVENTS: int = lib.ND_TURN_EVENTS
STOPPED: int = lib.ND_TURN_STOPPED
REMOTE: int = lib.ND_TURN_REMOTE

MORE_REMOTES = 2  # nd_engine_next_outgoing_message returns this if more messages follow

TEXT_NOSPACE: int = lib.ND_TEXT_NOSPACE
# The values of maxmemory-policy, in Redis's order.
POLICIES: dict[str, int] = {
    "volatile-lru": lib.ND_EVICT_VOLATILE | lib.ND_EVICT_LRU,
    "volatile-lfu": lib.ND_EVICT_VOLATILE | lib.ND_EVICT_LFU,
    "volatile-random": lib.ND_EVICT_VOLATILE | lib.ND_EVICT_RANDOM,
    "volatile-ttl": lib.ND_EVICT_VOLATILE | lib.ND_EVICT_TTL,
    "allkeys-lru": lib.ND_EVICT_LRU,
    "allkeys-lfu": lib.ND_EVICT_LFU,
    "allkeys-random": lib.ND_EVICT_RANDOM,
    "noeviction": lib.ND_EVICT_NONE,
}
TEXT_OVERLOAD: int = lib.ND_TEXT_OVERLOAD
TEXT_CLUSTERDOWN: int = lib.ND_TEXT_CLUSTERDOWN
TEXT_DEPOSED: int = lib.ND_TEXT_DEPOSED
TEXT_HALTED: int = lib.ND_TEXT_HALTED

PORT_SHARED: int = lib.ND_PORT_SHARED
PORT_WORKER: int = lib.ND_PORT_WORKER


def error_reply_texts(deadline_ms: int) -> dict[int, str]:
    """Returns the texts of the error replies that C sends, from the common table of errors."""
    return {
        lib.ND_TEXT_OVERLOAD: Kind.OVERLOAD.value.format(retry_ms=50, what="the worker's queue is full"),
        lib.ND_TEXT_NOSPACE: Kind.NOSPACE.value,
        lib.ND_TEXT_OOM: Kind.OOM.value,
        lib.ND_TEXT_UNKNOWN: Kind.UNKNOWN.value,
        lib.ND_TEXT_DEADLINE: Kind.DEADLINE.value.format(deadline_ms=deadline_ms),
        lib.ND_TEXT_TRYAGAIN: Kind.TRYAGAIN.value.format(what="the key's worker is restarting or busy"),
        lib.ND_TEXT_CROSSSLOT: Kind.CROSSSLOT.value.format(),
        lib.ND_TEXT_GROUPS: Kind.GROUPS.value.format(),
        lib.ND_TEXT_MAXCLIENTS: Kind.MAXCLIENTS.value,
        lib.ND_TEXT_KEY_TOO_LONG: Kind.KEY_TOO_LONG.value.format(bytes_max=lib.ND_KEY_BYTES_MAX),
        lib.ND_TEXT_CLUSTERDOWN: Kind.CLUSTERDOWN.value,
        lib.ND_TEXT_DEPOSED: Kind.TRYAGAIN.value.format(what="the key's group changes its leader"),
        lib.ND_TEXT_NEWER: Kind.NEWER.value,
        lib.ND_TEXT_HALTED: Kind.HALTED.value.format(group="of the key", why="see the node's log"),
    }


EVENT_MESSAGES: dict[int, str] = {
    lib.ND_EVENT_OUTPUT_LIMIT: "client closed: it does not read its replies",
    lib.ND_EVENT_QUERY_LIMIT: "client closed: its unread input is too long",
    lib.ND_EVENT_TLS: "client closed: no TLS with it",
    lib.ND_EVENT_PROTOCOL: "client closed: protocol error",
    lib.ND_EVENT_RING_CORRUPT: "a peer's ring holds nonsense",
    lib.ND_EVENT_PEER_RESTARTED: "peer worker restarted",
    lib.ND_EVENT_SCRIPT: "a script says",
    lib.ND_EVENT_WRITE_REFUSED: "data is damaged: a committed transaction could not write this key",
}


def histogram_pointer(metrics: Any, name: str) -> Any:
    """A pointer to one of the nd_metrics' histograms."""
    return ffi.addressof(metrics, name)


def record_in_histogram(metrics: Any, name: str, value: int) -> None:
    """Count a value in one of the nd_metrics' histograms."""
    lib.nd_hist_add(ffi.addressof(metrics, name), value)


class EngineConfig(NamedTuple):
    worker: int
    workers: int
    groups: int
    generation: int
    connections_max: int
    deadline_ms: int
    output_bytes_max: int
    query_bytes_max: int
    forward_bytes_max: int
    gather_bytes_max: int
    moved: bool
    clients_bytes_max: int = 0  # memory limit for all clients together; 0 = no limit
    admit_bytes_min: int = 0  # the least limit on work in flight; 0 = no limit
    turn_us: int = 0  # time budget of a connection's turn; 0 = none
    slot_order: bool = False  # new connections keep order only within a key slot
    bound_splits: Mapping[int, int] = {}  # first vShards by group number; needed with more workers than groups


class PythonCommand(NamedTuple):
    """A command that Python answers; the connection waits for it."""

    conn: int
    gen: int
    name: str
    argv: list[bytes]


class AdoptedKind(IntEnum):
    """The kind of client on an adopted connection, which decides the keys that it may name: csrc/turn/turn.h."""

    CLIENT = lib.ND_ADOPT_CLIENT
    SIDECAR = lib.ND_ADOPT_SIDECAR
    GRAPHS = lib.ND_ADOPT_GRAPHS
    TABLES = lib.ND_ADOPT_TABLES


class Dismissal(IntEnum):
    """The connections that a stopping worker closes (csrc/turn/turn.h)."""

    IDLE_CLIENTS = lib.ND_DISMISS_IDLE_CLIENTS
    CLIENTS = lib.ND_DISMISS_CLIENTS
    SIDECARS = lib.ND_DISMISS_SIDECARS


class ConnectionInfo(NamedTuple):
    port_kind: int
    resp: int
    fd: int
    readonly: bool
    opened_us: int
    last_us: int
    db: int
    of_graphs: bool = False


class LogEvent(NamedTuple):
    """An event to log; kind is one of lib.ND_EVENT_*."""

    kind: int
    conn: int
    value: int
    text: str
    address: str  # the client's address, or empty


def _to_c_args(argv: list[bytes]) -> tuple[Any, list[Any]]:
    """Returns an nd_arg array, and the buffers that must stay referenced while it is used."""
    keep = [ffi.from_buffer(arg) for arg in argv]
    array = ffi.new("nd_arg[]", len(argv))
    for row, view in zip(array, keep, strict=True):
        row.ptr, row.len = ffi.cast("const uint8_t *", view), len(view)
    return array, keep


def _use_neutral_locale() -> None:
    """Python adopts the host's LC_CTYPE, by which C compares options. In Turkish, "MIN" is not "min" in capitals."""
    try:
        locale.setlocale(locale.LC_CTYPE, "C.UTF-8")
    except locale.Error:
        locale.setlocale(locale.LC_CTYPE, "C")


class Engine:
    """A worker's data path in C (nd_engine). The store, command table, metrics and rings are borrowed and must outlive
    it."""

    def __init__(self, config: EngineConfig, store: Store, table: Any, metrics: Any) -> None:
        _use_neutral_locale()
        cfg = ffi.new("nd_engine_cfg *")
        cfg.self, cfg.workers, cfg.groups = config.worker, config.workers, config.groups
        for group, first in config.bound_splits.items():
            cfg.first_groups[worker_of_vshard(first, config.groups, config.workers)] = group
        cfg.generation = config.generation
        cfg.connections_max, cfg.deadline_ms = config.connections_max, config.deadline_ms
        cfg.output_bytes_max, cfg.gather_bytes_max = config.output_bytes_max, config.gather_bytes_max
        cfg.query_bytes_max, cfg.moved = config.query_bytes_max, config.moved
        cfg.slot_order = config.slot_order
        cfg.forward_bytes_max, cfg.admit_bytes_min = config.forward_bytes_max, config.admit_bytes_min
        cfg.clients_bytes_max, cfg.turn_us = config.clients_bytes_max, config.turn_us
        out = ffi.new("nd_engine **")
        check(lib.nd_engine_new(cfg, store.handle, table, metrics, out), "engine")
        self.handle: Any = out[0]
        self.config = config
        self._borrowed: list[Any] = [store, table, metrics]
        self._command = ffi.new("nd_python_cmd *")
        self._info = ffi.new("nd_conn_info *")
        self._event = ffi.new("nd_event *")
        self._remote = ffi.new("nd_remote_out *")
        self._token, self._bytes, self._len = ffi.new("uint32_t *"), ffi.new("const uint8_t **"), ffi.new("uint64_t *")

    def close(self) -> None:
        if self.handle is not None:
            lib.nd_engine_free(self.handle)
            self.handle = None

    # ---- set-up ----

    def set_error_text(self, kind: int, text: str) -> None:
        lib.nd_engine_set_error_text(self.handle, kind, text.encode())

    def level(self, level: int) -> None:
        """Sets the apply level. Commands that need a higher level are refused."""
        lib.nd_engine_set_apply_level(self.handle, level)

    def set_member_number(self, number: int) -> None:
        """Sets the member number by which other nodes identify this worker."""
        lib.nd_engine_set_member_id(self.handle, number)

    def set_worker_address(self, worker: int, host: str, port: int) -> None:
        lib.nd_engine_advertise(self.handle, worker, host.encode(), port)

    def advertise_node(self, node: int, host: str, port: int, tls_port: int) -> None:
        """Registers another node's address for clients. The ports are those of its worker 0."""
        lib.nd_engine_advertise_node(self.handle, node, host.encode(), port, tls_port)

    def share_connection_limit(self, shm: Any, connections_max: int) -> None:
        """Refuses clients while all workers together have this many connections."""
        lib.nd_engine_share_connection_limit(self.handle, shm, connections_max)

    @property
    def timeouts(self) -> Timeouts:
        """The present timeouts. The object stays current until the engine is closed."""
        return cast(Timeouts, lib.nd_engine_timeouts(self.handle))

    def report_cpu_wait(self, now_us: int, waited_us: int) -> None:
        lib.nd_engine_report_cpu_wait(self.handle, now_us, waited_us // 1000)

    def client_memory(self) -> int:
        return int(lib.nd_engine_client_memory(self.handle))

    def limit_client_memory(self, bytes_max: int) -> None:
        lib.nd_engine_limit_client_memory(self.handle, bytes_max)

    def attach_rings(self, ringset: Any, page: Any) -> None:
        lib.nd_engine_attach_rings(self.handle, ringset, page)
        self._borrowed += [ringset, page]

    def epoll_fd(self) -> int:
        return int(lib.nd_engine_epoll_fd(self.handle))

    def listen(self, fd: int, port_kind: int) -> None:
        """Takes over a listening, non-blocking socket's descriptor."""
        check(lib.nd_engine_listen(self.handle, fd, port_kind), "listen")

    def share_clients(self, inboxes: Sequence[tuple[int, int]], port_kind: int) -> None:
        """Balances the clients of a shared port with the other workers, through these inboxes (csrc/turn/handoff.h)."""
        for worker, ends in enumerate(inboxes):
            lib.nd_engine_set_inbox(self.handle, worker, bool(port_kind & lib.ND_LISTEN_TLS), *ends)
        self.listen(os.dup(inboxes[self.config.worker][1]), port_kind | lib.ND_LISTEN_INBOX)

    def adopt(self, fd: int, kind: AdoptedKind = AdoptedKind.CLIENT) -> tuple[int, int]:
        """Takes over a connected, non-blocking socket for an internal client, and returns its (conn, gen).
        workers/sidecar/client.py describes what a sidecar's client may do."""
        conn, gen = ffi.new("uint32_t *"), ffi.new("uint32_t *")
        check(lib.nd_engine_adopt_socket(self.handle, fd, kind, conn, gen), "client")
        return conn[0], gen[0]

    def protect_tables(self, names: list[str] | None) -> None:
        """Sets the tables whose keys only SQL processes may write: csrc/clients/owned_keys.h. None: not known yet."""
        listed = "?" if names is None else f":{':'.join(names)}:" if names else ""
        lib.nd_engine_set_owned_tables(self.handle, listed.encode())

    def stop_listening(self) -> None:
        lib.nd_engine_unlisten(self.handle)

    # ---- the turn ----

    def poll(self, now_us: int, stamp: int, rung: int) -> int:
        """Reads input from clients and rings. Returns bits for the work that must follow (PROPOSE, PYTHON)."""
        return check(lib.nd_engine_poll(self.handle, now_us, stamp, rung), "turn")

    def seal(self, stamp: int, seed: int, now_us: int, alone: bool) -> int:
        """Seals the open batches into log records. alone: the log will accept all of them, in one append."""
        return int(lib.nd_engine_seal_batches(self.handle, stamp, seed, now_us, alone))

    @property
    def records(self) -> Any:
        """The nd_wal_rec array that `seal` filled."""
        return lib.nd_engine_sealed_records(self.handle)

    def sealed_needs_space(self) -> bool:
        return bool(lib.nd_engine_sealed_needs_space(self.handle))

    def report_proposed(self, n: int) -> int:
        """Reports that n records were proposed. Returns how many the log refused, each with its error text."""
        return int(lib.nd_engine_on_batches_proposed(self.handle, n))

    def halt(self, group: int, error: bytes) -> None:
        """Rejects all further commands on the group's keys with this error. No append may be in flight."""
        lib.nd_engine_halt(self.handle, group, error)

    def refuse_sealed(self, text_kind: int) -> None:
        lib.nd_engine_refuse_sealed(self.handle, text_kind)

    def commit(self, commits: Any, n: int, now_us: int) -> int:
        return check(lib.nd_engine_commit(self.handle, commits, n, now_us), "apply")

    def flush(self, now_us: int) -> int:
        return int(lib.nd_engine_flush(self.handle, now_us))

    def check_timeouts(self, now_us: int) -> int:
        return int(lib.nd_engine_check_timeouts(self.handle, now_us))

    def refuse_writes(self, text_kind: int) -> None:
        """Refuses writes with this error text, or accepts them again if `text_kind` is -1."""
        lib.nd_engine_refuse_writes(self.handle, text_kind)

    def set_expiry_time(self, now_ms: int) -> None:
        """Sets the time that entries sealed from now on use for expiry. With 0 they use their own timestamps."""
        lib.nd_engine_set_expiry_time(self.handle, now_ms)

    def sweep_expired(self, stamp: int, now_us: int, due_max: int, rows_max: int) -> int:
        return check(lib.nd_engine_sweep_expired(self.handle, stamp, now_us, due_max, rows_max), "expiry")

    # ---- groups with members elsewhere (csrc/groups/log/log_tail.h) ----

    def share(self, group: int, shared: bool) -> None:
        """Starts keeping the group's entries for other members, or drops them because no other member is left."""
        lib.nd_engine_set_replicated(self.handle, group, shared)

    def serve(self, group: int, leads: bool, lease_us: int, term: int, leader: int) -> None:
        """Serves the group's commands, with reads until `lease_us`, or directs them to `leader` (0 = unknown)."""
        lib.nd_engine_set_role(self.handle, group, leads, lease_us, term, leader)

    def keep(self, group: int, index: int, term: int, kind: int, data: bytes) -> None:
        """Adds an entry that another member proposed to the group's in-memory log tail."""
        lib.nd_engine_cache_entry(self.handle, group, index, term, kind, ffi.from_buffer(data), len(data))

    def kept_from(self, group: int) -> int:
        """Returns the first index of the group's in-memory log tail, or 0 if it is empty."""
        return int(lib.nd_engine_first_cached_index(self.handle, group))

    def entries_bytes(self, group: int, first: int, last: int) -> int:
        """Returns the buffer size that `entries` needs, or 0 if some entries are not in the log tail."""
        return int(lib.nd_engine_entries_bytes(self.handle, group, first, last))

    def entries(self, group: int, first: int, last: int, buffer: Any, at: int) -> None:
        """Writes the entries in wire format to `buffer`, a cffi array, at offset `at`."""
        lib.nd_engine_copy_cached_entries(self.handle, group, first, last, buffer + at)

    def installed(self, group: int, index: int, term: int) -> None:
        """Reports that a snapshot at (index, term) has replaced the group's rows."""
        lib.nd_engine_snapshot_installed(self.handle, group, index, term)

    def set_replay_limits(self, places: Sequence[int]) -> None:
        """Sets the last log index that replay applies to each vShard."""
        lib.nd_engine_set_replay_limits(self.handle, ffi.new("uint64_t[]", places))

    def suspend_follower_reads(self, group: int, suspended: bool) -> None:
        lib.nd_engine_suspend_follower_reads(self.handle, group, suspended)

    def forget(self, group: int) -> None:
        """Resets a group whose replica and rows have been removed from this worker."""
        lib.nd_engine_snapshot_installed(self.handle, group, 1 << 63, 0)  # an index beyond every entry
        lib.nd_engine_applied_set(self.handle, group, 0, 0)

    def state_hashes(self, group: int) -> dict[int, int]:
        """Returns the hashes of a replicated group's rows by index: the last applied one, and some earlier ones."""
        out = ffi.new("nd_state_hash[]", lib.ND_HASH_MARKS + 1)
        count = lib.nd_engine_state_hashes(self.handle, group, out)
        return {int(row.index): int(row.hash) for row in reversed(list(out[0:count]))}  # the current one wins

    def remote_range(self, member: int, vshards: range) -> None:
        """Sets the vShards of the worker at the other end of this lane."""
        lib.nd_engine_set_remote_vshards(self.handle, member, vshards.start, vshards.stop)

    def remote_up(self, member: int, up: bool) -> None:
        """Reports that a member's lane is up or down. Commands for that member are then sent or resolved."""
        lib.nd_engine_set_remote_connected(self.handle, member, up)
        lib.nd_engine_pubsub_link_changed(self.handle, member, up)

    def set_remote_leaving(self, member: int) -> None:
        """Sends no more commands to the member until its lane goes down or comes up."""
        lib.nd_engine_set_remote_leaving(self.handle, member)

    def awaits_remote(self, member: int) -> bool:
        """Whether a command that was sent to the member has no reply yet."""
        return bool(lib.nd_engine_awaits_remote(self.handle, member))

    def pending_remote_messages(self) -> list[tuple[NodeNumber, int, bytes]]:
        """Returns the outgoing messages for other nodes, as (member, lib.ND_REMOTE_*, bytes)."""
        out, found, left = self._remote, [], MORE_REMOTES
        while left == MORE_REMOTES and (left := lib.nd_engine_next_outgoing_message(self.handle, out)):
            found.append((out.member, out.kind, ffi.buffer(out.p, out.n)[:]))
        return found

    def take_remote(self, member: int, kind: int, data: bytes, now_us: int, stamp: int) -> int:
        """Processes a member's message, whose reads run at `stamp`. Returns PROPOSE, 0, or a negative code if it is
        invalid."""
        found: int = lib.nd_engine_remote_receive(self.handle, member, kind, data, len(data), now_us, stamp)
        return found

    def forwarding_resumed(self) -> bool:
        """Whether commands that waited for a leader have resumed since the last call. If so, a turn must follow."""
        return bool(lib.nd_engine_forwarding_resumed(self.handle))

    def damaged_groups(self) -> list[int]:
        """Returns the groups that are halted because a command met a damaged key."""
        groups = ffi.new("uint32_t[]", lib.ND_GROUPS_MAX)
        return list(groups[0 : lib.nd_engine_damaged_groups(self.handle, groups)])

    def stopped_at(self, group: int) -> int:
        """Returns the index of the committed entry that this version cannot apply, or 0."""
        return int(lib.nd_engine_failed_entry_index(self.handle, group))

    # ---- start ----

    def replay(
        self,
        records: Any,
        n: int,
        make_room: Callable[[], None] | None = None,
        before_step: Callable[[], None] = lambda: None,
    ) -> dict[int, int]:
        """Applies log entries. Returns {group: index} for the groups that stopped at an entry that this version cannot
        apply. Calls `make_room` whenever dirty rows fill the store's memory; without it, the replay ends there."""
        done = 0
        while done < n:
            before_step()
            count = lib.nd_engine_prepare_replay(self.handle, records + done, n - done)
            done += check(lib.nd_engine_replay(self.handle, records + done, count), "replay")
            if done == n or not self.is_store_full():
                continue
            if make_room is None:
                break
            make_room()
        found = {records[i].group for i in range(n)} if n else set()
        return {group: at for group in found if (at := lib.nd_engine_failed_entry_index(self.handle, group))}

    def is_store_full(self) -> bool:
        return bool(lib.nd_engine_is_store_full(self.handle))

    def awaits_rows(self, group: int) -> bool:
        return bool(lib.nd_engine_awaits_rows(self.handle, group))

    def take_postponed(self) -> list[tuple[int, int, int]]:
        """Returns (group, first, last) of the entries that `commit` has left waiting, for room or for rows."""
        rows = ffi.new("nd_commit[]", lib.ND_GROUPS_MAX)
        return [(row.group, row.first, row.last) for row in rows[0 : lib.nd_engine_take_postponed(self.handle, rows)]]

    def is_closed(self, group: int) -> bool:
        """Whether the group is led here with a lease, so it has applied every write that was acknowledged."""
        return bool(lib.nd_engine_is_up_to_date(self.handle, group))

    def newest_timestamp(self) -> int:
        return int(lib.nd_engine_newest_timestamp(self.handle))

    def applied(self, group: int) -> tuple[int, int]:
        """Returns the index and term of the group's last applied entry."""
        return (
            int(lib.nd_engine_applied_index(self.handle, group)),
            int(lib.nd_engine_applied_term(self.handle, group)),
        )

    def reach(self, group: int) -> int:
        """Returns the highest stored index among the group's vShards."""
        return int(lib.nd_engine_reach(self.handle, group))

    def set_applied(self, group: int, index: int, term: int) -> None:
        lib.nd_engine_applied_set(self.handle, group, index, term)

    def pending(self) -> int:
        return int(lib.nd_engine_pending_count(self.handle))

    def set_distance(self, distance_ms: int) -> None:
        """Sets the time that a write may spend between nodes, which admission does not take for a queue."""
        lib.nd_engine_set_distance(self.handle, distance_ms)

    def begin_drain(self) -> None:
        """Makes each client's connection close after its next reply that leaves no other pending."""
        lib.nd_engine_begin_drain(self.handle)

    def dismiss(self, whom: Dismissal, now_us: int) -> int:
        """Closes connections once they have their replies. Repeat it, with a flush, until it returns 0."""
        return int(lib.nd_engine_dismiss(self.handle, whom, now_us))

    # ---- commands that Python answers ----

    def next_command(self) -> PythonCommand | None:
        c = self._command
        if not lib.nd_engine_python_next(self.handle, c):
            return None
        argv = [bytes(ffi.buffer(c.argv[i].ptr, c.argv[i].len)) for i in range(c.argc)]
        return PythonCommand(c.conn, c.gen, ffi.string(c.name).decode(), argv)

    def reply(self, conn: int, gen: int, reply: bytes | memoryview, close_after: bool) -> None:
        lib.nd_engine_python_reply(self.handle, conn, gen, ffi.from_buffer(reply), len(reply), close_after)

    def reply_part(self, conn: int, gen: int, part: memoryview) -> bool:
        """Sends a leading part of a long reply. Returns False if the client has disconnected."""
        return bool(lib.nd_engine_python_reply_part(self.handle, conn, gen, ffi.from_buffer(part), len(part)))

    def retry_command(self, conn: int, gen: int) -> None:
        """Hands the command back to the engine, which now has the script that it needs."""
        lib.nd_engine_python_redispatch(self.handle, conn, gen)

    def set_maxmemory(self, policy: int, bytes_max: int) -> None:
        """Limits the size of the node's keys and values (0 = no limit). `policy` is one of POLICIES."""
        lib.nd_engine_set_eviction(self.handle, policy, bytes_max)

    def share_maxmemory(self, shm: SharedMemory) -> None:
        """Makes the workers that share this memory enforce maxmemory together."""
        lib.nd_engine_evict_attach_shm(self.handle, shm.handle)

    def set_counted_vshards(self, vshards: Iterable[range]) -> None:
        """Counts only the rows of these vShards towards `maxmemory`."""
        lib.nd_engine_evict_set_counted_vshards(self.handle, 0, lib.ND_VSHARDS - 1, False)
        for run in vshards:
            lib.nd_engine_evict_set_counted_vshards(self.handle, run[0], run[-1], True)

    def evict_counted_bytes(self) -> int:
        return int(lib.nd_engine_evict_counted_bytes(self.handle))

    def commands_by_vshard(self, vshards: Iterable[range]) -> dict[int, int]:
        """How many commands this process has run on each of these vShards."""
        counts = ffi.unpack(lib.nd_engine_vshard_command_counts(self.handle), lib.ND_VSHARDS)
        return {vshard: counts[vshard] for run in vshards for vshard in run}

    def has_series_updates(self) -> bool:
        """Whether local series may have new compaction updates for series in other vShards."""
        return bool(lib.nd_engine_has_series_updates(self.handle))

    def series_updates(self) -> bytes:
        """Returns the pending compaction updates, if any, encoded as in csrc/commands/series/outbox.h."""
        lib.nd_engine_series_updates(self.handle, self._bytes, self._len)
        return bytes(ffi.buffer(self._bytes[0], self._len[0])) if self._len[0] else b""

    def connection(self, conn: int, gen: int) -> ConnectionInfo | None:
        i = self._info
        if not lib.nd_engine_conn_info(self.handle, conn, gen, i):
            return None
        return ConnectionInfo(
            i.port_kind, i.resp, i.fd, bool(i.readonly), i.opened_us, i.last_us, i.db, i.of_graphs != 0
        )

    def set_connection(self, conn: int, gen: int, resp: int, readonly: bool) -> None:
        lib.nd_engine_conn_set_modes(self.handle, conn, gen, resp, readonly)

    def set_slot_order(self, conn: int, gen: int, slot_order: bool) -> None:
        lib.nd_engine_conn_set_slot_order(self.handle, conn, gen, slot_order)

    def set_max_staleness(self, conn: int, gen: int, stale_ms: int) -> None:
        """Sets the maximum staleness of the connection's reads; 0 allows none."""
        lib.nd_engine_set_conn_staleness(self.handle, conn, gen, stale_ms)

    def select(self, conn: int, gen: int, db: int) -> None:
        """Selects the connection's database."""
        lib.nd_engine_conn_select(self.handle, conn, gen, db)

    def call(self, token: int, worker: int, vshard: int, argv: list[bytes], resp: int, now_us: int) -> None:
        """Runs an internal command in a worker. `next_call_reply` returns its reply."""
        array, keep = _to_c_args(argv)
        code = lib.nd_engine_call(self.handle, token, worker, vshard, array, len(argv), resp, now_us)
        del keep
        check(code, f"call {argv[0].decode()}")

    def encode_flush(self, db: int) -> tuple[int, list[bytes]]:
        """Returns the worker and the arguments for a `call` that flushes in one transaction."""
        buffer, argv = ffi.new("uint8_t[]", lib.ND_FLUSH_BYTES), ffi.new("nd_arg[4]")
        worker = lib.nd_engine_encode_flush(self.handle, db, buffer, argv)
        return worker, [bytes(ffi.buffer(one.ptr, one.len)) for one in argv]

    def next_call_reply(self) -> tuple[int, bytes] | None:
        if not lib.nd_engine_next_call_result(self.handle, self._token, self._bytes, self._len):
            return None
        return int(self._token[0]), bytes(ffi.buffer(self._bytes[0], self._len[0]))

    def dropped_events(self) -> dict[int, int]:
        """Returns the number of events of each kind dropped since the last call. Drain `next_event` first."""
        counts = {kind: int(lib.nd_engine_events_dropped(self.handle, kind)) for kind in EVENT_MESSAGES}
        return {kind: count for kind, count in counts.items() if count}

    def next_event(self) -> LogEvent | None:
        v = self._event
        if not lib.nd_engine_event_next(self.handle, v):
            return None
        text, address = (ffi.string(field).decode(errors="backslashreplace") for field in (v.text, v.address))
        return LogEvent(v.kind, v.conn, v.value, text, address)
