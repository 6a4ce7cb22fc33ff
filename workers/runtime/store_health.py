"""Periodic maintenance of a worker's store file: checksums, the scrub, and damage reports. Does I/O."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from typing import Any

from nodedb_node import log
from nodedb_node.errors import EXIT_TO_HEAL, ExitCode
from nodedb_node.host.boot import BootParams
from nodedb_node.native.scrub import lacks_checksums
from nodedb_node.native.store import DAMAGED, Store
from nodedb_node.storage.audit import FILE_MARK
from workers.shard.rebuild import has_space_to_rebuild
from workers.shard.scrub import Scrubber

SPACE_MARGIN = 1.25  # a rebuild is tried again with this much more space, so that the worker does not restart in a loop


def is_file_marked(boot: BootParams) -> bool:
    """Whether the store's file is marked as damaged. The store need not be open."""
    return os.path.exists(os.path.join(boot.worker_dir, "store", FILE_MARK))


def exit_code_for_disk_failure(error: OSError, boot: BootParams, began_marked: bool) -> int:
    """Returns the exit code of a worker whose disk has failed. In a cluster, the next start can heal damage. On any
    node, it avoids the pages that ended this process, whatever the error was, if their mark is new."""
    heals = boot.others and error.errno in (errno.EUCLEAN, DAMAGED)
    return EXIT_TO_HEAL if heals or (is_file_marked(boot) and not began_marked) else ExitCode.IO.value


class StoreHealth:
    def __init__(self, boot: Callable[[], BootParams], store: Store, metrics: Any, began_marked: bool) -> None:
        """Create it right after the store is opened. began_marked: the file had its mark both before and after
        that, so it could not be rebuilt. The store's thread may set a new mark at any moment."""
        self._boot, self._store, self._metrics = boot, store, metrics
        self._reported: set[int] = set()
        self._rebuild_failed = began_marked  # so a restart would not help
        self._lacked_space = began_marked and not has_space_to_rebuild(boot().worker_dir)
        config = boot().config.store
        rate = config.scrub_bytes_per_s / boot().workers
        self.scrubber = Scrubber(store, boot().worker_dir, config.scrub_interval_s, rate, metrics)
        store.use_checksums()

    def check_disk_errors(self) -> None:
        """Raises OSError if the worker must restart, which in a cluster rebuilds a damaged file."""
        boot, store, metrics = self._boot(), self._store, self._metrics
        metrics.store_lacks_checksums = not store.use_checksums() or lacks_checksums(store)
        self.scrubber.step()
        damaged = set(store.damaged())
        if new := sorted(damaged - self._reported):
            log.error("vShards are damaged on disk", vshards=",".join(map(str, new)), directory=boot.worker_dir)
        self._reported = damaged
        metrics.store_damaged_vshards, metrics.store_file_damaged = len(damaged), store.file_damaged()
        if self._lacked_space and has_space_to_rebuild(boot.worker_dir, SPACE_MARGIN):
            self._rebuild_failed = False
        if store.file_damaged() and boot.others and not self._rebuild_failed:
            raise OSError(errno.EUCLEAN, "the store's file is damaged; the next start copies what is readable")
