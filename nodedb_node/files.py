"""Detects whether files have been replaced or modified, and finds unused names. Does I/O: stat.

Invariant: a check costs one stat per file and reads nothing. A file that is briefly missing while it is replaced counts
as changed when it returns.
"""

import itertools
import os
from collections.abc import Sequence


class WatchedFiles:
    """Detects changes to a set of files that are used together."""

    def __init__(self, paths: Sequence[str]) -> None:
        self._paths = [path for path in paths if path]
        self._seen = self._stat_files()

    def changed(self) -> bool:
        """Whether a file has changed since the last call or construction. It is False while any file is
        inaccessible."""
        now = self._stat_files()
        if now == self._seen or None in now:
            return False
        self._seen = now
        return True

    def _stat_files(self) -> list[tuple[int, int, int] | None]:
        return [_file_mtime_size_inode(path) for path in self._paths]


def _file_mtime_size_inode(path: str) -> tuple[int, int, int] | None:
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_mtime_ns, found.st_size, found.st_ino


def unused_path(path: str) -> str:
    """Returns `path`, or if that exists the first of `path.2`, `path.3` … that does not."""
    names = itertools.chain([path], (f"{path}.{number}" for number in itertools.count(2)))
    return next(name for name in names if not os.path.lexists(name))
