"""Measures transactions in rounds of the log, with delays so long that the machine's speed hardly matters. Does I/O.

A round is the least time that a durable write can take: one sync on one node, and one sync and one round trip in a
cluster, half of the round each. tools/support/delays.py adds these delays, so gcc is needed.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path

import uvloop

from nodedb_node.async_client import AsyncConnection
from nodedb_node.client import ErrorReply, Refused
from tools.support.cluster import HOST, READY_S, LocalCluster, down, wait_for
from tools.support.delays import InjectedDelays
from tools.support.ports import free_ports

SETUPS = {"1-worker": (1, 1), "4-workers": (1, 4), "3-nodes": (3, 1)}  # nodes, and workers of each
PIPELINE_DEPTH = 32
SETTINGS = {
    "NODEDB_CLIENTS_DEADLINE_MS": "60000",  # rounds are long, so deadlines must be too
    "NODEDB_SUPERVISE_STALL_MS": "120000",
    "NODEDB_PLACEMENT_BUSY_PERCENT": "100",  # leaders stay where they are
    "NODEDB_CPU_PIN": "false",
}

Command = tuple[str | int, ...]


class Client(AsyncConnection):
    async def send(self, *commands: Command) -> object:
        """Returns the last reply. Raises the first error."""
        for reply in await self.run_pipeline(commands):
            if isinstance(reply, ErrorReply):
                raise Refused(str(reply))
        return reply


def random_key(prefix: str = "key") -> str:
    return f"{prefix}:{random.getrandbits(18)}"


def wrap_in_multi_exec(*commands: Command) -> list[Command]:
    return [("MULTI",), *commands, ("EXEC",)]


def mset(count: int) -> Command:
    return ("MSET", *(word for _ in range(count) for word in (random_key(), 1)))


def random_increments(count: int) -> list[Command]:
    return [("INCR", random_key()) for _ in range(count)]


async def transfer_and_count(client: Client) -> object:
    source, target = random_key(), random_key()
    await client.send(("WATCH", source, target))
    await client.send(("MGET", source, target))
    return await client.send(*wrap_in_multi_exec(("DECR", source), ("INCR", target), ("INCR", "hot")))


async def watch_and_set(client: Client) -> object:
    name = random_key("{queue}job")
    await client.send(("WATCH", name))
    return await client.send(*wrap_in_multi_exec(("SET", name, random.getrandbits(30))))


async def push_and_move(client: Client) -> object:
    await client.send(("LPUSH", "jobs", "job"))
    return await client.send(("BLMOVE", "jobs", f"taken:{id(client)}", "RIGHT", "LEFT", 30))


Operation = Callable[[Client], Awaitable[object]]  # returns None if it had no effect
WORKLOADS: dict[str, Operation] = {
    "SET": lambda client: client.send(("SET", random_key(), 1)),
    "MULTI 5": lambda client: client.send(*wrap_in_multi_exec(*random_increments(5))),
    "MULTI 5 hot": lambda client: client.send(
        *wrap_in_multi_exec(*random_increments(4), ("ZINCRBY", "board", 1, random_key()))
    ),
    "MSET 10": lambda client: client.send(mset(10)),
    "MSET 100": lambda client: client.send(mset(100)),
    "WATCH hot counter": transfer_and_count,
    "WATCH one tag": watch_and_set,
    "LPUSH, BLMOVE": push_and_move,
}
PIPELINES: dict[str, Callable[[str], list[Command]]] = {  # the commands of one operation on a key
    "SET, GET": lambda name: [("SET", name, 1), ("GET", name)],
    "MSET 2": lambda name: [("MSET", name, 1, random_key(), 1)],
    "MULTI one key": lambda name: wrap_in_multi_exec(("INCR", name), ("EXPIRE", name, 3600)),
    "script one key": lambda name: [("EVAL", "return redis.call('incr', KEYS[1])", 1, name)],
    "SET, PUBLISH": lambda name: [("SET", name, 1), ("PUBLISH", "changed", name)],
    "SET, MGET 2": lambda name: [("SET", name, 1), ("MGET", random_key(), random_key())],
    "HSET, SADD": lambda name: [("HSET", random_key("hash"), name, 1), ("SADD", random_key("set"), name)],
}


async def connect(port: int) -> Client:
    return (await asyncio.get_running_loop().create_connection(Client, HOST, port))[1]


async def measure_rate(ports: Sequence[int], operation: Operation, count: int, seconds: float) -> float:
    """Returns the operations per second of `count` clients that repeat `operation` for `seconds`."""

    async def repeat(client: Client) -> int:
        done = 0
        with contextlib.closing(client):
            while time.monotonic() - began < seconds:
                done += await operation(client) is not None
        return done

    clients = [await connect(ports[number % len(ports)]) for number in range(count)]
    began = time.monotonic()
    return sum(await asyncio.gather(*map(repeat, clients))) / (time.monotonic() - began)


async def pipeline_seconds(port: int, commands: list[Command]) -> float:
    with contextlib.closing(await connect(port)) as client:
        began = time.monotonic()
        await client.send(*commands)
        return time.monotonic() - began


@contextlib.contextmanager
def delayed_nodes(base: Path, setup: str, round_ms: float) -> Iterator[list[int]]:
    """Runs the setup's nodes, and yields their ports. The delays begin when the nodes are ready."""
    nodes, workers = SETUPS[setup]
    base.mkdir()
    delays = InjectedDelays(base)
    settings = SETTINGS | delays.settings
    cluster = LocalCluster(str(base), nodes, workers, free_ports(100 * (nodes + 1)) - 100, "mtls", settings)
    try:
        cluster.up()
        if nodes > 1:
            wait_for(cluster.leaders_are_balanced, lambda: "the leaders are not spread", time.monotonic() + READY_S)
        delays.set(*((round_ms, 0) if nodes == 1 else (round_ms / 2, round_ms / 4)))
        yield [cluster.port(node) for node in cluster.numbers]
    finally:
        down(cluster)


def measure(base: Path, setup: str, clients: int, round_ms: float, rounds: int) -> Iterator[str]:
    """Yields the lines of one setup's table."""
    round_s, per_round = round_ms / 1000, dict[str, float]()
    with delayed_nodes(base / setup, setup, round_ms) as ports:
        yield f"{setup}: operations per round with {clients} clients, and their share of SET's"
        for name, operation in WORKLOADS.items():
            per_round[name] = uvloop.run(measure_rate(ports, operation, clients, rounds * round_s)) * round_s
            yield f"  {name:20} {per_round[name]:6.1f} {per_round[name] / per_round['SET']:6.2f}"
        yield f"{setup}: rounds for a pipeline of {PIPELINE_DEPTH} operations"
        for name, commands_of in PIPELINES.items():
            commands = [command for _ in range(PIPELINE_DEPTH) for command in commands_of(random_key())]
            yield f"  {name:20} {uvloop.run(pipeline_seconds(ports[0], commands)) / round_s:6.1f}"
