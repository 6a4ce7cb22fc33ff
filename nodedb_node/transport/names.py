"""Resolves peers' host names for an endpoint. Does I/O: the system's resolver, in threads.

Invariant: the event loop never blocks, and concurrent requests for a name share one lookup. Results are cached for a
second only, so a peer that returns at a new address is found. A name with several addresses yields them in rotation. A
failure is logged once, and so is the recovery.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable

from nodedb_node import log
from nodedb_node.spelling import is_address

CACHE_S = 1.0
LATE_S = 5.0
OnResolved = Callable[[str, str], object]


class HostResolver:
    """The name resolver of one endpoint."""

    def __init__(self, loop: asyncio.AbstractEventLoop, own: str) -> None:
        """`own` is the address of the endpoint's socket, which determines the address family."""
        self._loop = loop
        self._family = socket.AF_UNSPEC if ":" in own else socket.AF_INET
        self._found: dict[str, tuple[float, list[str]]] = {}  # expiry time, and addresses with the next one first
        self._waiting: dict[str, list[OnResolved]] = {}
        self._failed: dict[str, str] = {}
        self._tasks = set[asyncio.Task[None]]()

    def find(self, host: str, then: OnResolved) -> None:
        """Calls then(address, "") or then("", reason). The call is immediate for a numeric or cached host."""
        until, addresses = self._found.get(host, (0.0, []))
        if is_address(host):
            then(host, "")
        elif self._loop.time() < until:
            self._deliver_next_address(addresses, then)
        elif host in self._waiting:
            self._waiting[host].append(then)
        else:
            self._waiting[host] = [then]
            task = self._loop.create_task(self._resolve(host))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _resolve(self, host: str) -> None:
        """Runs one lookup. An unreachable name server can block it for half a minute, so waiting callers fail early and
        retry."""
        asked = asyncio.ensure_future(self._loop.getaddrinfo(host, None, family=self._family, type=socket.SOCK_DGRAM))
        while not (await asyncio.wait([asked], timeout=LATE_S))[0]:
            waiting, self._waiting[host] = self._waiting[host], []
            self._notify_waiters(host, waiting, [], f"no answer within {LATE_S:.0f} s")
        waiting = self._waiting.pop(host)
        try:
            addresses = list(dict.fromkeys(str(row[4][0]) for row in asked.result()))
        except (OSError, UnicodeError) as error:
            self._notify_waiters(host, waiting, [], str(getattr(error, "strerror", None) or error))
        else:
            self._found[host] = self._loop.time() + CACHE_S, addresses
            self._notify_waiters(host, waiting, addresses, "")

    def _notify_waiters(self, host: str, waiting: list[OnResolved], addresses: list[str], why: str) -> None:
        if why and self._failed.get(host) != why:
            log.warning("a node's name cannot be looked up; tried again", name=host, why=why)
        elif not why and host in self._failed:
            log.info("a node's name was found", name=host, addresses=" ".join(addresses))
        if why:
            self._failed[host] = why
        else:
            self._failed.pop(host, None)
        for then in waiting:
            if why:
                then("", f"the name {host} cannot be looked up: {why}")
            else:
                self._deliver_next_address(addresses, then)

    def _deliver_next_address(self, addresses: list[str], then: OnResolved) -> None:
        addresses.append(addresses.pop(0))
        then(addresses[-1], "")
