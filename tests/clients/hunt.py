"""Searches for commands to which a node and redis-server reply differently, and shrinks each case.

    python -m tests.clients.hunt --seconds 300 --seed 7 --nodes 3

It sends random commands of all families (differential.py), pipelines and transactions, in RESP2 and RESP3, to each node
in turn. It reports one difference per command, with the fewest commands that cause it, and then exits with 1.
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
STEPS = 300  # the steps that run before the databases are flushed again
LARGE = (b"1342177", b"1677721")  # offsets that make values of 16 MiB

Step = list[Command]  # one command with those that make it deterministic, or MULTI … EXEC


def random_database_command(rng: random.Random) -> Command:
    number = b"%d" % rng.choice((0, 0, 0, 1, 2, 15, 16))
    return rng.choice(((b"SELECT", number), (b"SELECT", number), (b"MOVE", key(rng), number), (b"FLUSHDB",)))


def random_step(rng: random.Random) -> Step:
    if rng.random() < 0.02:
        return [random_database_command(rng)]
    some = [command(rng) for _ in range(rng.randint(1, 5) if rng.random() < 0.1 else 1)]
    some = [one for one in some if not any(large in argument for argument in one for large in LARGE)]
    return [(b"MULTI",), *settled(some), (b"EXEC",)] if len(some) != 1 else settled(some)


def random_steps(seed: int) -> list[Step]:
    """Returns the seed's random steps. Their keys share a hash tag that depends on the seed."""
    rng, tag = random.Random(seed), b"{%d}" % seed
    return [[tuple(word.replace(b"{t}", tag) for word in sent) for sent in random_step(rng)] for _ in range(STEPS)]


def pipelines(steps: list[Step]) -> Iterator[Step]:
    """Groups whole steps into pipelines of about PIPELINE commands."""
    gathered: Step = []
    for one in steps:
        gathered += one
        if len(gathered) >= PIPELINE:
            yield gathered
            gathered = []
    yield gathered


def replies_differ(sent: Command, ours: bytes, theirs: bytes, queued: Step) -> bool:
    """Returns whether two replies differ. The elements of EXEC's reply are compared by their own commands' rules."""
    if sent == (b"EXEC",) and ours[:1] == theirs[:1] == b"*" and len(queued) == len(elements(theirs)):
        pairs = zip(queued, elements(ours), elements(theirs), strict=False)
        return any(not equal(*pair) for pair in pairs)
    return not equal(sent, ours, theirs)


class ServerPair:
    """The two servers, and how many commands they have answered."""

    def __init__(self, ours: Sequence[int], theirs: int) -> None:
        """The ports `ours` are used in turn. Each connection has a counterpart to the Redis at `theirs`."""
        self.ports = (ours, [theirs] * len(ours))
        self.answered = 0

    def first_difference(self, steps: list[Step], resp: bytes) -> tuple[int, str] | None:
        """Runs the steps on empty databases. Returns the index and a description of the first difference, if any."""
        sent = [one for part in steps for one in part]
        with contextlib.ExitStack() as stack:
            ours, theirs = ([stack.enter_context(RawConnection(port)) for port in row] for row in self.ports)
            replies: list[list[bytes]] = [[], []]
            for one in (*ours, *theirs):
                one.pipeline([(b"FLUSHALL",), (b"HELLO", resp)])
            # The servers alternate, as times are relative to each one's clock.
            for i, some in enumerate(pipelines(steps)):
                replies[0] += ours[i % len(ours)].answers(some)
                replies[1] += theirs[i % len(ours)].pipeline(some)
        self.answered += len(sent)
        at = 0
        for number, part in enumerate(steps):
            for one in part:
                mine, other = replies[0][at], replies[1][at]
                at += 1
                if replies_differ(one, mine, other, part[1:-1]):
                    return number, f"{one}\n  ours   {mine[:300]!r}\n  theirs {other[:300]!r}"
        return None

    def shrink(self, steps: list[Step], resp: bytes) -> tuple[list[Step], str]:
        """Removes ever shorter runs of steps while a difference remains. Returns the steps left and the difference."""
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


def find_differences(pair: ServerPair, seed: int, until: float) -> int:
    """Compares random steps until the time `until`, and returns the number of commands that differed."""
    known: set[bytes] = set()
    while time.monotonic() < until:
        resp = b"23"[seed % 2 : seed % 2 + 1]
        steps = random_steps(seed)
        if found := pair.first_difference(steps, resp):
            name = steps[found[0]][-1][0].upper()
            if name not in known:
                known.add(name)
                fewest, why = pair.shrink(steps, resp)
                print(f"seed {seed}, RESP{resp.decode()}: {why}\n  last of {fewest}", flush=True)
        seed += 1
    return len(known)


def main() -> int:
    """Starts both servers, compares them, and prints a summary."""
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
        pair = ServerPair(ports, theirs)
        different = find_differences(pair, options.seed, time.monotonic() + options.seconds)
    print(f"{pair.answered} commands, {different} with a difference")
    return int(different > 0)


if __name__ == "__main__":
    sys.exit(main())
