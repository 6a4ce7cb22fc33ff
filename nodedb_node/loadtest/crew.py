"""The processes that generate the load, each with a share of the clients. Does I/O: it starts processes.

Invariant: the generators die with this process, and a phase either ends in all of them or raises LoadError. During a
phase, the caller receives each time slice that all processes have completed.
"""

from __future__ import annotations

import multiprocessing
import os
import resource
import signal
import time
from collections.abc import Callable
from multiprocessing.connection import Connection, wait

from msgspec import Struct
from msgspec.structs import replace

from nodedb_node.errors import ExitCode, StartError
from nodedb_node.loadtest.latency import sum_histograms
from nodedb_node.native import pin
from nodedb_node.native.load import (
    IntervalCounts,
    LoadGenerator,
    LoadPhase,
    PhaseOutcome,
    RequestCounts,
    SharedControl,
    SharedResults,
)

DESCRIPTORS_SPARE = 64
POLL_SECONDS = 0.05


class LoadError(StartError):
    """The load cannot be generated. The message is one line."""

    def __init__(self, line: str, code: ExitCode = ExitCode.UNAVAILABLE) -> None:
        super().__init__(code, line)


class TargetServer(Struct, frozen=True):
    """A server's numeric address and slot ranges. Empty `slots` means all slots."""

    address: str
    port: int
    slots: tuple[tuple[int, int], ...] = ()


class TlsOptions(Struct, frozen=True):
    """The PEM files, and the name that the server's certificate must have; an empty name is not checked."""

    ca: str
    cert: str
    key: str
    name: str


class ClientOptions(Struct, frozen=True, kw_only=True):
    """The load's connections and their targets. `preamble` is sent first on each connection, `greetings` is the number
    of its replies."""

    targets: tuple[TargetServer, ...]
    count: int
    pipeline: int
    processes: int
    seed: int
    preamble: bytes = b""
    greetings: int = 0
    connect_seconds: float = 5.0
    tls: TlsOptions | None = None


class PhaseResult(Struct, frozen=True):
    """The combined result of a phase. `cpu_seconds` is the load generators' CPU time."""

    seconds: float
    broken: int
    late_seconds_max: float
    cpu_seconds: float
    counts: tuple[RequestCounts, ...]
    latency: tuple[list[int], ...]
    errors: dict[str, int]
    wrong: int
    wrong_keys: tuple[tuple[int, int, int], ...]


class GeneratorPool:
    """The load processes. The constructor starts and connects them, and `close` stops them."""

    def __init__(self, clients: ClientOptions) -> None:
        self.common = SharedControl()
        count = max(1, min(clients.processes, clients.count))
        self._raise_descriptor_limit(clients, count)
        self._shares = [SharedResults() for _ in range(count)]
        self._pipes: list[Connection] = []
        self._processes = []
        context = multiprocessing.get_context("fork")
        for index, share in enumerate(self._shares):
            part = clients.count * (index + 1) // count - clients.count * index // count
            own = replace(clients, count=part, seed=clients.seed * 1_000_003 + index)
            here, there = context.Pipe()
            process = context.Process(
                target=_run_generator_process, args=(own, self.common, share, there, os.getpid()), daemon=True
            )
            process.start()
            there.close()
            self._pipes.append(here)
            self._processes.append(process)
        try:
            self._wait_for_processes(lambda: None)
        except LoadError:
            self.close()
            raise

    def _raise_descriptor_limit(self, clients: ClientOptions, processes: int) -> None:
        wanted = clients.count * len(clients.targets) // processes + DESCRIPTORS_SPARE
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        if hard != resource.RLIM_INFINITY and wanted > hard:
            line = (
                f"{clients.count} clients need {wanted} descriptors, {hard} are allowed: see ulimit -Hn, or --processes"
            )
            raise LoadError(line, ExitCode.OS)
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, wanted), hard))

    def run(self, phase: LoadPhase, slices: Callable[[IntervalCounts], None] = lambda _: None) -> PhaseResult:
        """Runs a phase, dividing its requests and rate among the processes."""
        count = len(self._pipes)
        for index, pipe in enumerate(self._pipes):
            self._shares[index].reset()
            pipe.send(_phase_for_process(phase, index, count))
        seen = 0

        def emit_new_slices() -> None:
            nonlocal seen
            parts = [list(share.completed_time_slices(seen)) for share in self._shares]
            for row in zip(*parts, strict=False):
                seen += 1
                slices(_merge_interval_counts(row))

        cpu = sum(self._wait_for_processes(emit_new_slices))
        found = [share.outcome(len(phase.ops)) for share in self._shares]
        emit_new_slices()
        return _merge_phase_results(found, cpu)

    def _wait_for_processes(self, look: Callable[[], None]) -> list[float]:
        """Waits for a reply from each process, and returns their CPU seconds."""
        answers: dict[int, float] = {}
        while len(answers) < len(self._pipes):
            ready = wait([pipe for index, pipe in enumerate(self._pipes) if index not in answers], POLL_SECONDS)
            for index, pipe in enumerate(self._pipes):
                if pipe not in ready:
                    continue
                try:
                    why, cpu = pipe.recv()
                except EOFError as error:
                    raise LoadError(
                        f"a load process died (exit code {self._exit_code_of(index)})", ExitCode.OS
                    ) from error
                if why:
                    raise LoadError(why)
                answers[index] = cpu
            look()
        return list(answers.values())

    def _exit_code_of(self, index: int) -> int | None:
        self._processes[index].join(1)
        code: int | None = self._processes[index].exitcode
        return code

    def close(self) -> None:
        self.common.stop()
        for pipe in self._pipes:
            pipe.close()
        for process in self._processes:
            process.join(2)
            if process.is_alive():
                process.kill()
                process.join()


def _phase_for_process(phase: LoadPhase, index: int, count: int) -> LoadPhase:
    """Returns one process's share of a phase's requests and rate, and of its keys if those are partitioned."""
    first, last = phase.requests * index // count, phase.requests * (index + 1) // count
    own = replace(phase, requests=last - first, rate=phase.rate / count)
    if phase.requests and last == first:
        own = replace(own, requests=1)
    if phase.order == "sequential" or any(op.writes or op.checks for op in phase.ops):
        own = replace(own, first_key=index, stride=count)
    if phase.order == "sequential":
        keys = (phase.keys - index + count - 1) // count
        own = replace(own, requests=max(1, keys * (phase.requests // phase.keys)))
    return own


def _merge_interval_counts(row: tuple[IntervalCounts, ...]) -> IntervalCounts:
    counts = RequestCounts(*(sum(column) for column in zip(*(one.counts for one in row), strict=True)))
    return IntervalCounts(counts, sum(one.broken for one in row), sum_histograms([one.latency for one in row]))


def _merge_phase_results(found: list[PhaseOutcome], cpu: float) -> PhaseResult:
    errors: dict[str, int] = {}
    for one in found:
        for text, count in one.errors.items():
            errors[text] = errors.get(text, 0) + count
    ops = range(len(found[0].counts))
    return PhaseResult(
        max(one.seconds for one in found),
        sum(one.broken for one in found),
        max(one.late_seconds_max for one in found),
        cpu,
        tuple(RequestCounts(*map(sum, zip(*(one.counts[op] for one in found), strict=True))) for op in ops),
        tuple(sum_histograms([one.latency[op] for one in found]) for op in ops),
        errors,
        sum(one.wrong for one in found),
        tuple(key for one in found for key in one.wrong_keys),
    )


def _run_generator_process(
    clients: ClientOptions, common: SharedControl, share: SharedResults, pipe: Connection, parent: int
) -> None:
    """Runs one generator process: connects, reports the result, and runs phases until the pipe closes."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent stops the phase
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    pin.die_with_parent(parent)
    pin.set_process_name("nodedb-bench")
    made = LoadGenerator(
        clients.count, clients.pipeline, clients.seed, (clients.preamble, clients.greetings), common, share
    )
    for target in clients.targets:
        made.add_server(target.address, target.port, list(target.slots))
    tls = clients.tls
    why = made.enable_tls(tls.ca, tls.cert, tls.key, tls.name) if tls else ""
    why = why or made.connect(clients.connect_seconds)
    pipe.send((why, 0.0))
    while not why:
        try:
            phase: LoadPhase = pipe.recv()
        except EOFError:
            break
        before = time.process_time()
        why = made.run(phase)
        pipe.send((why, time.process_time() - before))
    made.close()
