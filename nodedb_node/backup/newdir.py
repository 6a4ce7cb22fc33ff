"""Fills a new data directory, which may be the mount point of a volume. Does I/O.

Such a directory cannot be replaced, its parent may be read-only, and it may hold lost+found. So the files are made in a
directory within it, and then moved up. Invariant: node.json arrives last, so no node starts on a part of the files.
Until then WITHIN marks them as remains, which the next attempt removes. A failure leaves nothing behind.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from nodedb_node.backup.targets import rename_durably
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.datadir import locked, make_dirs

WITHIN = "new.partial"
NOT_DATA = ("LOCK", "lost+found")


def require_empty_dir(path: str, code: ExitCode = ExitCode.CANT_CREATE) -> None:
    """Raises StartError unless the directory is missing, empty, or holds only the remains of an earlier attempt."""
    if os.path.lexists(path) and not os.path.isdir(path):
        raise StartError(code, f"{path} exists and is not a directory: choose an empty --data-dir")
    names = _list_data_dir_entries(path) if os.path.isdir(path) else []
    if names and (WITHIN not in names or "node.json" in names):
        raise StartError(code, f"{path} is not empty, it holds '{min(names)}': choose an empty --data-dir")


@contextmanager
def new_data_dir(path: str, code: ExitCode = ExitCode.CANT_CREATE) -> Iterator[str]:
    """Yields an empty directory, whose contents move to `path` after the block. `code` is the exit code of a
    refusal."""
    path = os.path.abspath(path)
    require_empty_dir(path, code)
    existed, partial = os.path.isdir(path), os.path.join(path, WITHIN)
    with locked(path):
        require_empty_dir(path, code)
        try:
            _clear_directory(path)
            make_dirs(partial)
            yield partial
            for name in sorted(_list_data_dir_entries(partial), key=lambda name: name == "node.json"):
                rename_durably(os.path.join(partial, name), os.path.join(path, name))
        except BaseException:
            with suppress(OSError):  # a failed cleanup must not hide the original error
                _clear_directory(path)
                os.unlink(os.path.join(path, "LOCK"))
                if not existed:
                    os.rmdir(path)
            raise
        shutil.rmtree(partial)


def _list_data_dir_entries(path: str) -> list[str]:
    return [name for name in os.listdir(path) if name not in NOT_DATA]


def _clear_directory(path: str) -> None:
    """Empties the directory. node.json is removed first, and the WITHIN marker last."""
    for name in sorted(_list_data_dir_entries(path), key=lambda name: (name != "node.json", name == WITHIN)):
        one = Path(path, name)
        (shutil.rmtree if one.is_dir() else os.unlink)(one)
