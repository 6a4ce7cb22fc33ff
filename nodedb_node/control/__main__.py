"""python -m nodedb_node.control --boot-fd N: the control process, started by the supervisor only."""

import contextlib
import os
import select
import sys
import threading
import time
from collections.abc import Callable
from importlib import import_module
from pathlib import Path

from nodedb_node import log
from nodedb_node.admin.facts import ProcessState
from nodedb_node.control.memory import SharedProcessTable
from nodedb_node.control.usersync import UserSync
from nodedb_node.errors import EXIT_TO_HEAL, StartError
from nodedb_node.host import patience, set_aside
from nodedb_node.host.boot import BootParams
from nodedb_node.host.child import init_process
from nodedb_node.ids import CONTROL, Process
from nodedb_node.imports import without_garbage_collection
from nodedb_node.metadata.catalog import Catalog, CatalogDamaged, NodeIdentity, require_readable

PROCESS = "nodedb_node.control.process"
WORKERS_FIRST_SECONDS = 1.0  # workers start first: importing the HTTP server costs as much as their start
IMPORT_SECONDS = 60.0


def open_catalog(boot: BootParams, memory: SharedProcessTable) -> Catalog:
    """Opens the node's catalog, and initializes it or checks that it belongs to this data directory. A member whose
    catalog is damaged or empty fetches the contents from its cluster, and exits in order to start again."""
    path = Path(boot.data_dir) / "catalog"
    identity = NodeIdentity(cluster_id=boot.cluster_id, node_id=boot.node_id, groups=boot.groups)
    try:
        require_readable(path)
        with contextlib.ExitStack() as undo:
            catalog = undo.enter_context(Catalog.open(path))
            if catalog.bootstrapped or not boot.others:
                catalog.claim(identity, boot.node_generation)
                undo.pop_all()
                return catalog
    except CatalogDamaged:
        if not boot.others:
            raise
        log.error("the catalog is damaged", old_files=set_aside.move(boot.data_dir, path))
    from nodedb_node.control.catalog_refill import refill_catalog

    with Catalog.open(path) as catalog:
        refill_catalog(boot, memory, catalog)
        catalog.claim(identity, boot.node_generation)
    sys.exit(EXIT_TO_HEAL)


def let_workers_start(
    boot: BootParams, memory: SharedProcessTable, turn: Callable[[], None], seconds: float = WORKERS_FIRST_SECONDS
) -> bool:
    """Waits up to `seconds` until no worker is starting, and returns whether none is. Calls `turn` whenever control's
    wake-up eventfd fires, because workers need the ACL users from control before they can serve."""

    def starting() -> bool:
        return any(memory.life(Process(worker + 1)).state is ProcessState.STARTING for worker in range(boot.workers))

    return serve_workers_while(starting, boot, turn, seconds)


def serve_workers_while(waits: Callable[[], bool], boot: BootParams, turn: Callable[[], None], seconds: float) -> bool:
    """Calls `turn` whenever control's eventfd fires, until waits() is false. Returns False on timeout."""
    bell = boot.bell_fds[CONTROL]
    poll = select.poll()
    poll.register(bell, select.POLLIN)
    deadline = time.monotonic() + seconds
    while waits():
        left = deadline - time.monotonic()
        if left <= 0 or not poll.poll(left * 1000):
            return False
        with contextlib.suppress(BlockingIOError):
            os.eventfd_read(bell)
        turn()
    return True


def import_control_modules(boot: BootParams, done: threading.Event) -> None:
    """Imports the rest of control. Runs in a thread, so that the main thread can still send workers the ACL users."""
    if boot.is_first_start_of_member:
        patience.lower_priority()
    try:
        with without_garbage_collection():
            import_module(PROCESS)
    finally:
        done.set()
        os.eventfd_write(boot.bell_fds[CONTROL], 1)


def main() -> int:
    """Runs until the node stops. The exit code tells the supervisor whether a restart can help."""
    boot = init_process(sys.argv)
    try:
        memory = SharedProcessTable(boot.shm_fd, boot.bell_fds)
        with open_catalog(boot, memory) as catalog:
            users = UserSync(boot, memory, catalog)
            imported = threading.Event()
            imports = threading.Thread(target=import_control_modules, args=(boot, imported), daemon=True)
            if boot.pins[CONTROL]:  # control has its own core, so the imports slow down no worker
                imports.start()
            let_workers_start(boot, memory, users.process_worker_messages)
            if not boot.pins[CONTROL]:
                imports.start()
            if not serve_workers_while(
                lambda: not imported.is_set(), boot, users.process_worker_messages, patience.SECONDS
            ):
                patience.restore_priority(imports)
                serve_workers_while(lambda: not imported.is_set(), boot, users.process_worker_messages, IMPORT_SECONDS)
            from nodedb_node.control.process import run

            run(boot, memory, catalog, users)
    except StartError as error:
        log.error("control cannot run", reason=error)
        return error.code.value
    return 0


if __name__ == "__main__":
    sys.exit(main())
