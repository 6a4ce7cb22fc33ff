"""One worker's share of node-wide administrative commands: listing, killing and pausing connections, live settings and
the slow log. Does I/O: it reads the clock and the peer addresses of sockets.

Invariant: a request gets its reply immediately, from this worker's own state. The requesting worker merges the replies.
"""

import itertools
import os
import socket
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import msgspec

from nodedb_node import log
from nodedb_node.clocks.system import wall_ms
from nodedb_node.native.clients import PAUSE_NONE, SLOW_ARGUMENTS_MAX, ClientConnections, Connection, SlowCommand
from nodedb_node.native.engine import PORT_SHARED
from nodedb_node.native.metrics import CommandRow, bucket_lower_bound
from nodedb_node.native.scripts import ScriptCache
from nodedb_node.native.tracking import ClientTracking, TrackingMode
from nodedb_node.rpc.orders import CheckCollections, CheckReply, Scrub, ScrubState
from workers import resp
from workers.acl.access import AccessControl
from workers.frontend import live_settings, requests
from workers.frontend.context import Session
from workers.frontend.profiler import Profiler
from workers.frontend.saved_settings import PAUSE, SavedSettings
from workers.frontend.server_info import CommandStats
from workers.frontend.shared_documents import SharedDocument
from workers.sidecar.wire import Routed

SAMPLES_MAX = 160  # samples kept per LATENCY event, as in Redis
SECOND_US = 1_000_000
LISTED_MAX = 200  # connections listed per request, which takes a few milliseconds

Changes = Mapping[str, tuple[int, int]]  # by setting: when it was set, in ms, and its value


def socket_address(fd: int, local: bool) -> tuple[str, int]:
    """Returns a socket's local or peer (host, port): ("", 0) if it has closed, and ("http", 0) for an HTTP client."""
    try:
        with socket.socket(fileno=os.dup(fd)) as sock:
            name = sock.getsockname() if local else sock.getpeername()
            return (name[0], name[1]) if name else ("http", 0)
    except OSError:
        return "", 0


def format_address(fd: int, local: bool) -> str:
    """Returns a socket's local or peer address as host:port."""
    host, port = socket_address(fd, local)
    return f"{host}:{port}"


def client_id(worker: int, gen: int) -> int:
    """Returns the connection's CLIENT ID, which is unique within the node."""
    return (worker << 40) | (gen & 0xFFFFFFFF)


def client_flags(client: Connection, readonly: bool, tracks: TrackingMode) -> str:
    """Returns the `flags` field of CLIENT LIST, with Redis's letters."""
    found = "O" if client.monitors else ""
    found += "P" if any(client.subscriptions) else ""
    found += "t" if tracks else ""
    found += "R" if TrackingMode.BROKEN in tracks else ""
    found += "B" if TrackingMode.BCAST in tracks else ""
    found += "x" if client.queued >= 0 else ""
    found += "b" if client.blocked else ""
    found += "c" if client.closing else ""
    return (found + ("r" if readonly else "")) or "N"


class LocalAdmin:
    """Runs one worker's part of the administrative commands."""

    def __init__(
        self,
        engine: ClientConnections,
        scripts: ScriptCache,
        tracking: ClientTracking,
        access: AccessControl,
        worker: int,
        session: Callable[[int, int], Session],
        now_us: Callable[[], int],
        reset_counters: Callable[[], None],
        commands: Callable[[], dict[str, CommandRow]],
        configured: Mapping[str, int],
        saved: SavedSettings,
    ) -> None:
        self.engine, self.scripts, self.tracking = engine, scripts, tracking
        self._access, self._worker, self._session, self._now_us = access, worker, session, now_us
        self._reset_counters, self._commands = reset_counters, commands
        self.live = {name: setting.default for name, setting in live_settings.SETTINGS.items()} | dict(configured)
        self._saved = saved
        self.wanted = 0, self.live[live_settings.EVENTS]  # (time set in ms, classes); time 0 = as configured
        self._slow = deque[requests.SlowCommand]()
        self._slow_count = 0
        self._events: dict[str, deque[tuple[int, int]]] = {}
        self._largest: dict[str, int] = {}
        self._syncs: list[int] = []
        self._commands_counted: dict[str, CommandRow] = {}  # at the last CONFIG RESETSTAT
        # maxmemory and its policy, each preceded by the time in ms when it was set; 0 = as configured
        self.memory = 0, self.live[live_settings.MAXMEMORY], 0, self.live[live_settings.POLICY]
        self._bound: Callable[[int, int], None] = lambda most, policy: None
        self.on_pause: Callable[[int, int], tuple[int, int]]  # set by the dispatcher; returns the combined pause
        self.shared = dict[int, SharedDocument[Any]]()  # by the document's number
        self.defer: Callable[[requests.Request | Routed, int], None] = lambda question, number: None  # replies later
        self.check: Callable[[CheckCollections], CheckReply]  # set by the worker
        self.profiler: Profiler  # set by the dispatcher
        self.scrub: Callable[[Scrub], ScrubState]  # set by the worker
        self._apply_settings()

    # ---- connections ----

    def clients(self, first: int = 0) -> Iterator[Connection]:
        """Yields the open connections from number `first` on. They may close during the iteration."""
        while client := self.engine.next(first):
            yield client
            first = client.conn + 1

    def client_line(self, client: Connection) -> str:
        """Returns the connection's line in CLIENT LIST."""
        info = self.engine.info(client)
        now_us, session = self._now_us(), self._session(client.conn, client.gen)
        channels, patterns, shard_channels = client.subscriptions
        tracks = self.tracking.connection_tracking_mode(client.conn, client.gen)
        fields = {
            "id": client_id(self._worker, client.gen),
            "addr": format_address(info.fd, local=False),
            "laddr": format_address(info.fd, local=True),
            "fd": info.fd,
            "name": session.name.decode("latin-1"),
            "age": (now_us - info.opened_us) // SECOND_US,
            "idle": (now_us - info.last_us) // SECOND_US,
            "flags": client_flags(client, info.readonly, tracks),
            "db": info.db,
            "sub": channels,
            "psub": patterns,
            "ssub": shard_channels,
            "multi": client.queued,
            "watch": client.watched,
            "qbuf": client.input,
            "qbuf-free": client.input_room,
            "argv-mem": client.arguments,
            "multi-mem": client.queued_bytes,
            "rbs": client.output_room,
            "rbp": client.output_room,
            "obl": client.output,
            "oll": client.replies,
            "omem": client.reply_bytes,
            "tot-mem": client.memory,
            "events": "rw" if client.writing else "r",
            "cmd": client.command or "NULL",
            "user": self._access.user_of_client(client.conn, client.gen)[0].decode("latin-1"),
            "redir": session.told if tracks else -1,
            "resp": info.resp,
            "lib-name": session.lib_name.decode("latin-1"),
            "lib-ver": session.lib_ver.decode("latin-1"),
            "tot-net-in": client.bytes_in,
            "tot-net-out": client.bytes_out,
            "tot-cmds": client.commands,
            "tot-wait-ms": client.waited_us // 1000,
            "wait": client.waits_for,
        }
        return " ".join(f"{name}={value}" for name, value in fields.items())

    def _client_matches_filter(self, client: Connection, wanted: requests.ClientFilter) -> bool:
        number = client_id(self._worker, client.gen)
        if number == wanted.but or (wanted.ids is not None and number not in wanted.ids):
            return False
        if wanted.kind and wanted.kind != ("pubsub" if any(client.subscriptions) else "normal"):
            return False
        if wanted.user is not None and wanted.user != self._access.user_of_client(client.conn, client.gen)[0]:
            return False
        if not wanted.address and not wanted.local_address and not wanted.age_s:
            return True
        info = self.engine.info(client)
        if self._now_us() - info.opened_us < wanted.age_s * SECOND_US:
            return False
        fd = info.fd
        return (not wanted.address or wanted.address == format_address(fd, local=False)) and (
            not wanted.local_address or wanted.local_address == format_address(fd, local=True)
        )

    def _kill_clients(self, question: requests.KillClients) -> tuple[int, bool]:
        ended = [client for client in self.clients() if self._client_matches_filter(client, question.wanted)]
        others = [client for client in ended if client_id(self._worker, client.gen) != question.own]
        for client in others:
            self.engine.kill_connection(client.conn, client.gen)
        return len(ended), others != ended

    def _close_shared_port_clients(self, question: requests.Dismiss) -> int:
        closed = 0
        for client in self.clients():
            info, is_busy = self.engine.info(client), client.output or client.owed > client.blocked
            is_meant = info.port_kind == PORT_SHARED and info.opened_us < question.before_us
            if is_meant and (question.busy_too or not is_busy):
                self.engine.kill_connection(client.conn, client.gen)
                closed += 1
        return closed

    def _unblock_client(self, question: requests.Unblock) -> bool:
        waiting = (c for c in self.clients() if client_id(self._worker, c.gen) == question.id and c.blocked)
        return any(self.engine.unblock(client.conn, client.gen, question.error) for client in waiting)

    # ---- live settings ----

    def restore_settings(self) -> None:
        """Adopts the node's live settings and its pause, after this worker has restarted."""
        saved = self._saved.load()
        until_us, what = saved.pop(PAUSE, (0, PAUSE_NONE))
        self._adopt(saved)
        self.engine.pause(*self.on_pause(what if self._now_us() < until_us else PAUSE_NONE, until_us))

    def _pause_clients(self, what: int, until_us: int) -> None:
        what, until_us = self.on_pause(what, until_us)
        self._saved.save(PAUSE, until_us, what)
        self.engine.pause(what, until_us)

    def _save_and_adopt(self, changes: Changes) -> None:
        for name, change in changes.items():
            if change[0]:  # otherwise it is from another node's configuration
                self._saved.save(name, *change)
        self._adopt(changes)

    def _adopt(self, changes: Changes) -> None:
        self.live |= {name: value for name, (_, value) in changes.items()}
        self.wanted = changes.get(live_settings.EVENTS, self.wanted)
        most = changes.get(live_settings.MAXMEMORY, self.memory[:2])
        self.memory = most + changes.get(live_settings.POLICY, self.memory[2:])
        self._apply_settings()

    def _change_settings(self, values: dict[str, int]) -> None:
        self._save_and_adopt({name: (wall_ms(), value) for name, value in values.items()})
        log.info(
            "settings changed by CONFIG SET, until the node stops",
            **{k.replace("-", "_"): v for k, v in values.items()},
        )

    def merge_keyspace_events(self, since_ms: int, classes: int) -> None:
        """Adopts the keyspace event classes that were set on another node, if they are newer."""
        if since_ms > self.wanted[0]:
            self._save_and_adopt({live_settings.EVENTS: (since_ms, classes)})

    def on_maxmemory_change(self, bound: Callable[[int, int], None]) -> None:
        """Registers a callback that receives `maxmemory` and its policy, now and after each change."""
        self._bound = bound
        bound(self.live[live_settings.MAXMEMORY], self.live[live_settings.POLICY])

    def merge_memory_settings(self, told: tuple[int, int, int, int]) -> None:
        """Adopts `maxmemory` and its policy from another node. For each, the latest change wins."""
        pairs = (live_settings.MAXMEMORY, told[:2], self.memory[:2]), (live_settings.POLICY, told[2:], self.memory[2:])
        if newer := {name: theirs for name, theirs, own in pairs if theirs > own}:
            self._save_and_adopt(newer)

    def _apply_settings(self) -> None:
        self._bound(self.live[live_settings.MAXMEMORY], self.live[live_settings.POLICY])
        self.engine.set_idle_timeout(self.live["timeout"] * SECOND_US)
        self.engine.set_query_max(self.live["client-query-buffer-limit"])
        slow_us, latency_ms = self.live["slowlog-log-slower-than"], self.live["latency-monitor-threshold"]
        bounds = [slow_us] * (slow_us >= 0) + [latency_ms * 1000] * (latency_ms > 0)
        self.slow_us = min(bounds, default=-1)
        self.engine.set_slowlog_threshold(self.slow_us)
        self.engine.set_notify(self.live[live_settings.EVENTS])
        self.tracking.set_max_keys(self.live["tracking-table-max-keys"])
        self._trim_slowlog()

    # ---- slow commands ----

    def collect_slow_commands(self) -> None:
        """Moves the slow commands that C has recorded into the slow log and the LATENCY samples."""
        while slow := self.engine.next_slow_command():
            self.record_slow_command(slow)

    def record_slow_command(self, slow: SlowCommand) -> None:
        at_s = int(time.time())
        if 0 <= self.live["slowlog-log-slower-than"] <= slow.took_us:
            self._slow.appendleft(self._slowlog_entry(slow, at_s))
            self._slow_count += 1
            self._trim_slowlog()
        if 0 < self.live["latency-monitor-threshold"] * 1000 <= slow.took_us:
            self._record_latency("fast-command" if slow.fast else "command", at_s, slow.took_us // 1000)

    def record_sync_latency(self, histogram: Any) -> None:
        """Records the slowest log sync since the last call, accurate to 25%, as a LATENCY event. `histogram` is an
        nd_hist of sync durations in µs."""
        threshold_ms, before = self.live["latency-monitor-threshold"], self._syncs
        self._syncs = list(histogram.bucket) if threshold_ms else []
        grown = [i for i, (old, new) in enumerate(zip(before, self._syncs, strict=False)) if new > old]
        if grown and (ms := bucket_lower_bound(grown[-1]) // 1000) >= threshold_ms:
            self._record_latency("aof-fsync-always", int(time.time()), ms)

    def _trim_slowlog(self) -> None:
        while len(self._slow) > self.live["slowlog-max-len"]:
            self._slow.pop()

    def _slowlog_entry(self, slow: SlowCommand, at_s: int) -> requests.SlowCommand:
        arguments = [
            part if length == len(part) else b"%s... (%d more bytes)" % (part, length - len(part))
            for length, part in slow.arguments
        ]
        if slow.argc > SLOW_ARGUMENTS_MAX:
            arguments[-1] = b"... (%d more arguments)" % (slow.argc - SLOW_ARGUMENTS_MAX + 1)
        where, name = slow.address, slow.name
        if slow.gen and slow.worker == self._worker and (info := self.engine.connection_info(slow.conn, slow.gen)):
            where, name = format_address(info.fd, local=False), self._session(slow.conn, slow.gen).name
        client = client_id(slow.worker, slow.gen) if slow.gen else 0
        number = self._slow_count << 8 | self._worker
        return requests.SlowCommand(number, at_s, slow.took_us, arguments, client, where, name)

    def _record_latency(self, event: str, at_s: int, ms: int) -> None:
        """Records a LATENCY sample, keeping only the largest of each second, as Redis does."""
        samples = self._events.setdefault(event, deque(maxlen=SAMPLES_MAX))
        if samples and samples[-1][0] == at_s:
            ms = max(ms, samples.pop()[1])
        samples.append((at_s, ms))
        self._largest[event] = max(ms, self._largest.get(event, 0))

    def _reset_latency_events(self, names: list[str]) -> None:
        for name in names or list(self._events):
            self._events.pop(name, None)
            self._largest.pop(name, None)

    # ---- requests from workers ----

    def handle_pending_requests(self) -> None:
        while (data := self.engine.next_request()) is not None:
            question = requests.DECODER.decode(data)
            if isinstance(question, requests.Request) and not isinstance(question, requests.BroadcastSharedDocument):
                self.engine.answer(resp.bulk(msgspec.msgpack.encode(self.handle_request(question))))
            else:
                self.defer(question, self.engine.defer_request())

    def handle_request(self, question: requests.Request) -> Any:
        """Returns the reply to a request, as workers/frontend/requests.py specifies it."""
        match question:
            case requests.ListClients(wanted, first):
                looked = list(itertools.islice(self.clients(first), LISTED_MAX))
                met = [client for client in looked if self._client_matches_filter(client, wanted)]
                lines = [(client_id(self._worker, client.gen), self.client_line(client)) for client in met]
                return lines, looked[-1].conn + 1 if len(looked) == LISTED_MAX else 0
            case requests.KillClients():
                return self._kill_clients(question)
            case requests.Dismiss():
                return self._close_shared_port_clients(question)
            case requests.FindClient(number):
                return next((c.conn for c in self.clients() if client_id(self._worker, c.gen) == number), -1)
            case requests.Unblock():
                return self._unblock_client(question)
            case requests.Pause(what, until_us):
                return self._pause_clients(what, until_us)
            case requests.ChangeSettings(values):
                return self._change_settings(values)
            case requests.GetSlowlog(reset):
                told = list(self._slow)
                if reset:
                    self._slow.clear()
                return told
            case requests.GetLatencyEvents(reset):
                told_events = {name: (self._largest[name], list(samples)) for name, samples in self._events.items()}
                if reset is not None:
                    self._reset_latency_events(reset)
                return told_events
            case requests.GetCommandStats():
                rows = {name: row.since(self._commands_counted.get(name)) for name, row in self._commands().items()}
                return {
                    name: CommandStats(row.calls, int(row.seconds * 1e6))
                    for name, row in rows.items()
                    if row.calls or row.runs
                }
            case requests.ResetStats():
                self._reset_counters()
                self._commands_counted = self._commands()
                return None
            case requests.StartProfile() | requests.ReadProfile():
                return self.profiler.handle_request(question)
            case requests.ScriptText(sha):
                return self.scripts.text(sha)
            case requests.ScriptsExist(hashes):
                return [self.scripts.text(sha) is not None for sha in hashes]
            case CheckCollections():
                return self.check(question)
            case Scrub():
                return self.scrub(question)
            case requests.FlushScripts():
                return self.scripts.flush_cache()
            case requests.GetSharedDocument(number):
                return self.shared[number].document()
            case requests.ApplySharedDocument(number, version, data):
                return self.shared[number].holder.adopt(version, data)
