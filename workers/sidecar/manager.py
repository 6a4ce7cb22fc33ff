"""Manages one sidecar process: starts and restarts it, sends it changed rows, and holds requests until it is up to
date.

Invariant: a request is sent after all changes that were noted before it arrived, and only once the indexes or tables
that it reads are filled. So a query sees every acknowledged write. Does I/O: it starts a process.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Any, NamedTuple, Protocol

import msgspec

from nodedb_node import log
from nodedb_node.errors import Kind
from nodedb_node.host.boot import BootParams
from nodedb_node.membership import levels
from nodedb_node.native.engine import AdoptedKind, Engine
from nodedb_node.native.feed import CURRENT, ChangeFeed
from nodedb_node.native.index import PLACES
from nodedb_node.native.metrics import EngineState
from nodedb_node.native.page import RoutingTableReader
from nodedb_node.native.shm import SharedMemory
from nodedb_node.native.store import PAGE_POLL_S, Store
from workers.shard.turn import TurnRunner
from workers.sidecar.acceptor import Acceptor
from workers.sidecar.dependencies import load_failure_message
from workers.sidecar.health import ENDED_AT_START, SidecarHealth, Watchdog
from workers.sidecar.link import ENDED, Link, Refused
from workers.sidecar.memory import SidecarMemory
from workers.sidecar.spawn import SpawnedProcess, spawn

ROWS = 256  # rows sent per batch, which takes under a millisecond
BURST_ROWS = 8192  # so many unsent changes slow no writer down while the stream has room
MOVED_S = 0.05  # delay before the leaders are looked up again
MOVED = "TRYAGAIN some keys have moved to another leader: try again in a moment"
AGAIN_S = 0.5  # delay before a dead sidecar is restarted
AGAIN_S_MAX = 30.0  # the longest delay, for one that keeps dying before its first reply
FAILURES_MAX = 3  # a process that ends so many times without finishing its first scan has failed


class OwningWorker(Protocol):
    """The part of the worker that engines and their processes need."""

    engine: Engine
    loop: asyncio.AbstractEventLoop
    metrics: Any
    page: RoutingTableReader
    store: Store
    shm: SharedMemory
    sidecar_health: SidecarHealth
    sidecar_memory: SidecarMemory
    turns: TurnRunner

    @property
    def boot(self) -> BootParams: ...
    def time_ms(self) -> int: ...


class IndexOrTable(Protocol):
    """An index or a table."""

    @property
    def name(self) -> str: ...
    @property
    def number(self) -> int: ...
    def feed(self) -> bytes:
        """Encodes the rows and fields that the change feed must deliver, for nd_engine_feed_open
        (csrc/groups/engines/feed.h)."""


class SidecarSpec(NamedTuple):
    """Describes one kind of sidecar process."""

    module: str
    name: str  # the process name, to which the worker's number is added
    follows: str  # the word for its declarations in errors: "index" or "table"
    unknown: str  # the error for a number that no declaration has
    base_bytes: int  # the memory that such a process takes before it holds any data
    connects_as: AdoptedKind | None = None  # its client type, if it connects to its worker: workers/sidecar/client.py
    buffer_bytes: int = 4 << 20  # how much may wait in the stream, ahead of any request
    only_reads: bool = False  # requests have no effects, so they may fail as soon as the process stalls


class WaitingRequest(NamedTuple):
    """A request that waits until earlier changes are sent and its indexes are filled."""

    noted: dict[int, int]  # the number of changes so far, by place
    vshards: bytes  # a 1024-bit map; the backfill of other vShards does not delay the request
    ready: asyncio.Future[str]  # the error, or ""


class Sidecar[D: IndexOrTable]:
    """Manages one worker's sidecar process of one kind."""

    def __init__(
        self,
        host: OwningWorker,
        feed: ChangeFeed,
        program: SidecarSpec,
        answer: Callable[[bytes], Any],
        opened: Callable[[dict[int, D]], msgspec.Struct],
    ) -> None:
        """answer: handles the process's requests; opened: builds the message that maps feed places to declarations."""
        self._host, self._feed, self._program, self._answer = host, feed, program, answer
        self._open = opened
        self._places: dict[int, int] = {}  # declaration number → its place (slot) in the feed
        self._declared: dict[int, D] = {}  # the indexes or tables, by number
        self.suspended = set[int]()  # the declarations whose rows are not sent until `rescan`
        self.gathers_changes = False  # they wait for the worker's tick or a request, which saves two wake-ups a write
        self._acceptor: Acceptor | None = None
        self.shared = -1  # a shared-memory descriptor that the sidecar process inherits
        self.more_fds = list[int]()  # further descriptors that it inherits
        self._link: Link | None = None
        self._opened = False  # the process has its declarations; rows sent earlier would be lost
        self._up = asyncio.Event()  # set together with _opened
        self._waiting: list[WaitingRequest] = []
        self._asked = False
        self._row = host.metrics.feeds[feed.number]
        self._row.lagging = self._row.pid = 0
        self._watchdog: Watchdog | None = None
        self._rebuilding = True  # since the worker or the process started, no scan is known to have ended
        self._failures = 0
        self._why = ""  # the error for clients while the process cannot start
        self._again_s = AGAIN_S
        self._retry: asyncio.TimerHandle | None = None  # the timer of the next start
        self.starts = 0
        self._again = False
        self._tasks: set[asyncio.Task[Any]] = set()

    @property
    def active(self) -> bool:
        """Whether any index or table is declared, so that changes must be sent."""
        return bool(self._places)

    @property
    def unsent_changes(self) -> int:
        """The number of changes not yet sent to the process."""
        return self._feed.unsent()

    @property
    def cluster_apply_level(self) -> int:
        """The apply level that all nodes understand."""
        cluster = self._host.boot.cluster
        return levels.OWN if cluster is None else cluster.level_in_use

    @property
    def state(self) -> EngineState:
        """Whether the indexes or tables can answer."""
        if not self.active:
            return EngineState.WARM
        if self.has_failed:
            return EngineState.FAILED
        if self._rebuilding or (self._watchdog is not None and self._watchdog.is_silent):
            return EngineState.COLD
        return EngineState.FILLING if self._feed.unscanned_vshards() else EngineState.WARM

    @property
    def has_failed(self) -> bool:
        """Whether the process cannot start, or keeps ending."""
        return bool(self._why) or self._failures >= FAILURES_MAX

    @property
    def is_stalled(self) -> bool:
        return self._watchdog is not None and self._watchdog.is_stalled

    def require_responsive(self) -> None:
        """Raises Refused while the process is stalled."""
        if self.is_stalled:
            raise Refused(self._silence_message)

    def tick(self) -> None:
        """Runs on each of the worker's ticks, once it has the catalog."""
        self._rebuilding &= self.active
        self._publish_backlog()
        if self._link is None or not self._opened:
            return
        if self.is_stalled:
            self._fail_waiting_requests(self._silence_message)
            self._link.fail_calls(self._silence_message, only_repeatable=not self._program.only_reads)
        elif self._rebuilding and not self._feed.unscanned_vshards():
            self.spawn(self._finish_rebuild_after(self._link.ping()))

    async def _finish_rebuild_after(self, confirmed: Awaitable[None]) -> None:
        await confirmed
        self._rebuilding, self._failures = self._link is None, 0

    def leads_vshards(self, vshards: bytes) -> bool:
        """Whether this worker leads all vShards in the 1024-bit map."""
        return self._feed.check_replicas(vshards) == CURRENT

    def is_scanned(self, numbers: Sequence[int], vshards: bytes) -> bool:
        """Whether these vShards have been scanned for these declarations. Raises Refused."""
        return all(self._feed.is_backfilled(self.feed_slot(number), vshards) for number in numbers)

    def require_ready(self, number: int, vshards: bytes) -> None:
        """Raises Refused if a request would have to wait for a build, or for a process that does not answer."""
        if not self.is_scanned([number], vshards):
            raise Refused(self._timeout_message([self.feed_slot(number)]))
        if self.state is EngineState.COLD:
            rebuilt = f"TRYAGAIN the {self._program.follows} is being rebuilt: try again in a moment"
            raise Refused(rebuilt if self._rebuilding else self._silence_message)

    def vshards_left_to_scan(self, number: int) -> int:
        """VShards still to be scanned for one declaration."""
        return 0 if number in self.suspended else self._feed.left(self.feed_slot(number))

    # ---- declarations ----

    def set_declarations(self, declared: Iterable[D]) -> None:
        """Sets the indexes or tables that the sidecar maintains."""
        self._declared = {one.number: one for one in declared}
        self._rebuilding &= bool(self._declared)
        self.suspended &= self._declared.keys()
        for number in [number for number in self._places if number not in self._declared]:
            self._feed.open(self._places.pop(number), b"")
        free = iter(sorted({*range(PLACES)} - {*self._places.values()}))
        for number, one in self._declared.items():
            if number not in self._places:
                place = self._places[number] = next(free)
                if not self._feed.open(place, one.feed()):
                    log.error("a field has an invalid path", name=one.name)
        if self._link is None and self.active:
            self._start()
        elif self._opened:
            self._send_declarations()
        self.send_changes()

    def has_valid_paths(self, one: IndexOrTable) -> bool:
        """Whether all field paths of the index or table are valid."""
        return self._feed.is_valid(one.feed())

    def memory_limit_error(self) -> str:
        """The error for a new declaration if the memory budget has no room for the process, and otherwise ""."""
        try:
            if self._link is None:
                self._host.sidecar_memory.data_allowance(self._program.name, self._program.base_bytes)
        except Refused as error:
            return str(error)
        return ""

    def report_load_failure(self, error: Exception) -> str:
        """Tells operators that a library of this engine failed to load in the worker. Returns the error for clients."""
        self._host.sidecar_health.report(self._program.name, why := load_failure_message(self._program.name, error))
        return why

    def suspend(self, number: int) -> None:
        """Stops sending the rows of one declaration. No request about it may be made before `rescan`."""
        self._feed.open(self.feed_slot(number), b"")
        self.suspended.add(number)

    def rescan(self, number: int) -> None:
        """Sends all rows of one declaration again. Requests about it wait for that."""
        self._feed.open(self.feed_slot(number), self._declared[number].feed())
        self.suspended.discard(number)
        self.send_changes()

    def _send_declarations(self) -> None:
        opened = self._open({self._places[number]: one for number, one in self._declared.items()})
        for link in self._followers():
            self.spawn(self._reset_backoff_after(link.call(opened, None)))

    async def _reset_backoff_after(self, opened: Awaitable[None]) -> None:
        await opened
        self._why, self._again_s = "", AGAIN_S
        self._host.sidecar_health.report(self._program.name, "")

    def spawn(self, work: Awaitable[Any]) -> None:
        """Runs `work` as a background task."""
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and task.exception() is not None:  # the process's exit is reported elsewhere
            log.debug(f"{self._program.name} process", why=task.exception())

    # ---- the process ----

    def _start(self) -> None:
        self._start_process(self.shared)

    def _followers(self) -> list[Link]:
        """The links that get the declarations and the changed rows."""
        assert self._link is not None
        return [self._link]

    def _spawn_process(self, inherited: int) -> tuple[Link, SpawnedProcess]:
        """Raises Refused or OSError."""
        program = self._program
        link = Link(self._answer, lambda _: None, lambda: self._on_process_exit(link, new.pid), program.buffer_bytes)
        bytes_max = self._host.sidecar_memory.data_allowance(program.name, program.base_bytes)
        on_kill = partial(setattr, link, "why")
        if program.connects_as is not None and self._acceptor is None:
            self._acceptor = Acceptor(self._host.loop, self._host.engine, program.connects_as)
        door = self._acceptor.door if self._acceptor else None
        new = spawn(
            self._host,
            program.module,
            program.name,
            bytes_max,
            program.base_bytes,
            on_kill,
            door,
            inherited,
            self.more_fds,
        )
        self.starts += 1
        self._row.pid = new.pid
        return link, new

    def _start_process(self, inherited: int) -> None:
        """Starts the process. If that fails, requests get the reason until a later attempt succeeds."""
        program = self._program
        try:
            link, process = self._spawn_process(inherited)
        except Refused as error:
            self._schedule_restart("cannot start", str(error))
        except OSError as error:
            self._schedule_restart(
                "cannot start", f"TRYAGAIN the {program.name} process cannot start: {error.strerror}"
            )
        else:
            self._attach(link, lambda: process.pid)
            self.spawn(self._connect(link, process.stream))

    def _attach(self, link: Link, pid: Callable[[], int]) -> None:
        self._link, link.drained = link, self.send_changes
        self._watchdog = self._host.sidecar_health.watch(self._program.name, pid, link)

    def _detach(self) -> None:
        """Forgets the link, and resets the feed for the next process."""
        self._link, self._watchdog, self._opened = None, None, False
        self._up.clear()
        self.suspended.clear()
        for number, place in self._places.items():
            self._feed.open(place, self._declared[number].feed())

    async def _connect(self, link: Link, stream: socket.socket) -> None:
        await self._host.loop.create_unix_connection(lambda: link, sock=stream)
        if link is not self._link:  # the process has already died
            return
        self._send_declarations()
        self._opened = True
        self._up.set()
        self.send_changes()

    def _on_process_exit(self, link: Link, pid: int) -> None:
        """Reaps the process after its stream has closed."""
        os.kill(pid, 9)
        os.waitpid(pid, 0)
        self._on_link_lost(link)

    def _on_link_lost(self, link: Link) -> None:
        """Resets the feed, and schedules a restart."""
        self._detach()
        self._rebuilding = True
        self._failures += self.active or not link.heard
        keeps_crashing = not link.heard and self._failures > 1
        self._schedule_restart("has ended", link.why or ENDED_AT_START.format(kind=self._program.name) * keeps_crashing)

    def _schedule_restart(self, what: str, why: str) -> None:
        """Schedules the next start. Until then requests fail with `why`, or wait if it is empty."""
        self._why = why
        log.error(f"the {self._program.name} process {what}, and will be restarted", after_s=self._again_s, why=why)
        self._host.sidecar_health.report(self._program.name, why)
        if why or self._host.boot.others:  # another node may answer sooner
            self._fail_waiting_requests(why or ENDED)
        if self._retry is not None:
            self._retry.cancel()
        self._retry = self._host.loop.call_later(self._again_s, self._restart)
        self._again_s = min(2 * self._again_s, AGAIN_S_MAX)

    def _fail_waiting_requests(self, why: str) -> None:
        while self._waiting:
            if not (ready := self._waiting.pop().ready).done():
                ready.set_result(why)

    def _restart(self) -> None:
        if self._link is None and (self.active or self._asked):
            self._start()
        elif self._link is None:  # nothing needs the process any longer
            self._host.sidecar_health.report(self._program.name, "")

    async def ensure_started(self) -> Link:
        """Returns the link to the process, starting it even if nothing is declared. Raises Refused."""
        self._asked = True
        self._restart()
        if self._link is None:
            raise Refused(self._why)
        try:
            async with asyncio.timeout(self._host.engine.timeouts.retry_ms / 1000):
                await self._up.wait()
        except TimeoutError:
            raise Refused(f"TRYAGAIN the {self._program.name} process is starting: try again in a moment") from None
        return self.require_link()

    # ---- changes ----

    def send_changes(self) -> None:
        """Sends one batch of changed rows, and schedules the rest for later turns of the loop."""
        link = self._link
        if link is None or not self._opened or link.full:
            self._publish_backlog()
            return
        if records := self._feed.take(ROWS, self._host.time_ms()):
            for follower in self._followers():
                follower.send_records(records)
        self._publish_backlog()
        self._release_ready_requests()
        if not self._again and (self.unsent_changes or self._feed.unscanned_vshards() or self._feed.is_copying()):
            self._again = True
            if self._feed.awaits_disk() and not self.unsent_changes:
                self._host.loop.call_later(PAGE_POLL_S, self._continue_sending_changes)
            else:
                self._host.loop.call_soon(self._continue_sending_changes)

    def _publish_backlog(self) -> None:
        """Has the writers of lagging indexes slowed down, unless the process could not answer queries anyway."""
        is_saturated = self._row.lagging or (self._link is not None and self._link.full)
        is_slow = (is_saturated or self.unsent_changes > BURST_ROWS) and self.state <= EngineState.FILLING
        self._row.lagging = self._feed.lagging_indexes(self._host.time_ms()) if is_slow else 0

    def _continue_sending_changes(self) -> None:
        self._again = False
        self.send_changes()

    def _release_ready_requests(self) -> None:
        left = []
        for waiting in self._waiting:
            if waiting.ready.done():
                continue
            filled = (self._feed.is_backfilled(place, waiting.vshards) for place in waiting.noted)
            if all(noted <= self._feed.taken(place) for place, noted in waiting.noted.items()) and all(filled):
                waiting.ready.set_result("")
            else:
                left.append(waiting)
        self._waiting = left

    def feed_slot(self, number: int) -> int:
        """Returns the feed place of a declaration. Raises Refused if it cannot be queried."""
        if self._why:
            raise Refused(self._why)
        if number not in self._places:
            raise Refused(self._program.unknown)
        return self._places[number]

    async def wait_caught_up(
        self, numbers: Sequence[int], vshards: bytes, since_us: int = 0, is_optional: bool = False
    ) -> Link:
        """Waits until the process has been sent all earlier changes in these vShards, which must be led here, or be
        current as of `since_us` (replicas.py). Raises Refused before the deadline, and early if `is_optional`."""
        places = [self.feed_slot(number) for number in numbers]
        if self._feed.check_replicas(vshards, since_us) != CURRENT:
            raise Refused(MOVED)
        self.require_responsive()
        self._feed.queue_expired_fields(self._host.time_ms())
        if not self._opened or self.unsent_changes or self._feed.unscanned_vshards():
            await self._wait_until_sent(places, vshards, is_optional)
            if self._feed.check_replicas(vshards, since_us) != CURRENT:  # their rows may have left during the wait
                raise Refused(MOVED)
        for vshard in self._host.store.damaged():  # the feed leaves out what it cannot read
            if int.from_bytes(vshards, "little") >> vshard & 1:
                raise Refused(Kind.DAMAGED.value.format(vshard=vshard))
        return self.require_link()

    async def _wait_until_sent(self, places: list[int], vshards: bytes, is_optional: bool) -> None:
        ready = self._host.loop.create_future()
        self._waiting.append(WaitingRequest({place: self._feed.noted(place) for place in places}, vshards, ready))
        self.send_changes()
        try:
            if not ready.done():  # usually it is already done
                timeouts = self._host.engine.timeouts
                async with asyncio.timeout((timeouts.optional_ms if is_optional else timeouts.retry_ms) / 1000):
                    await ready
        except TimeoutError:
            raise Refused(self._timeout_message(places)) from None
        if ready.result():
            raise Refused(ready.result())
        if not all(self._feed.is_backfilled(place, vshards) for place in places):  # the process was just replaced
            raise Refused(self._timeout_message(places))

    def require_link(self) -> Link:
        """Returns the link to the running process. Raises Refused if it is down."""
        if self._link is None:
            raise Refused(self._why or ENDED)
        return self._link

    @property
    def _silence_message(self) -> str:
        return f"TRYAGAIN the {self._program.name} process did not answer: try again in a moment"

    def _timeout_message(self, places: list[int]) -> str:
        left, follows = sum(map(self._feed.left, places)), self._program.follows
        if left:
            return (
                f"TRYAGAIN the {follows} is still being built, with {left} of 1024 vShards left: try again in a moment"
            )
        return f"TRYAGAIN the {follows} is behind the latest writes: try again in a moment"
