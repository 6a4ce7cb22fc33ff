"""Builds nodedb_node._quic, the lanes' carrier, from csrc/net/quic*.c: optional, where ngtcp2 and GnuTLS have headers.

Its types are those of nodedb_node._native, so that a socket of one is the other's too; the functions for it (udp.c) are
compiled into both.
"""

import build_native
import build_objects
from cffi import FFI

ffi = FFI()
ffi.include(build_native.ffi)
ffi.cdef("\n".join(build_native.PART.findall((build_objects.CSRC / "net/quic.h").read_text())))
ffi.set_source(
    "nodedb_node._quic",
    "\n".join([*build_native.included, '#include "net/quic.h"']),
    sources=[
        *(str(path.relative_to(build_objects.ROOT)) for path in build_objects.quic_sources()),
        *("csrc/net/udp.c", "csrc/net/tunnel.c"),
    ],
    libraries=build_objects.QUIC_LIBRARIES,
    extra_compile_args=build_native.FLAGS,
)
