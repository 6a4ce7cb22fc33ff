"""Decides what holds up a worker's reads and writes, from its counters now and a few ticks ago. Pure.

The answer is the cause, and not the queue in which commands happen to stand: locks are held for long if the log is
slow, and everything is slow without CPU time. csrc/turn/wait_report.h applies it to the connections.
"""

from typing import NamedTuple

from nodedb_node.native.metrics import WaitReason
from nodedb_node.native.waits import QueueFacts

SATURATED = 0.8  # the part of its time for which a saturated worker runs or waits for a core
STARVED = 0.3  # a worker that waits so much for a core lacks one, even if it also sleeps
LOG_BUSY = 0.5  # the part of the time for which a busy log has an append in flight
APPENDS_PER_COMMIT = 4  # a commit waits for two appends here and two at a follower; the rest is the replicas' delay
SLOW_US = 10_000  # a slower append is the disk's fault, apart from the turn by which a busy worker notices its end late


class WorkerSample(NamedTuple):
    """A worker's cumulative counters, and its state at one moment."""

    at_us: int = 0
    cpu_us: int = 0
    run_queue_us: int = 0
    turns: int = 0
    appends: int = 0
    append_us: int = 0
    append_age_us: int = 0  # of the append in flight
    parked: int = 0  # commands that wait for rows from disk now
    queues: QueueFacts = QueueFacts()


class Diagnosis(NamedTuple):
    reads: WaitReason
    writes: WaitReason
    is_saturated: bool


def diagnose(before: WorkerSample, now: WorkerSample) -> Diagnosis:
    elapsed_us, queued_us = max(1, now.at_us - before.at_us), now.run_queue_us - before.run_queue_us
    is_saturated = now.cpu_us - before.cpu_us + queued_us > SATURATED * elapsed_us or queued_us > STARVED * elapsed_us
    writes = _write_reason(before, now, is_saturated)
    return Diagnosis(_read_reason(now, is_saturated), writes, is_saturated)


def _read_reason(now: WorkerSample, is_saturated: bool) -> WaitReason:
    causes = (
        (is_saturated, WaitReason.CPU),
        (now.parked, WaitReason.DISK_READS),
        (now.queues.awaits_sidecar, WaitReason.ENGINE),
        (now.queues.has_locks, WaitReason.LOCKS),
        (now.queues.awaits_leader, WaitReason.REPLICAS),
    )
    return next((reason for applies, reason in causes if applies), WaitReason.CPU)


def _write_reason(before: WorkerSample, now: WorkerSample, is_saturated: bool) -> WaitReason:
    queues, elapsed_us, logged_us = now.queues, now.at_us - before.at_us, now.append_us - before.append_us
    busy_us = now.cpu_us + now.run_queue_us - before.cpu_us - before.run_queue_us
    # A worker that never sleeps would gain little from a disk that is only somewhat faster.
    slow_us = 2 * busy_us / max(1, now.turns - before.turns) + SLOW_US * (3 if busy_us > SATURATED * elapsed_us else 1)
    append_us = max(logged_us / max(1, now.appends - before.appends), now.append_age_us)
    commit_us = (queues.commit_us - before.queues.commit_us) / max(1, queues.commits - before.queues.commits)
    is_commit_late = max(commit_us, queues.uncommitted_us) > APPENDS_PER_COMMIT * append_us
    causes = (
        (queues.is_store_full or before.queues.is_store_full, WaitReason.CHECKPOINT),
        (is_saturated and append_us < slow_us, WaitReason.CPU),
        (queues.is_replicated and is_commit_late, WaitReason.REPLICAS),
        (logged_us + now.append_age_us - before.append_age_us > LOG_BUSY * elapsed_us, WaitReason.LOG),
        (now.parked, WaitReason.DISK_READS),
        (append_us > slow_us, WaitReason.LOG),
        (queues.awaits_leader, WaitReason.REPLICAS),
        (queues.has_locks, WaitReason.LOCKS),
        (append_us, WaitReason.LOG),
    )
    return next((reason for applies, reason in causes if applies), WaitReason.CPU)
