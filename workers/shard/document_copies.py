"""Worker 0's copies of the shared documents. In a large cluster most nodes have no replica of vShard 0, and read these.

Invariant: a copy is a committed version, and only a higher version replaces it. The higher version of a copy and
the replica's rows counts. The files are a cache: a missing or damaged one is fetched again. Does I/O: the
directory `documents`, which a thread writes.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
from typing import Final

import msgspec
from msgspec import Struct

from nodedb_node import log
from nodedb_node.host.datadir import COPIES, make_dirs, replace_file
from nodedb_node.membership import documents
from nodedb_node.membership.cluster import Cluster
from nodedb_node.native.store import DAMAGED, Store

NUMBERS: Final = range(documents.BOOKMARK)  # all documents but the bookmark, which only the leader of group 0 reads
DIGEST_BYTES = 32
AGAIN_S = 5.0  # the delay before a failed write is retried


class Copy(Struct, frozen=True, array_like=True):
    """A file's contents after its SHA-256. It includes the recovery count, since a recovery can reset versions."""

    cluster_id: str
    recoveries: int
    version: int
    data: bytes


def read_copies(data_dir: str, cluster: Cluster | None) -> dict[int, Copy]:
    """The intact copies that belong to this cluster, by document."""
    found = {}
    for number in NUMBERS if cluster is not None else ():
        path = os.path.join(data_dir, COPIES, str(number))
        try:
            with open(path, "rb") as file:
                digest, content = file.read(DIGEST_BYTES), file.read()[:-1]  # replace_file adds a newline
            if hashlib.sha256(content).digest() != digest:
                raise OSError("its checksum is wrong")
        except FileNotFoundError:
            continue
        except OSError as error:
            log.warning("the copy of a shared document cannot be read; will fetch it again", path=path, why=error)
            continue
        copy = msgspec.msgpack.decode(content, type=Copy)
        if cluster is not None and (copy.cluster_id, copy.recoveries) == (cluster.cluster_id, cluster.recoveries):
            found[number] = copy
    return found


def write_copy(data_dir: str, number: int, copy: Copy) -> None:
    directory, content = os.path.join(data_dir, COPIES), msgspec.msgpack.encode(copy)
    make_dirs(directory)
    replace_file(directory, str(number), hashlib.sha256(content).digest() + content)


class DocumentCopies:
    """The newest version of each shared document that this node has."""

    def __init__(self, store: Store, data_dir: str, cluster: Cluster | None) -> None:
        self._store, self._data_dir = store, data_dir
        self._copies = read_copies(data_dir, cluster)
        self._has_peers = cluster is not None
        self._unwritten: set[int] = set()
        self._writing: asyncio.Task[None] | None = None

    def _stored_version(self, number: int) -> int:
        """Returns the document's version in the local replica. In a cluster, a damaged document counts as version 0."""
        try:
            return self._store.document_version(number)
        except OSError as error:
            if error.errno != DAMAGED or not self._has_peers:
                raise
            return 0

    def version(self, number: int) -> int:
        copy = self._copies.get(number)
        return max(self._stored_version(number), copy.version if copy else 0)

    def document(self, number: int) -> tuple[int, bytes]:
        """Returns the newest local version of a document and its contents, or version 0 if there is none."""
        copy = self._copies.get(number)
        if copy is not None and copy.version >= self._stored_version(number):
            return copy.version, copy.data
        return self._store.document(number) if self._stored_version(number) else (0, b"")

    def copy_from_replica(self, cluster: Cluster) -> None:
        """Copies the documents out of the local replica, because the replica may move to another node."""
        for number in NUMBERS:
            if self._is_newer(number, self._stored_version(number)):
                self.store_if_newer(cluster, number, *self._store.document(number))

    def store_if_newer(self, cluster: Cluster, number: int, version: int, data: bytes) -> None:
        if self._is_newer(number, version):
            self._copies[number] = Copy(cluster.cluster_id, cluster.recoveries, version, data)
            self._unwritten.add(number)
            if self._writing is None or self._writing.done():
                self._writing = asyncio.ensure_future(self._write())

    def _is_newer(self, number: int, version: int) -> bool:
        return version > (self._copies[number].version if number in self._copies else 0)

    async def _write(self) -> None:
        while self._unwritten:
            number = self._unwritten.pop()
            try:
                await asyncio.to_thread(write_copy, self._data_dir, number, self._copies[number])
            except OSError as error:
                log.warning("could not store the copy of a shared document; will retry", document=number, why=error)
                self._unwritten.add(number)
                await asyncio.sleep(AGAIN_S)
