"""Reads and replaces files of which the disk cannot read some sectors. Does I/O."""

import errno
import os
from contextlib import suppress

BLOCK_BYTES = 4096


def read_into(fd: int, view: memoryview) -> int | None:
    """Fills `view` from the start of the file, with zeros for what is unreadable or missing. Returns the offset of the
    first such block, or None if there is none."""
    first_bad, done = None, 0
    while done < len(view):
        block = view[done : done - done % BLOCK_BYTES + BLOCK_BYTES]
        count = _try_read(fd, view[done:], done) or _try_read(fd, block, done)
        if not count:
            block[:] = bytes(len(block))
            first_bad = done if first_bad is None else first_bad
        done += count or len(block)
    return first_bad


def read_file(path: str, size: int | None = None) -> tuple[bytes, int | None]:
    """Returns the file's bytes, at most `size`, and the result of `read_into`."""
    with open(path, "rb", buffering=0) as file:
        whole = os.fstat(file.fileno()).st_size
        view = memoryview(bytearray(whole if size is None else min(size, whole)))
        first_bad = read_into(file.fileno(), view)
    return bytes(view), first_bad


def replace_file(path: str, data: bytes) -> None:
    """Replaces the file by a synced one on other sectors. The caller syncs the directory."""
    with open(os.open(f"{path}.tmp", os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o640), "wb") as file:
        with suppress(FileNotFoundError, PermissionError):  # root may repair the files of the node's user
            old = os.stat(path)
            os.fchown(file.fileno(), old.st_uid, old.st_gid)
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    os.rename(f"{path}.tmp", path)


def _try_read(fd: int, view: memoryview, offset: int) -> int:
    try:
        return os.preadv(fd, [view], offset)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return 0
