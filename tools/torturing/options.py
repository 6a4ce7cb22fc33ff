"""Send random commands of all types to a node under stress and to witnesses, and compare every reply and every key.

    tools/torture --minutes 5 --workers 2
    tools/torture --minutes 5 --nodes 3
    NODEDB_WAL_JOURNAL=on tools/torture      force the journal at every start, not at half of them
    tools/torture --replay FILE              run a saved failure again
    tools/torture --put-back all             prove that it finds former faults (tools/torturing/mutations.py)

The witnesses are Redis and, for what Redis lacks, a second node that is left in peace. The node gets commands alone, in
pipelines, in MULTI, behind ONCE, and in scripts that read, write or fail, while a second client contends for the same
vShards. Some scripts and transactions run above maxmemory. The node has tiny limits, its fresh and freed memory is
filled with junk, and its reads from disk are delayed and reordered. Between phases it is killed, stopped, given another
number of workers or restored from a backup; a cluster loses or wipes a member. All keys are compared before and after
that, and search indexes and SQL tables are compared with the keys.

Exit code 1: something differed, or the run saw no checkpoint or no cold read; with --put-back, a fault was missed. A
failure is shrunk and saved, and the nodes' directory is kept. A seed repeats the commands, but not their timing. The
directories are made in $TMPDIR.
"""

import argparse
import random

from tests.clients.reference import NEWER, VERSION


def parse() -> argparse.Namespace:
    """The command line, with `seed` and `seconds` filled in."""
    parser = argparse.ArgumentParser(prog="tools/torture", formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.description = __doc__
    parser.add_argument("--seed", type=int, help="default: a new one")
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--seconds", type=float, default=120, help="how long to run (default: 120)")
    length.add_argument("--minutes", type=float)
    length.add_argument("--events", type=int, help="stop after this many batches, audits and disruptions")
    parser.add_argument("--workers", type=int, default=2, choices=range(1, 17), metavar="1..16", help="default: 2")
    parser.add_argument("--nodes", type=int, default=1, choices=(1, 3, 4))
    parser.add_argument("--redis", default=VERSION, choices=(VERSION, NEWER), help=f"the witness (default: {VERSION})")
    parser.add_argument("--sync-ms", type=float, default=0, help="delay every sync of the node by so long; needs gcc")
    parser.add_argument("--hot", action="store_true", help="more clients keep the vShards of each pipeline locked")
    parser.add_argument("--mirror", action="store_true", help="a mirror follows, and is compared after each phase")
    parser.add_argument("--shrink-seconds", type=float, default=120, help="how long to shrink (default: 120)")
    parser.add_argument("--replay", metavar="FILE", help="run the events in this file instead of random ones")
    parser.add_argument("--put-back", metavar="NAME", help="look for a fault of mutations.py, or for all, in a copy")
    options = parser.parse_args()
    if options.minutes is not None:
        options.seconds = 60 * options.minutes
    if options.seed is None:
        options.seed = random.SystemRandom().randrange(1, 1 << 31)
    return options
