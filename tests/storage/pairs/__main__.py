"""`python -m tests.storage.pairs [--sample N] [PATTERN]`: runs the pairs whose names match, one process each."""

import argparse
import faulthandler
import multiprocessing
import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from nodedb_node.multiraft import replicas
from tests.seeds import run_seed
from tests.sim.engines import table
from tests.storage.pairs import steps
from tests.storage.pairs.world import BY_SNAPSHOT, World, build_template
from workers.shard import offline

FORK = multiprocessing.get_context("fork")
HANG_S = 120


def in_child(top: Path, work, *arguments):
    """Returns the result of `work`. Raises ChildProcessError with its output if it fails, also by an assertion in C."""
    results = FORK.SimpleQueue()

    def run() -> None:
        with open(top / "output", "w") as output:
            for stream in (1, 2):
                os.dup2(output.fileno(), stream)
        faulthandler.enable()
        faulthandler.dump_traceback_later(HANG_S, exit=True)
        results.put(work(*arguments))

    (child := FORK.Process(target=run)).start()
    child.join()
    if child.exitcode:
        raise ChildProcessError((top / "output").read_text()[-3000:])
    return results.get()


def run_until_stopped(top: Path, operation, point=None, on_stop=None) -> World:
    shutil.rmtree(top / "run", ignore_errors=True)
    world = World(shutil.copytree(top / "template", top / "run"), point, on_stop)
    world.now_us += 1_000_000
    for group in world[BY_SNAPSHOT].log.groups:
        world[BY_SNAPSHOT].log._multi.campaign(world.now(), group)
    world.lead_from(BY_SNAPSHOT)
    world.record_moment()
    has_ended = operation(world)
    world.until(lambda: world.points.stopped or has_ended(), "the operation ends")
    world.points.armed = False
    return world


def run_pair(top: Path, operation, point, interruption: str, sequel) -> bool:
    """Returns whether the operation reached the point."""
    _, on_stop, interrupt = steps.INTERRUPTIONS[interruption]
    world = run_until_stopped(top, operation, point, on_stop)
    if world.points.stopped:
        interrupt(world)
    world.resume()
    sequel(world)
    steps.verify(world)
    return world.points.stopped


def list_pairs(top: Path) -> dict[str, tuple]:
    pairs = {}
    for operation in steps.OPERATIONS:
        found = in_child(top, lambda operation=operation: run_until_stopped(top, operation).points.found)
        assert found, f"{operation.__name__} has no points"
        for interruption, (kinds, _, _) in steps.INTERRUPTIONS.items():
            for point in ((kind, number + 1) for kind in kinds for number in range(found[kind])):
                for sequel in steps.SEQUELS:
                    if operation is not steps.lone_checkpoint or not {interruption, sequel} & steps.NEED_OTHER_NODES:
                        name = f"{operation.__name__}/{point[0]} {point[1]}/{interruption}/{sequel.__name__}"
                        pairs[name] = operation, point, interruption, sequel
    return pairs


def run_pairs(top: Path, pattern: str, sample: int) -> int:
    replicas.REST_US, offline.build_cmdtab = 100_000, table
    table()
    in_child(top, build_template, top / "template")
    pairs = list_pairs(top)
    names = [name for name in pairs if re.match(pattern, name)]
    names = random.Random(run_seed()).sample(names, min(sample, len(names))) if sample else names
    failed = missed = 0
    for name in names:
        try:
            missed += not in_child(top, run_pair, top, *pairs[name])
        except ChildProcessError as error:
            failed += 1
            print(f"FAILED {name}\n{error}", flush=True)
    print(f"{len(names)} of {len(pairs)} pairs ran: {failed} failed, {missed} did not reach their point")
    return int(failed > 0 or 2 * missed >= len(names))


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("pattern", nargs="?", default="")
    parser.add_argument("--sample", type=int, default=0)
    asked = parser.parse_args()
    if os.environ.get("LD_PRELOAD", "").endswith("commits.so"):
        with tempfile.TemporaryDirectory(dir="/dev/shm") as top:
            return run_pairs(Path(top), asked.pattern, asked.sample)
    with tempfile.TemporaryDirectory() as top:
        library, source = f"{top}/commits.so", Path(__file__).with_name("commits.c")
        subprocess.run(["gcc", "-shared", "-fPIC", source, "-llmdb", "-o", library], check=True)
        return subprocess.run(sys.orig_argv, env=os.environ | {"LD_PRELOAD": library}, check=False).returncode


sys.exit(main())
