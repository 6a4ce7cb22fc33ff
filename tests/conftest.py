"""Makes the suite share the cores well among pytest's parallel workers."""

import gc
import os


def pytest_configure(config):
    # Linux shares the CPU equally among sessions. Without a session of its own, a node's low-priority threads would
    # starve whenever another worker's test computes.
    if hasattr(config, "workerinput"):
        os.setsid()


def pytest_collection():
    gc.set_threshold(50_000, 20, 100)  # with the defaults, garbage collection takes a tenth of the suite's time


def pytest_collection_modifyitems(items):
    """Runs the files that start nodes first, so that short files fill the end of the run."""
    items.sort(key=lambda item: item.path.parent.name != "process")


def pytest_collection_finish():
    gc.freeze()
