"""Finds the points at which an operation can stop, by watching the real code, and stops it at one of them."""

import ctypes
import errno
import os
import shutil
import threading
from collections import Counter
from pathlib import Path

# The kinds of points. The event loop can go on at the last two.
BEFORE_COMMIT, DURABLE, THREAD_COMMIT, YIELD = "before commit", "durable", "checkpoint commit", "yield"
HOOK = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_char_p, ctypes.c_int)


class Points:
    """A point is (kind, number). `on_stop` is called at `target`, in the thread that reaches it."""

    def __init__(self, directory: Path, target, on_stop, is_checkpoint) -> None:
        self.found, self.stopped, self.armed, self.disk_full = Counter(), False, False, False
        self._directory, self._target, self._on_stop, self._is_checkpoint = directory, target, on_stop, is_checkpoint
        self._yields = set()
        self.is_short_of_space = bool  # lets an operation's preparation fail commits
        self.lock = threading.RLock()  # held during each commit, so that they come one at a time
        self._hook = HOOK(self._on_commit)
        ctypes.c_void_p.in_dll(ctypes.CDLL(None), "commit_hook").value = ctypes.cast(self._hook, ctypes.c_void_p).value
        rename = os.rename
        os.rename = lambda *paths: (rename(*paths), self.reach(DURABLE))[0]

    def reach(self, kind: str) -> None:
        if self.armed and not self.stopped:
            self.found[kind] += 1
            if (kind, self.found[kind]) == self._target:
                self._on_stop()

    def on_yield(self, steps) -> None:
        """A yield is a new point unless the generators were at the same lines since the last commit."""
        place = [self.found[BEFORE_COMMIT]]
        while frame := getattr(steps, "gi_frame", None):
            place.append((frame.f_code, frame.f_lineno))
            steps = steps.gi_yieldfrom or frame.f_locals.get("steps")
        if self.armed and tuple(place) not in self._yields:
            self._yields.add(tuple(place))
            self.reach(YIELD)

    def _on_commit(self, path: bytes, done: int) -> int:
        if not Path(os.fsdecode(path)).is_relative_to(self._directory):
            return 0
        is_store_thread = Path("/proc/thread-self/comm").read_text() == "nodedb-ckpt\n"
        counts = not is_store_thread or self._is_checkpoint()  # its deletions of old rows come at any time
        if done:
            self.lock.release()
            if counts:
                self.reach(THREAD_COMMIT if is_store_thread else DURABLE)
            return 0
        if counts:
            self.reach(BEFORE_COMMIT)
        if self.disk_full or self.is_short_of_space():
            return errno.ENOSPC
        self.lock.acquire()
        return 0

    def copy_directory(self, to: Path) -> None:
        """Copies what a crash would leave now, without the files that the log is only preparing."""
        with self.lock:
            shutil.copytree(self._directory, to, ignore=shutil.ignore_patterns("next.tmp", "spare-*"))
