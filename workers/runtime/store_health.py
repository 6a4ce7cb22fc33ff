"""Periodic maintenance of a worker's store file: checksums, the scrub, and damage reports."""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import Any

from nodedb_node import log
from nodedb_node.errors import EXIT_TO_HEAL, ExitCode
from nodedb_node.host.boot import BootParams
from nodedb_node.native.scrub import lacks_checksums
from nodedb_node.native.store import DAMAGED, Store
from workers.shard.recovery import enable_page_checksums
from workers.shard.scrub import Scrubber


def exit_code_for_disk_failure(error: OSError, boot: BootParams) -> int:
    """Returns the exit code of a worker whose disk has failed. In a cluster, the next start can heal damage."""
    return EXIT_TO_HEAL if boot.others and error.errno in (errno.EUCLEAN, DAMAGED) else ExitCode.IO.value


class StoreHealth:
    def __init__(self, boot: Callable[[], BootParams], store: Store, metrics: Any) -> None:
        """Create it right after the store is opened."""
        self._boot, self._store, self._metrics = boot, store, metrics
        self._reported: set[int] = set()
        self._rebuild_failed = store.file_damaged()  # still damaged at startup, so a restart would not help
        config = boot().config.store
        rate = config.scrub_bytes_per_s / boot().workers
        self.scrubber = Scrubber(store, boot().worker_dir, config.scrub_interval_s, rate, metrics)
        enable_page_checksums(boot(), store)

    def check_disk_errors(self) -> None:
        """Raises OSError if the worker must restart, which in a cluster rebuilds a damaged file."""
        boot, store, metrics = self._boot(), self._store, self._metrics
        metrics.store_lacks_checksums = not enable_page_checksums(boot, store) or lacks_checksums(store)
        self.scrubber.step()
        damaged = set(store.damaged())
        if new := sorted(damaged - self._reported):
            log.error("vShards are damaged on disk", vshards=",".join(map(str, new)), directory=boot.worker_dir)
        self._reported = damaged
        metrics.store_damaged_vshards, metrics.store_file_damaged = len(damaged), store.file_damaged()
        if store.file_damaged() and boot.others and not self._rebuild_failed:
            raise OSError(errno.EUCLEAN, "the store's file is damaged; the next start copies what is readable")
