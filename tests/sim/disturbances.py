"""The simulator's side of csrc/engine/disturb.h: its marks, and the places that a run disturbs.

Only the C core that mutant.py or instrumented.py builds has them. With the node's own, nothing is disturbed or marked.
"""

import ctypes
import re
import sys
from functools import cache
from pathlib import Path

from csrc import build_objects

IMPLEMENTATION = Path(__file__).with_name("disturb.c")
FLAG = "-DND_SIMULATED"
USE = re.compile(r'\b(?:DISTURBS|DELAYS|MARK)\((?:e, )?"([\w-]+)"')


@cache
def sources() -> list[Path]:
    """The files of the core that the flag changes."""
    return [path for path in build_objects.core_files() if '"engine/disturb.h"' in path.read_text()]


def marks_in_source() -> set[str]:
    return {mark for path in sources() for mark in USE.findall(path.read_text())}


@cache
def _core() -> ctypes.CDLL | None:
    library = ctypes.CDLL(sys.modules["nodedb_node._native"].__file__)
    if not hasattr(library, "disturb_begin_run"):
        return None
    library.disturb_get_mark.restype = ctypes.c_char_p
    return library


def begin_run(seed: int | None) -> None:
    """seed: None disturbs nothing."""
    if core := _core():
        core.disturb_begin_run(ctypes.c_uint64(0 if seed is None else seed << 32 | 1))


def marks_of_run() -> dict[str, int]:
    counts: dict[str, int] = {}
    count = ctypes.c_uint64()
    core = _core()
    while core and (name := core.disturb_get_mark(len(counts), ctypes.byref(count))):
        counts[name.decode()] = count.value
    return counts
