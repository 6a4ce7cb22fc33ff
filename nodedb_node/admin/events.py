"""The recent events of the admin page, found by comparing one sample of the node's facts with the next. Pure.

The control process keeps them in memory. A change that is undone between two samples is missed.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct

from nodedb_node.admin.facts import NodeFacts
from nodedb_node.admin.readiness import run_readiness_checks
from nodedb_node.membership.cluster import Cluster

EVENTS_MAX = 50


class StatusEvent(Struct, frozen=True):
    """A change, and the time at which it was noticed."""

    time_ms: int
    text: str


def with_new_events(events: tuple[StatusEvent, ...], before: NodeFacts, now: NodeFacts) -> tuple[StatusEvent, ...]:
    """Adds the changes between two samples to `events`, and returns the latest ones, newest first."""
    texts = [*_local_node_changes(before, now), *_describe_liveness_changes(before, now)]
    if before.cluster and now.cluster and before.cluster.epoch != now.cluster.epoch:
        texts += _describe_cluster_changes(before.cluster, now.cluster)
    return (*(StatusEvent(now.wall_ms, text) for text in reversed(texts)), *events)[:EVENTS_MAX]


def _local_node_changes(before: NodeFacts, now: NodeFacts) -> Iterator[str]:
    for old, new in zip(before.workers, now.workers, strict=True):
        if new.restarts > old.restarts:
            yield f"{new.name} was restarted"
    failed_before, failed = (
        [check for check in run_readiness_checks(facts) if not check.ok] for facts in (before, now)
    )
    if bool(failed) != bool(failed_before):
        yield f"this node is not ready: {failed[0].detail}" if failed else "this node is ready"
    old_leaders, leaders = map(_leaders_by_group, (before, now))
    if changed := sum(old_leaders.get(group, leader) != leader for group, leader in leaders.items()):
        yield "one group has a new leader" if changed == 1 else f"{changed} groups have new leaders"


def _leaders_by_group(facts: NodeFacts) -> dict[int, int]:
    rows = (item for worker in facts.workers for item in worker.counters.groups.items())
    return {group: row.leader for group, row in rows if row.leader}


def _describe_liveness_changes(before: NodeFacts, now: NodeFacts) -> Iterator[str]:
    for node in now.cluster.nodes if now.cluster else ():
        old, new = before.members.get(node.node_id), now.members.get(node.node_id)
        if old and new and not new.is_starting and (old.state != new.state or old.is_starting):
            yield f"node {node.number} is {new.state.name.lower()}"


def _describe_cluster_changes(before: Cluster, now: Cluster) -> Iterator[str]:
    old, new = ({node.number for node in cluster.nodes} for cluster in (before, now))
    yield from (f"node {number} joined" for number in sorted(new - old))
    yield from (f"node {number} was removed" for number in sorted(old - new))
    yield from (f"a split creates group {group}" for group in range(before.count, now.count))
    undone = {(one.group, one.epoch): one.why for one in now.undone}
    for move in before.moves:
        if move not in now.moves:
            why = undone.get((move.group, move.epoch))
            yield f"the move of group {move.group} " + (f"was undone because {why}" if why else "has finished")
    for move in now.moves:
        if move not in before.moves:
            yield f"group {move.group} moves from node {move.source} to node {move.target}: {move.reason}"
    if before.level != now.level:
        yield f"the cluster uses apply level {now.level}"
