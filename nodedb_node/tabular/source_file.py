"""Opens an input file, which may be gzipped, and finds its text encoding. Does I/O: it reads the file."""

from __future__ import annotations

import codecs
import gzip
import io
import os
import re
import stat
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import IO, cast

from nodedb_node.tabular.rows import FileError

CHUNK_BYTES = 1 << 20
LINE_MAX = 16 << 20  # the most characters in a line; a command cannot be larger
WINDOWS = "windows-1252"
MARKS = [
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
]
_UNDECODED = re.compile("[\udc80-\udcff]")
# In Western text, bytes above 127 come singly or in pairs, and these ones do not occur beside letters.
_NOT_WESTERN = re.compile(
    rb"[\x80-\xff]{4}|[\x81\x8d\x8f\x90\x9d]|[a-z][\x82-\x84\x86-\x8e\x95\x98\x9f\xa1-\xa8\xac\xaf\xb1\xb6\xb8\xbc-\xbe]"
    rb"|[a-z][\xb3\xb9\xbf\xc0-\xde][a-z\xe0-\xff]|[\xc2-\xdf][\x80-\x90\x9a-\xbf]"
)


class SourceFile:
    """A file that is read several times. `progress` is called with the fraction that has been read in the current
    pass."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.progress: Callable[[float], None] = lambda share: None
        self._status = os.stat(path)
        if not stat.S_ISREG(self._status.st_mode):
            raise FileError("it is not a regular file, and the import reads it more than once: save it first")
        with open(path, "rb") as file:
            self._gzipped = file.read(2) == b"\x1f\x8b"
        with self.open_binary() as file:
            self.head = file.read(4096)

    @contextmanager
    def open_binary(self) -> Iterator[IO[bytes]]:
        with open(self.path, "rb") as self._raw:
            now = os.fstat(self._raw.fileno())
            if (now.st_size, now.st_mtime_ns) != (self._status.st_size, self._status.st_mtime_ns):
                raise FileError("it has changed since the import began")
            try:
                yield cast(IO[bytes], gzip.GzipFile(fileobj=self._raw)) if self._gzipped else self._raw
            except (gzip.BadGzipFile, EOFError, zlib.error) as error:
                raise FileError(f"its gzip data is damaged or cut off: {error}") from None

    def lines(self, encoding: str) -> Iterator[str]:
        """Yields the decoded lines with their line endings, which may be LF, CRLF or CR."""
        with self.open_binary() as file:
            text, number = io.TextIOWrapper(file, encoding, "surrogateescape", newline=""), 0
            try:
                while line := text.readline(LINE_MAX):
                    number += 1
                    if len(line) == LINE_MAX:
                        raise FileError(f"line {number} is longer than {LINE_MAX >> 20} MiB")
                    if not line.isascii() and _UNDECODED.search(line):
                        raise FileError(_encoding_error_message(f"line {number}", encoding))
                    if number % 1024 == 0:
                        self.progress(self._raw.tell() / self._status.st_size)
                    yield line.removeprefix("\ufeff") if number == 1 else line
                self.progress(1)
            except UnicodeError:
                raise FileError(_encoding_error_message(f"the text after line {number}", encoding)) from None

    def chunks(self, encoding: str, errors: str = "strict") -> Iterator[str]:
        """Yields the text in pieces, for a format whose lines may have any length."""
        with self.open_binary() as file:
            text = io.TextIOWrapper(file, encoding, errors, newline="")
            try:
                yield text.read(1).removeprefix("\ufeff")
                while chunk := text.read(CHUNK_BYTES):
                    self.progress(self._raw.tell() / self._status.st_size)
                    yield chunk
            except UnicodeError:
                raise FileError(_encoding_error_message("its text", encoding)) from None

    def detect_encoding(self) -> str:
        """Returns UTF-8, unless the file shows that it is UTF-16, UTF-32 or Western text from Windows."""
        if marked := next((name for mark, name in MARKS if self.head.startswith(mark)), None):
            return marked
        for name, high_bytes in (("utf-16-le", self.head[1::2]), ("utf-16-be", self.head[::2])):
            if 2 * high_bytes.count(0) > len(high_bytes):
                return name
        utf8, is_utf8 = codecs.getincrementaldecoder("utf-8")(), True
        with self.open_binary() as file:
            while chunk := file.read(CHUNK_BYTES):
                if not chunk.isascii() and _NOT_WESTERN.search(chunk):
                    return "utf-8"
                try:
                    utf8.decode(chunk)
                except UnicodeDecodeError:
                    is_utf8 = False
        return "utf-8" if is_utf8 else WINDOWS


def _encoding_error_message(where: str, encoding: str) -> str:
    return f"{where} is not {encoding.upper()}: name the file's encoding, as in --encoding windows-1251"
