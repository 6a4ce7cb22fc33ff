"""Runs rounds until the time or the number of events is reached, counts what they did, and shrinks a failure."""

import argparse
import contextlib
import itertools
import random
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from tools.support.cluster import ROOT, Failed
from tools.support.delays import InjectedDelays
from tools.support.mirrors import LocalMirror
from tools.torturing import events
from tools.torturing.events import Audit, Event, Finding, Inconclusive
from tools.torturing.plan import RoundGenerator
from tools.torturing.session import RoundExecutor
from tools.torturing.shrink import shrink
from tools.torturing.subject import ClusterUnderTest
from tools.torturing.witness import running_reference_servers

LINES_SHOWN = 60
SHRINK_PATIENCE_S = 10.0
COUNTS = ("commands", "checkpoints", "cold reads", "parked commands", "evictions", "offloaded VSIMs")
COUNTS += ("commands above maxmemory", "audits", "disruptions", "inconclusive rounds")
COUNTS += ("hot transactions", "mirror comparisons")


class TortureRun:
    """The rounds of one seed."""

    def __init__(self, options: argparse.Namespace, session: RoundExecutor, directory: Path) -> None:
        self._options, self._session, self._directory = options, session, directory
        self._began, self._round, self._events = time.monotonic(), 0, 0
        self._done: list[Event] = []  # of the current round, including the event that runs

    def _run_events(self, some: Iterable[Event]) -> None:
        self._done = []
        try:
            self._session.begin_round(self._round)
            for event in some:
                self._done.append(event)
                self._events += 1
                self._session.run(event)
        except Inconclusive:
            self._session.subject.settle()  # a worker that fails says -UNKNOWN too
            raise

    def torture(self) -> None:
        """Raises a Finding."""
        options, counts = self._options, self._session.counts
        deadline: float = time.monotonic() + options.seconds

        def should_continue(_: object = None) -> bool:
            return time.monotonic() < deadline if options.events is None else self._events < options.events

        while should_continue():
            self._round += 1
            planned = RoundGenerator(options.seed, self._round, options.nodes, options.redis).events()
            try:
                self._run_events(itertools.chain(itertools.takewhile(should_continue, planned), [Audit()]))
            except Inconclusive as why:
                print(f"round {self._round} is inconclusive: {why}", flush=True)
                counts["inconclusive rounds"] += 1
        self._session.subject.inspect()

    def replay(self, file: Path) -> None:
        self._round, saved = events.load(file.read_bytes())
        self._run_events(saved)

    def counts(self) -> dict[str, int]:
        self._session.subject.count()
        counts = self._session.counts + self._session.subject.counts
        return {name: counts[name] for name in COUNTS}

    def summary(self) -> str:
        counted = ", ".join(f"{count} {name}" for name, count in self.counts().items())
        return f"seed {self._options.seed}: {time.monotonic() - self._began:.0f} s, {self._events} events, {counted}"

    def explain(self, finding: Finding) -> None:
        """Print and save the failed round, and then the smallest part of it that fails in the same way."""
        subject, failed = self._session.subject, self._done
        print(
            f"FAILED in round {self._round}, event {len(failed)}: {finding}", *subject.crash_log_lines()[:5], sep="\n"
        )
        (self._directory / "round").write_bytes(events.encode_round(self._round, failed))
        subject.end()
        Path(subject.cluster.directory).rename(self._directory / "failed")
        print(f"the nodes' data and logs are in {self._directory}/failed; --replay {self._directory}/round", flush=True)
        deadline = time.monotonic() + self._options.shrink_seconds
        self._session.patience_s = SHRINK_PATIENCE_S
        smallest = shrink(
            failed,
            finding.command,
            lambda some: self._try_to_reproduce(some, finding),
            lambda: time.monotonic() < deadline,
        )
        if smallest is None:
            print("not shrunk: the failure did not come again in time")
            return
        (self._directory / "shrunk").write_bytes(events.encode_round(self._round, smallest))
        lines = list(events.describe_events(smallest))
        print(f"shrunk to {len(lines)} lines; --replay {self._directory}/shrunk", *lines[-LINES_SHOWN:], sep="\n")

    def _try_to_reproduce(self, some: list[Event], wanted: Finding) -> list[Event] | None:
        subject = self._session.subject
        try:
            if not subject.cluster.pid(1) or subject.crash_log_lines():
                subject.create(random.Random(self._options.seed))
            self._run_events(some)
        except Finding as finding:
            if not self._done:  # an earlier attempt has damaged the node
                subject.end()
            return self._done if finding.kind == wanted.kind and self._done else None
        except Inconclusive, Failed:
            return None
        return None


@contextlib.contextmanager
def run_with_servers(options: argparse.Namespace, directory: Path, checkout: Path = ROOT) -> Iterator[TortureRun]:
    """A run whose servers have started; they end with the context. The node runs the code of `checkout`."""
    with running_reference_servers(directory / "witness", options.redis) as both:
        subject = ClusterUnderTest(directory / "nodes", options.nodes, options.workers, checkout)
        subject.delays = InjectedDelays(directory, options.sync_ms).settings if options.sync_ms else {}
        subject.mirror = LocalMirror(subject.cluster) if options.mirror else None
        try:
            subject.create(random.Random(options.seed))
            with contextlib.closing(RoundExecutor(subject, both, options.hot)) as session:
                yield TortureRun(options, session, directory)
        finally:
            subject.end()
