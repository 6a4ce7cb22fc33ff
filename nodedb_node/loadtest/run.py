"""A load test from its plan to its result: fill, warm up, measure, verify, remove. Does I/O: clock, processes.

Invariant: every key it writes begins with a prefix of its own, and is removed at the end, also after an interruption.
A server that dies does not take the result with it: what could not be done is among its notes.
"""

from __future__ import annotations

import datetime
import os
import secrets
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import msgspec
from msgspec import Struct
from msgspec.structs import asdict, replace

from nodedb_node.client import Connection
from nodedb_node.errors import ExitCode
from nodedb_node.loadtest import machine, mixes, server, sizes
from nodedb_node.loadtest.crew import ClientOptions, GeneratorPool, LoadError, PhaseResult, TargetServer
from nodedb_node.loadtest.latency import quantile_ms
from nodedb_node.loadtest.result import (
    RateStepResult,
    Result,
    ServerEvent,
    TimelinePoint,
    WriteVerification,
    step_from_phase_result,
)
from nodedb_node.loadtest.watch import ServerMonitor
from nodedb_node.native.load import CHECKED_BYTES_MIN, IntervalCounts, LoadPhase, WeightedCommand

SLICE_SECONDS = 0.25
REMOVE_PIPELINE = 64
PATIENCE_SECONDS = 30.0
VERIFY_TRIES = 10
KNEE_SHARES = (0.1, 0.3, 0.5, 0.7, 0.85, 1.0, 1.2)
KNEE_KEPT = 0.97
KNEE_SLOWER = 10.0
FILL_CHECKPOINTS = 4  # --checkpoints fills the store with so many times the data that starts a checkpoint
CHECKPOINTS_SECONDS_MAX = 3600.0  # how long a step waits for its checkpoints


class Plan(Struct, frozen=True, kw_only=True):
    """The parameters of a load test. Empty strings and zeros select defaults that suit the mix or the machine."""

    door: server.Door
    clients: int = 50
    pipeline: int = 1
    processes: int = 0
    requests: int = 0
    seconds: float = 10.0
    warm_up: float = 1.0
    rates: tuple[float, ...] = ()
    knee: bool = False
    checkpoints: int = 0
    poisson: bool = False
    mix: str = "cache"
    commands: tuple[str, ...] = ()
    order: str = ""
    theta: float = 0.99
    keys: int = 0
    data: str = ""
    seed: int = 0
    cluster: bool = False
    verify: bool = False
    keep: bool = False


class Progress(Struct, frozen=True):
    """A running test's stage and latest measurements."""

    stage: str
    at: float
    point: TimelinePoint


Listener = Callable[[Progress], None]


def run(plan: Plan, listener: Listener = lambda _: None) -> Result:
    """Runs a load test. Raises LoadError, with a one-line message, if there is no result."""
    with plan.door.open() as link:
        return _LoadTest(plan, link, listener).run()


class _LoadTest:
    """The state of a running load test."""

    def __init__(self, plan: Plan, link: Connection, listener: Listener) -> None:
        self._plan, self._link, self._listener = plan, link, listener
        self._seed = plan.seed or secrets.randbelow(1 << 32) + 1
        self._prefix = f"loadtest:{secrets.token_hex(4)}:"
        try:
            self._prepare_workload(mixes.WorkloadMix({}) if plan.commands else mixes.parse_mix(plan.mix))
        except (mixes.MixError, sizes.SizeError) as error:
            raise LoadError(str(error), ExitCode.USAGE) from error
        self._writing_ops = server.check_commands(link, self._ops, self._prefix)
        server.check_commands(link, self._fills, self._prefix)
        self._checkpoints_per_step = 0
        self._timeline: list[TimelinePoint] = []
        self._marks: list[ServerEvent] = []
        self._notes: list[str] = []
        self._at = 0.0
        self._began = 0.0
        self._measuring = False

    def _prepare_workload(self, mix: mixes.WorkloadMix) -> None:
        plan = self._plan
        self._ops = mixes.compile_commands(plan.commands, self._prefix) or mixes.compile_mix(mix, self._prefix)
        self._fills = mixes.prefill_ops(mix, self._prefix)
        self._sizes = sizes.parse_distribution(plan.data or mix.data)
        self._keys, self._order = plan.keys or mix.keys, plan.order or mix.order
        self._each = mix.each
        if plan.verify:
            self._ops, self._fills = mixes.mark_for_verification(self._ops), mixes.mark_for_verification(self._fills)
            self._sizes = tuple(max(size, CHECKED_BYTES_MIN) for size in self._sizes)
            if self._keys < 4 * plan.clients * plan.pipeline:
                raise mixes.MixError("--verify needs four times as many keys as requests in flight")

    def _prepare_for_checkpoints(self) -> None:
        """Chooses the keys that fill the store, and the checkpoints to wait for. Raises LoadError."""
        plan, node = self._plan, self._watch.document
        if plan.requests:
            raise LoadError("--checkpoints and --requests both say when to stop: choose one", ExitCode.USAGE)
        if not self._writing_ops:
            raise LoadError("--checkpoints needs a workload that writes, such as --mix write-heavy", ExitCode.USAGE)
        if node is None:
            raise LoadError("--checkpoints needs a nodedb-node whose status needs no token: run it on the node's host")
        self._checkpoints_per_step = plan.checkpoints * len(node.workers)
        self._fills = self._fills or self._writing_ops
        store_bytes = FILL_CHECKPOINTS * node.dirty_bytes_max * len(node.workers)
        key_bytes = self._each * mixes.estimate_stored_bytes(self._fills, self._sizes)
        self._keys = plan.keys or max(self._keys, store_bytes // key_bytes)
        self._plan = replace(plan, keys=self._keys)

    def run(self) -> Result:
        plan, verified, steps = self._plan, None, list[RateStepResult]()
        facts, around = server.fetch_info(self._link), machine.describe_machine()
        http = facts.get("nodedb_http_port", "")
        watch = self._watch = ServerMonitor(
            self._fetch_server_info, (plan.door.host, int(http)) if http.isdecimal() else None
        )
        if plan.checkpoints:
            self._prepare_for_checkpoints()
        crew = self._start_generators(plan.clients, plan.pipeline)
        try:
            with stop_on_interrupt(crew):
                watch.start()
                self._prefill_and_warm_up(crew)
                steps = list(
                    self._find_saturation_rate(crew)
                    if plan.knee
                    else self._measure_each_request_rate(crew, plan.rates or (0.0,))
                )
                self._measuring, happened = False, watch.stop()
                crew.common.resume()
                verified = self._verify_writes(crew) if plan.verify else None
        finally:
            used = crew.common.next_key
            crew.close()
            if plan.keep:
                self._notes.append(f"the keys {self._prefix}* were left there")
            else:
                self._delete_keys(used)
        for when, (kind, text) in happened:
            if when >= self._began:
                self._marks.append(ServerEvent(round(min(when - self._began, self._at), 2), kind, text))
        if steps and self._writing_ops and "nodedb_version" in facts:
            self._notes.append(self._describe_checkpoints())
        knee = highest_sustained_rate(steps) if plan.knee else None
        if plan.knee and knee is None:
            self._notes.append("no knee was found: it kept up with none of the offered rates")
        return Result(
            made=datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds"),
            target=f"{plan.door.host}:{plan.door.port}",
            plan=self._describe_plan(),
            server={name: facts[name] for name in server.FACTS if name in facts},
            machine=around,
            pins=tuple(
                (process.name, ", ".join(map(str, process.cores)) or "any core")
                for process in (watch.document.processes if watch.document else ())
            ),
            steps=tuple(steps),
            timeline=tuple(self._timeline),
            marks=tuple(sorted(self._marks, key=lambda mark: mark.at)),
            knee=knee,
            verified=verified,
            notes=tuple(self._notes),
        )

    def _describe_checkpoints(self) -> str:
        """Says whether the figures of a writing test include the cost of checkpoints."""
        if self._watch.document is None:
            return "warning: the node's status cannot be read, so these figures may include no checkpoint"
        if not self._watch.checkpoints:
            return "warning: no checkpoint ended during this test, so sustained writes may be slower: see --checkpoints"
        return f"checkpoints that ended during this test of {self._keys:,} keys: {self._watch.checkpoints}"

    def _fetch_server_info(self) -> dict[str, str]:
        """Runs INFO on a new connection, since the first one may have been lost."""
        with self._plan.door.open() as link:
            return server.fetch_info(link)

    def _start_generators(self, clients: int, pipeline: int) -> GeneratorPool:
        plan, door = self._plan, self._plan.door
        targets: tuple[TargetServer, ...] = (server.resolve_server_address(door.host, door.port),)
        if plan.cluster:
            with door.open() as link:
                targets = server.cluster_servers_with_slots(link, door.host)
        preamble, greetings = door.preamble()
        return GeneratorPool(
            ClientOptions(
                targets=targets,
                count=clients,
                pipeline=pipeline,
                processes=plan.processes or max(1, (os.cpu_count() or 1) // 2),
                seed=self._seed,
                preamble=preamble,
                greetings=greetings,
                tls=door.load_tls(),
            )
        )

    def _prefill_and_warm_up(self, crew: GeneratorPool) -> None:
        """Writes every key once, then runs the warm-up."""
        plan = self._plan
        crew.common.next_key = self._keys
        for op in self._fills:
            self._run_phase(
                crew, "fill", (op,), self._phase_template(requests=self._keys * self._each, order="sequential")
            )
        if plan.warm_up:
            self._run_phase(
                crew, "warm up", self._ops, self._phase_template(seconds=plan.warm_up, rate=min(plan.rates, default=0))
            )
        self._at, self._began, self._measuring = 0.0, time.monotonic(), True
        self._watch.forget_checkpoints()

    def _measure_each_request_rate(self, crew: GeneratorPool, rates: tuple[float, ...]) -> Iterator[RateStepResult]:
        """Measures each rate; 0 is a closed loop."""
        plan = self._plan
        for rate in rates:
            if crew.common.stopped:
                return
            at, stage = self._at, f"{rate:,.0f}/s" if rate else "load"
            seconds = 0.0 if plan.requests else plan.seconds
            waited = self._watch.waited_seconds()
            bounds = self._phase_template(requests=plan.requests, seconds=seconds, rate=rate)
            if plan.checkpoints:
                done = self._run_through_checkpoints(crew, stage, bounds)
            else:
                done = self._run_phase(crew, stage, self._ops, bounds)
            step = step_from_phase_result(done, self._ops, at, rate or None)
            yield msgspec.structs.replace(step, waits=self._watch.wait_shares_since(waited))

    def _run_through_checkpoints(self, crew: GeneratorPool, stage: str, bounds: LoadPhase) -> PhaseResult:
        """Runs a step for at least its seconds, and until its checkpoints have ended."""
        goal, is_complete = self._watch.checkpoints + self._checkpoints_per_step, False

        def stop_if_complete(elapsed: float) -> None:
            nonlocal is_complete
            if elapsed >= bounds.seconds and self._watch.checkpoints >= goal and not crew.common.stopped:
                is_complete = True
                crew.common.stop()

        longest = replace(bounds, seconds=max(bounds.seconds, CHECKPOINTS_SECONDS_MAX))
        done = self._run_phase(crew, stage, self._ops, longest, stop_if_complete)
        if is_complete:
            crew.common.resume()
        elif (missing := goal - self._watch.checkpoints) > 0:
            self._notes.append(f"warning: “{stage}” ended with {missing} of its checkpoints still to come")
        return done

    def _find_saturation_rate(self, crew: GeneratorPool) -> Iterator[RateStepResult]:
        """Measures rising fractions of the closed-loop throughput, until the server falls behind."""
        steps: list[RateStepResult] = []
        for most in self._measure_each_request_rate(crew, (0.0,)):
            yield most
            for share in KNEE_SHARES:
                for step in self._measure_each_request_rate(crew, (float(round(most.per_second * share) or 1),)):
                    steps.append(step)
                    yield step
                if crew.common.stopped or not server_sustains_rate(steps[-1], steps[0]):
                    return

    def _phase_template(
        self, *, requests: int = 0, seconds: float = 0.0, rate: float = 0.0, order: str = ""
    ) -> LoadPhase:
        """A phase without its ops."""
        return LoadPhase(
            ops=(),
            order=order or self._order,
            keys=self._keys,
            ints=self._each if self._each > 1 else self._keys,
            theta=self._plan.theta,
            sizes=self._sizes,
            requests=requests,
            seconds=seconds,
            rate=rate,
            poisson=self._plan.poisson,
            slice_seconds=SLICE_SECONDS,
        )

    def _run_phase(
        self,
        crew: GeneratorPool,
        stage: str,
        ops: tuple[WeightedCommand, ...],
        bounds: LoadPhase,
        after_slice: Callable[[float], None] = lambda _: None,
    ) -> PhaseResult:
        begun = at = self._at
        silent = 0.0

        def record_slice(found: IntervalCounts) -> None:
            nonlocal at, silent
            point = timeline_point(found, at)
            at += SLICE_SECONDS
            if self._measuring:
                self._timeline.append(point)
                self._marks += [ServerEvent(point.at, "broken", f"{point.broken} connections lost")] * bool(
                    point.broken
                )
            silent = 0.0 if found.counts.done else silent + SLICE_SECONDS
            if silent >= PATIENCE_SECONDS and not crew.common.stopped:
                self._notes.append(f"stopped at “{stage}”: no answer for {PATIENCE_SECONDS:.0f} s")
                crew.common.stop()
            self._listener(Progress(stage, point.at - begun, point))
            after_slice(at - begun)

        done = crew.run(replace(bounds, ops=ops), record_slice)
        if self._measuring:
            self._at = begun + done.seconds
            if len(self._timeline) > 1 and self._at - self._timeline[-1].at < SLICE_SECONDS * 0.9:
                self._timeline.pop()  # the last slice is incomplete, so its rate would mislead
        return done

    def _verify_writes(self, crew: GeneratorPool) -> WriteVerification:
        """Reads back every key. It retries while keys get no reply, as the server may be restarting."""
        op = mixes.read_back_operation(self._prefix)
        for _ in range(VERIFY_TRIES):
            done = self._run_phase(crew, "verify", (op,), self._phase_template(requests=self._keys, order="sequential"))
            unread = max(0, self._keys - done.counts[0].done) + done.counts[0].failed
            if unread == 0 or crew.common.stopped:
                break
            time.sleep(1)
        missing = (
            f"{self._prefix}s:{key:012}: write {acknowledged} was acknowledged, "
            + (f"write {found} is there" if found else "no value of this test is there")
            for key, acknowledged, found in done.wrong_keys
        )
        return WriteVerification(keys=self._keys, wrong=done.wrong, unread=unread, missing=tuple(missing))

    def _delete_keys(self, used: int) -> None:
        """Deletes every key that may have been written."""
        ops = mixes.cleanup_ops((*self._ops, *self._fills))
        if not ops:
            return
        try:
            crew = self._start_generators(min(self._plan.clients, 16), REMOVE_PIPELINE)
        except LoadError as error:
            self._notes.append(f"the keys {self._prefix}* may still be there: {error}")
            return
        try:
            for op in ops:
                bounds = replace(self._phase_template(requests=used, order="sequential"), keys=used)
                done = self._run_phase(crew, "remove", (op,), bounds)
                if done.counts[0].failed or done.counts[0].lost:
                    self._notes.append(f"some of the keys {self._prefix}* may still be there")
        finally:
            crew.close()

    def _describe_plan(self) -> dict[str, str]:
        plan = {name: value for name, value in asdict(self._plan).items() if name != "door" and value}
        return {
            name: ", ".join(map(str, value)) if isinstance(value, tuple) else str(value) for name, value in plan.items()
        }


def server_sustains_rate(step: RateStepResult, first: RateStepResult) -> bool:
    """Whether the server sustains the offered rate, with a p99 not far above that at the lowest rate."""
    slower = step.percentiles_ms["99"] > KNEE_SLOWER * max(first.percentiles_ms["99"], 1.0)
    return step.offered is not None and step.per_second >= KNEE_KEPT * step.offered and not slower


def highest_sustained_rate(steps: list[RateStepResult]) -> float | None:
    """Returns the highest request rate that the server sustained."""
    open_loop = [step for step in steps if step.offered]
    return max((step.per_second for step in open_loop if server_sustains_rate(step, open_loop[0])), default=None)


def timeline_point(found: IntervalCounts, at: float) -> TimelinePoint:
    """Converts a time slice's counts and latencies to a point of the timeline."""
    low, high, most = (quantile_ms(found.latency, share) for share in (0.5, 0.99, 1.0))
    return TimelinePoint(
        at=at,
        per_second=found.counts.done / SLICE_SECONDS,
        failed=found.counts.failed,
        lost=found.counts.lost,
        broken=found.broken,
        p50_ms=low,
        p99_ms=high,
        max_ms=most,
    )


@contextmanager
def stop_on_interrupt(crew: GeneratorPool) -> Iterator[None]:
    """Makes Ctrl-C stop only the phases, so that results are still reported and keys removed."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    numbers = (signal.SIGINT, signal.SIGTERM)
    before = {number: signal.signal(number, lambda *_: crew.common.stop()) for number in numbers}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
