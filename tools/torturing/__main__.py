"""What the command line asks for: a run, a replay, or runs against faults that were put back."""

import argparse
import shutil
import signal
import sys
import tempfile
from pathlib import Path

from tests.clients.reference import MissingWitness
from tools.support.cluster import Failed
from tools.torturing.events import Finding, Inconclusive
from tools.torturing.mutant import Mutant, mutated_file_texts
from tools.torturing.mutations import MUTATIONS
from tools.torturing.options import parse
from tools.torturing.run import run_with_servers

NEEDED = ("checkpoints", "cold reads", "audits")


def torture(options: argparse.Namespace, directory: Path) -> bool:
    """Returns whether all was well."""
    shape = f"--nodes {options.nodes} --workers {options.workers} --redis {options.redis}"
    shape += f" --sync-ms {options.sync_ms:g}" + " --hot" * options.hot + " --mirror" * options.mirror
    print(f"tools/torture --seed {options.seed} {shape}", flush=True)
    with run_with_servers(options, directory) as run:
        try:
            if options.replay:
                run.replay(Path(options.replay))
            else:
                run.torture()
        except Finding as finding:
            print(run.summary())
            run.explain(finding)
            return False
        print(run.summary())
        missing = (
            [] if options.replay else [name for name, count in run.counts().items() if name in NEEDED and not count]
        )
    if missing:
        print(f"FAILED: the run proves little, as it had no {' and no '.join(missing)}")
    return not missing


def run_mutation_tests(options: argparse.Namespace, directory: Path) -> bool:
    """Returns whether each fault was found within --seconds."""
    names = list(MUTATIONS) if options.put_back == "all" else options.put_back.split(",")
    if not set(names) <= set(MUTATIONS):
        raise Failed(f"--put-back takes all, or some of {','.join(MUTATIONS)}")
    for name in names:
        mutated_file_texts(MUTATIONS[name])  # fails before anything is built
    mutant, missed = Mutant(directory / "checkout"), []
    for name in names:
        mutation = MUTATIONS[name]
        mutant.build(mutation)
        options.nodes, options.workers = mutation.nodes, mutation.workers
        with run_with_servers(options, directory, mutant.root) as run:
            try:
                run.torture()
                print(f"{name}: MISSED that {mutation.what}; {run.summary()}", flush=True)
                missed.append(name)
            except Finding as finding:
                print(f"{name}: found; {run.summary()}\n  {str(finding)[:400]}", flush=True)
    return not missed


def main() -> int:
    options = parse()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("tools/torture: terminated"))  # the servers end with the tool
    directory = Path(tempfile.mkdtemp(prefix="torture-"))
    try:
        return int(not (run_mutation_tests if options.put_back else torture)(options, directory))
    except (Failed, Inconclusive, MissingWitness, OSError) as error:
        print(f"FAILED: {error}")
        return 1
    finally:
        for part in ("witness", "nodes", "checkout") if (directory / "failed").exists() else ("",):
            shutil.rmtree(directory / part, ignore_errors=True)


if __name__ == "__main__":
    sys.exit(main())
