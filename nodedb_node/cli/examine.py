"""The judgements of nodedb-node doctor: from a reading of the machine to a finding with its advice.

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
from nodedb_node.host.budget import ROWS_BYTES_MIN, budget, least_bytes
from nodedb_node.host.pinplan import Machine, Plan
from nodedb_node.storage.sectors import Sectors

PYTHON_MIN = (3, 11)
KERNEL_MIN = (5, 4)
KERNEL_URING = (5, 6)
SYNC_US_SLOW = 10_000
LOCKED_BYTES_MIN = 8 << 20
RDMA_LOCKED_BYTES_MIN = 16 << 20  # more for a worker's windows: two outgoing, four incoming, and a ping's
CLOCKS = ("tsc", "kvm-clock", "arch_sys_counter", "hyperv_clocksource_tsc_page", "xen")
VOLATILE = ("tmpfs", "ramfs")
LAYERED = ("overlay", "aufs")
USER_SPACE = ("fuse", "9p")


class Verdict(Enum):
    """How bad a finding is; larger is worse."""

    OK = 0
    WARN = 1
    FAIL = 2


class Finding(NamedTuple):
    """One line of doctor; `advice` is empty when all is well."""

    name: str
    verdict: Verdict
    text: str
    advice: str = ""


class Syncs(NamedTuple):
    """Durations of durable appends in microseconds, or why there are none."""

    took_us: tuple[int, ...]
    error: str


def passed(name: str, text: str) -> Finding:
    return Finding(name, Verdict.OK, text)


def warned(name: str, text: str, advice: str) -> Finding:
    return Finding(name, Verdict.WARN, text, advice)


def failed(name: str, text: str, advice: str) -> Finding:
    return Finding(name, Verdict.FAIL, text, advice)


def lanes(carrier: str) -> Finding:
    """carrier: the library that nodes would talk over."""
    if carrier == "ngtcp2":
        return passed("lanes", "to other nodes on ngtcp2")
    advice = "install libngtcp2-dev, libngtcp2-crypto-gnutls-dev and libgnutls28-dev, and run tools/setup"
    return warned("lanes", f"to other nodes on {carrier}: several times slower than on ngtcp2", advice)


def rdma(port: str, limit: int, privileged: bool) -> Finding:
    """port: the one that the node would use; limit: on locked memory."""
    needed = LOCKED_BYTES_MIN + RDMA_LOCKED_BYTES_MIN
    if privileged or limit < 0 or limit >= needed:
        return passed("rdma", port)
    advice = f"ulimit -l {needed >> 10}, or LimitMEMLOCK= in the unit; snapshots without a window go by QUIC"
    return warned("rdma", f"{port}, but only {limit >> 10} KiB of memory can be locked", advice)


def no_rdma(settings: RdmaSection, reason: str, advice: str) -> Finding:
    """Most machines have no RDMA, so that is a fault only if the settings ask for it."""
    advice = advice or "change the [rdma] section"
    if settings.mode == "on":
        return failed("rdma", reason, advice)
    if settings.mode == "auto" and settings != RdmaSection():
        return warned("rdma", f"{reason}: snapshots go by QUIC", advice)
    return passed("rdma", f"{reason}: snapshots go by QUIC")


def python(version: tuple[int, ...], assertions: bool) -> Finding:
    text = ".".join(str(part) for part in version)
    if version[:2] < PYTHON_MIN:
        return failed("python", text, f"install {PYTHON_MIN[0]}.{PYTHON_MIN[1]} or later")
    if not assertions:
        return failed("python", f"{text} without assertions", "do not use python -O: assertions protect the data")
    return passed("python", text)


def kernel(release: str) -> Finding:
    found = re.match(r"(\d+)\.(\d+)", release)
    version = (int(found[1]), int(found[2])) if found else (0, 0)
    if version < KERNEL_MIN:
        return failed("kernel", release, f"pidfd and others are missing; use {KERNEL_MIN[0]}.{KERNEL_MIN[1]} or later")
    if version < KERNEL_URING:
        return warned(
            "kernel", f"{release}, too old for io_uring", "the log is written by a thread; a newer kernel is faster"
        )
    return passed("kernel", release)


def cores(machine: Machine, plan: Plan) -> Finding:
    allowed = ",".join(str(cpu.number) for cpu in machine.cpus)
    quota = "no quota" if machine.quota is None else f"quota {machine.quota:g}"
    pins = ", ".join("+".join(str(core) for core in cores) or "any" for cores in plan.pins[1:])
    where = f"on cores {pins}" if plan.pinned else "not pinned"
    text = f"allowed {allowed} ({quota}); {plan.workers} worker(s) {where}"
    if machine.quota is not None and plan.workers > machine.quota:
        return warned(
            "cores", text, "use fewer workers than the cgroup's quota: a throttled worker stalls all its clients"
        )
    return passed("cores", text)


def clock(source: str | None) -> Finding:
    name = (source or "").strip()
    if name in CLOCKS:
        return passed("clock", name)
    return warned(
        "clock", name or "unknown source", "reading the time may cost a system call; tsc or kvm-clock is fast"
    )


def huge_pages(setting: str | None) -> Finding:
    found = re.search(r"\[(\w+)\]", setting or "")
    name = found[1] if found else "unknown"
    if name == "always":
        advice = "echo madvise > /sys/kernel/mm/transparent_hugepage/enabled: 'always' increases memory use and pauses"
        return warned("hugepages", name, advice)
    return passed("hugepages", name)


def open_files(hard: int, connections_max: int) -> Finding:
    """By the hard limit: a start raises the soft one. With fewer a node starts all the same, for fewer clients."""
    needed = connections_max + descriptors.OWN
    text = f"{_limit(hard)} open files, {needed} needed for connections_max = {connections_max}"
    if hard < 0 or hard >= needed:
        return passed("files", text)
    return warned("files", text, f"LimitNOFILE={needed} in the unit, ulimit -Hn, or lower [clients] connections_max")


def locked_memory(limit: int, privileged: bool) -> Finding:
    if privileged or limit < 0 or limit >= LOCKED_BYTES_MIN:
        return passed("memlock", "privileged" if privileged else _limit(limit))
    advice = f"ulimit -l {LOCKED_BYTES_MIN >> 10}, or LimitMEMLOCK= in the unit: io_uring's buffers are locked memory"
    return warned("memlock", f"{limit >> 10} KiB", advice)


def _limit(limit: int) -> str:
    return "unlimited" if limit < 0 or limit >= 1 << 60 else str(limit)


def memory(meminfo: str, allowed: int | None, process: int | None, workers: int, store: StoreSection) -> Finding:
    """allowed, process: bytes, as cgroup.memory_bytes and system.process_bytes tell."""
    found = re.search(r"^MemAvailable:\s+(\d+) kB", meminfo, re.M)
    if not found:
        return warned("memory", "unknown", "set [store] memory_bytes_max")
    available = int(found[1]) << 10
    if allowed is not None:
        available = min(available, allowed)
    least = least_bytes(workers)
    if available < least:
        text = f"{available >> 20} MiB available, {least >> 20} needed for {workers} worker(s)"
        return warned("memory", text, "give the node more memory, or start fewer workers: the system may kill it")
    share = budget(allowed, process, workers, store)
    text = f"{available >> 20} MiB available"
    text += f"; each worker has {share.rows >> 20} for rows, {share.clients >> 20} for clients"
    taken = least + workers * (share.rows - ROWS_BYTES_MIN)
    if taken > available:
        advice = "lower [store] memory_bytes_max, or give the node more memory: the system may kill it"
        return warned("memory", f"{text}: too much", advice)
    return passed("memory", text)


def directory(path: str, exists: bool, kind: str) -> Finding:
    text = f"{path} on {kind or 'an unknown file system'}" + ("" if exists else " (will be created)")
    if kind in VOLATILE:
        return warned("directory", text, "its contents are lost on power-off: put the data on a disk")
    if kind in LAYERED:
        return warned("directory", text, "a container's own layer is slow and is deleted with it: mount a volume")
    if mounts.is_network(kind):
        advice = "the store needs a local disk: memory maps and locks are unreliable here"
        return warned("directory", text, advice) if exists else failed("directory", text, advice)
    if kind.partition(".")[0] in USER_SPACE:
        return warned(
            "directory", text, "syncs are only as durable as the program behind this file system: use a local disk"
        )
    return passed("directory", text)


def space(free_bytes: int, limits: WalSection) -> Finding:
    text = f"{free_bytes >> 20} MiB free, writes stop below {limits.floor_bytes >> 20} MiB"
    if free_bytes < limits.floor_bytes:
        return failed("space", text, "free disk space, or lower [wal] floor_bytes")
    if free_bytes < limits.floor_bytes + 4 * limits.segment_bytes:
        return warned("space", text, "the log alone may need that much: free disk space")
    return passed("space", text)


def sectors(found: Sectors) -> Finding:
    """The sizes of the disk's sectors; appends to the log fill the physical ones, which the disk rewrites at once."""
    if not found.physical:
        return passed("sectors", f"not reported by the device: log appends are padded to {found.append_bytes} bytes")
    return passed("sectors", f"{found.physical} bytes physical, {found.logical or 'unknown'} logical")


def io_uring(found: Syncs, wanted: str) -> Finding:
    if not found.error:
        return passed("io_uring", "allowed")
    if wanted == "uring":
        return failed("io_uring", found.error, "allow it (kernel.io_uring_disabled, seccomp), or [wal] backend = auto")
    return warned("io_uring", found.error, "the log is written by a thread, which is as durable but a little slower")


def sync_times(found: Mapping[str, Syncs]) -> Finding:
    """The cost of a durable write with each backend; the faster one judges the disk."""
    measured = {name: sorted(syncs.took_us) for name, syncs in found.items() if syncs.took_us}
    if not measured:
        errors = "; ".join(f"{name}: {syncs.error}" for name, syncs in found.items())
        return failed("syncs", f"no durable write succeeded: {errors}", "the disk or its file system refuses to sync")
    text = ", ".join(f"{name} {_quantile(took, 50)} us ({_quantile(took, 99)} p99)" for name, took in measured.items())
    if min(_quantile(took, 50) for took in measured.values()) > SYNC_US_SLOW:
        return warned(
            "syncs", text, "every write waits that long: a disk with power-loss protection takes less than 1 ms"
        )
    return passed("syncs", text)


def _quantile(ordered: list[int], percent: int) -> int:
    return ordered[min(len(ordered) - 1, len(ordered) * percent // 100)]
