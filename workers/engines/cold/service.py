"""Moves old samples of one worker's series to object storage, and fetches them for commands that need them.

Invariant: the log refers to an object only after it is completely stored, and a series drops a block only after the log
has recorded its hash. So a crash can leave an unreferenced object, but never a gap or a duplicate sample. Does I/O: it
waits, and has a clock.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable

from nodedb_node import log
from nodedb_node.errors import Kind
from nodedb_node.native.cold import ColdStorageEngine
from workers.engines.cold import records
from workers.engines.cold.cleanup import delete_unreferenced
from workers.engines.cold.inherited import copy_inherited_objects, fetch_inherited_object
from workers.engines.cold.records import PartToArchive, PartToFetch
from workers.engines.cold.storage import ObjectStoreClient
from workers.engines.cold.wire import Fetch, Put
from workers.sidecar.link import Refused
from workers.sidecar.manager import OwningWorker
from workers.tasks import Tasks

OFF = "ERR these samples are in object storage, and [series] cold_url does not say where: set it as it was"
DAMAGED = "ERR the object {name} in storage is damaged: restore it"
SLOW = "TRYAGAIN object storage is slow to respond: the samples are still being fetched"
PARTLY = "TRYAGAIN some old samples could not be fetched with others: try again in a moment"
STAYS_S = 600.0  # samples restored for a write stay local this long, since more writes may follow
ROUND_S_MAX = 86_400.0
ROUNDS = 30  # the number of scans per [series] cold_after_s
FIRST_S = 10.0
RETRY_S, RETRY_S_MAX = 5.0, 300.0  # the first and the longest pause of the exponential backoff
# Delay before the first cleanup of unreferenced objects, and between later ones.
TIDY_FIRST_S, TIDY_S = 3600.0, 86_400.0
OBJECT_BYTES = 8 << 20  # an object is full once its parts reach this size
CALLS = 100  # commands per batch; clients are served between batches


class ColdStorage:
    """The cold storage service of one worker."""

    def __init__(
        self,
        host: OwningWorker,
        call: Callable[[int, int, list[bytes]], Awaitable[bytes]],
        go_on: Callable[[], None],
    ) -> None:
        """call: runs a command on a vShard in a worker; go_on: proposes and flushes the work of resumed commands."""
        settings = host.boot.config.series
        self._host, self._call, self._go_on = host, call, go_on
        self._engine = ColdStorageEngine(host.engine, settings.cold_memory_bytes_max, bool(settings.cold_url))
        self._url, self._after_ms = settings.cold_url, settings.cold_after_s * 1000
        self._round_s = min(ROUND_S_MAX, max(1.0, settings.cold_after_s / ROUNDS))
        self._keep_s = settings.cold_keep_s
        self._tidy_at = time.monotonic() + TIDY_FIRST_S
        self._storage = ObjectStoreClient(host, self._url)
        self._needed = dict[bytes, float]()  # for each restored series, the time until which it stays local
        self._timeouts = host.engine.timeouts
        self._tasks = Tasks()
        self._reads: dict[tuple[str, int], asyncio.Task[dict[int, bytes]]] = {}  # in flight, by object and offset

    def start_archiving(self) -> None:
        """Starts moving samples, if storage is configured. Called when the worker begins to serve."""
        if self._url:
            self._tasks.start(self._archive_loop())

    # ---- fetching parts for commands ----

    def fetch_requested_parts(self) -> None:
        """Starts fetching the parts that commands are waiting for, if any."""
        wanted = self._engine.needed_parts()
        if wanted.number:
            self._tasks.start(self._fetch_and_resume(wanted.number, list(records.decode_parts_to_fetch(wanted.data))))

    async def _fetch_and_resume(self, number: int, wants: list[PartToFetch]) -> None:
        error = "" if self._url else OFF
        try:
            if self._url:
                async with asyncio.timeout(self._timeouts.retry_ms / 1000):
                    await self._fetch_archived_parts(wants)
        except TimeoutError:
            error = SLOW
        except Refused as refused:
            error = str(refused)
        except Exception as failed:  # noqa: BLE001 - nobody may wait for ever, whatever is wrong
            log.exception("old samples could not be fetched", error=failed)
            error = Kind.INTERNAL.value.format(what=type(failed).__name__)
        self._engine.resume_commands(number, error)
        self._go_on()

    async def _fetch_archived_parts(self, wants: list[PartToFetch]) -> None:
        """Fetches parts for several commands. An object's error is raised only if no other object was requested."""
        objects: dict[str, dict[int, PartToFetch]] = {}
        for want in wants:
            objects.setdefault(want.object, {})[want.offset] = want
        parts, errors = dict[int, bytes](), list[BaseException]()
        reads = (self._read_parts(name, list(some.values())) for name, some in objects.items())
        for found in await asyncio.gather(*reads, return_exceptions=True):
            if isinstance(found, BaseException):
                errors.append(found)
            else:
                parts |= found
        back = {(want.key, want.begin): want for want in wants if want.back and want.hash in parts}
        for want in back.values():
            self._needed[want.key] = time.monotonic() + STAYS_S
            await self._run_command(want.vshard, [b"nd.ts.warm", want.key, b"%d" % want.begin, parts[want.hash]])
        if errors:
            raise errors[0] if len(errors) == len(objects) else Refused(PARTLY)

    async def _read_parts(self, name: str, wants: list[PartToFetch]) -> dict[int, bytes]:
        """Reads parts of one object, by hash. The download outlives a command that times out, so a retry finds them."""
        if new := [want for want in wants if (name, want.offset) not in self._reads]:
            self._begin_read(name, new)
        parts = dict[int, bytes]()
        for read in {self._reads[name, want.offset] for want in wants}:
            parts |= await asyncio.shield(read)
        return parts

    def _begin_read(self, name: str, wants: list[PartToFetch]) -> None:
        def forget(read: asyncio.Task[dict[int, bytes]]) -> None:
            for want in wants:
                del self._reads[name, want.offset]
            if not read.cancelled() and (error := read.exception()):
                log.warning("old samples could not be read", object=name, why=str(error))

        read = asyncio.ensure_future(self._download_object(name, wants))
        read.add_done_callback(forget)
        self._reads |= {(name, want.offset): read for want in wants}

    async def _download_object(self, name: str, wants: list[PartToFetch]) -> dict[int, bytes]:
        asked = Fetch(name, [want.offset for want in wants], [want.size for want in wants])
        found = dict(zip((want.hash for want in wants), await self._fetch_object_or_copy(asked), strict=True))
        if not all(self._engine.cache_part(part, mark) for mark, part in found.items()):
            raise Refused(DAMAGED.format(name=name))
        return found

    async def _fetch_object_or_copy(self, asked: Fetch) -> list[bytes]:
        return await fetch_inherited_object(self._storage, self._host.boot.folders, asked)

    async def _run_command(self, vshard: int, argv: list[bytes]) -> bytes:
        return await self._call(int(self._host.boot.worker), vshard, argv)

    # ---- moving parts to storage ----

    async def _archive_loop(self) -> None:
        """Repeatedly scans all vShards that are led here, and moves their old samples."""
        boot = self._host.boot
        await asyncio.sleep(min(FIRST_S, self._round_s))
        while True:
            began = time.monotonic()
            tidies = began >= self._tidy_at
            self._tidy_at += TIDY_S * tidies
            self._needed = {key: until for key, until in self._needed.items() if until > began}
            for vshard in boot.vshards:
                await self._archive_vshard(vshard, tidies)
            await asyncio.sleep(max(1.0, self._round_s - (time.monotonic() - began)))

    async def _archive_vshard(self, vshard: int, tidies: bool) -> None:
        """Archives a vShard's old samples. Retries with backoff up to RETRY_S_MAX, then leaves it to the next round."""
        pause_s = RETRY_S
        while pause_s <= RETRY_S_MAX:
            try:
                await self._scan_vshard(vshard)
                if tidies:
                    await self._delete_unreferenced_objects(vshard)
                return
            except Refused as refused:
                log.warning("old samples stay for now", vshard=int(vshard), why=str(refused))
            except Exception as failed:  # noqa: BLE001 - the next try may go well, whatever is wrong
                log.exception("old samples stay for now", error=failed)
            await asyncio.sleep(min(pause_s, self._round_s))
            pause_s *= 2

    async def _scan_vshard(self, vshard: int) -> None:
        """Scans a vShard in batches, and uploads its due parts in one object, or several if they are large."""
        cursor, more, waiting = 0, True, list[PartToArchive]()
        while more:
            scanned = self._engine.scan_due_parts(vshard, cursor, self._after_ms)
            waiting += [one for one in records.decode_parts_to_archive(scanned.data) if one.key not in self._needed]
            again, cursor = scanned.again, scanned.cursor
            more = again or cursor != 0
            if waiting and (again or not more or sum(len(one.part) for one in waiting) >= OBJECT_BYTES):
                if not await self._upload_parts(vshard, waiting):
                    return  # the series have changed; the next round retries
                waiting = []
            elif again:
                return
            await asyncio.sleep(0)

    async def _upload_parts(self, vshard: int, parts: list[PartToArchive]) -> int:
        """Uploads the parts as one object, and returns how many were then removed from their series."""
        data, offsets = records.pack_object(parts)
        folder = records.vshard_folder(self._host.boot.folders[-1], vshard)
        name = records.object_name(folder, time.strftime("%Y%m%d", time.gmtime()), data)
        await self._storage.call(Put(name, data), None)
        commands = [records.archive_command(part, name, offset) for part, offset in zip(parts, offsets, strict=True)]
        left = 0
        for at in range(0, len(commands), CALLS):
            left += await self._mark_archived(vshard, commands[at : at + CALLS])
        log.debug("old samples have left", object=name, bytes=len(data), parts=len(parts), left=left)
        return left

    async def _mark_archived(self, vshard: int, commands: Iterable[list[bytes]]) -> int:
        answers = await asyncio.gather(*(self._run_command(vshard, argv) for argv in commands))
        return sum(answer.startswith(b":1") for answer in answers)

    # ---- unreferenced objects ----

    async def _delete_unreferenced_objects(self, vshard: int) -> None:
        folder = records.vshard_folder(self._host.boot.folders[-1], vshard)

        async def referenced_object_names() -> set[str] | None:
            found, cursor, more = set[str](), 0, True
            while more:
                scanned = self._engine.scan_object_names(vshard, cursor)
                if scanned is None:
                    return None
                found.update(records.decode_object_names(scanned.data))
                cursor = scanned.cursor
                more = cursor != 0
                await asyncio.sleep(0)
            return found

        async def needed_here() -> set[str] | None:
            named = await referenced_object_names()
            return None if named is None else {records.name_of_copy(owners[-1], name) for name in named}

        owners = self._host.boot.folders
        if len(owners) > 1 and (named := await referenced_object_names()):
            await copy_inherited_objects(self._storage, owners, folder, named)
        gone = await delete_unreferenced(self._storage, folder, needed_here, int(time.time()), self._keep_s)
        if gone:
            log.info("old samples that no series has any more are deleted", vshard=vshard, objects=len(gone))
