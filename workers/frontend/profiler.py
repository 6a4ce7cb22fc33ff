"""Records what keys and clients cost one worker, for HOTKEYS and LATENCY TOP. Does I/O: clocks and resource usage.

Invariant: nothing is recorded while no profile runs, and a profile's memory is bounded, because it forgets the cheapest
entries. So the figures are lower bounds if very many keys are in use. A reader gets only the keys that it may read.
"""

import resource
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import accumulate, chain, islice
from typing import Any

from nodedb_node.clocks.system import now_us, wall_ms
from nodedb_node.native.costs import SAMPLE_RATIO, CommandCosts, Cost
from nodedb_node.native.kernels import slot_of_key
from workers.acl.access import AccessControl
from workers.frontend.requests import Profile, ReadProfile, StartProfile

HOTKEYS_ID = 0
KEPT = 512  # entries that remain when a profile has twice as many
KEPT_BYTES = 1 << 20  # likewise, for the names of keys
QUIET_COMMANDS_PER_S = 2000  # below this rate, LATENCY TOP times every command, since samples would be too few
RATE_WINDOW_US = 100_000
CLIENTS_SENT = 256  # more than are shown, since each worker has only a part of a client's cost

Key = tuple[int, bytes]


def add_costs[K](totals: dict[K, Cost], more: Iterable[tuple[K, Cost]]) -> dict[K, Cost]:
    for name, cost in more:
        totals[name] = totals[name].plus(cost) if name in totals else cost
    return totals


def _costliest_first[K](costs: dict[K, Cost]) -> list[tuple[K, Cost]]:
    """Alternates between the order by time and the order by bytes."""
    by_time = sorted(costs.items(), key=lambda item: -item[1].ns)
    by_size = sorted(costs.items(), key=lambda item: -item[1].size)
    return list(dict(chain.from_iterable(zip(by_time, by_size, strict=True))).items())


@dataclass
class Recording:
    options: StartProfile
    began_ms: int
    at_start: dict[str, int]
    at_stop: dict[str, int] | None = None
    keys: dict[Key, Cost] = field(default_factory=dict)
    clients: dict[int | str, Cost] = field(default_factory=dict)

    def trim(self) -> None:
        if len(self.clients) > 2 * KEPT:
            self.clients = dict(_costliest_first(self.clients)[:KEPT])
        if len(self.keys) > 2 * KEPT or sum(len(name) for _, name in self.keys) > 2 * KEPT_BYTES:
            kept = _costliest_first(self.keys)[:KEPT]
            sizes = accumulate(len(name) for (_, name), _ in kept)
            self.keys = dict(item for item, size in zip(kept, sizes, strict=True) if size <= KEPT_BYTES)


class Profiler:
    def __init__(self, costs: CommandCosts, metrics: Any, access: AccessControl) -> None:
        self._costs, self._metrics, self._access = costs, metrics, access
        self._recordings = dict[int, Recording]()
        self._running = list[Recording]()
        self._is_quiet, self._window_began_us, self._commands_before = True, now_us(), 0

    @property
    def is_running(self) -> bool:
        return bool(self._running)

    def charge(self, keys: Sequence[tuple[Key, Cost]], clients: Sequence[tuple[int | str, Cost]]) -> None:
        for one in self._running:
            slots = one.options.slots
            add_costs(one.keys, (item for item in keys if not slots or slot_of_key(item[0][1]) in slots))
            add_costs(one.clients, clients)

    def tick(self) -> None:
        """Collects the engine's samples, and stops the profiles whose time is up."""
        self._measure_rate()
        if self._running:
            self.charge(self._costs.take_keys(), self._costs.take_clients())
        for one in self._running:
            one.trim()
            if 0 < one.options.duration_ms <= now_us() // 1000 - one.at_start["ms"]:
                self._stop(one)
                if one.options.id != HOTKEYS_ID:
                    del self._recordings[one.options.id]

    def _measure_rate(self) -> None:
        if (elapsed_us := now_us() - self._window_began_us) < RATE_WINDOW_US:
            return
        was_quiet, commands = self._is_quiet, self._metrics.commands + self._metrics.commands_served_for_peers
        self._is_quiet = (commands - self._commands_before) * 1_000_000 < QUIET_COMMANDS_PER_S * elapsed_us
        self._window_began_us, self._commands_before = self._window_began_us + elapsed_us, commands
        if self._running and self._is_quiet != was_quiet:
            self._update_sampling()

    def handle_request(self, request: StartProfile | ReadProfile) -> bool | Profile | None:
        self.tick()
        one = self._recordings.get(request.id)
        if isinstance(request, ReadProfile):
            return self._read(one, request) if one else None
        if one and one.at_stop is None and request.id == HOTKEYS_ID:
            return False
        self._recordings[request.id] = Recording(request, wall_ms(), self._totals())
        self._update_sampling()
        return True

    def _read(self, one: Recording, request: ReadProfile) -> Profile:
        was_running, known = one.at_stop is None, self._access.find_user(request.user)
        if request.stops and was_running:
            self._stop(one)
        if request.drops and one.at_stop is not None:
            del self._recordings[request.id]
        totals = {name: value - one.at_start[name] for name, value in (one.at_stop or self._totals()).items()}
        readable = (
            item for item in _costliest_first(one.keys) if known and known.user.may_read(item[0][1], request.command)
        )
        keys, clients = list(islice(readable, 2 * one.options.count)), _costliest_first(one.clients)[:CLIENTS_SENT]
        return Profile(one.options, was_running, one.began_ms, totals, keys, clients)

    def _stop(self, one: Recording) -> None:
        one.at_stop = self._totals()
        self._update_sampling()

    def _update_sampling(self) -> None:
        self._running = [one for one in self._recordings.values() if one.at_stop is None]
        ratios = (1 if self._is_quiet and one.options.id != HOTKEYS_ID else one.options.ratio for one in self._running)
        self._costs.set_sampling(self.is_running, min(ratios, default=SAMPLE_RATIO))

    def _totals(self) -> dict[str, int]:
        usage = resource.getrusage(resource.RUSAGE_SELF)
        return {
            "ms": now_us() // 1000,
            "commands_us": sum(self._costs.vshard_ns()) // 1000,
            "net_bytes": self._metrics.bytes_in + self._metrics.bytes_out,
            "user_ms": int(usage.ru_utime * 1000),
            "system_ms": int(usage.ru_stime * 1000),
        }
