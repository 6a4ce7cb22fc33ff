"""csrc/turn/eval.h: the scripts that a worker keeps, and the functions that it knows."""

import struct
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from msgspec import Struct

from nodedb_node._native import ffi, lib
from nodedb_node.native.engine import Engine


class LoadResult(NamedTuple):
    """The result of loading a script: its hash, or an error."""

    text: bytes  # the script's SHA-1 in hexadecimal
    error: str


class LuaFunction(Struct, frozen=True, array_like=True):
    """A function, as declared with redis.register_function."""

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


def _call_keep_alive(owner: Any) -> None:
    ffi.from_handle(owner)()


ffi.def_extern("nd_script_runs_on")(_call_keep_alive)


class ScriptCache:
    """One worker's cache of Lua scripts and functions."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._hash, self._len = ffi.new("char[41]"), ffi.new("uint64_t *")
        self._found = ffi.new("const uint8_t **")

    def set_cpu_limit(self, cpu_ms: int, keep_alive: Callable[[], None]) -> None:
        """Sets the CPU time that a script may take. `keep_alive` is called about every 100 ms from within a script that
        runs on; it must not raise, and must not use the engine or the store."""
        self._keep_alive = ffi.new_handle(keep_alive)
        lib.nd_engine_script_keep_alive(self._engine.handle, lib.nd_script_runs_on, self._keep_alive)
        lib.nd_engine_set_script_time_limit(self._engine.handle, cpu_ms)

    def next_time_us(self) -> int:
        """The reply to TIME, which is in order with those that this node's scripts get."""
        return int(lib.nd_engine_next_time_us(self._engine.handle))

    def load(self, text: bytes) -> LoadResult:
        error = lib.nd_engine_script_load(self._engine.handle, text, len(text), self._hash)
        return LoadResult(b"", ffi.string(error).decode("latin-1")) if error else LoadResult(ffi.string(self._hash), "")

    def text(self, sha: bytes) -> bytes | None:
        """Returns the source of the script with this hash, or None if this worker has not cached it."""
        text = lib.nd_engine_script_text(self._engine.handle, sha, len(sha), self._len)
        return bytes(ffi.buffer(text, self._len[0])) if text else None

    def requested_key_list(self, conn: int, gen: int) -> tuple[int, list[bytes]] | None:
        """If the connection's script is waiting for a key list, returns the database and the command that
        produces it."""
        found = lib.nd_engine_pending_keyspace_request(self._engine.handle, conn, gen, self._len)
        if not found:
            return None
        data, at, words = bytes(ffi.buffer(found, self._len[0])), 1, list[bytes]()
        while at < len(data):
            (size,) = struct.unpack_from("=I", data, at)
            words.append(data[at + 4 : at + 4 + size])
            at += 4 + size
        return data[0], words

    def supply_key_list(self, conn: int, gen: int, keys: bytes) -> None:
        """Supplies the key list that the connection's script is waiting for, or an error reply."""
        lib.nd_engine_answer_keyspace_request(self._engine.handle, conn, gen, keys, len(keys))

    def flush_cache(self) -> None:
        lib.nd_engine_scripts_forget(self._engine.handle)

    def count(self) -> tuple[int, int]:
        """Returns the number of cached scripts and their size in bytes."""
        scripts, size = ffi.new("uint64_t *"), ffi.new("uint64_t *")
        lib.nd_engine_scripts_count(self._engine.handle, scripts, size)
        return int(scripts[0]), int(size[0])

    def functions(self, library: bytes) -> tuple[LuaFunction, ...] | str:
        """The functions that the text of a library registers, or the error that says why it cannot be loaded."""
        error = lib.nd_engine_inspect_library(self._engine.handle, library, len(library), self._found, self._len)
        if error:
            return str(ffi.string(error), "latin-1")
        data, at, found = bytes(ffi.buffer(self._found[0], self._len[0])), 0, list[LuaFunction]()
        while at < len(data):
            flags, size = struct.unpack_from("=II", data, at)
            name, at = data[at + 8 : at + 8 + size].decode(), at + 8 + size
            (size,) = struct.unpack_from("=I", data, at)
            about = None if size == NONE else data[at + 4 : at + 4 + size].decode("utf-8", "replace")
            at += 4 if size == NONE else 4 + size
            found.append(LuaFunction(name, about, tuple(flag for flag, bit in FLAGS.items() if flags & bit)))
        return tuple(found)

    def set_functions(self, functions: Iterable[tuple[bytes, str]]) -> None:
        """Replaces the functions that FCALL can call. Each is given as (library source, function name)."""
        lib.nd_engine_clear_functions(self._engine.handle)
        for library, name in functions:
            lib.nd_engine_add_function(self._engine.handle, library, len(library), name.encode(), len(name))
