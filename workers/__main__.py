"""Entry of a worker process: `python -m workers --boot-fd N`, started by the supervisor."""

import sys
from importlib import import_module

from nodedb_node.host import child
from nodedb_node.host.patience import imported
from nodedb_node.imports import without_collection

WORKER = "workers.worker"


def main() -> int:
    boot = child.enter(sys.argv)
    with without_collection():
        worker = imported(WORKER) if boot.joins else import_module(WORKER)
    return int(worker.run(boot))


if __name__ == "__main__":
    sys.exit(main())
