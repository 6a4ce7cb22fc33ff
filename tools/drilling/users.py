"""A client of a drill that changes ACL users at random nodes, and checks what every node enforces.

Invariant: no node goes back to earlier rules, or has a user that was deleted before its rules were set. In the end,
every node accepts only the last password.
"""

from __future__ import annotations

import hashlib
import random
import re
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress

import redis

from tools.drilling.threads import ClientThreads
from tools.support.cluster import Failed, wait_for

THINK_S_MAX = 1.0
REPLY_S = 5.0
AGREE_S = 60.0


def _connect(port: int) -> redis.Redis:
    return redis.Redis(port=port, protocol=2, decode_responses=True, socket_timeout=REPLY_S, retry=None)


class UserClients(ClientThreads):
    """In round N, the user `staff` gets password N and the key pattern N, and then `guest-N` is created and deleted.
    `ports` has one worker's own port for each node, since a node's workers do not change at the same instant."""

    def __init__(self, ports: Sequence[int], is_active: bool, seed: int) -> None:
        self.done = Counter[str]()
        self._ports, self._rng = ports, random.Random(seed)
        self._round = 0
        self._seen = dict.fromkeys(ports, 0)  # the latest round that each node has shown
        super().__init__([self._run_client] * is_active)

    def _run_client(self) -> None:
        while not self._stopping.wait(self._rng.uniform(0, THINK_S_MAX)):
            self.run_round(self._ports)

    def run_round(self, ports: Sequence[int]) -> None:
        """Sends each change to one of these ports."""
        number = self._round + 1
        secret = hashlib.sha256(b"password %d" % number).hexdigest()
        if self._change(ports, "SETUSER", "staff", "reset", "on", f"#{secret}", f"~round:{number}", "+ping"):
            self._round = number
            self._change(ports, "SETUSER", f"guest-{number}", "on", "nopass")
            self._change(ports, "DELUSER", f"guest-{number}")

    def _change(self, ports: Sequence[int], *words: str) -> bool:
        """Repeats a change at random nodes until one acknowledges it. Returns False if the drill ends first."""
        while not self._stopping.is_set():
            with suppress(redis.RedisError), _connect(self._rng.choice(ports)) as client:
                client.execute_command("ACL", *words)
                self.done["user changes"] += 1
                for port in self._ports:
                    self._check(port)
                return True
            self._stopping.wait(THINK_S_MAX / 10)
        return False

    def _check(self, port: int) -> int:
        """Returns the round that the node shows, or 0 if it does not answer."""
        try:
            with _connect(port) as client:
                listed = "\n".join(client.acl_list())
        except redis.RedisError:
            return 0
        number = max(map(int, re.findall(r"~round:(\d+)", listed)), default=0)
        if number < self._seen[port]:
            self.strange.append(f"the users at port {port} went back from round {self._seen[port]} to {number}")
        if deleted := [guest for guest in re.findall(r"user guest-(\d+)", listed) if int(guest) < number]:
            self.strange.append(f"port {port} has guest-{deleted[0]} again, in round {number}")
        self._seen[port] = number
        return number

    def check_all(self) -> None:
        """Logs in at every node. The cluster must be whole, and the client must have stopped or be between rounds."""
        if not self._round:
            return
        for port in self._ports:
            try:
                wait_for(lambda port=port: self._check(port) >= self._round, str, time.monotonic() + AGREE_S)
            except Failed:
                self.strange.append(f"port {port} has the users of round {self._seen[port]}, not {self._round}")
                continue
            accepted = [number for number in range(self._round - 1, self._round + 2) if self._can_log_in(port, number)]
            if accepted not in ([self._round], [self._round + 1]):  # the last change may have had no reply
                self.strange.append(f"port {port} accepts the passwords {accepted} after round {self._round}")

    def _can_log_in(self, port: int, number: int) -> bool:
        with suppress(redis.AuthenticationError), _connect(port) as client:
            return bool(client.execute_command("AUTH", "staff", f"password {number}"))
        return False
