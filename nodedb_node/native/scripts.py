"""csrc/turn/eval.h: the scripts that a worker keeps, and the functions that it knows."""

import struct
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from msgspec import Struct

from nodedb_node._native import ffi, lib
from nodedb_node.native.engine import Engine


class Loaded(NamedTuple):
    """A script that is kept, or why it is none."""

    text: bytes  # its hash in hexadecimal digits
    error: str


class Function(Struct, frozen=True, array_like=True):
    """As redis.register_function was told it."""

    name: str
    description: str | None
    flags: tuple[str, ...]


FLAGS = {
    "no-writes": lib.ND_SCRIPT_NO_WRITES,
    "allow-oom": lib.ND_SCRIPT_ALLOW_OOM,
    "allow-stale": lib.ND_SCRIPT_ALLOW_STALE,
    "no-cluster": lib.ND_SCRIPT_NO_CLUSTER,
    "allow-cross-slot-keys": lib.ND_SCRIPT_ALLOW_CROSS_SLOT,
}
NONE = 0xFFFFFFFF


def _runs_on(owner: Any) -> None:
    ffi.from_handle(owner)()


ffi.def_extern("nd_script_runs_on")(_runs_on)


class Scripts:
    """The scripts of one worker."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._hash, self._len = ffi.new("char[41]"), ffi.new("uint64_t *")
        self._found = ffi.new("const uint8_t **")

    def limit(self, cpu_ms: int, keep_alive: Callable[[], None]) -> None:
        """Sets the CPU time that a script may take. `keep_alive` is called about every 100 ms from within a script that
        runs on; it must not raise, and must not use the engine or the store."""
        self._keep_alive = ffi.new_handle(keep_alive)
        lib.nd_engine_script_keep_alive(self._engine.handle, lib.nd_script_runs_on, self._keep_alive)
        lib.nd_engine_script_ms(self._engine.handle, cpu_ms)

    def load(self, text: bytes) -> Loaded:
        error = lib.nd_engine_script_load(self._engine.handle, text, len(text), self._hash)
        return Loaded(b"", ffi.string(error).decode("latin-1")) if error else Loaded(ffi.string(self._hash), "")

    def text(self, sha: bytes) -> bytes | None:
        """None: this worker does not know the hash."""
        text = lib.nd_engine_script_text(self._engine.handle, sha, len(sha), self._len)
        return bytes(ffi.buffer(text, self._len[0])) if text else None

    def wanted(self, conn: int, gen: int) -> tuple[int, list[bytes]] | None:
        """The list of keys that the connection's script waits for: a database, and the command that makes it."""
        found = lib.nd_engine_list_wanted(self._engine.handle, conn, gen, self._len)
        if not found:
            return None
        data, at, words = bytes(ffi.buffer(found, self._len[0])), 1, list[bytes]()
        while at < len(data):
            (size,) = struct.unpack_from("=I", data, at)
            words.append(data[at + 4 : at + 4 + size])
            at += 4 + size
        return data[0], words

    def give(self, conn: int, gen: int, keys: bytes) -> None:
        """The list, or the error that the script gets in its place."""
        lib.nd_engine_list_give(self._engine.handle, conn, gen, keys, len(keys))

    def forget(self) -> None:
        lib.nd_engine_scripts_forget(self._engine.handle)

    def count(self) -> tuple[int, int]:
        """How many, and the bytes that they take."""
        scripts, size = ffi.new("uint64_t *"), ffi.new("uint64_t *")
        lib.nd_engine_scripts_count(self._engine.handle, scripts, size)
        return int(scripts[0]), int(size[0])

    def functions(self, library: bytes) -> tuple[Function, ...] | str:
        """The functions that the text of a library registers, or the error that says why it cannot be loaded."""
        error = lib.nd_engine_library(self._engine.handle, library, len(library), self._found, self._len)
        if error:
            return str(ffi.string(error), "latin-1")
        data, at, found = bytes(ffi.buffer(self._found[0], self._len[0])), 0, list[Function]()
        while at < len(data):
            flags, size = struct.unpack_from("=II", data, at)
            name, at = data[at + 8 : at + 8 + size].decode(), at + 8 + size
            (size,) = struct.unpack_from("=I", data, at)
            about = None if size == NONE else data[at + 4 : at + 4 + size].decode("utf-8", "replace")
            at += 4 if size == NONE else 4 + size
            found.append(Function(name, about, tuple(flag for flag, bit in FLAGS.items() if flags & bit)))
        return tuple(found)

    def know(self, functions: Iterable[tuple[bytes, str]]) -> None:
        """FCALL finds these, each the text of its library and its name, and no others."""
        lib.nd_engine_functions_begin(self._engine.handle)
        for library, name in functions:
            lib.nd_engine_function(self._engine.handle, library, len(library), name.encode(), len(name))
