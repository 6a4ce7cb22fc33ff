"""Opens a directory or a bucket as an object store, for old samples and for the archive. World file: storage."""

from __future__ import annotations

import errno
import os
from datetime import timedelta
from pathlib import Path
from typing import Any

from obstore.store import from_url

TRIES = 8  # after the first one; their pauses grow from 0.1 s to PAUSE_S_MAX
PAUSE_S_MAX = 5.0
REQUEST_S = 60.0  # for a request with all its tries
CONNECT_S = 5.0
SHOWN = 200  # characters of what storage says
FOREIGN = (errno.EACCES, errno.EINVAL)  # folders that we may not read, or whose file system syncs none


def open_store(url: str, *, create: bool = True) -> Any:
    """create: a missing directory is made. Buckets take their keys and endpoint from the variables AWS_…"""
    if url.startswith("file:"):
        return from_url(url, mkdir=create)
    plain = os.environ.get("AWS_ENDPOINT_URL", "").startswith("http:")
    once = timedelta(seconds=REQUEST_S / 2)
    return from_url(
        url,
        client_options={"timeout": once, "connect_timeout": timedelta(seconds=CONNECT_S), "allow_http": plain},
        retry_config={
            "max_retries": TRIES,
            "retry_timeout": once,
            "backoff": {"max_backoff": timedelta(seconds=PAUSE_S_MAX)},
        },
    )


def sync(path: Path) -> None:
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def settle(place: Path) -> None:
    """Returns once a file is on disk, with the folders above it, which may be new: the library leaves that to the
    kernel, and the log names the object next."""
    sync(place)
    for folder in place.parents:
        try:
            sync(folder)
        except OSError as error:
            if error.errno not in FOREIGN:
                raise


def why(error: Exception) -> str:
    """The first line of what the library says, which may go on with all that it tried."""
    return " ".join(str(error).split())[:SHOWN]
