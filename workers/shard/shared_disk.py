"""A worker's part in sharing the node's disk: the journal, and turns for background work. Does I/O."""

import mmap
from typing import Any

from nodedb_node import log
from nodedb_node.host.boot import BootParams
from nodedb_node.multiraft.log import RaftLog
from nodedb_node.native import background, wake
from nodedb_node.native.walio import JournalLink, create_journal_timer
from nodedb_node.storage.directory import LogDirectory


class SharedDisk:
    def __init__(self, boot: BootParams, metrics: Any) -> None:
        self._boot, self._metrics = boot, metrics

    def attach_log(self, directory: LogDirectory, opened: RaftLog) -> None:
        """Call it after recovery, which should wait for no turn."""
        boot = self._boot
        if boot.background_fd >= 0:
            background.attach(boot.background_fd)
        if not boot.journal_fds or opened.wake is None:
            return
        memory, *bells = boot.journal_fds
        timer, always = create_journal_timer(), boot.config.wal.journal == "on"
        for fd in (bells[boot.worker], timer):
            opened.wake.watch(fd, wake.DISK | wake.EDGE)
        link = JournalLink(mmap.mmap(memory, 0), bells, timer, boot.worker, always, self._metrics)
        try:
            directory.join_journal(link)
        except OSError as error:
            log.warning("the worker cannot use the journal", error=error)
