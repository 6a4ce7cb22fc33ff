"""The files of the node's journal (csrc/wal/journal.h), and the appends that it holds for one log. Does I/O.

Invariant: a log depends on the journal only while its directory has a session file, and then only on the records of
that session. Whoever reads such a log lays those records over its segments. docs/internals/formats/wal.md has the
formats.
"""

import errno
import fcntl
import os
import secrets
import struct
from collections.abc import Iterator
from contextlib import suppress

from nodedb_node import log
from nodedb_node.native import wal
from nodedb_node.native.kernels import crc32c
from nodedb_node.native.walio import journal_file_bytes
from nodedb_node.storage import unreadable

NAME = "journal"
SESSION_FILE = f"wal-{0:016d}"  # versions without a journal take it for a segment of a newer format, and refuse the log
SESSION_MAGIC, SESSION_VERSION = b"NDWALSEG", 2
JOURNAL_MAGIC, JOURNAL_VERSION = b"NDJOURNL", 1
HEADER = struct.Struct("<8sIIQQ")  # of both files: magic, version, CRC, the journal's id, and its size or the session
RECORD = struct.Struct("<IHHQQQ")  # `record` in csrc/wal/journal.c
SESSION_OFFSET = 8  # within a record
SEGMENT_SPAN = 1 << 32  # a position is segment * SEGMENT_SPAN + offset


def path_for_log(log_dir: str) -> str:
    """Returns the journal of the log in layout-N/worker-I/wal."""
    return os.path.abspath(os.path.join(log_dir, os.pardir, os.pardir, NAME))


def _encode_header(magic: bytes, version: int, journal_id: int, value: int) -> bytes:
    def with_crc(crc: int) -> bytes:
        return HEADER.pack(magic, version, crc, journal_id, value).ljust(wal.HEADER_BYTES, b"\0")

    return with_crc(crc32c(with_crc(0)))


def _decode_header(magic: bytes, version: int, raw: bytes) -> tuple[int, int]:
    """Returns the journal's id and the other value, or zeros if the header is not valid."""
    *_, journal_id, value = HEADER.unpack(raw[: HEADER.size].ljust(HEADER.size))
    return (journal_id, value) if raw.startswith(_encode_header(magic, version, journal_id, value)) else (0, 0)


def _read(path: str, size: int | None = None) -> tuple[bytes, int | None]:
    """As unreadable.read_file, but a missing file counts as empty."""
    with suppress(FileNotFoundError):
        return unreadable.read_file(path, size)
    return b"", None


def random_id() -> int:
    return secrets.randbits(64) | 1


def read_id(path: str) -> int:
    """Returns the journal's id, or 0 if the file is missing, has a damaged header or has another size than it says."""
    journal_id, size = _decode_header(JOURNAL_MAGIC, JOURNAL_VERSION, _read(path, wal.HEADER_BYTES)[0])
    return journal_id if journal_id and size == os.path.getsize(path) else 0


def prepare(path: str, workers: int) -> None:
    """Makes the journal whole, before any worker starts. A damaged one keeps its records but gets a new id, by which
    the logs that depend on it notice the damage. The caller syncs the directory."""
    old, first_bad = _read(path)
    if first_bad is None and read_id(path):
        return
    if first_bad is not None:  # the error may pass, and the file may have the only copy of some writes
        os.link(path, aside := f"{path}.unreadable-{os.stat(path).st_ctime_ns}")
        log.error("the journal has an unreadable sector, so it is replaced", offset=first_bad, kept_as=aside)
    size = max(journal_file_bytes(workers), len(old))
    header = _encode_header(JOURNAL_MAGIC, JOURNAL_VERSION, random_id(), size)
    unreadable.replace_file(path, (header + old[len(header) :]).ljust(size, b"\0"))


def open_for_writing(path: str, worker: int) -> int:
    """Returns a descriptor for the worker's batches. It has a lock that a write in flight keeps after the death of its
    process, so this waits for the last write of the worker's predecessor."""
    try:
        fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC | os.O_DIRECT | os.O_DSYNC)
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    fcntl.fcntl(fd, fcntl.F_OFD_SETLKW, struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, worker, 1, 0))
    return fd


def encode_session(journal_id: int, session: int) -> bytes:
    return _encode_header(SESSION_MAGIC, SESSION_VERSION, journal_id, session)


def read_session_file(log_dir: str) -> bytes | None:
    with suppress(FileNotFoundError):
        return unreadable.read_file(os.path.join(log_dir, SESSION_FILE))[0]
    return None


def _session_records(data: bytes, session: int) -> Iterator[tuple[int, int, bytes]]:
    """Yields (position, acknowledged position, append) for the session's valid records, wherever they are."""
    mark, found = session.to_bytes(8, "little"), SESSION_OFFSET
    while (found := data.find(mark, found + 1)) >= 0:
        body = found - SESSION_OFFSET + RECORD.size
        if body <= len(data):
            crc, stored, size, _, position, acknowledged = RECORD.unpack_from(data, body - RECORD.size)
            if crc == crc32c(data[body - RECORD.size + 4 : body + stored]):
                yield position, acknowledged, data[body : body + stored].ljust(size, b"\0")


class JournaledAppends:
    """What the journal holds for one log. Only one segment matters, as a worker syncs a segment before it leaves it."""

    def __init__(self, log_dir: str) -> None:
        self.path = path_for_log(log_dir)
        self.session_file = read_session_file(log_dir)
        self.segment = 0
        self.appends: dict[int, bytes] = {}  # by offset
        self.damage = ""  # why acknowledged appends may be missing; final once all segments have passed `restore`
        self._acknowledged = 0
        if self.session_file is not None:
            self._load(*_decode_header(SESSION_MAGIC, SESSION_VERSION, self.session_file))

    def _load(self, journal_id: int, session: int) -> None:
        if not session:
            self.damage = f"the log's session file {SESSION_FILE} is damaged"
            return
        if read_id(self.path) != journal_id:
            self.damage = "the journal was removed, truncated, overwritten or unreadable while the log depended on it"
        data, first_bad = _read(self.path)
        if first_bad is not None:  # nothing shows whether the last acknowledged batch was there
            self.damage = f"the disk cannot read the journal at offset {first_bad}"
        records = list(_session_records(data, session))
        self._acknowledged = max((acknowledged for _, acknowledged, _ in records), default=0)
        self.segment = max((max(record[:2]) for record in records), default=0) // SEGMENT_SPAN
        self.appends = {at % SEGMENT_SPAN: data for at, _, data in records if at // SEGMENT_SPAN == self.segment}

    def restore(self, number: int, view: memoryview) -> None:
        """Lays the appends over the bytes of a segment."""
        if number != self.segment:
            return
        header = wal.decode_segment_header(view)
        if not isinstance(header, wal.SegmentHeader) or (header.number, header.bytes) != (number, len(view)):
            self.appends = {}  # the reader refuses this file
            return
        for offset, append in self.appends.items():
            view[offset : offset + len(append)] = append
        segment, offset = divmod(self._acknowledged, SEGMENT_SPAN)
        if segment == number and wal.valid_append_at(view, offset, header.segment_id) is None:
            self.damage = f"the journal has lost the acknowledged append at offset {offset} of segment {number}"
