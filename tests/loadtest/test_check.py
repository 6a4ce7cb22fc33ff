"""The workloads of `nodedb-bench check` find each kind of fault, and accept whatever a failure may cause."""

import random
from collections import Counter
from contextlib import suppress

import pytest

from nodedb_node.client import Connection, ErrorReply
from nodedb_node.loadtest.check.jobs import JobQueue
from nodedb_node.loadtest.check.outcomes import NO_REPLY, Fault, Violation
from nodedb_node.loadtest.check.pipelines import Mix, Pipeline
from nodedb_node.loadtest.check.transfers import Transfers
from tests.clients import reference
from tests.seeds import SEED

REFUSAL = ErrorReply(b"-TRYAGAIN later")
CLIENTS = 2
WORKLOADS = {"transfers": lambda: Transfers("t:", CLIENTS), "jobs": lambda: JobQueue("j:")}


class FaultyServer:
    """Passes operations to Redis. Each method is one way to treat an operation."""

    def __init__(self, link, keys, rng):
        self.link = link
        self.keys = keys
        self.rng = rng
        self.delayed = []

    def apply(self, commands):
        return self.link.values([("LMOVE", *words[1:-1]) if words[0] == "BLMOVE" else words for words in commands])[-1]

    def fail_correctly(self, commands):
        if self.delayed and self.rng.random() < 0.5:
            self.apply(self.delayed.pop())
        outcome = self.rng.choice(["refused", "dropped", "delayed", "applied"])
        if outcome == "delayed":
            self.delayed.append(commands)
        elif outcome == "applied":
            self.apply(commands)
        return REFUSAL if outcome == "refused" else NO_REPLY

    def forget(self, commands):
        dumps = dict(zip(self.keys, self.link.values([("DUMP", key) for key in self.keys]), strict=True))
        reply = self.apply(commands)
        self.apply([("DEL", *self.keys), *(("RESTORE", key, 0, dump) for key, dump in dumps.items() if dump)])
        return reply

    def repeat(self, commands):
        reply = self.apply(commands)
        self.apply(commands)
        return reply

    def refuse_but_apply(self, commands):
        self.apply(commands)
        return REFUSAL

    def apply_in_part(self, commands):
        return self.apply([words for words in commands if words[0] != "DECRBY"])

    def push_in_front(self, commands):
        return self.apply([("LPUSH", *words[1:]) if words[0] == "RPUSH" else words for words in commands])


@pytest.fixture(scope="module")
def link():
    with reference.redis_server() as port, Connection.to("127.0.0.1", port) as connection:
        yield connection


@pytest.mark.parametrize(
    ("name", "behaviour", "expected"),
    [
        *((name, "fail_correctly", None) for name in WORKLOADS),
        *((name, "forget", Fault.LOST) for name in WORKLOADS),
        *((name, "repeat", Fault.DOUBLED) for name in WORKLOADS),
        *((name, "refuse_but_apply", Fault.DOUBLED) for name in WORKLOADS),
        ("transfers", "apply_in_part", Fault.PARTIAL),
        ("jobs", "push_in_front", Fault.REORDERED),
    ],
)
def test_a_workload_names_the_fault(link, name, behaviour, expected):
    link.call(b"FLUSHALL")
    rng = random.Random(SEED)
    workload = WORKLOADS[name]()
    server = FaultyServer(link, workload.keys, rng)
    violations = []
    for _ in range(400):
        exchange = workload.next_exchange(rng.randrange(CLIENTS), rng)
        reply = None
        try:
            with suppress(StopIteration):
                while True:
                    reply = getattr(server, behaviour if rng.random() < 0.3 else "apply")(exchange.send(reply))
        except Violation as violation:
            violations.append(violation)
    violations += workload.check_final_state(server.apply(workload.final_read()))
    if expected:
        assert expected in {violation.fault for violation in violations}
    else:
        assert not violations


def pipeline_of(key_type, verb, counters):
    return Pipeline("c", random.Random(SEED), Mix(["plain"], [(key_type, verb)], ["{a}"]), counters)


def test_a_pipeline_notices_swapped_writes():
    pipeline = pipeline_of("list", "RPUSH", Counter())
    pipeline.draw(2)
    with pytest.raises(Violation, match=r"reordered: RPUSH .* gave 2 instead of 1"):
        pipeline.check(2)


def test_a_refusal_changes_nothing_and_an_unknown_outcome_retires_the_key():
    pipeline = pipeline_of("list", "RPUSH", Counter())
    pipeline.draw(4)
    for reply in (REFUSAL, 1, NO_REPLY, 3):
        pipeline.check(reply)
    pipeline.draw(1)
    pipeline.check(1)
    assert len(pipeline.private_keys) == 2


def test_a_shared_counter_may_fall_only_for_concurrent_reads_of_other_connections():
    counters = Counter()
    first, second = (pipeline_of("counter", "GET", counters) for _ in range(2))
    first.draw(2)
    second.draw(1)
    first.check(b"2")
    second.check(b"1")
    with pytest.raises(Violation, match="reordered"):
        first.check(b"1")
    second.draw(1)
    with pytest.raises(Violation, match="lost"):
        second.check(b"1")
