"""Decides whether the replicas have recovered from a fault, while clients go on writing."""

from __future__ import annotations

from collections.abc import Iterable

from nodedb_node.admin.status import RaftGroupStatus
from nodedb_node.multiraft.messages import REASON_TEXT, StallReason


class Recovery:
    """In a busy cluster, some replica is always applying entries. So a replica need not be idle, but it must have
    applied all that it had committed in its previous status."""

    def __init__(self) -> None:
        self._commits: dict[tuple[int, int], int] = {}

    def problems(self, node: int, replicas: Iterable[RaftGroupStatus]) -> list[str]:
        found = []
        for row in replicas:
            keeps_up = row.applied >= self._commits.get((node, row.group), row.commit)
            self._commits[node, row.group] = row.commit
            if row.reason and not (keeps_up and row.reason == REASON_TEXT[StallReason.APPLYING]):
                found.append(f"node {node}, group {row.group}: {row.reason}")
        return found
