"""Verifies a backup, or restores it into a data directory. Does I/O.

Invariant: the directory becomes usable only if all checksums match. A failure leaves nothing behind.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator

from nodedb_node.backup.members import (
    CONTENTS,
    HEAD,
    BackupDamaged,
    BackupHeader,
    FilePart,
    Manifest,
    decode_head,
    decode_manifest,
    file_part_name,
    file_part_with_checksum,
    reject_escaping_path,
)
from nodedb_node.backup.members import PART as PART_NAME
from nodedb_node.backup.newdir import new_data_dir
from nodedb_node.backup.targets import Member, write_and_sync_file
from nodedb_node.host.datadir import make_dirs, sync_dir
from nodedb_node.lmdb_format import PAGE_SIZES, read_page_bytes
from nodedb_node.native.salvage import repack
from nodedb_node.native.store import supports_large_pages

Writer = Callable[[str, bytes], None]


def verify_backup(members: Iterator[Member], write: Writer = lambda path, data: None) -> tuple[BackupHeader, Manifest]:
    """Verifies the whole backup, passing each file's bytes to `write`. Raises BackupDamaged if anything is wrong."""
    found: dict[str, FilePart] = {}
    head, contents = None, None
    for name, data in members:
        if contents is not None:
            raise BackupDamaged(f"{name} follows the end of the backup")
        if head is None:
            if name != HEAD:
                raise BackupDamaged(f"it begins with {name}")
            head = decode_head(data)
        elif name == CONTENTS:
            contents = decode_manifest(data)
            continue
        else:
            match = PART_NAME.fullmatch(name)
            if match is None or name in found:
                raise BackupDamaged(f"it holds {name!r}")
            reject_escaping_path(match[1])
            write(match[1], data)
        found[name] = file_part_with_checksum(name, data)
    if head is None or contents is None:
        raise BackupDamaged("it was cut short: its contents are missing")
    _compare_with_manifest(contents, found)
    return head, contents


def _compare_with_manifest(contents: Manifest, found: dict[str, FilePart]) -> None:
    """Checks that the parts found are exactly those of the manifest, in each file's order."""
    told = [contents.head, *(part for file in contents.files for part in file.parts)]
    for part in told:
        if part.name not in found:
            raise BackupDamaged(f"{part.name} is missing")
        if found[part.name] != part:
            raise BackupDamaged(f"{part.name} is damaged")
    names = [file_part_name(file.path, number) for file in contents.files for number in range(len(file.parts))]
    if [contents.head.name, *names] != list(found):
        raise BackupDamaged("its parts are not in order")


def with_head_checked(members: Iterator[Member], judge: Callable[[BackupHeader], None]) -> Iterator[Member]:
    """Passes the members through, and lets `judge` reject the backup before its files are read."""
    for name, data in members:
        if name == HEAD:
            judge(decode_head(data))
        yield name, data


def _shrink_unsupported_pages(store: str) -> None:
    """Converts a store whose pages this host's LMDB can read, but not write."""
    if not supports_large_pages() and read_page_bytes(store) in PAGE_SIZES[1:]:
        repack(store, PAGE_SIZES[0])
        os.remove(os.path.join(store, "lock.mdb"))


def restore(
    members: Iterator[Member], data_dir: str, finish: Callable[[str, BackupHeader], None] = lambda directory, head: None
) -> tuple[BackupHeader, Manifest]:
    """Creates a data directory, on which a node starts as if it had crashed at the backup's time. `finish` is called
    with the directory's temporary path, before it is moved into place."""
    with new_data_dir(data_dir) as partial:

        def write(name: str, data: bytes) -> None:
            place = os.path.join(partial, name)
            make_dirs(os.path.dirname(place))
            write_and_sync_file(place, data, os.O_APPEND)

        head, contents = verify_backup(members, write)
        for file in contents.files:
            place = os.path.join(partial, file.path)
            if not file.parts:
                write(file.path, b"")
            os.truncate(place, file.length)
            if file.path.endswith("/store/data.mdb"):
                _shrink_unsupported_pages(os.path.dirname(place))
        for base, _, _ in os.walk(partial):
            sync_dir(base)
        finish(partial, head)
    return head, contents
