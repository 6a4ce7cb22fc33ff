"""One dataset in a node: its catalog (catalog.lua) and its blobs. Does I/O: it waits, and draws random names.

Invariant: a blob is announced to the catalog before its parts are written, and committed only after all of them are
stored. So a client that dies leaves neither garbage nor a partial version. Nothing here knows what a blob contains.
"""

from __future__ import annotations

import asyncio
import hashlib
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from importlib.resources import files
from typing import Any, NamedTuple

from nodedb_node.arrays import layout
from nodedb_node.arrays.client import REFUSED, Client, Word, map_concurrently
from nodedb_node.arrays.errors import ArrayError, Conflict, TooOld, Unavailable
from nodedb_node.arrays.layout import PART_BYTES, Blob

SCRIPT = files("nodedb_node.arrays").joinpath("catalog.lua").read_bytes()
SCRIPT_BEYOND_MAXMEMORY = b"#!lua flags=allow-oom\n" + SCRIPT
SHAS = {script: hashlib.sha1(script).hexdigest() for script in (SCRIPT, SCRIPT_BEYOND_MAXMEMORY)}
READ_VERBS = frozenset({"find", "list", "when", "history"})
UNLIST = "if redis.call('EXISTS', KEYS[1]) == 0 then redis.call('SREM', KEYS[2], ARGV[1]) end"
STEP = 100  # the most changes in one call of catalog.lua
PAGE = 250  # entries that one call reads
PARTS_AT_ONCE = 16
READ_RETRIES = 3
MISSING_PAUSES_S = (0.1, 0.5)  # a mirror may show a commit slightly before its blobs
ANY, SAME = b"*", b"="
CONDITION = "\1"


class ReadView(NamedTuple):
    """What a reader sees: one version, or always the newest (-1), and above it a transaction's own changes."""

    version: int = -1
    birth: bytes = b""  # tells a dataset from an earlier one with the same name
    stage: str = ""


class KeyChange(NamedTuple):
    """The key gets the blob `new` if it still has the blob `expected`. The empty name stands for an absent key."""

    key: str
    expected: bytes  # the expected blob's name, or ANY
    new: bytes  # the new blob's name, or SAME for the metadata of an array whose tiles are written


NEWEST = ReadView()


def unwritten_since_condition(metadata_key: str, version: int) -> KeyChange:
    """The condition that no tile of this array was written after the version."""
    return KeyChange(CONDITION + metadata_key, b"%d" % version, SAME)


def new_random_id() -> str:
    return secrets.token_hex(10)


def split_into_batches[T](items: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    return (items[start : start + size] for start in range(0, len(items), size))


def _encode_changes(changes: Sequence[KeyChange]) -> list[bytes]:
    return [word for key, expected, new in changes for word in (layout.encode_zarr_key(key), expected, new)]


class Dataset:
    """The operations on one dataset. All of them raise ArrayError."""

    def __init__(self, client: Client, name: str) -> None:
        self.client, self.name = client, layout.checked_name(name)

    async def call_script(self, verb: str, view: ReadView, *arguments: Word) -> Any:
        """Calls catalog.lua once. Beyond maxmemory only new blobs are refused, so commits end and space is freed."""
        script = SCRIPT if verb in READ_VERBS or verb == "announce" else SCRIPT_BEYOND_MAXMEMORY
        suffix, words = "_RO" * (verb in READ_VERBS), (1, layout.dataset_head_key(self.name), verb, *view, *arguments)
        try:
            return await self.client.call("EVALSHA" + suffix, SHAS[script], *words)
        except ArrayError as error:
            if error.code != "NOSCRIPT":
                raise
        return await self.client.call("EVAL" + suffix, script, *words)

    async def _call_until_done(self, verb: str, view: ReadView, *arguments: Word) -> Any:
        """Calls catalog.lua until it stops replying AGAIN. Each such call advances the pending commit of any client."""
        begun = False
        try:
            while (reply := await self.call_script(verb, view, *arguments)) == b"AGAIN":
                begun = verb == "commit"
        except ArrayError as error:
            # Once a commit has begun, other clients finish it even if this client fails.
            if (begun and error.code in REFUSED) or (isinstance(error, Unavailable) and verb in ("put", "commit")):
                why = str(error).partition(" ")[2]
                raise Unavailable(f"UNKNOWN the write may or may not be applied: {why}") from None
            raise
        return reply

    # ---- reading ----

    async def find(self, view: ReadView, keys: Sequence[str]) -> tuple[ReadView, list[Blob | None]]:
        """Looks up the keys in one version. Returns a view pinned to that version, and the keys' blobs."""
        blobs = list[Blob | None]()
        for some in split_into_batches(keys, PAGE) if keys else [()]:
            version, birth, *names = await self._call_until_done("find", view, *map(layout.encode_zarr_key, some))
            view = ReadView(version, birth, view.stage)
            blobs += map(layout.parse_blob_name, names)
        return view, blobs

    async def read_consistently[T](
        self, view: ReadView, keys: Sequence[str], read: Callable[[ReadView, list[Blob | None]], Awaitable[T]]
    ) -> T:
        """Calls `read` with the keys' blobs in one version. A read of the newest version starts again if a short
        retention removes that version meanwhile."""
        for _ in range(READ_RETRIES if view.version < 0 else 0):
            with suppress(TooOld):
                return await read(*await self.find(view, keys))
        return await read(*await self.find(view, keys))

    async def pin_view(self, view: ReadView = NEWEST) -> ReadView:
        return (await self.find(view, ()))[0]

    async def view_at_time(self, time_ms: int) -> ReadView:
        return ReadView(*await self._call_until_done("when", NEWEST, time_ms))

    async def _list_page_of_keys(
        self, view: ReadView, start: bytes, stop: bytes, count: int
    ) -> tuple[ReadView, dict[bytes, bytes], bytes]:
        """Lists keys from `start`. Returns the pinned view, each key's blob name, and the next start (b"" at the
        end)."""
        version, birth, last, found, last_staged, staged = await self._call_until_done("list", view, start, stop, count)
        last = min((key for key in (last, last_staged) if key), default=b"")
        names = dict(zip(found[::2] + staged[::2], found[1::2] + staged[1::2], strict=True))
        page = {key: names[key] for key in sorted(names) if names[key] and (not last or key <= last)}
        return ReadView(version, birth, view.stage), page, last and last + b"\1"

    async def entries(self, view: ReadView, prefix: str) -> AsyncIterator[tuple[str, Blob]]:
        """All keys with this prefix in one version, in order."""
        start = layout.encode_zarr_key(prefix)
        stop = start + b"\xff"
        while True:
            view, page, start = await self._list_page_of_keys(view, start, stop, PAGE)
            for key, name in page.items():
                yield key.decode(), Blob.parse(name)
            if not start:
                return

    async def children(self, view: ReadView, path: str) -> list[str]:
        """The names directly below a path. It skips the keys further down, such as an array's tiles."""
        start = prefix = layout.encode_zarr_key(layout.path_prefix(path))
        names = dict[bytes, None]()
        while True:
            view, page, start = await self._list_page_of_keys(view, start, prefix + b"\xff", STEP)
            below = b""
            for key in page:
                name, below, _ = key[len(prefix) :].partition(b"/")
                names[name] = None
            if not start:
                return [name.decode() for name in names]
            if below:
                start = max(start, prefix + name + b"0")  # "0" follows "/"

    async def history(self, count: int) -> list[list[int]]:
        """The newest versions with their times in milliseconds."""
        view, rows = NEWEST, list[list[int]]()
        while len(rows) < count:
            wanted = min(PAGE, count - len(rows))
            try:
                _, birth, *page = await self._call_until_done("history", view, wanted)
            except TooOld:
                break  # the last page ended at the oldest version
            rows += page
            if len(page) < wanted:
                break
            view = ReadView(page[-1][0] - 1, birth)
        return rows

    async def read(self, view: ReadView, key: str, blob: Blob, start: int = 0, stop: int | None = None) -> bytes:
        """Reads a byte range of the blob that the key has in a fixed view. A missing part is an error, never an absent
        key."""
        stop = blob.size if stop is None else min(stop, blob.size)
        if start >= stop:
            return b""

        async def read_part(part: int) -> bytes:
            row, offset = blob.part_key(self.name, part), part * PART_BYTES
            for pause_s in (*MISSING_PAUSES_S, None):
                data: bytes | None = await self.client.call("GET", row)
                if data is not None and len(data) == blob.part_size(part):
                    return data[max(0, start - offset) : stop - offset]
                await self.pin_view(view)  # raises TooOld if the version was pruned meanwhile
                if pause_s is not None:
                    await asyncio.sleep(pause_s)
            what = "is missing: it was deleted or evicted" if data is None else "has the wrong size"
            raise ArrayError(f"ERR {self.name}/{key} is damaged, because the key {row.decode()} {what}")

        return b"".join(
            await map_concurrently(read_part, range(start // PART_BYTES, -(-stop // PART_BYTES)), PARTS_AT_ONCE)
        )

    # ---- writing ----

    async def store_blobs(self, blobs: Sequence[tuple[Blob, memoryview]]) -> None:
        """Writes at most STEP new blobs, which become visible once they are committed."""
        if not await self._call_until_done("announce", NEWEST, *(blob.name for blob, _ in blobs)):
            await self.register_for_pruning()
        parts = [
            (blob.part_key(self.name, part), data[part * PART_BYTES : (part + 1) * PART_BYTES])
            for blob, data in blobs
            for part in range(blob.parts)
        ]
        await map_concurrently(lambda part: self.client.call("SET", *part), parts, PARTS_AT_ONCE)

    async def abandon_blobs(self, names: Sequence[bytes]) -> None:
        """Schedules the deletion of blobs that will not be committed."""
        for some in split_into_batches(names, STEP):
            await self._call_until_done("abandon", NEWEST, *some)

    async def register_for_pruning(self) -> None:
        """Adds the dataset to those that are pruned. For a user who may write only the dataset's own keys, the array
        process does that, as it does whenever it is asked for the history."""
        try:
            await self.client.call("SADD", layout.DATASETS, self.name)
        except ArrayError as error:
            if error.code != "NOPERM":
                raise
            await self.client.call("ARRAY.HISTORY", self.name, "COUNT", 0)
        await self._call_until_done("listed", NEWEST)

    async def put(self, view: ReadView, changes: Sequence[KeyChange]) -> int | list[str]:
        """Makes one version of the changes, or adds them to the view's transaction. Returns the version, or else the
        keys that do not have the expected blob. Only a transaction then has the other changes."""
        if len(changes) > STEP + 1 and not view.stage:  # an array's metadata comes with STEP tiles
            return await self._put_in_steps(changes)
        failed = list[str]()
        for some in split_into_batches(changes, STEP + 1):
            while isinstance(
                reply := await self._call_until_done("put", view, new_random_id(), *_encode_changes(some)), list
            ):
                failed += (key.decode() for key in reply)
                some = [change for change in some if change.key not in failed]
                if not view.stage:
                    return failed
        return failed or int(reply)

    async def _put_in_steps(self, changes: Sequence[KeyChange]) -> int | list[str]:
        stage = (await self.begin())._replace(version=-1)
        for some in split_into_batches(changes, STEP):
            await self._call_until_done("collect", stage, *_encode_changes(some))
        try:
            return int(await self._call_until_done("commit", stage, 1))
        except Conflict:
            checked = [one for one in changes if one.expected != ANY and not one.key.startswith(CONDITION)]
            _, blobs = await self.find(NEWEST, [change.key for change in checked])
            names = map(layout.encode_blob_name, blobs)
            changed = [change.key for change, name in zip(checked, names, strict=True) if name != change.expected]
            return changed or [change.key for change in changes if change.key.startswith(CONDITION)]

    async def begin(self) -> ReadView:
        """Starts a transaction at the newest version."""
        stage = new_random_id()
        version, birth, listed = await self._call_until_done("begin", ReadView(stage=stage))
        if not listed:
            await self.register_for_pruning()
        return ReadView(version, birth, stage)

    async def commit(self, view: ReadView) -> int:
        """Commits the transaction and returns its version. Raises Conflict."""
        return int(await self._call_until_done("commit", view._replace(version=-1), 0))

    async def abort(self, view: ReadView) -> None:
        await self._call_until_done("abort", ReadView(stage=view.stage))

    # ---- retention ----

    async def set_retention(self, view: ReadView, period_ms: int) -> None:
        if not await self._call_until_done("keep", ReadView(birth=view.birth), period_ms):
            await self.register_for_pruning()

    async def drop(self, view: ReadView) -> None:
        """Deletes the dataset with its history. `prune` frees the space."""
        while await self._call_until_done("drop", NEWEST, view.birth) == b"BUSY":
            await self.prune()

    async def prune(self) -> int:
        """Deletes the versions that are past the retention, and what dead clients left. Returns the bytes freed."""
        more, names, freed = 1, list[bytes](), 0
        while more:
            more, *names = await self._call_until_done("prune", NEWEST, *names)
            blobs = [blob for blob in map(Blob.parse, names) if blob.size]
            await map_concurrently(self._delete_blob, blobs, PARTS_AT_ONCE)
            freed += sum(blob.size for blob in blobs)
        head = layout.dataset_head_key(self.name)
        if not await self.client.call("EXISTS", head):
            await self.client.call("EVAL", UNLIST, 2, head, layout.DATASETS, self.name)
        return freed

    async def _delete_blob(self, blob: Blob) -> None:
        await self.client.call("DEL", *(blob.part_key(self.name, part) for part in range(blob.parts)))
