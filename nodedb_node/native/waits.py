"""csrc/turn/wait_report.h: the state of a worker's queues, and the accounting of its clients' waits."""

from typing import NamedTuple

from nodedb_node._native import lib
from nodedb_node.native.engine import Engine


class QueueFacts(NamedTuple):
    """The fields of nd_queue_facts."""

    commits: int = 0
    commit_us: int = 0
    uncommitted_us: int = 0
    is_replicated: bool = False
    is_store_full: bool = False
    has_locks: bool = False
    awaits_leader: bool = False
    awaits_sidecar: bool = False


def read_queue_facts(engine: Engine) -> QueueFacts:
    facts = lib.nd_engine_queue_facts(engine.handle)
    return QueueFacts._make([getattr(facts, name) for name in QueueFacts._fields])


def report_waits(engine: Engine, elapsed_us: int) -> None:
    """Adds the clients' waiting time since the last call to the metrics, under the published reasons."""
    lib.nd_engine_report_waits(engine.handle, elapsed_us)


def note_engine_wait(engine: Engine, conn: int, gen: int) -> None:
    lib.nd_engine_note_engine_wait(engine.handle, conn, gen)


def note_voluntary_wait(engine: Engine, conn: int, gen: int) -> None:
    lib.nd_engine_note_voluntary_wait(engine.handle, conn, gen)
