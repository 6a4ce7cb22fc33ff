"""What the engines of two nodes say to each other: ordered streams that lose nothing, but end.

A stream that finds no way for too long, or loses one of its processes, takes with it whatever was on its way; both
ends hear of that, each at its own time, and a new one begins when there is a way again. Invariant: of an ended stream
nothing arrives once its end was heard, and nothing of a new one before.
"""

from collections import deque
from typing import Any

from tests.sim.network import Network
from tests.sim.world import World

LOOK_US = 20_000
PATIENCE_US = (200_000, 2_500_000)
LATE, LATE_US = 0.05, 40_000  # a packet is sent again, and what follows waits for it


class Stream:
    """Between two nodes; each next one has a higher number."""

    def __init__(self) -> None:
        self.number = 0
        self.up = False
        self.blocked_us = 0  # since when there is no way; 0: there is one
        self.patience_us = 0
        self.lives = (0, 0)
        self.waiting: dict[int, deque[tuple[int, int, bytes]]] = {}  # by receiver: due, kind, body
        self.last: dict[int, int] = {}


class Streams:
    """All of a cluster whose processes have engines."""

    def __init__(self, world: World, network: Network, processes: dict[int, Any]) -> None:
        """processes: by node."""
        self._world, self._network, self._processes = world, network, processes
        self.delays: list[tuple[int, int]] = []  # of the messages that waited for a way: when they were due, and came
        nodes = sorted(processes)
        self._streams = {(a, b): Stream() for a in nodes for b in nodes if a < b}

    def start(self) -> None:
        for pair in self._streams:
            self._world.after(self._world.between(1, LOOK_US), self._look, pair)

    def send(self, source: Any, node: int, kind: int, body: bytes) -> None:
        """To that node's process; lost when the source has no stream to it."""
        stream = self._streams[min(source.node, node), max(source.node, node)]
        if not stream.up or source.remotes.get(node) != stream.number:
            return
        low, high = self._network.weather.delay_us
        took_us = self._world.between(low, high) + (self._world.between(0, LATE_US) if self._world.chance(LATE) else 0)
        due = max(self._world.now_us + took_us, stream.last.get(node, 0) + 1)
        stream.last[node] = due
        stream.waiting.setdefault(node, deque()).append((due, kind, body))
        self._world.at(due, self._arrive, stream, stream.number, source.node, node)

    def reset(self, node: int, other: int) -> bool:
        """Ends the stream between these nodes. Returns whether there was one."""
        pair = min(node, other), max(node, other)
        stream = self._streams[pair]
        if not stream.up:
            return False
        self._end(pair, stream)
        return True

    def close_in_order(self, node: int, other: int) -> bool:
        """The first node announces the end of its stream to the other, and waits until that has its replies."""
        pair = min(node, other), max(node, other)
        stream, peer = self._streams[pair], self._processes[other]
        if stream.up:
            peer.arrive(peer.hear_leaving, node, stream.number)
            self._world.after(LOOK_US, self._end_when_answered, pair, stream.number, node, peer)
        return stream.up

    def _end_when_answered(self, pair: tuple[int, int], number: int, node: int, peer: Any) -> None:
        stream = self._streams[pair]
        if stream.number != number:
            return
        if peer.alive and peer.engine.awaits_remote(node):
            self._world.after(LOOK_US, self._end_when_answered, pair, number, node, peer)
        else:
            self._end(pair, stream)

    def _arrive(self, stream: Stream, number: int, source: int, node: int) -> None:
        """Everything that is due, in order, if there is a way."""
        if number != stream.number:
            return
        if not self._network.open(source, node):
            self._world.after(LOOK_US, self._arrive, stream, number, source, node)
            return
        process, waiting = self._processes[node], stream.waiting[node]
        while waiting and waiting[0][0] <= self._world.now_us:
            due, kind, body = waiting.popleft()
            if self._world.now_us - due > LOOK_US:
                self.delays.append((due, self._world.now_us))
            process.arrive(process.take_remote, source, number, kind, body)

    def _look(self, pair: tuple[int, int]) -> None:
        """Is there a way, are both the processes that had this stream?"""
        stream, world = self._streams[pair], self._world
        ends = [self._processes[node] for node in pair]
        lives = tuple(end.life for end in ends)
        alive = all(end.alive for end in ends)
        way = alive and not any(end.paused for end in ends) and self._network.open(*pair)
        way = way and self._network.open(pair[1], pair[0])
        if stream.up:
            if way and lives == stream.lives:
                stream.blocked_us = 0
            elif not stream.blocked_us:
                stream.blocked_us, stream.patience_us = world.now_us, world.between(*PATIENCE_US)
            if stream.blocked_us and (lives != stream.lives or world.now_us - stream.blocked_us > stream.patience_us):
                self._end(pair, stream)
        elif way:
            self._begin(pair, stream, lives)
        world.after(LOOK_US, self._look, pair)

    def _end(self, pair: tuple[int, int], stream: Stream) -> None:
        stream.up = False
        for node, other in (pair, pair[::-1]):
            self._world.after(self._world.between(0, LOOK_US), self._hear, node, other, stream.number, False)
        stream.waiting.clear()
        stream.number += 1  # what is under way arrives no more

    def _begin(self, pair: tuple[int, int], stream: Stream, lives: Any) -> None:
        stream.number += 1
        stream.up, stream.lives, stream.blocked_us = True, lives, 0
        stream.last.clear()
        for node, other in (pair, pair[::-1]):
            self._world.after(self._world.between(0, LOOK_US), self._hear, node, other, stream.number, True)

    def _hear(self, node: int, other: int, number: int, up: bool) -> None:
        process = self._processes[node]
        process.arrive(process.hear_stream, other, number, up)
