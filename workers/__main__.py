"""Entry of a worker process: `python -m workers --boot-fd N`, started by the supervisor."""

import sys
from importlib import import_module

from nodedb_node.host import child
from nodedb_node.host.patience import import_at_low_priority
from nodedb_node.imports import without_garbage_collection

WORKER = "workers.worker"


def main() -> int:
    boot = child.init_process(sys.argv)
    with without_garbage_collection():
        worker = import_at_low_priority(WORKER) if boot.is_first_start_of_member else import_module(WORKER)
    return int(worker.run(boot))


if __name__ == "__main__":
    sys.exit(main())
