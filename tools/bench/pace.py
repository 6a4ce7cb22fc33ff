"""An open-loop load: requests leave on a schedule whatever the server does, and latency counts from the scheduled
moment.

Invariant: a stalled server cannot slow the schedule down, so a stall shows in full (no coordinated omission). Runs in
its own process, because its timing must not share an interpreter with whoever watches the server.
"""

from __future__ import annotations

import ctypes
import multiprocessing
import os
import random
import select
import socket
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from multiprocessing.connection import Connection

import numpy
from numpy.typing import NDArray

from nodedb_node.client import command
from tools.bench.servers import benchmark_key

KEYS = 1_000_000
TICK_S = 0.0005
DRAIN_SECONDS_MAX = 10.0
CLOCK_MONOTONIC = 1
LIBC = ctypes.CDLL(None, use_errno=True)


@dataclass(frozen=True)
class PacedResult:
    """The result of a paced load. The arrays have one element per answered request, in the order of the replies."""

    due_s: NDArray[numpy.float64]
    """CLOCK_MONOTONIC moment at which the request was scheduled."""
    latency_s: NDArray[numpy.float64]
    own_lateness_p99_s: float
    """The p99 delay of the load generator's own timer."""
    unanswered: int
    errors: int

    def percentile_ms(self, percent: float) -> float:
        return float(numpy.percentile(self.latency_s, percent)) * 1e3 if len(self.latency_s) else float("nan")

    def restrict_to_periods(self, windows: list[tuple[float, float]]) -> PacedResult:
        mask = numpy.zeros(len(self.due_s), dtype=bool)
        for begun, ended in windows:
            mask |= (self.due_s >= begun) & (self.due_s < ended)
        return PacedResult(
            self.due_s[mask], self.latency_s[mask], self.own_lateness_p99_s, self.unanswered, self.errors
        )


def run(
    port: int, rate: float, seconds: float, meanwhile: Callable[[float], None], connections: int = 50
) -> PacedResult:
    """Sends `rate` SETs of 64 bytes per second from a child process, while this one calls `meanwhile(start time)`."""
    ours, theirs = multiprocessing.get_context("fork").Pipe()
    child = multiprocessing.get_context("fork").Process(
        target=generate_load, args=(theirs, port, rate, seconds, connections)
    )
    child.start()
    theirs.close()
    try:
        meanwhile(ours.recv())
        result: PacedResult = ours.recv()
    finally:
        child.join(DRAIN_SECONDS_MAX)
        child.kill()
    return result


def generate_load(pipe: Connection, port: int, rate: float, seconds: float, connections: int) -> None:
    load = PacedLoad(port, rate, seconds, connections)
    pipe.send(load.begun)
    pipe.send(load.run())


class PacedLoad:
    """A single-threaded load generator, which sends the due requests at each timer tick and reads replies by epoll."""

    def __init__(self, port: int, rate: float, seconds: float, connections: int) -> None:
        self.links = [socket.create_connection(("127.0.0.1", port)) for _ in range(connections)]
        self.waiting: list[deque[float]] = [deque() for _ in self.links]
        self.by_descriptor = {link.fileno(): number for number, link in enumerate(self.links)}
        self.epoll = select.epoll()
        for link in self.links:
            link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.epoll.register(link.fileno(), select.EPOLLIN)
        self.timer = start_timer(TICK_S)
        self.epoll.register(self.timer, select.EPOLLIN)
        self.rate, self.begun = rate, time.monotonic()
        self.ended = self.begun + seconds
        self.sent = self.answered = self.errors = 0
        self.due: list[float] = []
        self.latency: list[float] = []
        self.lateness: list[float] = []
        self.last_tick = self.begun
        self.rng = random.Random(1)

    def run(self) -> PacedResult:
        deadline = self.ended + DRAIN_SECONDS_MAX
        while time.monotonic() < deadline and (time.monotonic() < self.ended or self.answered < self.sent):
            for descriptor, _ in self.epoll.poll(1.0):
                if descriptor == self.timer:
                    self.tick()
                else:
                    self.receive(self.by_descriptor[descriptor])
        lateness = float(numpy.percentile(self.lateness, 99)) if self.lateness else 0.0
        return PacedResult(
            numpy.array(self.due), numpy.array(self.latency), lateness, self.sent - self.answered, self.errors
        )

    def tick(self) -> None:
        """Send everything that was due up to now, each request with its own scheduled moment."""
        os.read(self.timer, 8)
        now = time.monotonic()
        self.lateness.append(max(0.0, now - self.last_tick - TICK_S))
        self.last_tick = now
        until = int((min(now, self.ended) - self.begun) * self.rate)
        value = b"x" * 64
        for number in range(self.sent, until):
            chosen = number % len(self.links)
            self.waiting[chosen].append(self.begun + number / self.rate)
            self.links[chosen].sendall(command(b"SET", benchmark_key(self.rng.randrange(KEYS)), value))
        self.sent = max(self.sent, until)

    def receive(self, number: int) -> None:
        data = self.links[number].recv(1 << 16)
        now = time.monotonic()
        if not data:
            raise ConnectionError("the server closed a connection of the paced load")
        self.errors += data.count(b"-")
        for _ in range(data.count(b"\n")):
            due = self.waiting[number].popleft()
            self.due.append(due)
            self.latency.append(now - due)
            self.answered += 1


def start_timer(period_s: float) -> int:
    """A periodic timerfd: epoll's own timeout only knows whole milliseconds."""

    class TimerSpec(ctypes.Structure):
        _fields_ = [(name, ctypes.c_long) for name in ("interval_s", "interval_ns", "first_s", "first_ns")]

    descriptor = LIBC.timerfd_create(CLOCK_MONOTONIC, 0)
    nanoseconds = int(period_s * 1e9)
    if descriptor < 0 or LIBC.timerfd_settime(
        descriptor, 0, ctypes.byref(TimerSpec(0, nanoseconds, 0, nanoseconds)), None
    ):
        raise OSError(ctypes.get_errno(), "timerfd")
    return int(descriptor)
