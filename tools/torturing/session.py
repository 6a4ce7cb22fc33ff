"""Runs events on the node and on the witnesses, and raises a Finding when they disagree."""

import random
import time
from collections import Counter
from typing import assert_never

from tools.torturing import derived, keys, ways
from tools.torturing.audit import audit_keys
from tools.torturing.client import Client
from tools.torturing.events import Audit, Batch, Command, Declare, Disruption, Event, Expiry, Finding
from tools.torturing.replies import compare
from tools.torturing.subject import REPLY_S, Subject
from tools.torturing.witness import Witnesses


class Session:
    """The node, the witnesses, and what the current round has declared."""

    def __init__(self, subject: Subject, witnesses: Witnesses) -> None:
        self.subject, self._witnesses = subject, witnesses
        self.counts: Counter[str] = Counter()
        self.patience_s = REPLY_S
        self._clients: list[Client] = []  # one at each node, and then the rival's
        self._mark = b""
        self._indexes = self._tables = False

    def begin_round(self, number: int) -> None:
        """Empty the node and the witnesses."""
        self._connect()
        self._mark = keys.families(number).round
        self._witnesses.reset()
        derived.drop(self._clients[0])
        self._indexes = self._tables = False
        for command in ((b"FLUSHALL",), (b"FUNCTION", b"LOAD", b"REPLACE", ways.LIBRARY)):
            if (reply := self._clients[0].call(*command)).startswith(b"-"):
                raise Finding("unexpected reply", f"{command[0]!r} got {reply!r}")

    def _connect(self) -> None:
        self.close()
        cluster = self.subject.cluster
        self._clients = [Client(cluster.port(node), self.patience_s) for node in (*cluster.numbers, *cluster.numbers)]

    def close(self) -> None:
        for client in self._clients:
            client.close()

    def run(self, event: Event) -> None:
        match event:
            case Batch():
                self._batch(event)
            case Expiry():
                self._expire(event)
            case Declare():
                derived.declare(self._clients[0], event.tables)
                self._tables, self._indexes = self._tables or event.tables, self._indexes or not event.tables
            case Audit():
                self._audit(event)
            case Disruption():
                self.subject.inspect()
                self.subject.disrupt(event.name, random.Random(event.salt))
                self._connect()
                self.counts["disruptions"] += 1
            case _:
                assert_never(event)

    def _batch(self, batch: Batch) -> None:
        nodes = self.subject.cluster.nodes
        client, rival = self._clients[batch.salt % nodes], self._clients[nodes + batch.salt // nodes % nodes]
        rival.send(batch.rival, 0)
        client.send(batch.steps, batch.db)
        ran = client.receive() + rival.receive()
        compare(ran, self._witnesses.repeat(ran))
        self.counts["commands"] += len(ran)

    def _expire(self, expiry: Expiry) -> None:
        """The node's key expires by its clock; the witness deletes its own at once."""
        key, field, client = expiry.key, expiry.field, self._clients[0]
        soon: Command
        past: Command
        probe: Command
        if field is None:
            soon, past, probe = (b"PEXPIRE", key, b"2"), (b"PEXPIREAT", key, b"1"), (b"EXISTS", key)
        else:
            fields = (b"FIELDS", b"1", field)
            soon, past = (b"HPEXPIRE", key, b"2", *fields), (b"HPEXPIREAT", key, b"1", *fields)
            probe = (b"HEXISTS", key, field)
        client.call(*soon)
        self._witnesses.ask([past], 0)
        deadline = time.monotonic() + self.patience_s
        while client.call(*probe) == b":1\r\n":
            if time.monotonic() > deadline:
                raise Finding("no expiry", repr(expiry), probe)
            time.sleep(0.002)

    def _audit(self, audit: Audit) -> None:
        client = self._clients[self.counts["audits"] % len(self._clients)]
        if audit.keys:
            audit_keys(client, self._witnesses, self._mark)
            self.counts["audits"] += 1
        derived.audit_derived(client, self._witnesses, self._mark, self._indexes, self._tables)
        self.subject.read_logs()
