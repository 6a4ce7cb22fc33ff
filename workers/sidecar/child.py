"""The start-up code inside a sidecar process, which exits with its worker. Does I/O: descriptors, signals and the
event loop.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from importlib import import_module

import msgspec
import uvloop

from nodedb_node import log
from nodedb_node.errors import ExitCode
from nodedb_node.host import heap
from nodedb_node.imports import without_garbage_collection
from nodedb_node.native import pin
from nodedb_node.native.kernels import set_key_family_table
from workers.sidecar import dependencies, link
from workers.sidecar.wire import Begin


def run(module: str) -> int:
    """Runs the module's coroutine `serve(fd, begin)`, or tells the worker why it cannot. argv: the stream's
    descriptor, the worker's pid, and the rest as msgpack in hexadecimal digits."""
    fd, parent, rest = int(sys.argv[1]), int(sys.argv[2]), bytes.fromhex(sys.argv[3])
    begin = msgspec.msgpack.decode(rest, type=Begin)
    log.setup(begin.name, begin.log_level, begin.log_format)
    heap.report_on_signal()
    os.environ["OPENBLAS_NUM_THREADS"] = "1"  # numpy would start a thread for each core, in each process
    try:
        with without_garbage_collection():
            serve = import_module(module).serve
    except Exception as error:  # noqa: BLE001 - a library may fail to load in any way
        log.exception("an import failed", error=error)
        link.send_startup_error(fd, dependencies.load_failure_message(begin.name.partition("-")[0], error))
        return ExitCode.UNAVAILABLE.value
    set_key_family_table(begin.families)
    pin.die_with_parent(parent)
    pin.set_process_name(f"nodedb-{begin.name}")
    with suppress(OSError):  # without pinning the process is only slower
        os.sched_setaffinity(0, begin.cores)
    uvloop.run(serve(fd, begin))
    return 0
