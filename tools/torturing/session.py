"""Runs events on the node and on the witnesses, and raises a Finding when they disagree."""

import contextlib
import random
import time
from collections import Counter
from typing import assert_never

from tools.torturing import arrays, derived, keys, ways
from tools.torturing.audit import audit_keys, data_bytes, delete_all_and_check_leaks
from tools.torturing.client import Client
from tools.torturing.crowd import ContendingClients
from tools.torturing.events import (
    Arrays,
    Audit,
    Batch,
    Command,
    Declare,
    Disruption,
    Drain,
    Event,
    Expiry,
    Finding,
    Full,
    Inconclusive,
    Listen,
    Step,
    Way,
    format_command,
)
from tools.torturing.graph import GraphChecker
from tools.torturing.owned_table import SqlTableChecker
from tools.torturing.replies import compare
from tools.torturing.sql_writes import RandomSqlWrites
from tools.torturing.subject import REPLY_S, ClusterUnderTest
from tools.torturing.witness import ReferenceServers

IN_FLIGHT_S = 0.02  # the longest time between sending steps and the signal
PROBE = b"redis.call('set', KEYS[1], 1) redis.call('del', KEYS[1])"  # gets -OOM above maxmemory, and leaves no key
PROBES = [(b"EVAL", PROBE, b"1", b"probe~%d" % number) for number in range(32)]


class RoundExecutor:
    """The node, the witnesses, and what the current round has declared."""

    def __init__(self, subject: ClusterUnderTest, witnesses: ReferenceServers, hot: bool = False) -> None:
        self.subject, self._witnesses = subject, witnesses
        self.counts: Counter[str] = Counter()
        self.patience_s = REPLY_S
        self._clients: list[Client] = []  # one at each node, and then the rival's
        self._listener = Client(subject.cluster.port(1), REPLY_S)
        self._crowd = (
            ContendingClients([subject.cluster.port(node) for node in subject.cluster.numbers], REPLY_S)
            if hot
            else None
        )
        self._mark = b""
        self._graph = GraphChecker(0)
        self._owned = SqlTableChecker(0)
        self._sql_writes = RandomSqlWrites(0, witnesses)
        self._empty_bytes = 0
        self._dataset = arrays.ArrayChecker(0)
        self._field_expired = False  # since indexes and tables were last compared
        self._indexes = self._tables = False

    def begin_round(self, number: int) -> None:
        """Empty the node and the witnesses."""
        self._connect()
        self._mark = keys.key_families_for_round(number).round
        self._dataset = arrays.ArrayChecker(number)
        self._graph = GraphChecker(number)
        self._owned = SqlTableChecker(number)
        self._sql_writes = RandomSqlWrites(number, self._witnesses)
        self._witnesses.reset()
        derived.drop_indexes_and_tables(self._clients[0])
        self._indexes = self._tables = False
        if number % 2:  # the owned table must outlast the flush
            self._owned.audit(self._clients[0], self._clients[0])
        for command in ((b"FLUSHALL",), (b"FUNCTION", b"LOAD", b"REPLACE", ways.LIBRARY)):
            if (reply := self._clients[0].call(*command)).startswith(b"-"):
                raise Finding("unexpected reply", f"{command[0]!r} got {reply!r}")
        self._empty_bytes = data_bytes(self._clients[0])
        self._await_declarations()

    def _await_declarations(self) -> None:
        """Other workers and nodes learn of functions, indexes and tables a moment later."""
        probes = [(b"FCALL", b"run", b"0"), *derived.declaration_probe_commands(self._indexes, self._tables)]
        deadline = time.monotonic() + self.patience_s
        for client in self._clients:
            while errors := [reply for reply in client.ask(probes) if reply.startswith(b"-")]:
                if time.monotonic() > deadline:
                    raise Finding("a declaration is lost", repr(errors[0]))
                time.sleep(0.05)

    def _connect(self) -> None:
        self.close()
        cluster = self.subject.cluster
        self._clients = [Client(cluster.port(node), self.patience_s) for node in (*cluster.numbers, *cluster.numbers)]

    def close(self) -> None:
        for client in (*self._clients, self._listener):
            client.close()
        if self._crowd:
            self._crowd.close()

    def run(self, event: Event) -> None:
        match event:
            case Batch() if self._crowd:
                self._crowd.send(event)
                self._run_batch(event)
                self.counts["hot transactions"] += self._crowd.check()
            case Batch():
                self._run_batch(event)
            case Full():
                self._run_above_maxmemory(event)
            case Expiry():
                self._run_key_expiry(event)
            case Declare():
                derived.create_indexes_or_tables(self._clients[0], event.tables)
                self._tables, self._indexes = self._tables or event.tables, self._indexes or not event.tables
                self._await_declarations()
            case Arrays():
                self._dataset.compare_and_change_cells(self._clients[event.salt % len(self._clients)], event.salt)
            case Listen():
                self._subscribe_to_keyspace_events()
            case Audit():
                self._run_audit(event)
            case Disruption():
                self._run_disruption(event)
            case Drain():
                delete_all_and_check_leaks(self._clients[0], self._witnesses, self._empty_bytes, self.patience_s)
            case _:
                assert_never(event)

    def _subscribe_to_keyspace_events(self) -> None:
        """The subscriber reads nothing: only the writes are judged, and the node may close it when it lags."""
        self._clients[0].call(b"CONFIG", b"SET", b"notify-keyspace-events", b"EAn")
        self._listener.send([Step(Way.PLAIN, ((b"PSUBSCRIBE", b"__keyevent*"),))], 0)

    def _run_batch(self, batch: Batch) -> None:
        nodes = self.subject.cluster.nodes
        client, rival = self._clients[batch.salt % nodes], self._clients[nodes + batch.salt // nodes % nodes]
        rival.send(batch.rival, 0)
        client.send(batch.steps, batch.db, batch.resp)
        ran = client.receive() + rival.receive()
        compare(ran, self._witnesses.repeat(ran))
        self.counts["commands"] += len(ran)

    def _run_above_maxmemory(self, full: Full) -> None:
        """The witnesses have no limit, and repeat only what the node says it ran."""
        try:
            self._limit_memory(1)
            before = self.counts["commands"]
            for batch in full.batches:
                self._run_batch(batch)
            self.counts["commands above maxmemory"] += self.counts["commands"] - before
        except Finding, Inconclusive:
            self._connect()  # replies may be outstanding
            with contextlib.suppress(Finding, Inconclusive):
                self._limit_memory(0)  # for the next round
            raise
        self._limit_memory(0)

    def _limit_memory(self, size: int) -> None:
        """Returns when the limit is in force, or has ended if `size` is 0."""
        for client in self._clients[: self.subject.cluster.nodes]:
            client.call(b"CONFIG", b"SET", b"maxmemory", b"%d" % size)
        deadline = time.monotonic() + self.patience_s
        while any(reply.startswith(ways.OOM) for reply in self._clients[0].ask(PROBES)) != bool(size):
            if time.monotonic() > deadline:
                raise Finding("maxmemory is ignored", f"it was set to {size}")
            time.sleep(0.02)

    def _run_key_expiry(self, expiry: Expiry) -> None:
        """The node's key expires by its clock; the witness deletes its own at once."""
        key, client = expiry.key, self._clients[0]
        if expiry.field is None:
            client.call(b"PEXPIRE", key, b"2")
            self._witnesses.ask([(b"PEXPIREAT", key, b"1")], 0)
        else:
            # An expired field keeps its hash in existence until the node has deleted it, and no command shows when
            # that is. So a hash in the same slot, whose only field expires later, tells it by disappearing.
            fields, marker = (b"FIELDS", b"1", expiry.field), keys.other_key_in_same_slot(key, keys.MARKER)
            client.call(b"HPEXPIRE", key, b"2", *fields)
            client.call(b"HSETEX", marker, b"PX", b"4", *fields, b"1")
            self._witnesses.ask([(b"HPEXPIREAT", key, b"1", *fields)], 0)
            self._await_reply((b"EXISTS", marker), b":0\r\n")
            self._field_expired = True
        self._await_reply((b"EXISTS", key), self._witnesses.ask([(b"EXISTS", key)], 0)[0])

    def _await_reply(self, probe: Command, wanted: bytes) -> None:
        deadline = time.monotonic() + self.patience_s
        while (reply := self._clients[0].call(*probe)) != wanted:
            if time.monotonic() > deadline:
                raise Finding("no expiry", f"{format_command(probe)} got {reply!r}", probe)
            time.sleep(0.002)

    def _run_disruption(self, disruption: Disruption) -> None:
        rng, client, steps = random.Random(disruption.salt), self._clients[0], disruption.in_flight
        kept = [pair for one in self._clients for pair in one.kept]

        def send() -> None:
            client.send(steps, 0)
            time.sleep(rng.uniform(0, IN_FLIGHT_S))

        self.subject.inspect()
        self.subject.disrupt(disruption.name, rng, send)
        answered = client.answered() if steps else []
        self._connect()
        self._await_declarations()
        self.counts["disruptions"] += 1
        client = self._clients[0]
        for step in steps:
            if client.call(b"EXISTS", step.commands[0][1]) == b":1\r\n":
                self._witnesses.repeat(ways.executed_without_replies(step, 0))
            elif step in answered:
                raise Finding("an answered write is lost", format_command(step.commands[0]))
        for request, first in kept:
            if (again := client.call(*request)) != first and not again.startswith(b"-EXPIRED"):
                raise Finding(
                    "ONCE forgot its reply", f"{format_command(request)} got {first[:200]!r}, then {again[:200]!r}"
                )

    def _run_audit(self, audit: Audit) -> None:
        client = self._clients[self.counts["audits"] % len(self._clients)]
        if audit.keys:
            audit_keys(client, self._witnesses, self._mark)
            self._graph.audit(client, self._clients)
            self.counts["audits"] += 1
        # Indexes and tables show an expired field until the node has deleted it.
        deadline = time.monotonic() + (self.patience_s if self._field_expired else 0)
        while finding := derived.find_differences(client, self._witnesses, self._mark, self._indexes, self._tables):
            if time.monotonic() > deadline:
                raise finding
            time.sleep(0.1)
        self._field_expired = False
        if audit.keys and self._tables:
            node = 1 + self.counts["audits"] % self.subject.cluster.nodes
            self._sql_writes.run(self._clients[node - 1], self.subject.sql_port(node), self.patience_s)
            self._owned.audit(client, self._clients[node % self.subject.cluster.nodes])
        self.subject.check_logs_for_crashes()
