"""Opens an input file, which may be gzipped, and decodes its text. Does I/O: it reads the file."""

from __future__ import annotations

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
_UNDECODED = re.compile("[\udc80-\udcff]")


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


def _encoding_error_message(where: str, encoding: str) -> str:
    return (
        f"{where} is not {encoding.upper().removesuffix('-SIG')}: save the file as UTF-8, "
        "or name its code page, as in --encoding windows-1252"
    )
