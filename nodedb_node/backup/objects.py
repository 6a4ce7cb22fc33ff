"""Opens a directory or a bucket as an object store, for old samples and for the archive. Does I/O: storage."""

from __future__ import annotations

import errno
import os
import re
from datetime import timedelta
from pathlib import Path
from typing import Any

from obstore.store import from_url

TRIES = 8  # retries after the first attempt, with pauses that grow from 0.1 s to PAUSE_S_MAX
PAUSE_S_MAX = 5.0
REQUEST_S = 60.0  # the timeout of a request, including its retries
CONNECT_S = 5.0
UPLOAD_BYTES_PER_S = 64 << 10  # the slowest link on which an upload ends in time
DOWNLOAD_S = 86_400.0  # a download ends sooner only if it stalls
ENDPOINTS = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
SHOWN = 200  # characters of the storage's error message that are shown
FOREIGN = (errno.EACCES, errno.EINVAL)  # errors for folders that are unreadable, or that cannot be synced


def upload_timeout_s(size: int) -> float:
    """How long an upload of so many bytes may take. Sizes are rounded up, so that few stores serve all of them."""
    return REQUEST_S / 2 + (1 << max(16, size.bit_length())) / UPLOAD_BYTES_PER_S


def open_object_store(url: str, *, create: bool = True, upload_s: float = 0.0) -> Any:
    """Opens an object store. `create` makes a missing directory. `upload_s` is the timeout of one upload attempt, since
    the library cannot see an upload's progress. Buckets take their keys and endpoint from the AWS_* variables."""
    if url.startswith("file:"):
        return from_url(url, mkdir=create)
    is_plain = any(os.environ.get(name, "").startswith("http:") for name in ENDPOINTS)
    allowed = os.environ.get("AWS_ALLOW_HTTP", "true" if is_plain else "").lower() in ("1", "true", "on", "yes", "y")
    if is_plain and not allowed:
        raise ValueError("the endpoint begins with http:, which AWS_ALLOW_HTTP forbids")
    once = timedelta(seconds=REQUEST_S / 2)
    return from_url(
        url,
        config={"disable_bulk_delete": True},  # Google's and Alibaba's stores lack DeleteObjects
        client_options={
            "timeout": timedelta(seconds=upload_s or DOWNLOAD_S),
            "read_timeout": timedelta(seconds=upload_s) or once,
            "connect_timeout": timedelta(seconds=CONNECT_S),
            "allow_http": allowed,
        },
        retry_config={
            "max_retries": TRIES,
            "retry_timeout": once,
            "backoff": {"max_backoff": timedelta(seconds=PAUSE_S_MAX)},
        },
    )


class ObjectStoreCache:
    """Caches the object stores for uploads to one URL, one for each size-dependent timeout."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._stores: dict[float, Any] = {}

    def store_for_upload_size(self, size: int) -> Any:
        if (seconds := upload_timeout_s(size)) not in self._stores:
            self._stores[seconds] = open_object_store(self._url, create=False, upload_s=seconds)
        return self._stores[seconds]


def fsync_path(path: Path) -> None:
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def sync_with_parents(place: Path) -> None:
    """Syncs a file and its parent folders, which may be new. The library does not, and the log is about to refer to the
    object."""
    fsync_path(place)
    for folder in place.parents:
        try:
            fsync_path(folder)
        except OSError as error:
            if error.errno not in FOREIGN:
                raise


def summarize_storage_error(error: Exception) -> str:
    """Shortens a storage error to one line. The library puts the URL first and the store's answer last, and then all
    that it tried."""
    said = " ".join(str(error).partition("Debug source:")[0].split())
    if code := re.search(r"<Code>(.+?)</Code>", said):
        message = re.search(r"<Message>(.+?)</Message>", said)
        return f"{code[1]}: {message[1]}"[:SHOWN] if message else code[1][:SHOWN]
    return said if len(said) <= SHOWN else f"{said[: SHOWN // 3]} ... {said[-2 * SHOWN // 3 :]}"
