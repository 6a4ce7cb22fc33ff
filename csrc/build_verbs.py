"""Builds nodedb_node._verbs from csrc/net/verbs.c. It is optional, and needs the headers of libibverbs."""

import build_native
import build_objects
from cffi import FFI

ffi = FFI()
ffi.cdef("\n".join(build_native.PART.findall((build_objects.CSRC / "net/verbs.h").read_text())))
ffi.set_source(
    "nodedb_node._verbs",
    '#include "net/verbs.h"',
    sources=["csrc/net/verbs.c"],
    libraries=["ibverbs"],
    extra_compile_args=build_native.FLAGS,
)
