"""Clients whose transactions compete for two counters while a batch runs, in the vShards of the batch's keys.

So the batch's commands meet locks of other keys, and its transactions commit together with those of other clients. No
witness has the counters: they are checked by their replies, and deleted after each batch. Some scripts also
leave a ticket, in a key that is named after the number that they drew.
"""

import random
from collections.abc import Sequence

from tools.support.raw import ARRAY, elements
from tools.torturing import keys
from tools.torturing.client import Client
from tools.torturing.events import DATABASES, Batch, Finding, Step, Way

CLIENTS, DEPTH = 4, 3  # and the transactions in the pipeline of each
DECLARES_KEYS = 1  # a step's salt with which a script names its keys, and stays in its database
TICKET = b"ticket:"
DRAWS_TICKET = b"""local number = redis.call('incr', ARGV[1])
assert(redis.call('incr', ARGV[3] .. number) == 1)
return {number, redis.call('incr', ARGV[2])}"""


class ContendingClients:
    """Call `send` before a batch, and `check` after it."""

    def __init__(self, ports: Sequence[int], patience_s: float) -> None:
        self._clients = [Client(ports[number % len(ports)], patience_s) for number in range(CLIENTS)]
        self._counters: list[bytes] = []
        self._db, self._tickets = 0, TICKET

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
        self._tickets = b"%s%d:" % (TICKET, rng.getrandbits(32))
        steps = [Step(way, both, DECLARES_KEYS) for way in (Way.MULTI, Way.SCRIPT)]
        steps.append(Step(Way.PLAIN, ((b"EVAL", DRAWS_TICKET, b"0", *self._counters, self._tickets),)))
        for client in self._clients:
            client.send(rng.choices(steps, (3, 1, 1), k=DEPTH), self._db)

    def check(self) -> int:
        """Each transaction must have got its own number, the same from both counters. Returns how many ran."""
        received = [ran.reply or b"-" for client in self._clients for ran in client.receive()]
        replies = [one for reply in received for one in (elements(reply) if reply[0] == ARRAY else [reply])]
        first, second = replies[::2], replies[1::2]
        if first != second or set(first) != {b":%d\r\n" % (number + 1) for number in range(len(first))}:
            raise Finding("hot counters differ", f"{self._counters} gave {replies}")
        drawn = [self._tickets + elements(reply)[0][1:-2] for reply in received if reply[0] == ARRAY]
        deleted = self._clients[0].ask([(b"DEL", key) for key in (*self._counters, *drawn)], self._db)
        if set(deleted[2:]) - {b":1\r\n"}:
            raise Finding("a ticket is missing", f"{drawn} gave {deleted[2:]}")
        return len(first)
