"""The checks of nodedb-node doctor: each turns a measurement of the machine into a finding with advice.

Invariant: pure; each names the reading it is based on, and whatever is not ok says what to do. A reading that
is missing (other kernels, containers) is at most a warning: doctor must not fail a machine that works.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from enum import Enum
from typing import NamedTuple

from nodedb_node.config import RdmaSection, StoreSection, WalSection
from nodedb_node.host import descriptors, mounts
from nodedb_node.host.budget import ROWS_BYTES_MIN, compute_worker_limits, min_node_bytes
from nodedb_node.host.pinplan import CpuTopology, PinningPlan
from nodedb_node.storage.sectors import SectorSizes

PYTHON_MIN = (3, 14)
KERNEL_MIN = (5, 4)
KERNEL_URING = (5, 6)
SYNC_US_SLOW = 10_000
LOCKED_BYTES_MIN = 8 << 20
# Extra locked memory for a worker's RDMA windows: two outgoing, four incoming, one for pings.
RDMA_LOCKED_BYTES_MIN = 16 << 20
CLOCKS = ("tsc", "kvm-clock", "arch_sys_counter", "hyperv_clocksource_tsc_page", "xen")
VOLATILE = ("tmpfs", "ramfs")
LAYERED = ("overlay", "aufs")
USER_SPACE = ("fuse", "9p")


class Severity(Enum):
    """How bad a finding is; larger is worse."""

    OK = 0
    WARN = 1
    FAIL = 2


class CheckResult(NamedTuple):
    """The result of one check; `advice` is empty when all is well."""

    name: str
    verdict: Severity
    text: str
    advice: str = ""


class SyncTimings(NamedTuple):
    """Durations of durable appends in microseconds, or why there are none."""

    took_us: tuple[int, ...]
    error: str


def ok_finding(name: str, text: str) -> CheckResult:
    return CheckResult(name, Severity.OK, text)


def warning_finding(name: str, text: str, advice: str) -> CheckResult:
    return CheckResult(name, Severity.WARN, text, advice)


def failure_finding(name: str, text: str, advice: str) -> CheckResult:
    return CheckResult(name, Severity.FAIL, text, advice)


def check_quic_library(carrier: str) -> CheckResult:
    """Warns unless `carrier`, the QUIC library for traffic between nodes, is ngtcp2."""
    if carrier == "ngtcp2":
        return ok_finding("lanes", "to other nodes on ngtcp2")
    advice = "install libngtcp2-dev, libngtcp2-crypto-gnutls-dev and libgnutls28-dev, and run tools/setup"
    return warning_finding("lanes", f"to other nodes on {carrier}: several times slower than on ngtcp2", advice)


def check_lmdb(version: tuple[int, ...], has_large_pages: bool) -> CheckResult:
    """Warns if the stores' library cannot have large pages."""
    name = ".".join(map(str, version))
    if has_large_pages:
        return ok_finding("lmdb", f"{name}, which supports large pages")
    advice = "install LMDB 0.9.30 or later, as docs/deploy.md describes under Large pages"
    return warning_finding("lmdb", f"{name} supports only pages of 4 KiB, which are slow on cloud volumes", advice)


def check_rdma_memlock_limit(port: str, limit: int, privileged: bool) -> CheckResult:
    """Checks that the locked-memory `limit` is high enough to use the RDMA `port`."""
    needed = LOCKED_BYTES_MIN + RDMA_LOCKED_BYTES_MIN
    if privileged or limit < 0 or limit >= needed:
        return ok_finding("rdma", port)
    advice = f"ulimit -l {needed >> 10}, or LimitMEMLOCK= in the unit; snapshots without a window go by QUIC"
    return warning_finding("rdma", f"{port}, but only {limit >> 10} KiB of memory can be locked", advice)


def check_missing_rdma(settings: RdmaSection, reason: str, advice: str) -> CheckResult:
    """Reports that RDMA is unavailable, which is a problem only if the settings ask for it."""
    advice = advice or "change the [rdma] section"
    if settings.mode == "on":
        return failure_finding("rdma", reason, advice)
    if settings.mode == "auto" and settings != RdmaSection():
        return warning_finding("rdma", f"{reason}: snapshots go by QUIC", advice)
    return ok_finding("rdma", f"{reason}: snapshots go by QUIC")


def check_python(version: tuple[int, ...], assertions: bool) -> CheckResult:
    text = ".".join(str(part) for part in version)
    if version[:2] < PYTHON_MIN:
        return failure_finding("python", text, f"install {PYTHON_MIN[0]}.{PYTHON_MIN[1]} or later")
    if not assertions:
        return failure_finding(
            "python", f"{text} without assertions", "do not use python -O: assertions protect the data"
        )
    return ok_finding("python", text)


def check_kernel(release: str) -> CheckResult:
    found = re.match(r"(\d+)\.(\d+)", release)
    version = (int(found[1]), int(found[2])) if found else (0, 0)
    if version < KERNEL_MIN:
        return failure_finding(
            "kernel", release, f"pidfd and others are missing; use {KERNEL_MIN[0]}.{KERNEL_MIN[1]} or later"
        )
    if version < KERNEL_URING:
        return warning_finding(
            "kernel", f"{release}, too old for io_uring", "the log is written by a thread; a newer kernel is faster"
        )
    return ok_finding("kernel", release)


def check_cores(machine: CpuTopology, plan: PinningPlan) -> CheckResult:
    allowed = ",".join(str(cpu.number) for cpu in machine.cpus)
    quota = "no quota" if machine.quota is None else f"quota {machine.quota:g}"
    pins = ", ".join("+".join(str(core) for core in cores) or "any" for cores in plan.pins[1:])
    where = f"on cores {pins}" if plan.pinned else "not pinned"
    text = f"allowed {allowed} ({quota}); {plan.workers} worker(s) {where}"
    if machine.quota is not None and plan.workers > machine.quota:
        return warning_finding(
            "cores", text, "use fewer workers than the cgroup's quota: a throttled worker stalls all its clients"
        )
    return ok_finding("cores", text)


def check_clock_source(source: str | None) -> CheckResult:
    name = (source or "").strip()
    if name in CLOCKS:
        return ok_finding("clock", name)
    return warning_finding(
        "clock", name or "unknown source", "reading the time may cost a system call; tsc or kvm-clock is fast"
    )


def check_huge_pages(setting: str | None) -> CheckResult:
    found = re.search(r"\[(\w+)\]", setting or "")
    name = found[1] if found else "unknown"
    if name == "always":
        advice = "echo madvise > /sys/kernel/mm/transparent_hugepage/enabled: 'always' increases memory use and pauses"
        return warning_finding("hugepages", name, advice)
    return ok_finding("hugepages", name)


def check_open_files(hard: int, connections_max: int) -> CheckResult:
    """Checks the hard limit on open files, since startup raises the soft one. A low limit only reduces the clients."""
    needed = connections_max + descriptors.OWN
    text = f"{_format_limit(hard)} open files, {needed} needed for connections_max = {connections_max}"
    if hard < 0 or hard >= needed:
        return ok_finding("files", text)
    return warning_finding(
        "files", text, f"LimitNOFILE={needed} in the unit, ulimit -Hn, or lower [clients] connections_max"
    )


def check_locked_memory(limit: int, privileged: bool) -> CheckResult:
    if privileged or limit < 0 or limit >= LOCKED_BYTES_MIN:
        return ok_finding("memlock", "privileged" if privileged else _format_limit(limit))
    advice = f"ulimit -l {LOCKED_BYTES_MIN >> 10}, or LimitMEMLOCK= in the unit: io_uring's buffers are locked memory"
    return warning_finding("memlock", f"{limit >> 10} KiB", advice)


def _format_limit(limit: int) -> str:
    return "unlimited" if limit < 0 or limit >= 1 << 60 else str(limit)


def check_memory(
    meminfo: str, allowed: int | None, process: int | None, workers: int, store: StoreSection
) -> CheckResult:
    """Checks that the memory suffices. `allowed` is the cgroup's limit and `process` the limit per process, in
    bytes."""
    found = re.search(r"^MemAvailable:\s+(\d+) kB", meminfo, re.M)
    if not found:
        return warning_finding("memory", "unknown", "set [store] memory_bytes_max")
    available = int(found[1]) << 10
    if allowed is not None:
        available = min(available, allowed)
    least = min_node_bytes(workers)
    if available < least:
        text = f"{available >> 20} MiB available, {least >> 20} needed for {workers} worker(s)"
        return warning_finding(
            "memory", text, "give the node more memory, or start fewer workers: the system may kill it"
        )
    share = compute_worker_limits(allowed, process, workers, store)
    text = f"{available >> 20} MiB available"
    text += f"; each worker has {share.rows >> 20} for rows, {share.clients >> 20} for clients"
    if allowed and workers * (share.rows + share.clients) > available:
        text += f" (limits that divide the node's {allowed >> 20} MiB, and are not reserved)"
    taken = least + workers * (share.rows - ROWS_BYTES_MIN)
    if taken > available:
        advice = "lower [store] memory_bytes_max, or give the node more memory: the system may kill it"
        return warning_finding("memory", f"{text}: too much", advice)
    return ok_finding("memory", text)


def check_directory(path: str, exists: bool, kind: str) -> CheckResult:
    text = f"{path} on {kind or 'an unknown file system'}" + ("" if exists else " (will be created)")
    if kind in VOLATILE:
        return warning_finding("directory", text, "its contents are lost on power-off: put the data on a disk")
    if kind in LAYERED:
        return warning_finding(
            "directory", text, "a container's own layer is slow and is deleted with it: mount a volume"
        )
    if mounts.is_network(kind):
        advice = "the store needs a local disk: memory maps and locks are unreliable here"
        return warning_finding("directory", text, advice) if exists else failure_finding("directory", text, advice)
    if kind.partition(".")[0] in USER_SPACE:
        return warning_finding(
            "directory", text, "syncs are only as durable as the program behind this file system: use a local disk"
        )
    return ok_finding("directory", text)


def check_disk_space(free_bytes: int, limits: WalSection) -> CheckResult:
    text = f"{free_bytes >> 20} MiB free, writes stop below {limits.floor_bytes >> 20} MiB"
    if free_bytes < limits.floor_bytes:
        return failure_finding("space", text, "free disk space, or lower [wal] floor_bytes")
    if free_bytes < limits.floor_bytes + 4 * limits.segment_bytes:
        return warning_finding("space", text, "the log alone may need that much: free disk space")
    return ok_finding("space", text)


def check_disk_sector_sizes(found: SectorSizes) -> CheckResult:
    """Reports the disk's sector sizes. Log appends are padded to physical sectors, which the disk rewrites whole."""
    if not found.physical:
        return ok_finding(
            "sectors", f"not reported by the device: log appends are padded to {found.append_bytes} bytes"
        )
    return ok_finding("sectors", f"{found.physical} bytes physical, {found.logical or 'unknown'} logical")


def check_io_uring(found: SyncTimings, wanted: str) -> CheckResult:
    if not found.error:
        return ok_finding("io_uring", "allowed")
    if wanted == "uring":
        return failure_finding(
            "io_uring", found.error, "allow it (kernel.io_uring_disabled, seccomp), or [wal] backend = auto"
        )
    return warning_finding(
        "io_uring", found.error, "the log is written by a thread, which is as durable but a little slower"
    )


def check_sync_times(found: Mapping[str, SyncTimings]) -> CheckResult:
    """Reports the latency of durable writes with each backend, and warns if even the faster one is slow."""
    measured = {name: sorted(syncs.took_us) for name, syncs in found.items() if syncs.took_us}
    if not measured:
        errors = "; ".join(f"{name}: {syncs.error}" for name, syncs in found.items())
        return failure_finding(
            "syncs", f"no durable write succeeded: {errors}", "the disk or its file system refuses to sync"
        )
    text = ", ".join(f"{name} {_quantile(took, 50)} us ({_quantile(took, 99)} p99)" for name, took in measured.items())
    if min(_quantile(took, 50) for took in measured.values()) > SYNC_US_SLOW:
        return warning_finding(
            "syncs", text, "every write waits that long: a disk with power-loss protection takes less than 1 ms"
        )
    return ok_finding("syncs", text)


def _quantile(ordered: list[int], percent: int) -> int:
    return ordered[min(len(ordered) - 1, len(ordered) * percent // 100)]
