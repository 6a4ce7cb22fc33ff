"""csrc/store/salvage.h: copies what is readable of a damaged store. Does I/O."""

import os
import re
from pathlib import Path
from typing import Any, NamedTuple

from nodedb_node._native import ffi, lib
from nodedb_node.native.shm import check
from nodedb_node.partition import VSHARDS


class SalvageResult(NamedTuple):
    """The result of salvaging a damaged vShard."""

    vshard: int
    keys_lost: int
    pages_lost: int
    lost: list[bytes]  # those of the lost keys whose names could be read
    doubtful: list[bytes]  # saved keys, some of which may be wrong or outdated
    has_failed_writes: bool = False  # some committed writes could not be applied


def _parse_key_names(data: bytes) -> list[bytes]:
    names, at = set(), 0
    while at < len(data):
        end = at + 4 + int.from_bytes(data[at : at + 4], "little")
        names.add(data[at + 4 : end])
        at = end
    return sorted(names)


def _convert_salvage_result(vshard: int, found: Any) -> SalvageResult:
    data = bytes(ffi.buffer(found.names, found.names_bytes)) if found.names_bytes else b""
    lost, doubtful = _parse_key_names(data[: found.lost_bytes]), _parse_key_names(data[found.lost_bytes :])
    return SalvageResult(vshard, found.keys_lost, found.pages_lost, lost, doubtful)


def _add_failed_writes(saved: SalvageResult, source: str, target: str | None) -> SalvageResult:
    """Adds the keys of failed writes (csrc/store/quarantine.h) to the result, and copies their list to `target`."""
    path = Path(source, f"failed-writes-{saved.vshard}")
    if not path.exists():
        return saved
    lines = path.read_bytes()
    if target is not None:
        Path(target, path.name).write_bytes(lines)  # nd_salvage_finish syncs it
    keys = {bytes.fromhex(digits.decode()) for digits in re.findall(rb"key ((?:[0-9a-f]{2})*)\n", lines)}
    return saved._replace(doubtful=sorted(keys.difference(saved.lost).union(saved.doubtful)), has_failed_writes=True)


def salvage(source: str, target: str, accepts_loss: bool) -> list[SalvageResult]:
    """Fills the empty directory `target`. Unless the loss is accepted, damaged vShards stay marked in it."""
    out, found, what = ffi.new("nd_salvage **"), ffi.new("nd_salvaged *"), f"copy of the store {source}"
    check(lib.nd_salvage_open(os.fsencode(source), os.fsencode(target), accepts_loss, out), what)
    try:
        damaged = []
        for vshard in range(VSHARDS):
            check(lib.nd_salvage_vshard(out[0], vshard, found), what)
            if found.damaged:
                damaged.append(
                    _add_failed_writes(_convert_salvage_result(vshard, found), source, None if accepts_loss else target)
                )
        check(lib.nd_salvage_finish(out[0]), what)
        return damaged
    finally:
        lib.nd_salvage_close(out[0])
