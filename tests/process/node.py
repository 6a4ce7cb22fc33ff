"""Real nodes as tests use them. tools/support/node.py starts and inspects them."""

import contextlib
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import redis

from tools.support import node as support
from tools.support.cluster import SHARED_DISK
from tools.support.node import REPLY_S, ROOT, Failed, wait_for
from tools.support.wire import ErrorReply

__all__ = ["BUSY_MACHINE", "PATIENT", "REPLY_S", "ROOT", "Node", "node", "retried", "wait_for"]

# Several tests run at once. Zeroing log files of the default size would be most of what they write to disk.
# With pinning, the first worker of every node would run on the same core.
BUSY_MACHINE = {
    "NODEDB_WAL_SEGMENT_BYTES": str(20 << 20),
    "NODEDB_SUPERVISE_STALL_MS": "60000",
    "NODEDB_CPU_PIN": "false",
    "NODEDB_PLACEMENT_SLOW_DISK_MS": "500",
    "NODEDB_PLACEMENT_SLOW_LINK_MS": "1000",
}
PATIENT = {"clients.deadline_ms": 60_000}  # for tests that are not about the commands' deadline


def retried[T](call: Callable[[], T], errors: str = "^(UNKNOWN|DEADLINE|OVERLOAD)") -> T:
    """Repeats an idempotent call while it raises or returns an error that matches `errors`, and returns its result.

    One slow sync of a busy machine is enough to miss a deadline that a test has shortened.
    """

    def attempt() -> list[T]:
        try:
            reply = call()
        except (redis.ResponseError, Failed) as error:
            if re.search(errors, str(error)):
                return []
            raise
        return [] if isinstance(reply, ErrorReply) and re.search(errors, str(reply)) else [reply]

    return wait_for(attempt, f"a reply other than {errors}", REPLY_S)[0]


class Node(support.Node):
    """A node whose defaults suit a machine that runs several tests at once."""

    defaults = SHARED_DISK | BUSY_MACHINE


@contextlib.contextmanager
def node(directory: Path, settings: dict[str, object] | None = None, **options: object) -> Iterator[Node]:
    """Runs a node for the duration of the block."""
    with Node(directory, settings, **options) as one:  # type: ignore[arg-type]
        yield one.start()
