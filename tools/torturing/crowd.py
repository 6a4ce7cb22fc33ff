"""Clients whose transactions compete for two counters while a batch runs, in the vShards of the batch's keys.

So the batch's commands meet locks of other keys, and its transactions commit together with those of other clients. No
witness has the counters: they are checked by their replies, and deleted after each batch.
"""

import random
from collections.abc import Sequence

from tools.torturing import keys
from tools.torturing.client import Client
from tools.torturing.events import DATABASES, Batch, Finding, Step, Way

CLIENTS, DEPTH = 4, 3  # and the transactions in the pipeline of each
DECLARES_KEYS = 1  # a step's salt with which a script names its keys, and stays in its database


class ContendingClients:
    """Call `send` before a batch, and `check` after it."""

    def __init__(self, ports: Sequence[int], patience_s: float) -> None:
        self._clients = [Client(ports[number % len(ports)], patience_s) for number in range(CLIENTS)]
        self._counters: list[bytes] = []
        self._db = 0

    def close(self) -> None:
        for client in self._clients:
            client.close()

    def send(self, batch: Batch) -> None:
        rng, commands = random.Random(batch.salt), [command for step in batch.steps for command in step.commands]
        used = [key for command in commands for key in keys.key_arguments(command[:3])] or [keys.GUARD]
        self._counters = [
            keys.other_key_in_same_slot(rng.choice(used), b":hot%d%s" % (number, keys.RIVAL)) for number in range(2)
        ]
        self._db = next(db for db in DATABASES if db != batch.db)  # the batch may flush its own
        both = tuple((b"INCR", counter) for counter in self._counters)
        for client in self._clients:
            ways = rng.choices((Way.MULTI, Way.SCRIPT), (3, 1), k=DEPTH)
            client.send([Step(way, both, DECLARES_KEYS) for way in ways], self._db)

    def check(self) -> int:
        """Each transaction must have got its own number, the same from both counters. Returns how many ran."""
        replies = [ran.reply for client in self._clients for ran in client.receive()]
        first, second = replies[::2], replies[1::2]
        if first != second or set(first) != {b":%d\r\n" % (number + 1) for number in range(len(first))}:
            raise Finding("hot counters differ", f"{self._counters} gave {replies}")
        self._clients[0].ask([(b"DEL", counter) for counter in self._counters], self._db)
        return len(first)
