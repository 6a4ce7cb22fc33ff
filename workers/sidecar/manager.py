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
from typing import Any, Generic, NamedTuple, Protocol, TypeVar

import msgspec

from nodedb_node import log
from nodedb_node.host.boot import Boot
from nodedb_node.membership import levels
from nodedb_node.native.engine import Adopted, Engine
from nodedb_node.native.feed import FeedEngine
from nodedb_node.native.index import PLACES
from nodedb_node.native.page import Page
from nodedb_node.native.store import Store
from workers.sidecar.acceptor import Acceptor
from workers.sidecar.link import ENDED, Link, Refused
from workers.sidecar.memory import SidecarMemory
from workers.sidecar.spawn import spawn

ROWS = 256  # told in one go: some tenths of a millisecond
OLD_DECLARATIONS_MAX = 50  # while the cluster may have nodes below levels.SEARCH_RULES
BEHIND_MAX = 65_536  # changes that are not told yet: writes wait while there are more
PATIENCE = 0.8  # of the deadline: so long a question waits for what passes by itself
MOVED_S = 0.05  # until who leads what is looked at again
MOVED = "TRYAGAIN some keys have moved to another leader: try again in a moment"
STUCK_MS = 1_000  # an index process that takes nothing for so long holds up nobody
AGAIN_S = 0.5  # until an index process that died starts anew
AGAIN_S_MAX = 30.0  # the same for one that dies again and again before it has answered anything


class Host(Protocol):
    """The part of the worker that engines and their processes need."""

    boot: Boot
    engine: Engine
    loop: asyncio.AbstractEventLoop
    metrics: Any
    page: Page
    store: Store
    sidecar_memory: SidecarMemory

    def time_ms(self) -> int: ...


class Declared(Protocol):
    """An index or a table."""

    @property
    def name(self) -> str: ...
    @property
    def number(self) -> int: ...
    def feed(self) -> bytes:
        """The rows and fields that the worker follows: nd_engine_feed_open (csrc/groups/engines/feed.h)."""


D = TypeVar("D", bound=Declared)


class Program(NamedTuple):
    """One kind of process."""

    module: str
    name: str  # of its processes, before the worker's number
    follows: str  # what its declarations are called
    unknown: str  # the error for a number that no declaration has
    base_bytes: int  # the memory that such a process takes before it holds any data
    connects_as: Adopted | None = None  # if it connects to its worker: workers/sidecar/client.py


class Waiting(NamedTuple):
    """A question that waits for changes to be told, and its indexes to be filled."""

    noted: int
    places: list[int]
    vshards: bytes  # as 1024 bits; a replica of others that is still being filled holds up nobody
    ready: asyncio.Future[str]  # the error, or ""


class Sidecar(Generic[D]):
    """The process of one kind beside one worker."""

    def __init__(
        self,
        host: Host,
        feed: FeedEngine,
        program: Program,
        answer: Callable[[bytes], Any],
        opened: Callable[[dict[int, D]], msgspec.Struct],
    ) -> None:
        """answer: to what the process asks; opened: the message that says what is in which place."""
        self._host, self._feed, self._program, self._answer = host, feed, program, answer
        self._open = opened
        self._places: dict[int, int] = {}  # of declarations, by number
        self._declared: dict[int, D] = {}  # by number
        self._acceptor: Acceptor | None = None
        self._link: Link | None = None
        self._opened = False  # the process knows what it follows: what comes before would be lost
        self._up = asyncio.Event()  # the same
        self._waiting: list[Waiting] = []
        self.taken = self._told_ms = 0
        self._held = self._asked = False
        self._why = ""  # such processes cannot start now: an error for clients
        self._again_s = AGAIN_S
        self._retry: asyncio.TimerHandle | None = None  # of the next start
        self.starts = 0
        self._again = False
        self._tasks: set[asyncio.Task[Any]] = set()

    @property
    def active(self) -> bool:
        """Something is followed: changes are to be told."""
        return bool(self._places)

    @property
    def behind(self) -> int:
        """Changes that the process has not been told."""
        return self._feed.noted() - self.taken

    @property
    def level(self) -> int:
        """The apply level that all nodes understand."""
        cluster = self._host.boot.cluster
        return levels.OWN if cluster is None else cluster.level

    @property
    def declarations_max(self) -> int:
        """How many indexes, or tables, every node of the cluster can follow."""
        return PLACES if self.level >= levels.SEARCH_RULES else OLD_DECLARATIONS_MAX

    @property
    def filling(self) -> bool:
        """Whether the process runs and has yet to get some of the rows."""
        return self._link is not None and self.active and self._feed.unscanned() > 0

    def leads(self, vshards: bytes) -> bool:
        """Whether this worker leads all of these, as 1024 bits."""
        return self._feed.leads(vshards)

    def left(self, number: int) -> int:
        """VShards still to be scanned for one declaration."""
        return self._feed.left(self._place(number))

    # ---- what is followed ----

    def follow(self, declared: Iterable[D]) -> None:
        """These are the declarations from now on."""
        self._declared = {one.number: one for one in declared}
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
            self._tell()
        self.pump()

    def understands(self, one: Declared) -> bool:
        """Whether the paths of its fields are valid."""
        return self._feed.is_valid(one.feed())

    def refusal(self) -> str:
        """The error for a new declaration if the memory budget has no room for the process, and otherwise ""."""
        try:
            if self._link is None:
                self._host.sidecar_memory.grant(self._program.name, self._program.base_bytes)
        except Refused as error:
            return str(error)
        return ""

    def rescan(self, number: int) -> None:
        """Sends all rows of one declaration again. Requests about it wait for that."""
        self._feed.open(self._place(number), self._declared[number].feed())
        self.pump()

    def _tell(self) -> None:
        assert self._link is not None
        opened = {self._places[number]: one for number, one in self._declared.items()}
        self.spawn(self._answered(self._link.call(self._open(opened), None)))

    async def _answered(self, opened: Awaitable[None]) -> None:
        await opened
        self._why, self._again_s = "", AGAIN_S

    def spawn(self, work: Awaitable[Any]) -> None:
        """Does it beside all else."""
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._done)

    def _done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and task.exception() is not None:  # its end is seen, and told, elsewhere
            log.debug(f"{self._program.name} process", why=task.exception())

    # ---- the process ----

    def _start(self) -> None:
        """Starts the process. If that fails, requests get the reason until a later attempt succeeds."""
        program = self._program
        link = Link(self._answer, lambda _: None, lambda: self._ended(link, pid))
        try:
            bytes_max = self._host.sidecar_memory.grant(program.name, program.base_bytes)
            on_kill = partial(setattr, link, "why")
            if program.connects_as is not None and self._acceptor is None:
                self._acceptor = Acceptor(self._host.loop, self._host.engine, program.connects_as)
            door = self._acceptor.door if self._acceptor else None
            pid, stream = spawn(self._host, program.module, program.name, bytes_max, program.base_bytes, on_kill, door)
        except Refused as error:
            self._failed("cannot start", str(error))
        except OSError as error:
            self._failed("cannot start", f"TRYAGAIN the {program.name} process cannot start: {error.strerror}")
        else:
            self.starts += 1
            self._link, link.drained = link, self.pump
            self.spawn(self._connect(link, stream))

    async def _connect(self, link: Link, stream: socket.socket) -> None:
        await self._host.loop.create_unix_connection(lambda: link, sock=stream)
        if link is not self._link:  # it has died already
            return
        self._tell()
        self._opened = True
        self._up.set()
        self.pump()

    def restart(self) -> None:
        """Replaces the process by a new one. The next `follow` starts from nothing."""
        for place in self._places.values():
            self._feed.open(place, b"")
        self._places.clear()
        if self._link is not None and self._opened:  # otherwise it has not been told anything yet
            self._link.close()

    def _ended(self, link: Link, pid: int) -> None:
        """The process died, or its stream was closed."""
        self._link, self._opened = None, False
        self._up.clear()
        os.kill(pid, 9)
        os.waitpid(pid, 0)
        for number, place in self._places.items():
            self._feed.open(place, self._declared[number].feed())
        self._failed("has ended", link.why)

    def _failed(self, what: str, why: str) -> None:
        """Schedules the next start. Until then requests fail with `why`, or wait if it is empty."""
        self._why = why
        log.error(f"the {self._program.name} process {what}, and will be restarted", after_s=self._again_s, why=why)
        for waiting in self._waiting:
            if why and not waiting.ready.done():
                waiting.ready.set_result(why)
        if self._retry is not None:
            self._retry.cancel()
        self._retry = self._host.loop.call_later(self._again_s, self._restart)
        self._again_s = min(2 * self._again_s, AGAIN_S_MAX)

    def _restart(self) -> None:
        if self._link is None and (self.active or self._asked):
            self._start()

    async def ready(self) -> Link:
        """The process, which is started although nothing may be followed yet; raises Refused."""
        self._asked = True
        self._restart()
        if self._link is None:
            raise Refused(self._why)
        try:
            async with asyncio.timeout(self._host.boot.config.clients.deadline_ms * PATIENCE / 1000):
                await self._up.wait()
        except TimeoutError:
            raise Refused(f"TRYAGAIN the {self._program.name} process is starting: try again in a moment") from None
        return self.link()

    # ---- changes ----

    def pump(self) -> None:
        """Tell some of what has changed; the rest in the next turns of the loop."""
        link, now_ms = self._link, self._host.time_ms()
        behind = self.behind
        if link is None or not self._opened or link.full:
            self._hold(behind > BEHIND_MAX and now_ms - self._told_ms < STUCK_MS)
            return
        self._told_ms = now_ms
        self._hold(behind > BEHIND_MAX)
        self.taken, records = self._feed.take(ROWS, now_ms)
        if records:
            link.send_records(records)
        self._release()
        if not self._again and (records or self.behind or self._feed.unscanned()):
            self._again = True
            self._host.loop.call_soon(self._pump_again)

    def _hold(self, held: bool) -> None:
        held = held and self.active  # nobody looks at it again without an index
        if held != self._held:
            self._held = held
            self._feed.hold(held)

    def _pump_again(self) -> None:
        self._again = False
        self.pump()

    def _release(self) -> None:
        left = []
        for waiting in self._waiting:
            if waiting.ready.done():
                continue
            filled = (self._feed.filled(place, waiting.vshards) for place in waiting.places)
            if waiting.noted <= self.taken and all(filled):
                waiting.ready.set_result("")
            else:
                left.append(waiting)
        self._waiting = left

    def _place(self, number: int) -> int:
        """The place of a declaration that can be asked about; raises Refused."""
        if self._why:
            raise Refused(self._why)
        if number not in self._places:
            raise Refused(self._program.unknown)
        return self._places[number]

    async def fresh(self, numbers: Sequence[int], vshards: bytes) -> Link:
        """Until the process has been sent all that was changed before in these vShards, which are led here; raises
        Refused at the deadline."""
        places = [self._place(number) for number in numbers]
        if not self._feed.leads(vshards):
            raise Refused(MOVED)
        ready = self._host.loop.create_future()
        self._waiting.append(Waiting(self._feed.noted(), places, vshards, ready))
        self.pump()
        try:
            if not ready.done():  # mostly it is
                async with asyncio.timeout(self._host.boot.config.clients.deadline_ms * PATIENCE / 1000):
                    await ready
        except TimeoutError:
            raise Refused(self._late(places)) from None
        if ready.result():
            raise Refused(ready.result())
        if not self._feed.leads(vshards):  # rows of those that have moved away meanwhile may be gone already
            raise Refused(MOVED)
        return self.link()

    def link(self) -> Link:
        """The process itself; raises Refused."""
        if self._link is None:
            raise Refused(self._why or ENDED)
        return self._link

    def _late(self, places: list[int]) -> str:
        left, follows = sum(map(self._feed.left, places)), self._program.follows
        if left:
            return (
                f"TRYAGAIN the {follows} is still being built, with {left} of 1024 vShards left: try again in a moment"
            )
        return f"TRYAGAIN the {follows} is behind the latest writes: try again in a moment"
