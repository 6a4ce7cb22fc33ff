"""nodedb-node doctor: whether this machine and data directory can carry a node, without starting one. Does I/O.

Invariant: the checks leave nothing behind: temporary files are removed and ports are released. A warning costs speed or
convenience; a failure prevents a start or breaks a guarantee. This module takes the measurements, and examine.py
evaluates them.
"""

from __future__ import annotations

import os
import resource
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator

import click

from nodedb_node.cli import examine
from nodedb_node.cli.examine import CheckResult, Severity, SyncTimings
from nodedb_node.cli.load import load_config
from nodedb_node.cli.start import settings_from_flags
from nodedb_node.config import Config
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host import cgroup, extras, mounts, pinplan
from nodedb_node.host.datadir import lock_holder
from nodedb_node.host.ports import PortReservation
from nodedb_node.multiraft.start import BUFFER_BYTES
from nodedb_node.native import wal
from nodedb_node.native.store import lmdb_version, supports_large_pages
from nodedb_node.native.walio import IoConfig, WalWriter
from nodedb_node.rpc.verbs import RdmaError
from nodedb_node.storage.sectors import device_sector_sizes
from nodedb_node.system import process_data_limit_bytes, read_text
from nodedb_node.transport.quic import fastest_carrier
from nodedb_node.transport.rdma.devices import Devices

SYNCS = 64
SYNC_BYTES = 3_000
SYNC_WAIT_MS = 10_000
PROBE_SEGMENT_BYTES = 4 << 20
MARKS = {Severity.OK: "ok  ", Severity.WARN: "warn", Severity.FAIL: "FAIL"}


@click.command("doctor")
@click.option(
    "--config", "config_file", metavar="FILE", help="The node's TOML configuration file (or set $NODEDB_CONFIG)."
)
@click.option("--data-dir", metavar="DIR", help="Data directory to check (default ./nodedb-data).")
@click.option("--bind", metavar="ADDRESS", help="Address to check (default 127.0.0.1).")
@click.option("--port", metavar="N", help="Shared Redis port (default 6379).")
@click.option("--worker-port", metavar="N", help="First Redis port of the workers (default 7000).")
@click.option("--http-port", metavar="N", help="HTTP port (default 6480).")
@click.option("--peer-port", metavar="N", help="UDP port of the control process (default 6490).")
@click.option("--peer-worker-port", metavar="N", help="First UDP port of the workers (default 6500).")
@click.option("--workers", metavar="N", help='Number of workers, or "auto" (default: usable cores minus one).')
def command(config_file: str | None, **options: str | None) -> int:
    """Check that this machine and data directory can run a node. Exits with 1 if a check fails."""
    worst = Severity.OK
    for finding in run_checks(load_config(config_file, settings_from_flags(options))):
        click.echo(f"{MARKS[finding.verdict]}  {finding.name:<10} {finding.text}")
        if finding.advice:
            click.echo(f"      {'':<10} -> {finding.advice}")
        worst = max(worst, finding.verdict, key=lambda verdict: verdict.value)
    return 1 if worst is Severity.FAIL else ExitCode.OK.value


def run_checks(config: Config) -> Iterator[CheckResult]:
    """Runs all checks, and yields each finding as soon as it is known."""
    yield examine.check_python(sys.version_info[:3], __debug__)
    yield examine.check_kernel(os.uname().release)
    yield from _check_cores(config)
    yield examine.check_clock_source(read_text("/sys/devices/system/clocksource/clocksource0/current_clocksource"))
    yield examine.check_huge_pages(read_text("/sys/kernel/mm/transparent_hugepage/enabled"))
    yield examine.check_open_files(resource.getrlimit(resource.RLIMIT_NOFILE)[1], config.clients.connections_max)
    yield examine.check_locked_memory(resource.getrlimit(resource.RLIMIT_MEMLOCK)[0], os.geteuid() == 0)
    allowed, workers = cgroup.memory_limit_bytes(read_text), _planned_workers(config)
    yield examine.check_memory(
        read_text("/proc/meminfo") or "", allowed, process_data_limit_bytes(), workers, config.store
    )
    place = _nearest_existing_dir(config.node.data_dir)
    yield _check_directory(config.node.data_dir, place)
    space = os.statvfs(place)
    yield examine.check_disk_space(space.f_bavail * space.f_frsize, config.wal)
    device = os.stat(place).st_dev
    disk = device_sector_sizes(read_text, os.major(device), os.minor(device))
    yield examine.check_disk_sector_sizes(disk)
    if os.access(place, os.W_OK | os.X_OK):
        syncs = {backend: measure_fsync_latency(place, backend, disk.append_bytes) for backend in ("uring", "thread")}
        yield examine.check_io_uring(syncs["uring"], config.wal.backend)
        yield examine.check_sync_times(syncs)
    yield examine.check_lmdb(lmdb_version(), supports_large_pages())
    yield examine.check_quic_library(fastest_carrier().name)
    yield _check_rdma(config)
    if missing := extras.find_missing_dependency(config) or extras.find_load_failure():
        yield examine.failure_finding("packages", missing.problem, missing.advice)
    yield _check_ports_free(config)


def _check_cores(config: Config) -> Iterator[CheckResult]:
    machine = pinplan.read_topology(read_text, os.sched_getaffinity(0))
    try:
        plan = pinplan.plan_cpu_pinning(machine, config.cpu)
    except pinplan.PlanError as error:
        yield examine.failure_finding("cores", str(error), "change the [cpu] section")
        return
    yield examine.check_cores(machine, plan)


def _check_rdma(config: Config) -> CheckResult:
    try:
        port = Devices.of(config).find()
    except RdmaError as error:
        return examine.check_missing_rdma(config.rdma, str(error), error.advice)
    return examine.check_rdma_memlock_limit(
        str(port), resource.getrlimit(resource.RLIMIT_MEMLOCK)[0], os.geteuid() == 0
    )


def _planned_workers(config: Config) -> int:
    try:
        return pinplan.plan_cpu_pinning(pinplan.read_topology(read_text, os.sched_getaffinity(0)), config.cpu).workers
    except pinplan.PlanError:
        return 1


def _check_ports_free(config: Config) -> CheckResult:
    if os.path.isdir(config.node.data_dir) and lock_holder(config.node.data_dir):
        return examine.ok_finding("ports", "not checked: the node that runs on this directory has them open")
    try:
        plan = pinplan.plan_cpu_pinning(pinplan.read_topology(read_text, os.sched_getaffinity(0)), config.cpu)
        reservation = PortReservation(config, plan.workers)
    except pinplan.PlanError:
        return examine.warning_finding(
            "ports", "not checked: the number of workers is not known", "change the [cpu] section"
        )
    except StartError as error:
        problem, _, advice = str(error).partition("; ")
        return examine.failure_finding("ports", problem, advice)
    reservation.close()
    tcp = [str(config.clients.port), f"{config.clients.worker_port} (+ worker)", str(config.http.port)]
    udp = [str(config.peers.port), f"{config.peers.worker_port} (+ worker)"]
    return examine.ok_finding("ports", f"free: {', '.join(tcp)}; UDP {', '.join(udp)}")


def _check_directory(wanted: str, place: str) -> CheckResult:
    """Checks that the data directory is usable. If it does not exist, its nearest existing parent is checked."""
    path = os.path.abspath(wanted)
    if not os.access(place, os.W_OK | os.X_OK):
        return examine.failure_finding(
            "directory", f"{place} cannot be written", "choose another with --data-dir, or run as its owner"
        )
    kind = mounts.file_system_type(read_text("/proc/self/mountinfo") or "", os.path.realpath(place))
    if place == path and lock_holder(path):
        return examine.warning_finding(
            "directory", f"{path} is in use by a running node", "inspect that node with nodedb-node status"
        )
    return examine.check_directory(path, place == path, kind)


def _nearest_existing_dir(path: str) -> str:
    """The directory itself or the nearest one above it that exists."""
    path = os.path.abspath(path)
    while not os.path.isdir(path):
        path = os.path.dirname(path)
    return path


def measure_fsync_latency(place: str, backend: str, sector_bytes: int) -> SyncTimings:
    """Times durable one-page appends through the log's own code, in a temporary directory."""
    directory = tempfile.mkdtemp(prefix=".nodedb-doctor-", dir=place)
    try:
        io = WalWriter(_wal_io_config(directory, backend, sector_bytes))
        try:
            return SyncTimings(_time_wal_appends(io), "")
        finally:
            io.close()
    except OSError as error:
        return SyncTimings((), error.strerror or str(error))
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def _time_wal_appends(io: WalWriter) -> tuple[int, ...]:
    records, payloads = wal.to_c_record_array([wal.Record(wal.PROBE, 0, 1, 0, bytes(SYNC_BYTES))])
    took = []
    for _ in range(SYNCS):
        began = time.perf_counter_ns()
        io.append(records, 1, False)
        io.wait(SYNC_WAIT_MS)
        took.append((time.perf_counter_ns() - began) // 1000)
    assert payloads, "borrowed by the records until here"
    return tuple(took)


def _wal_io_config(directory: str, backend: str, sector_bytes: int) -> IoConfig:
    return IoConfig(
        dir=directory,
        backend=backend,
        direct=True,
        log_id=1,
        oldest_segment=1,
        next_segment=1,
        next_sequence=1,
        prev_crc=0,
        flags_first=0,
        sector_bytes=sector_bytes,
        first_segment_bytes=PROBE_SEGMENT_BYTES,
        segment_bytes=PROBE_SEGMENT_BYTES,
        buffer_bytes=BUFFER_BYTES,
        free_floor_bytes=0,
        spares_max=0,
    )
