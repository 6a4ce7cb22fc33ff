"""Whether the node serves, as named checks: what /readyz answers and what the status document gives as reasons.

Invariant: a pure function of the facts; each check names one thing an operator can act on, and says what to do when
it fails. A draining node is unready before anything else of it changes, so that load balancers leave first. A node of
a cluster is ready when it knows a leader for every group, wherever that is: one that is cut off from the others can
only refuse. After a start it is also unready until its replicas have caught up, so that a rolling restart waits for it.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from nodedb_node.admin.facts import NodeFacts, ProcessFacts, ProcessState
from nodedb_node.membership.cluster import Cluster
from nodedb_node.membership.swim.messages import MemberState as Liveness
from nodedb_node.multiraft.messages import StallReason
from nodedb_node.native.metrics import EngineState
from nodedb_node.placement.planner import format_numbered

HALTED_SHOWN_MAX = 4
STORE_STALL_S = 60
"""How long a due checkpoint may write nothing. A backlog alone fails no check, because all replicas have the same."""
STARTING_US = 30_000_000
"""For how long after its start an unready node is expected to become ready."""


class ReadinessCheck(Struct, frozen=True):
    """The outcome of one check; `detail` is never empty when it failed."""

    name: str
    ok: bool
    detail: str = ""


def run_readiness_checks(facts: NodeFacts) -> tuple[ReadinessCheck, ...]:
    """Runs all readiness checks, and returns them in display order."""
    checks = [
        ReadinessCheck(
            "drain", not facts.draining, "the node is draining: clients should go elsewhere" if facts.draining else ""
        )
    ]
    checks += [_check_worker_state(worker) for worker in facts.workers]
    if any(worker.counters.values["sql_port_opening"] for worker in facts.workers):
        checks.append(ReadinessCheck("sql", ok=False, detail="the PostgreSQL port is not open yet: wait a moment"))
    checks += [
        _check_each_ready_worker("loop", facts, _describe_event_loop_problem),
        _check_each_ready_worker("wal", facts, _describe_wal_problem),
        _check_each_ready_worker("groups", facts, _halted_groups_problem),
        _check_each_ready_worker("store", facts, _describe_store_problem),
        _check_disk(facts),
    ]
    if facts.cluster is not None:
        leaders = _check_each_ready_worker("leaders", facts, _describe_leaderless_groups)
        checks[-1:-1] = (
            leaders,
            _check_peers_reachable(facts, facts.cluster, leaders.ok),
            _check_node_not_slow(facts),
            _check_replicas(facts),
        )
    return tuple(checks)


def without_excluded_checks(checks: tuple[ReadinessCheck, ...], names: frozenset[str]) -> tuple[ReadinessCheck, ...]:
    """The checks that count when `names` are left out."""
    return tuple(check for check in checks if check.name not in names)


def is_starting_or_stopping(facts: NodeFacts) -> bool:
    """Whether an unready node should keep the clients that it has, although it should get no new ones."""
    return facts.draining or facts.now_us - facts.started_us < STARTING_US


def _check_worker_state(worker: ProcessFacts) -> ReadinessCheck:
    match worker.state:
        case ProcessState.READY:
            return ReadinessCheck(worker.name, ok=True)
        case ProcessState.STARTING:
            read, replayed = worker.counters.values["log_read_percent"], worker.counters.values["log_replayed_percent"]
            detail = f"starting: recovering its log ({read} % read, {replayed} % replayed), not yet listening"
            return ReadinessCheck(worker.name, ok=False, detail=detail)
        case ProcessState.DRAINING:
            return ReadinessCheck(worker.name, ok=False, detail="draining")
        case ProcessState.DOWN:
            return ReadinessCheck(
                worker.name, ok=False, detail="not running: the supervisor starts it again; see its last log lines"
            )


def _check_each_ready_worker(
    name: str, facts: NodeFacts, complaint: Callable[[NodeFacts, ProcessFacts], str]
) -> ReadinessCheck:
    """Applies `complaint` to every ready worker, and joins the results into one check."""
    found = [(worker.name, complaint(facts, worker)) for worker in facts.workers if worker.state is ProcessState.READY]
    text = "; ".join(f"{who}: {what}" for who, what in found if what)
    return ReadinessCheck(name, not text, text)


def _describe_event_loop_problem(facts: NodeFacts, worker: ProcessFacts) -> str:
    age, limit = worker.heartbeat_age_ms, facts.limits.stall_ms // 2
    if age is None:
        return "has not turned its loop yet"
    if age > limit:
        return f"loop has not turned for {age} ms (limit {limit}): stopped, starved of CPU or stuck on the disk"
    return ""


def _describe_wal_problem(facts: NodeFacts, worker: ProcessFacts) -> str:
    if worker.counters.values["nospace"]:
        return "refuses writes for lack of disk space: free some, and writes resume automatically"
    if not worker.counters.values["wal_backend"]:
        return "log is not open"
    return ""


def _halted_groups_problem(_: NodeFacts, worker: ProcessFacts) -> str:
    halted = [(group, row) for group, row in worker.counters.groups.items() if row.reason == StallReason.HALTED]
    text = "; ".join(f"group {group} is halted: {row.why or 'see the log'}" for group, row in halted[:HALTED_SHOWN_MAX])
    return text + (f"; {len(halted) - HALTED_SHOWN_MAX} more" if len(halted) > HALTED_SHOWN_MAX else "")


def _describe_leaderless_groups(_: NodeFacts, worker: ProcessFacts) -> str:
    led = [group for group, row in worker.counters.groups.items() if row.leader]
    if len(led) == worker.groups:
        return ""
    count = f"{worker.groups - len(led)} of {worker.groups} groups have no leader"
    return f"{count}: a majority of the nodes must run and reach each other"


def _check_peers_reachable(facts: NodeFacts, cluster: Cluster, knows_all_leaders: bool) -> ReadinessCheck:
    """Checks that this node reaches its peers. Fails only together with `leaders`, and only if another node may do
    better. A group that has lost its majority fails on every node alike, and a load balancer must keep them for the
    other keys."""
    members = (facts.members.get(node.node_id) for node in cluster.nodes if node.node_id != facts.node_id)
    reached = 1 + sum(one is not None and one.state is Liveness.ALIVE and not one.indirect for one in members)
    if knows_all_leaders:
        return ReadinessCheck("peers", ok=True)
    if 2 * reached <= len(cluster.nodes):
        return ReadinessCheck(
            "peers", False, f"this node reaches {reached - 1} of {len(cluster.nodes) - 1} others: use another"
        )
    running = [worker for worker in facts.workers if worker.state is ProcessState.READY and worker.groups]
    if all(not row.leader for worker in running for row in worker.counters.groups.values()):
        return ReadinessCheck("peers", False, "this node knows no leader yet: use another")
    return ReadinessCheck("peers", ok=True)


def _check_node_not_slow(facts: NodeFacts) -> ReadinessCheck:
    verdict = facts.workers[0].counters.values
    for word, subject in (("slow_disk", "disk is"), ("slow_links", "links are")):
        if verdict[word]:
            return ReadinessCheck("speed", False, f"this node's {subject} much slower than the others': use another")
    return ReadinessCheck("speed", ok=True)


def _check_replicas(facts: NodeFacts) -> ReadinessCheck:
    if not facts.catching_up:
        return ReadinessCheck("replicas", ok=True)
    text = f"the copies of {format_numbered('group', list(facts.catching_up))} have not caught up since the start"
    if any(worker.counters.values["engines_state"] == EngineState.COLD for worker in facts.workers):
        text = "this node's search indexes or SQL tables are being rebuilt, or do not answer"
    return ReadinessCheck("replicas", ok=False, detail=f"{text}: stop no other node meanwhile")


def _describe_store_problem(_: NodeFacts, worker: ProcessFacts) -> str:
    dirty, stalled_s = worker.counters.values["store_dirty_bytes"], worker.counters.values["store_stalled_s"]
    if stalled_s > STORE_STALL_S:
        return f"{dirty >> 20} MiB of changed rows wait, and none was written for {stalled_s} s: check the disk"
    return ""


def _check_disk(facts: NodeFacts) -> ReadinessCheck:
    disk = facts.disk
    if disk is None:
        return ReadinessCheck("disk", ok=False, detail=f"the file system of {facts.data_dir} does not answer")
    if disk.free_bytes < facts.limits.floor_bytes:
        free, floor = disk.free_bytes >> 20, facts.limits.floor_bytes >> 20
        text = f"{free} MiB free below {facts.data_dir}, the floor is {floor} MiB: free some"
        return ReadinessCheck("disk", ok=False, detail=text)
    return ReadinessCheck("disk", ok=True)
