"""Helpers for programs that open a worker's directory while the node is stopped. Does I/O: clock and descriptors."""

import select

from nodedb_node._native import ffi
from nodedb_node.clocks.system import now_us
from nodedb_node.config import MIB
from nodedb_node.host.boot import BootParams
from nodedb_node.native.engine import Engine, EngineConfig
from nodedb_node.native.store import Store
from workers.commands.table import build_cmdtab
from workers.shard.checkpoint import Checkpointer


def engine_for_replay(boot: BootParams, store: Store) -> Engine:
    """Returns an engine that only replays the log, without clients or rings."""
    config = EngineConfig(
        worker=boot.worker,
        workers=boot.workers,
        groups=boot.groups,
        generation=1,
        connections_max=64,
        deadline_ms=boot.config.clients.deadline_ms,
        output_bytes_max=boot.config.clients.output_bytes_max,
        query_bytes_max=boot.config.clients.query_bytes_max,
        forward_bytes_max=MIB,
        gather_bytes_max=MIB,
        moved=False,
        bound_splits=boot.bound_splits,
    )
    return Engine(config, store, build_cmdtab(), ffi.new("nd_metrics *"))


def checkpoint_now(checkpointer: Checkpointer, store: Store) -> None:
    checkpointer.begin(now_us())
    while checkpointer.running:
        select.select([store.checkpoint_fd()], [], [])
        if checkpointer.on_thread_wakeup(now_us()) is None and not checkpointer.running:
            raise OSError("no disk space for a checkpoint")
