"""Looks for commands that a node and redis-server answer differently, for as long as asked, and shrinks what it finds.

    python -m tests.clients.hunt --seconds 300 --seed 7 --nodes 3

Random commands of all families (differential.py), pipelines and transactions, in RESP2 and RESP3. Of a cluster all
nodes are asked in turn, by plain connections. Each difference is told once per command, with the fewest commands that
lead to it from an empty database. Exit code 1: there was one.
"""

import argparse
import contextlib
import random
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.clients import reference
from tests.clients.differential import Command, command, equal, key, settled
from tests.process.cluster import three_nodes
from tests.process.node import Node
from tools.support.raw import RawConnection, elements

OPTIONS = ("--proto-max-bulk-len", "16777216")
PIPELINE = 40
STEPS = 300  # from one empty database to the next
LARGE = (b"1342177", b"1677721")  # offsets that make values of 16 MiB

Step = list[Command]  # one command behind what settles it, or MULTI … EXEC


def between_databases(rng: random.Random) -> Command:
    number = b"%d" % rng.choice((0, 0, 0, 1, 2, 15, 16))
    return rng.choice(((b"SELECT", number), (b"SELECT", number), (b"MOVE", key(rng), number), (b"FLUSHDB",)))


def step(rng: random.Random) -> Step:
    if rng.random() < 0.02:
        return [between_databases(rng)]
    some = [command(rng) for _ in range(rng.randint(1, 5) if rng.random() < 0.1 else 1)]
    some = [one for one in some if not any(large in argument for argument in one for large in LARGE)]
    return [(b"MULTI",), *settled(some), (b"EXEC",)] if len(some) != 1 else settled(some)


def drawn(seed: int) -> list[Step]:
    """Steps whose keys are in a vShard of their own, which follows from the seed."""
    rng, tag = random.Random(seed), b"{%d}" % seed
    return [[tuple(word.replace(b"{t}", tag) for word in sent) for sent in step(rng)] for _ in range(STEPS)]


def pipelines(steps: list[Step]) -> Iterator[Step]:
    """Whole steps, about as many commands as are sent at once."""
    gathered: Step = []
    for one in steps:
        gathered += one
        if len(gathered) >= PIPELINE:
            yield gathered
            gathered = []
    yield gathered


def differs(sent: Command, ours: bytes, theirs: bytes, queued: Step) -> bool:
    """EXEC's replies are compared one by one, as those of the commands that it ran."""
    if sent == (b"EXEC",) and ours[:1] == theirs[:1] == b"*" and len(queued) == len(elements(theirs)):
        pairs = zip(queued, elements(ours), elements(theirs), strict=False)
        return any(not equal(*pair) for pair in pairs)
    return not equal(sent, ours, theirs)


class Pair:
    """The two servers, and how many commands they have answered."""

    def __init__(self, ours: Sequence[int], theirs: int) -> None:
        """ours: ports that are asked in turn; what one connection does, another one of the other server does too."""
        self.ports = (ours, [theirs] * len(ours))
        self.answered = 0

    def first_difference(self, steps: list[Step], resp: bytes) -> tuple[int, str] | None:
        """From an empty database: the step whose replies differ, and how."""
        sent = [one for part in steps for one in part]
        with contextlib.ExitStack() as stack:
            ours, theirs = ([stack.enter_context(RawConnection(port)) for port in row] for row in self.ports)
            replies: list[list[bytes]] = [[], []]
            for one in (*ours, *theirs):
                one.pipeline([(b"FLUSHALL",), (b"HELLO", resp)])
            for i, some in enumerate(pipelines(steps)):  # in turns: times are relative to each server's clock
                replies[0] += ours[i % len(ours)].answers(some)
                replies[1] += theirs[i % len(ours)].pipeline(some)
        self.answered += len(sent)
        at = 0
        for number, part in enumerate(steps):
            for one in part:
                mine, other = replies[0][at], replies[1][at]
                at += 1
                if differs(one, mine, other, part[1:-1]):
                    return number, f"{one}\n  ours   {mine[:300]!r}\n  theirs {other[:300]!r}"
        return None

    def shrink(self, steps: list[Step], resp: bytes) -> tuple[list[Step], str]:
        """The fewest steps that still lead to a difference: ever smaller runs of them are left out."""
        found = self.first_difference(steps, resp)
        assert found is not None
        steps, why = steps[: found[0] + 1], found[1]
        size = len(steps) // 2
        while size:
            at = 0
            while at < len(steps):
                fewer = steps[:at] + steps[at + size :]
                still = self.first_difference(fewer, resp) if fewer else None
                if still:
                    steps, why = fewer[: still[0] + 1], still[1]
                else:
                    at += size
            size //= 2
        return steps, why


def hunt(pair: Pair, seed: int, until: float) -> int:
    """Until the time is up; how many commands had a difference."""
    known: set[bytes] = set()
    while time.monotonic() < until:
        resp = b"23"[seed % 2 : seed % 2 + 1]
        steps = drawn(seed)
        if found := pair.first_difference(steps, resp):
            name = steps[found[0]][-1][0].upper()
            if name not in known:
                known.add(name)
                fewest, why = pair.shrink(steps, resp)
                print(f"seed {seed}, RESP{resp.decode()}: {why}\n  last of {fewest}", flush=True)
        seed += 1
    return len(known)


def main() -> int:
    """Start both servers, look, and say how much was compared."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--nodes", type=int, default=1, choices=(1, 3), help="of the cluster that is compared")
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        theirs = stack.enter_context(reference.redis_server(*OPTIONS))
        if options.nodes == 1:
            ports = [stack.enter_context(Node(directory)).start().port]
        else:
            cluster = stack.enter_context(three_nodes(directory, workers=2))
            ports = [cluster.port(node) for node in cluster.numbers]
        pair = Pair(ports, theirs)
        different = hunt(pair, options.seed, time.monotonic() + options.seconds)
    print(f"{pair.answered} commands, {different} with a difference")
    return int(different > 0)


if __name__ == "__main__":
    sys.exit(main())
