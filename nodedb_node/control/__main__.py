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
from nodedb_node.admin.facts import State
from nodedb_node.control.memory import Memory
from nodedb_node.control.usersync import UserSync
from nodedb_node.errors import StartError
from nodedb_node.host import patience
from nodedb_node.host.boot import Boot
from nodedb_node.host.child import enter
from nodedb_node.ids import CONTROL, Process
from nodedb_node.imports import without_collection
from nodedb_node.metadata.catalog import Catalog, Identity

PROCESS = "nodedb_node.control.process"
WORKERS_FIRST_SECONDS = 1.0  # workers start first: importing the HTTP server costs as much as their start
IMPORT_SECONDS = 60.0


def claimed(boot: Boot) -> Catalog:
    """Opens the node's catalog, and initializes it or checks that it belongs to this data directory."""
    catalog = Catalog.open(Path(boot.data_dir) / "catalog")
    try:
        identity = Identity(cluster_id=boot.cluster_id, node_id=boot.node_id, groups=boot.groups)
        catalog.claim(identity, boot.node_generation)
    except StartError:
        catalog.close()
        raise
    return catalog


def let_workers_start(
    boot: Boot, memory: Memory, turn: Callable[[], None], seconds: float = WORKERS_FIRST_SECONDS
) -> bool:
    """Waits up to `seconds` until no worker is starting, and returns whether none is. Calls `turn` whenever control's
    wake-up eventfd fires, because workers need the ACL users from control before they can serve."""

    def starting() -> bool:
        return any(memory.life(Process(worker + 1)).state is State.STARTING for worker in range(boot.workers))

    return answer_while(starting, boot, turn, seconds)


def answer_while(waits: Callable[[], bool], boot: Boot, turn: Callable[[], None], seconds: float) -> bool:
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


def import_process(boot: Boot, done: threading.Event) -> None:
    """Imports the rest of control. Runs in a thread, so that the main thread can still send workers the ACL users."""
    if boot.joins:
        patience.step_back()
    try:
        with without_collection():
            import_module(PROCESS)
    finally:
        done.set()
        os.eventfd_write(boot.bell_fds[CONTROL], 1)


def main() -> int:
    """Runs until the node stops. The exit code tells the supervisor whether a restart can help."""
    boot = enter(sys.argv)
    try:
        memory = Memory(boot.shm_fd, boot.bell_fds)
        with claimed(boot) as catalog:
            users = UserSync(boot, memory, catalog)
            imported = threading.Event()
            imports = threading.Thread(target=import_process, args=(boot, imported), daemon=True)
            if boot.pins[CONTROL]:  # control has its own core, so the imports slow down no worker
                imports.start()
            let_workers_start(boot, memory, users.turn)
            if not boot.pins[CONTROL]:
                imports.start()
            if not answer_while(lambda: not imported.is_set(), boot, users.turn, patience.SECONDS):
                patience.hurry(imports)
                answer_while(lambda: not imported.is_set(), boot, users.turn, IMPORT_SECONDS)
            from nodedb_node.control.process import run

            run(boot, memory, catalog, users)
    except StartError as error:
        log.error("control cannot run", reason=error)
        return error.code.value
    return 0


if __name__ == "__main__":
    sys.exit(main())
