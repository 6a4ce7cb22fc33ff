"""Old samples of one worker's series: they leave for object storage, and come back for commands that need them.

Invariant: the log names an object only once it is stored whole, and a series gives up no block that the log has not
named with its hash. So a death at any moment leaves an object that nobody reads, and never a gap or a sample twice.
Does I/O: it waits, and has a clock.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable

from nodedb_node import log
from nodedb_node.errors import Kind
from nodedb_node.membership import levels
from nodedb_node.native.cold import ColdEngine
from workers.engines.cold import records
from workers.engines.cold.cleanup import tidy
from workers.engines.cold.inherited import adopt, fetch_inherited
from workers.engines.cold.records import Due, Want
from workers.engines.cold.storage import Storage
from workers.engines.cold.wire import Fetch, Put
from workers.sidecar.link import Refused
from workers.sidecar.manager import Host
from workers.tasks import Tasks

OFF = "ERR these samples are in object storage, and [series] cold_url does not say where: set it as it was"
DAMAGED = "ERR the object {name} in storage is damaged: restore it"
SLOW = "TRYAGAIN object storage is slow to respond: the samples are still being fetched"
PARTLY = "TRYAGAIN some old samples could not be fetched with others: try again in a moment"
STAYS_S = 600.0  # samples that a write needed stay that long: more may come for the same time
ROUND_S_MAX = 86_400.0
ROUNDS = 30  # in the time after which samples are old
FIRST_S = 10.0
RETRY_S, RETRY_S_MAX = 5.0, 300.0  # the pause after a failure doubles from the first to the second
DEADLINE_SHARE = 0.8  # a command waits this long for a fetch, and is then told why it fails
TIDY_FIRST_S, TIDY_S = 3600.0, 86_400.0  # from the start, and from one look at unneeded objects to the next
OBJECT_BYTES = 8 << 20  # of parts, from which on an object is full
CALLS = 100  # at once: other commands find their turn between them


class Cold:
    """Parts of the series of one worker."""

    def __init__(
        self,
        host: Host,
        call: Callable[[int, int, list[bytes]], Awaitable[bytes]],
        go_on: Callable[[], None],
    ) -> None:
        """call: runs a command in a worker, for a vShard; go_on: writes and sends what commands have left."""
        settings = host.boot.config.series
        self._host, self._call, self._go_on = host, call, go_on
        self._engine = ColdEngine(host.engine, settings.cold_memory_bytes_max, bool(settings.cold_url))
        self._url, self._after_ms = settings.cold_url, settings.cold_after_s * 1000
        self._round_s = min(ROUND_S_MAX, max(1.0, settings.cold_after_s / ROUNDS))
        self._keep_s = settings.cold_keep_s
        self._tidy_at = time.monotonic() + TIDY_FIRST_S
        self._storage = Storage(host, self._url)
        self._needed = dict[bytes, float]()  # keys whose samples have come back, and until when they stay
        self._wait_s = DEADLINE_SHARE * host.boot.config.clients.deadline_ms / 1000
        self._tasks = Tasks()
        self._reads: dict[tuple[str, int], asyncio.Task[dict[int, bytes]]] = {}  # in flight, by object and offset

    def begin(self) -> None:
        """Clients are served from now on."""
        if self._url:
            self._tasks.start(self._move())

    # ---- what commands lack ----

    def look(self) -> None:
        """Some may wait."""
        wanted = self._engine.wants()
        if wanted.number:
            self._tasks.start(self._bring(wanted.number, list(records.wants(wanted.data))))

    async def _bring(self, number: int, wants: list[Want]) -> None:
        error = "" if self._url else OFF
        try:
            if self._url:
                async with asyncio.timeout(self._wait_s):
                    await self._fetch(wants)
        except TimeoutError:
            error = SLOW
        except Refused as refused:
            error = str(refused)
        except Exception as failed:  # noqa: BLE001 - nobody may wait for ever, whatever is wrong
            log.exception("old samples could not be fetched", error=failed)
            error = Kind.INTERNAL.value.format(what=type(failed).__name__)
        self._engine.go(number, error)
        self._go_on()

    async def _fetch(self, wants: list[Want]) -> None:
        """Several commands may want them: what one object lacks is told as its error only if no other was asked for."""
        objects: dict[str, dict[int, Want]] = {}
        for want in wants:
            objects.setdefault(want.object, {})[want.offset] = want
        parts, errors = dict[int, bytes](), list[BaseException]()
        reads = (self._read(name, list(some.values())) for name, some in objects.items())
        for found in await asyncio.gather(*reads, return_exceptions=True):
            if isinstance(found, BaseException):
                errors.append(found)
            else:
                parts |= found
        back = {(want.key, want.begin): want for want in wants if want.back and want.hash in parts}
        for want in back.values():
            self._needed[want.key] = time.monotonic() + STAYS_S
            await self._run(want.vshard, [b"nd.ts.warm", want.key, b"%d" % want.begin, parts[want.hash]])
        if errors:
            raise errors[0] if len(errors) == len(objects) else Refused(PARTLY)

    async def _read(self, name: str, wants: list[Want]) -> dict[int, bytes]:
        """Parts of one object, by hash. A read outlasts the command that began it, so a retry finds the parts."""
        if new := [want for want in wants if (name, want.offset) not in self._reads]:
            self._begin_read(name, new)
        parts = dict[int, bytes]()
        for read in {self._reads[name, want.offset] for want in wants}:
            parts |= await asyncio.shield(read)
        return parts

    def _begin_read(self, name: str, wants: list[Want]) -> None:
        def forget(read: asyncio.Task[dict[int, bytes]]) -> None:
            for want in wants:
                del self._reads[name, want.offset]
            if not read.cancelled() and (error := read.exception()):
                log.warning("old samples could not be read", object=name, why=str(error))

        read = asyncio.ensure_future(self._download(name, wants))
        read.add_done_callback(forget)
        self._reads |= {(name, want.offset): read for want in wants}

    async def _download(self, name: str, wants: list[Want]) -> dict[int, bytes]:
        asked = Fetch(name, [want.offset for want in wants], [want.size for want in wants])
        found = dict(zip((want.hash for want in wants), await self._fetch_any(asked), strict=True))
        if not all(self._engine.fetched(part, mark) for mark, part in found.items()):
            raise Refused(DAMAGED.format(name=name))
        return found

    async def _fetch_any(self, asked: Fetch) -> list[bytes]:
        return await fetch_inherited(self._storage, self._host.boot.folders, asked)

    async def _run(self, vshard: int, argv: list[bytes]) -> bytes:
        return await self._call(int(self._host.boot.worker), vshard, argv)

    # ---- what leaves ----

    async def _move(self) -> None:
        """Round after round, through all vShards that are led here."""
        boot = self._host.boot
        await asyncio.sleep(min(FIRST_S, self._round_s))
        while True:
            began = time.monotonic()
            tidies = began >= self._tidy_at
            self._tidy_at += TIDY_S * tidies
            self._needed = {key: until for key, until in self._needed.items() if until > began}
            for vshard in boot.vshards:
                await self._move_vshard(vshard, tidies)
            await asyncio.sleep(max(1.0, self._round_s - (time.monotonic() - began)))

    async def _move_vshard(self, vshard: int, tidies: bool) -> None:
        """Retries after a failure, with growing pauses. After the longest the vShard waits for the next round."""
        pause_s = RETRY_S
        while pause_s <= RETRY_S_MAX:
            try:
                await self._look_through(vshard)
                if tidies:
                    await self._tidy(vshard)
                return
            except Refused as refused:
                log.warning("old samples stay for now", vshard=int(vshard), why=str(refused))
            except Exception as failed:  # noqa: BLE001 - the next try may go well, whatever is wrong
                log.exception("old samples stay for now", error=failed)
            await asyncio.sleep(min(pause_s, self._round_s))
            pause_s *= 2

    def _may_move(self) -> bool:
        cluster = self._host.boot.cluster
        return cluster is None or cluster.level >= levels.COLD

    async def _look_through(self, vshard: int) -> None:
        """Some rows at a time; what they have to give leaves in one object, or in several if it is much."""
        cursor, more, waiting = 0, True, list[Due]()
        while more and self._may_move():
            scanned = self._engine.due(vshard, cursor, self._after_ms)
            waiting += [one for one in records.due(scanned.data) if one.key not in self._needed]
            again, cursor = scanned.again, scanned.cursor
            more = again or cursor != 0
            if waiting and (again or not more or sum(len(one.part) for one in waiting) >= OBJECT_BYTES):
                if not await self._store(vshard, waiting):
                    return  # they have changed: the next round sees them
                waiting = []
            elif again:
                return
            await asyncio.sleep(0)

    async def _store(self, vshard: int, parts: list[Due]) -> int:
        """How many have left."""
        data, offsets = records.pack(parts)
        folder = records.folder(self._host.boot.folders[-1], vshard)
        name = records.name_of(folder, time.strftime("%Y%m%d", time.gmtime()), data)
        await self._storage.call(Put(name, data), None)
        commands = [records.cool(part, name, offset) for part, offset in zip(parts, offsets, strict=True)]
        left = 0
        for at in range(0, len(commands), CALLS):
            left += await self._cool(vshard, commands[at : at + CALLS])
        log.debug("old samples have left", object=name, bytes=len(data), parts=len(parts), left=left)
        return left

    async def _cool(self, vshard: int, commands: Iterable[list[bytes]]) -> int:
        answers = await asyncio.gather(*(self._run(vshard, argv) for argv in commands))
        return sum(answer.startswith(b":1") for answer in answers)

    # ---- what nobody needs ----

    async def _tidy(self, vshard: int) -> None:
        folder = records.folder(self._host.boot.folders[-1], vshard)

        async def needed() -> set[str] | None:
            found, cursor, more = set[str](), 0, True
            while more:
                scanned = self._engine.objects(vshard, cursor)
                if scanned is None:
                    return None
                found.update(records.names(scanned.data))
                cursor = scanned.cursor
                more = cursor != 0
                await asyncio.sleep(0)
            return found

        async def needed_here() -> set[str] | None:
            named = await needed()
            return None if named is None else {records.copy_in(owners[-1], name) for name in named}

        owners = self._host.boot.folders
        if len(owners) > 1 and (named := await needed()):
            await adopt(self._storage, owners, folder, named)
        gone = await tidy(self._storage, folder, needed_here, int(time.time()), self._keep_s)
        if gone:
            log.info("old samples that no series has any more are deleted", vshard=vshard, objects=len(gone))
