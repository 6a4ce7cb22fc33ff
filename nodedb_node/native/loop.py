"""csrc/turn/loop.h: lets C do the waiting of a worker's event loop. Does I/O: it looks up libuv's functions."""

import ctypes
from typing import Any

import uvloop.loop

from nodedb_node._native import ffi, lib
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.native.wake import NativeEventLoop, raise_if_errno


def attach(turns: NativeEventLoop, loop: object) -> None:
    """Makes this uvloop run the turns, for the rest of the process's life."""
    module: Any = uvloop.loop
    library, functions = ctypes.CDLL(module.__file__), ffi.new("nd_libuv *")
    try:
        for name, field in ffi.typeof("nd_libuv").fields:
            setattr(functions, name, ffi.cast(field.type, ctypes.cast(library[name], ctypes.c_void_p).value))
        capsule = module.libuv_get_loop_t_ptr(loop)
    except AttributeError as error:
        line = f"this build of uvloop hides libuv ({error}); install the version in constraints.txt"
        raise StartError(ExitCode.CONFIG, line) from error
    signature = ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.py_object, ctypes.c_char_p)
    address = signature(("PyCapsule_GetPointer", ctypes.pythonapi))(capsule, None)
    raise_if_errno(lib.nd_loop_attach(turns.handle, functions, ffi.cast("void *", address)))
