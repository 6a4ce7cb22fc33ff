"""A job queue that must deliver each job once, and in its producer's order. Pure.

A consumer moves a job to a list of active jobs, and then removes it. So a job whose reply was lost stays in that list.
"""

import itertools
from collections import Counter
from typing import Any

from nodedb_node.loadtest.check.outcomes import Exchange, Fault, Violation, Words, has_failed, is_refusal
from nodedb_node.loadtest.check.rng import Rng

PUSH_SHARE = 0.45  # less than half, so the queue stays short
BLOCK_S = "0.02"


class JobQueue:
    """A job is named PRODUCER:NUMBER."""

    def __init__(self, prefix: str) -> None:
        self._queue = f"{prefix}{{jobs}}waiting"
        self._active = f"{prefix}{{jobs}}active"
        self._numbers = itertools.count(1)
        self._undelivered: dict[bytes, bool] = {}  # for each job, whether its push was confirmed
        self._unremoved = set[bytes]()  # delivered jobs that may still be active
        self._last_numbers = Counter[tuple[int, int]]()  # by consumer and producer
        self.keys = [self._queue, self._active]

    def next_exchange(self, client: int, rng: Rng) -> Exchange:
        return self._push(client) if rng.random() < PUSH_SHARE else self._consume(client)

    def final_read(self) -> list[Words]:
        return [("MULTI",), *(("LRANGE", key, 0, -1) for key in self.keys), ("EXEC",)]

    def check_final_state(self, values: list[Any]) -> list[Violation]:
        waiting, active = values
        stored = Counter(waiting) + (Counter(active) - Counter(self._unremoved))
        missing = [job for job, is_confirmed in self._undelivered.items() if is_confirmed and job not in stored]
        surplus = stored - Counter(self._undelivered.keys())
        return [
            *(_violation(Fault.LOST, job, "was pushed, but is neither delivered nor stored") for job in missing),
            *(_violation(Fault.DOUBLED, job, "is stored twice, or after its delivery or refusal") for job in surplus),
        ]

    def _push(self, producer: int) -> Exchange:
        job = b"%d:%d" % (producer, next(self._numbers))
        self._undelivered[job] = False
        reply = yield [("RPUSH", self._queue, job)]
        if is_refusal(reply) and self._undelivered.pop(job, None) is None:
            raise _violation(Fault.DOUBLED, job, "was delivered although its push was refused")
        if not has_failed(reply) and job in self._undelivered:
            self._undelivered[job] = True

    def _consume(self, consumer: int) -> Exchange:
        job = yield [("BLMOVE", self._queue, self._active, "LEFT", "RIGHT", BLOCK_S)]
        if job is None or has_failed(job):
            return
        self._unremoved.add(job)
        self._check_delivery(consumer, job)
        removed = yield [("LREM", self._active, 1, job)]
        if has_failed(removed):
            return
        self._unremoved.discard(job)
        if not removed:
            raise _violation(Fault.LOST, job, "was moved to the active jobs, but is not among them")

    def _check_delivery(self, consumer: int, job: bytes) -> None:
        if job not in self._undelivered:
            raise _violation(Fault.DOUBLED, job, "was delivered twice, or although its push was refused")
        is_confirmed = self._undelivered.pop(job)  # if not, the push may have been applied late
        producer, number = map(int, job.split(b":"))
        last_number = self._last_numbers[consumer, producer]
        self._last_numbers[consumer, producer] = number
        if is_confirmed and number < last_number:
            raise _violation(Fault.REORDERED, job, f"was delivered after {producer}:{last_number}")


def _violation(fault: Fault, job: bytes, description: str) -> Violation:
    return Violation(fault, f"job {job.decode(errors='replace')} {description}")
