"""Detects server events during a load test, by comparing two samples of its status. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping

from nodedb_node.admin.status import StatusDocument

BUSY = {
    "rdb_bgsave_in_progress": "snapshot begins",
    "aof_rewrite_in_progress": "rewrite of the append-only file begins",
    "loading": "loading begins",
}

ServerEvent = tuple[str, str]
"""An event's kind (restart, checkpoint or leader) and its description."""


def finished_checkpoints(before: StatusDocument, now: StatusDocument) -> Counter[int]:
    """Counts the checkpoints that ended between two status documents, by worker."""
    earlier, later = (Counter({one.worker: one.checkpoints for one in status.workers}) for status in (before, now))
    return later - earlier


def events_from_status(before: StatusDocument, now: StatusDocument) -> Iterator[ServerEvent]:
    """Yields the events between two status documents of a node."""
    if now.generation != before.generation:
        yield "restart", "the node was started again"
        return
    known = {process.name: process.restarts for process in before.processes}
    for process in now.processes:
        if process.restarts > known.get(process.name, 0):
            yield "restart", f"{process.name} died and was started again"
    busy = [str(worker) for worker in finished_checkpoints(before, now)]
    if busy:
        yield "checkpoint", f"checkpoint finished (worker {', '.join(busy)})"
    led = {group.group: (group.leader, group.term) for group in before.replicas}
    moved = [group.group for group in now.replicas if led.get(group.group, (0, 0)) != (group.leader, group.term)]
    if moved:
        yield "leader", f"{len(moved)} groups have another leader or term"


def events_from_info(before: Mapping[str, str], now: Mapping[str, str]) -> Iterator[ServerEvent]:
    """Yields the events between two INFO replies of any server."""
    if (before.get("run_id"), before.get("process_id")) != (now.get("run_id"), now.get("process_id")):
        yield "restart", "the server was started again"
    if before.get("role") != now.get("role"):
        yield "leader", f"its role is {now.get('role')} now"
    for name, text in BUSY.items():
        if before.get(name, "0") == "0" and now.get(name, "0") != "0":
            yield "checkpoint", text
