"""A storage process: writes and reads objects for its worker, in a directory or a bucket.

It knows nothing of series. Each request is retried with growing pauses, and bounded in time. Does I/O:
it speaks to storage.
"""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path
from typing import Any

import msgspec
import obstore
from obstore import exceptions
from obstore.store import LocalStore

from nodedb_node.backup.objects import (
    REQUEST_S,
    ObjectStoreCache,
    open_object_store,
    summarize_storage_error,
    sync_with_parents,
    upload_timeout_s,
)
from workers.engines.cold.directory import StoreDirectory
from workers.engines.cold.wire import GONE, Delete, Fetch, ListObjects, Open, Put, ToStorage
from workers.sidecar.link import Link, Refused
from workers.sidecar.wire import Begin

NO_BUCKET = "TRYAGAIN the bucket of [series] cold_url does not exist: check the setting and the AWS_ variables"


class Process:
    """One storage process."""

    def __init__(self) -> None:
        self._store: Any = None
        self._url = ""
        self._directory: StoreDirectory | None = None
        self._uploaders: ObjectStoreCache  # the Open request sets this
        self.ended = asyncio.Event()
        self.link = Link(self._handle_request, lambda _: None, self.ended.set)

    async def _handle_request(self, body: bytes) -> Any:
        asked = msgspec.msgpack.decode(body, type=ToStorage)
        limit_s = REQUEST_S + (upload_timeout_s(len(asked.data)) if isinstance(asked, Put) else 0)
        try:
            async with asyncio.timeout(limit_s):
                return await self._execute(asked)
        except TimeoutError:
            raise Refused(f"TRYAGAIN object storage did not respond within {limit_s:g} s") from None
        except (exceptions.NotFoundError, FileNotFoundError) as error:
            if "NoSuchBucket" in str(error):
                raise Refused(NO_BUCKET) from None
            if isinstance(asked, Fetch):
                raise Refused(GONE.format(name=asked.name)) from None
            raise Refused(f"TRYAGAIN object storage fails: {summarize_storage_error(error)}") from None
        except (exceptions.BaseError, OSError, ValueError) as error:
            raise Refused(f"TRYAGAIN object storage fails: {summarize_storage_error(error)}") from None

    async def _execute(self, asked: ToStorage) -> Any:
        if isinstance(asked, Open):
            self._url, self._uploaders = asked.url, ObjectStoreCache(asked.url)
            if asked.url.startswith("file:"):
                self._directory = StoreDirectory(asked.url, asked.data_dir)
            else:
                self._store = open_object_store(asked.url)
            return None
        if self._directory is None:
            return await self._use_store(asked)
        await asyncio.to_thread(self._directory.require_mounted, create=isinstance(asked, Put))
        try:
            self._store = self._store or open_object_store(self._url)
            return await self._use_store(asked)
        finally:  # if the share has vanished meanwhile, the result is about another disk
            await asyncio.to_thread(self._directory.require_mounted)

    async def _use_store(self, asked: ToStorage) -> Any:
        match asked:
            case Put(name, data):
                await obstore.put_async(
                    self._uploaders.store_for_upload_size(len(data)), name, data, use_multipart=False
                )
                if isinstance(self._store, LocalStore):
                    await asyncio.to_thread(sync_with_parents, Path(str(self._store.prefix), name))
            case Fetch(name, []):
                whole = await obstore.get_async(self._store, name)
                return [bytes(await whole.bytes_async())]
            case Fetch(name, starts, sizes):
                found = await obstore.get_ranges_async(self._store, name, starts=starts, lengths=sizes)
                return [bytes(piece) for piece in found]
            case ListObjects(folder):
                return [one["path"] async for some in obstore.list(self._store, folder) for one in some]
            case Delete(names):
                await obstore.delete_async(self._store, names)
        return None


async def serve(fd: int, begin: Begin) -> None:
    process = Process()
    await asyncio.get_running_loop().create_unix_connection(lambda: process.link, sock=socket.socket(fileno=fd))
    await process.ended.wait()
