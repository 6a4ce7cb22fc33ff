"""Audits the stores of a node: reads every stored row, and compares each vShard with its hash (csrc/store/audit.h).

The hashes that a node reports are remembered sums, which know nothing of what the disk did to the rows since. So every
command that judges data also runs an audit. Does I/O: reader processes and a thread.
"""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Callable, Sequence

from nodedb_node.native import reader
from nodedb_node.partition import VSHARDS
from nodedb_node.rpc.orders import AuditReply

SHOWN = 20  # the most vShards that one line of output names
TOKENS_KEPT = 64
ADVICE = (
    "a node of a cluster is refilled from the others; on a single node, restore a backup, "
    "or stop it and run nodedb-node check --repair to save what is readable"
)
FILE_MARK = "damaged-file"  # csrc/store/quarantine.h


def describe_store_damage(worker: int, vshards: Sequence[int], file_damaged: bool) -> list[str]:
    """Describes what is damaged in a worker's store, if anything is."""
    if not vshards:
        return [f"the store of worker {worker}: its file is damaged outside the rows"] if file_damaged else []
    shown = ", ".join(map(str, vshards[:SHOWN])) + (" and more" if len(vshards) > SHOWN else "")
    return [f"the store of worker {worker}: the rows of vShard {shown} are not those that were written"]


def audit(
    layout_dir: str, workers: int, bytes_per_second: float = 0, progress: Callable[[float], None] = lambda share: None
) -> AuditReply:
    """Audits each worker's store in turn, whether or not the node runs."""
    damage, problems, readable = [], [], True
    for worker in range(workers):
        path, vshards = os.path.join(layout_dir, f"worker-{worker}", "store"), []
        try:
            with reader.start("audit", path, str(bytes_per_second)) as child:
                for line in child.stdout or ():
                    vshard, is_damaged = map(int, line.split())
                    vshards += [vshard] if is_damaged else []
                    progress((worker + vshard / VSHARDS) / workers)
                code = -reader.wait_for_result(child)
        except OSError as error:
            code = errno.ECANCELED if error.errno in (None, errno.ENOENT) else int(error.errno or 0)
        damage += describe_store_damage(worker, vshards, os.path.exists(os.path.join(path, FILE_MARK)))
        if code in (errno.EUCLEAN, errno.EIO):
            damage.append(f"the store of worker {worker}: its file cannot be read to the end")
            readable = False
        elif code not in (0, errno.ENOENT):
            problems.append(f"the store of worker {worker} could not be read: {os.strerror(code)}")
    return AuditReply(done=True, share=1.0, damage=damage, readable=readable, problem="; ".join(problems))


class _AuditRun:
    """One audit in a thread."""

    def __init__(self) -> None:
        self.state = AuditReply()

    def run(self, layout_dir: str, workers: int) -> None:
        try:
            self.state = audit(layout_dir, workers, progress=self._set_progress)
        finally:
            if not self.state.done:
                self.state = AuditReply(done=True, problem="the audit failed: see the node's log")

    def _set_progress(self, share: float) -> None:
        self.state = AuditReply(share=share)


class StoreAuditRunner:
    """Runs the audits requested of a running node, one at a time. Requests that arrive meanwhile share the next one."""

    def __init__(self, layout_dir: str, workers: int) -> None:
        self._arguments = layout_dir, workers
        self._runs: dict[str, _AuditRun] = {}
        self._current: _AuditRun | None = None
        self._next: _AuditRun | None = None

    def poll(self, token: str) -> AuditReply:
        """Returns the state of an audit that begins after the first call with this token. It never blocks."""
        run = self._runs.pop(token, None)
        if run is None:
            run = self._next = self._next or _AuditRun()
        self._runs[token] = run
        if len(self._runs) > TOKENS_KEPT:
            del self._runs[next(iter(self._runs))]
        if self._next is not None and (self._current is None or self._current.state.done):
            threading.Thread(target=self._next.run, args=self._arguments, name="audit", daemon=True).start()
            self._current, self._next = self._next, None
        return run.state
