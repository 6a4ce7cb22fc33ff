"""csrc/store/salvage.h: copies what is readable of a damaged store. Does I/O."""

import errno
import os
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from nodedb_node._native import ffi, lib
from nodedb_node.lmdb_format import PAGE_SIZES, create_empty_file, read_page_bytes
from nodedb_node.native.shm import check
from nodedb_node.native.store import supports_large_pages
from nodedb_node.partition import VSHARDS


class SalvageResult(NamedTuple):
    """The result of salvaging a damaged vShard."""

    vshard: int
    keys_lost: int
    pages_lost: int
    lost: list[bytes]  # those of the lost keys whose names could be read
    doubtful: list[bytes]  # saved keys, some of which may be wrong or outdated
    has_failed_writes: bool = False  # some committed writes could not be applied


def _parse_key_names(data: bytes) -> list[bytes]:
    names, at = set(), 0
    while at < len(data):
        end = at + 4 + int.from_bytes(data[at : at + 4], "little")
        names.add(data[at + 4 : end])
        at = end
    return sorted(names)


def _convert_salvage_result(vshard: int, found: Any) -> SalvageResult:
    data = bytes(ffi.buffer(found.names, found.names_bytes)) if found.names_bytes else b""
    lost, doubtful = _parse_key_names(data[: found.lost_bytes]), _parse_key_names(data[found.lost_bytes :])
    return SalvageResult(vshard, found.keys_lost, found.pages_lost, lost, doubtful)


def _add_failed_writes(saved: SalvageResult, source: str, target: str | None) -> SalvageResult:
    """Adds the keys of failed writes (csrc/store/quarantine.h) to the result, and copies their list to `target`."""
    path = Path(source, f"failed-writes-{saved.vshard}")
    if not path.exists():
        return saved
    lines = path.read_bytes()
    if target is not None:
        Path(target, path.name).write_bytes(lines)  # nd_salvage_finish syncs it
    keys = {bytes.fromhex(digits.decode()) for digits in re.findall(rb"key ((?:[0-9a-f]{2})*)\n", lines)}
    return saved._replace(doubtful=sorted(keys.difference(saved.lost).union(saved.doubtful)), has_failed_writes=True)


def salvage(source: str, target: str, accepts_loss: bool, page_bytes: int | None = None) -> list[SalvageResult]:
    """Fills the empty directory `target`. Unless the loss is accepted, damaged vShards stay marked in it. By default
    it gets the source's page size."""
    if page_bytes := page_bytes or read_page_bytes(source):
        create_empty_file(target, page_bytes if supports_large_pages() else PAGE_SIZES[0])
    out, found, what = ffi.new("nd_salvage **"), ffi.new("nd_salvaged *"), f"copy of the store {source}"
    check(lib.nd_salvage_open(os.fsencode(source), os.fsencode(target), accepts_loss, out), what)
    try:
        damaged = []
        for vshard in range(VSHARDS):
            check(lib.nd_salvage_vshard(out[0], vshard, found), what)
            if found.damaged:
                damaged.append(
                    _add_failed_writes(_convert_salvage_result(vshard, found), source, None if accepts_loss else target)
                )
        check(lib.nd_salvage_finish(out[0]), what)
        return damaged
    finally:
        lib.nd_salvage_close(out[0])


@contextmanager
def scratch_directory(store: str) -> Iterator[str]:
    """An empty directory beside the store. After an interruption, the worker's start deletes it."""
    scratch = f"{store}.new"
    shutil.rmtree(scratch, ignore_errors=True)
    os.mkdir(scratch)
    try:
        yield scratch
    finally:
        shutil.rmtree(scratch, ignore_errors=True)


def copy_repacked(store: str, directory: str, page_bytes: int) -> None:
    """Makes a synced copy of the store's rows in full pages of this size. Each vShard is verified against its count and
    hash. Raises OSError if one is damaged."""
    if damaged := salvage(store, directory, accepts_loss=False, page_bytes=page_bytes):
        raise OSError(errno.EUCLEAN, f"{len(damaged)} vShards are damaged, so the rows cannot be repacked", store)


def repack(store: str, page_bytes: int) -> None:
    """Replaces the store's file by such a copy. After an error it is unchanged."""
    with scratch_directory(store) as scratch:
        copy_repacked(store, scratch, page_bytes)
        os.replace(os.path.join(scratch, "data.mdb"), os.path.join(store, "data.mdb"))
