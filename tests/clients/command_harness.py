"""Runs commands through the C command layer on a store in a directory, without a node around it.

The shared library is linked from the extension's objects. Commands that Python answers raise here.
"""

import ctypes
import os
from functools import cache
from pathlib import Path

from csrc import build_objects
from workers.commands.table import ROWS

FLAGS = ("-std=gnu23", "-O1", "-g", *build_objects.machine_flags(), "-fPIC", "-Wall", "-Wno-unused-parameter")


@cache
def build_library() -> Path:
    """The path of the library, brought up to date once per process."""
    directory = build_objects.BUILD / "harness"
    objects = build_objects.compile_all([Path(__file__).resolve().with_suffix(".c")], ["gcc", *FLAGS], directory)
    objects += [build_objects.object_path(path, build_objects.EXTENSION_OBJECTS) for path in build_objects.core_files()]
    return build_objects.link(["gcc", "-shared"], objects, build_objects.LIBRARIES, directory / "harness.so")


class Harness:
    """A store with a command table. Call close(), or use it as a context manager."""

    def __init__(self, directory: Path) -> None:
        self._lib = ctypes.CDLL(str(build_library()))
        self._lib.harness_open.restype = ctypes.c_void_p
        self._lib.harness_run.restype = ctypes.c_int64
        self._lib.harness_hash.restype = self._lib.harness_blocking_reads.restype = ctypes.c_uint64
        self._lib.harness_due.restype = self._lib.harness_wants.restype = ctypes.c_int64
        handle = self._lib.harness_open(str(directory).encode())
        if handle is None:
            raise OSError(f"no store could be opened in {directory}")
        self._handle = ctypes.c_void_p(handle)
        self._fill_table()

    def _fill_table(self) -> None:
        for row in ROWS:
            keys = (ctypes.c_int * 7)(
                *row.legacy_key_range,
                row.store_keyword_index,
                bool(row.keys_follow_streams_keyword),
                row.numkeys_index,
                row.numkeys_step,
            )
            name, flags, function = row.name.encode(), ctypes.c_uint32(int(row.flags)), row.function.encode()
            assert self._lib.harness_add(self._handle, name, row.id, row.arity, flags, function, keys) == 0, row.name

    def run(self, *argv: bytes, now_ms: int = 1_000_000, seed: int = 1, resp: int = 2) -> bytes:
        """The RESP bytes of one command's reply."""
        count = len(argv)
        pointers = (ctypes.c_char_p * count)(*argv)
        lengths = (ctypes.c_uint32 * count)(*map(len, argv))
        out = ctypes.c_char_p()
        length = self._lib.harness_run(
            self._handle,
            ctypes.c_uint32(count),
            pointers,
            lengths,
            ctypes.c_int64(now_ms),
            ctypes.c_uint64(seed),
            ctypes.c_uint8(resp),
            ctypes.byref(out),
        )
        if length < 0:
            raise OSError(-length, os.strerror(-length))
        return ctypes.string_at(out, length)

    def level(self, level: int) -> None:
        """Sets the apply level of later writes. The default is the newest."""
        self._lib.harness_level(self._handle, ctypes.c_uint32(level))

    def due(self, key: bytes, after_ms: int) -> bytes:
        """Returns the parts of a series that are old enough for object storage (csrc/commands/series/cold.h)."""
        out = ctypes.c_char_p()
        sizes = ctypes.c_uint32(len(key)), ctypes.c_int64(after_ms)
        length = self._lib.harness_due(self._handle, key, *sizes, ctypes.byref(out))
        assert length >= 0
        return ctypes.string_at(out, length)

    def wants(self) -> bytes:
        """Returns the archived parts of series that commands have needed since the last call."""
        out = ctypes.c_char_p()
        length = self._lib.harness_wants(self._handle, ctypes.byref(out))
        return ctypes.string_at(out, length)

    def fetched(self, part: bytes) -> None:
        """Puts an archived part of a series into the cache."""
        self._lib.harness_fetched(self._handle, part, ctypes.c_uint32(len(part)))

    def forget(self) -> None:
        """Empties the cache of archived parts."""
        self._lib.harness_forget(self._handle)

    def go_cold(self) -> None:
        """From now on each command is probed, and has its rows fetched first (csrc/groups/queues/parking.h)."""
        assert self._lib.harness_go_cold(self._handle) == 0

    def evict(self) -> None:
        """Leaves all rows on disk only."""
        assert self._lib.harness_evict(self._handle) == 0

    def rounds(self) -> int:
        """How many fetches the last command waited for."""
        return int(self._lib.harness_rounds(self._handle))

    def blocking_reads(self) -> int:
        """How many rows were read from disk without a fetch."""
        return int(self._lib.harness_blocking_reads(self._handle))

    def slot_of(self, key: bytes) -> int:
        return int(self._lib.harness_slot(key, ctypes.c_uint32(len(key))))

    def hash_of(self, key: bytes) -> int:
        """The state hash of the rows in the key's vShard."""
        return int(self._lib.harness_hash(self._handle, key, ctypes.c_uint32(len(key))))

    def close(self) -> None:
        """Closes the store; the directory is the caller's."""
        self._lib.harness_close(self._handle)

    def __enter__(self) -> Harness:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()
