"""`python -m tests.sim`: replay one seed, explore, or re-introduce old bugs. A replay ends in `trace digest: HEX`."""

import fnmatch
import random
import sys

import click

from nodedb_node import log
from tests.sim import spec as specs
from tests.sim.hunt import check_mutations
from tests.sim.mutations import MUTATIONS
from tests.sim.run import Result, run
from tests.sim.swarm import swarm, varied


@click.command()
@click.option("--seed", type=int, help="Replays this one. The default is a random one, or 1 with --mutations.")
@click.option(
    "--spec", "name", help="The default is `mixed`. --swarm takes patterns, as in 'order-*,splits', or runs all."
)
@click.option("--steps", type=int, default=0, help="Messages, ticks and disk completions under faults; 0: the spec's.")
@click.option("--swarm", "minutes", type=float, default=0.0, help="Explore seeds and specs for so long, on one core.")
@click.option("--varied", "vary", is_flag=True, help="With the part of the spec's faults that the swarm takes.")
@click.option("--without", multiple=True, help="With --varied: leave this fault or crash point out.")
@click.option("--mutations", default="", help="Known bugs to put back one at a time: `all`, or names joined by commas.")
def main(
    seed: int | None, name: str | None, steps: int, minutes: float, vary: bool, without: tuple[str, ...], mutations: str
) -> None:
    """Whole clusters in virtual time, under faults."""
    log.setup("sim", "error")
    if mutations:
        names = sorted(MUTATIONS) if mutations == "all" else mutations.split(",")
        if unknown := [one for one in names if one not in MUTATIONS]:
            raise click.UsageError(f"no such mutation: {', '.join(unknown)}")
        sys.exit(0 if check_mutations(names, 1 if seed is None else seed) else 1)
    patterns = (name or ("*" if minutes else "mixed")).split(",")
    matches = [spec for spec in specs.names() if any(fnmatch.fnmatch(spec, pattern) for pattern in patterns)]
    if not matches or (len(matches) > 1 and not minutes):
        raise click.UsageError(f"--spec must be one of {', '.join(specs.names())}")
    if minutes:
        sys.exit(1 if swarm(minutes, seed, matches) else 0)
    if seed is None:
        seed = random.SystemRandom().randrange(1 << 32)
    spec = specs.load(matches[0])
    result = run(varied(spec, seed, frozenset(without)) if vary else spec, seed, steps)
    show(result)
    sys.exit(1 if result.failure else 0)


def show(result: Result) -> None:
    print(f"spec {result.spec} seed {result.seed}: {result.virtual_s:.1f} s of virtual time in {result.wall_s:.1f} s")
    rate = result.events / max(result.wall_s, 1e-9)
    print(
        f"{result.events} events ({rate:.0f} per second), {result.client_messages} clients' messages, "
        f"{result.operations} operations, {result.undecided} undecided"
    )
    print("faults: " + " ".join(f"{name}={count}" for name, count in sorted(result.faults.items())))
    print("marks: " + " ".join(f"{name}={count}" for name, count in sorted(result.marks.items())))
    print(f"FAILED: {result.failure}" if result.failure else "ok")
    print(f"trace digest: {result.digest}")
