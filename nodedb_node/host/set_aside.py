"""Keeps the damaged files that a cluster member has replaced, since they may be the last copy. Does I/O.

Each entry of the directory `set-aside` is a renamed directory: `2.layout-1.worker-0` is the second `layout-1/worker-0`
that was set aside. No entry ever replaces another. Only nodedb_node/control/refill.py decides to delete them.
"""

import re
import shutil
from pathlib import Path
from typing import NamedTuple

from nodedb_node.files import unused_path
from nodedb_node.host.datadir import make_dirs, sync_dir

DIRECTORY = "set-aside"
TRASH = "deleting"  # an entry gets this name first, so that half of one is never put back
ENTRY_NAME = re.compile(r"(\d+)\.(catalog|layout-\d+\.worker-\d+(?:\.store)?)")


class Entry(NamedTuple):
    number: int
    origin: Path
    path: Path


def list_entries(data_dir: str) -> list[Entry]:
    """Returns the entries, with those of each origin in the order in which they were set aside."""
    return sorted(
        Entry(int(name[1]), Path(data_dir, *name[2].split(".")), path)
        for path in Path(data_dir, DIRECTORY).glob("*")
        if (name := ENTRY_NAME.fullmatch(path.name))
    )


def move(data_dir: str, origin: str | Path) -> Path:
    """Durably sets a directory aside, and returns its new path."""
    return _add_entry(data_dir, Path(origin), Path(origin))


def adopt_older_entries(data_dir: str) -> None:
    """Takes over the directories that version 0.6 set aside within a layout, which would be deleted with it."""
    for path in Path(data_dir).glob("layout-*/damaged-worker-*"):
        _add_entry(data_dir, path, path.with_name(path.name.removeprefix("damaged-")))


def put_back(data_dir: str, entry: Entry) -> Path | None:
    """Moves an entry to its origin. Whatever is there is set aside in turn, and its new path returned."""
    replaced = move(data_dir, entry.origin) if entry.origin.exists() else None
    _rename(entry.path, entry.origin)
    return replaced


def delete(entry: Entry) -> None:
    trash = entry.path.with_name(TRASH)
    shutil.rmtree(trash, ignore_errors=True)
    _rename(entry.path, trash)
    shutil.rmtree(trash)


def finish_deletion(data_dir: str) -> None:
    """Deletes what is left of an entry if the process ended during `delete`."""
    shutil.rmtree(Path(data_dir, DIRECTORY, TRASH), ignore_errors=True)


def keep_forever(data_dir: str) -> None:
    """Exempts the entries from deletion, because the node goes on without having been refilled."""
    if list_entries(data_dir):
        _rename(Path(data_dir, DIRECTORY), Path(unused_path(f"{data_dir}/{DIRECTORY}-before-recovery")))


def put_back_command(entries: list[Entry]) -> str:
    """Returns the command that puts back each worker's earliest files, or "" if there are none."""
    earliest = {entry.origin: entry.path for entry in reversed(entries) if entry.origin.name != "catalog"}
    return f"nodedb-node putback {' '.join(str(earliest[origin]) for origin in sorted(earliest))}" if earliest else ""


def _add_entry(data_dir: str, source: Path, origin: Path) -> Path:
    number = 1 + max((entry.number for entry in list_entries(data_dir) if entry.origin == origin), default=0)
    target = Path(data_dir, DIRECTORY, ".".join((str(number), *origin.relative_to(data_dir).parts)))
    _rename(source, target)
    return target


def _rename(source: Path, target: Path) -> None:
    make_dirs(str(target.parent))
    source.rename(target)
    for directory in (target.parent, source.parent):
        sync_dir(str(directory))
