"""Which process runs on which core: a pure function of what sysfs says, the process's affinity and the [cpu] section.

Invariant: the plan names only cores this process may use (affinity, online, in `cores`, not reserved), never more
workers' worth of cores than the cgroup's quota allows by default, and no core twice. A list that cannot be satisfied
is an error here, before anything starts. Units of planning are cores: one hardware thread of each with smt = "one",
every thread with smt = "all". Sidecars and background threads run on the threads that carry no worker.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from nodedb_node.config import CpuSection
from nodedb_node.host import cgroup
from nodedb_node.host.budget import workers_for_memory
from nodedb_node.host.cgroup import Read


class Cpu(NamedTuple):
    """One hardware thread."""

    number: int
    core: tuple[int, int]  # (package, core id): threads with the same one share a physical core
    node: int


class CpuTopology(NamedTuple):
    """The facts that the plan depends on, as read from a system or from a recording."""

    cpus: tuple[Cpu, ...]  # the CPUs that this process may use
    nodes: int
    quota: float | None  # cores' worth of time the cgroup allows; None = no limit
    present: tuple[int, ...] = ()  # numbers of all cores the machine has; empty = not known
    memory_bytes: int | None = None  # what the machine and the cgroup allow; None = not known


class PinningPlan(NamedTuple):
    """The pin plan. Lists other than `allowed` are indexed by process, control first; empty or -1 means
    unrestricted."""

    workers: int
    pins: list[list[int]]
    memory_nodes: list[int]
    pinned: bool
    spares: list[list[int]]  # by process: cores that no worker is pinned to, control's among them (aside.py)
    background: list[list[int]]  # by process: the hardware threads for its sidecars and background threads
    allowed: tuple[int, ...] = ()  # the node's cores, if the [cpu] section restricts them; otherwise empty
    why_not: str = ""  # the reason, if nothing is pinned


class PlanError(ValueError):
    """A [cpu] section this machine cannot satisfy."""


def read_topology(read: Read, affinity: Iterable[int]) -> CpuTopology:
    """Parse the topology. Missing files mean the simplest machine: cores without siblings, one node, no quota."""
    allowed = set(affinity)
    online = read("/sys/devices/system/cpu/online")
    if online:
        allowed &= set(parse_cpu_list(online))
    nodes = parse_cpu_list(read("/sys/devices/system/node/online") or "0")
    node_of = {
        cpu: node
        for node in nodes
        for cpu in parse_cpu_list(read(f"/sys/devices/system/node/node{node}/cpulist") or "")
    }
    cpus = tuple(Cpu(number, _physical_core_id(read, number), node_of.get(number, 0)) for number in sorted(allowed))
    present = read("/sys/devices/system/cpu/present") or online or ""
    return CpuTopology(
        cpus, len(nodes), cgroup.cores_quota(read), tuple(parse_cpu_list(present)), cgroup.memory_limit_bytes(read)
    )


def parse_cpu_list(text: str) -> list[int]:
    """Parses the kernel's list format: 0-3,8,10-11."""
    found: list[int] = []
    for part in text.strip().split(","):
        first, _, last = part.partition("-")
        if first:
            found.extend(range(int(first), int(last or first) + 1))
    return found


def _physical_core_id(read: Read, number: int) -> tuple[int, int]:
    base = f"/sys/devices/system/cpu/cpu{number}/topology"
    package, core = read(f"{base}/physical_package_id"), read(f"{base}/core_id")
    return (int(package or 0), int(core)) if core else (0, number)


def plan_cpu_pinning(here: CpuTopology, cpu: CpuSection) -> PinningPlan:
    """Place control and the workers, or say which key cannot be satisfied and what would be possible."""
    allowed = _allowed_cpus(here, cpu)
    narrowed = tuple(c.number for c in allowed) if cpu.cores or cpu.reserved else ()
    control = _core_for_control_process(cpu, allowed)
    units = _assignable_cores(allowed, cpu.smt, control)
    usable = len(units) if here.quota is None else max(1, min(len(units), int(here.quota)))
    workers = min(max(1, usable - 1), workers_for_memory(here.memory_bytes)) if cpu.workers == "auto" else cpu.workers
    why_not = _reason_not_to_pin(here, cpu, len(units), workers)
    if why_not:
        nowhere: list[list[int]] = [[] for _ in range(workers + 1)]
        return PinningPlan(workers, nowhere, [-1] * (workers + 1), False, nowhere, nowhere, narrowed, why_not)
    cores = _assign_cores(units, workers, control)
    bind = cpu.numa and here.nodes > 1
    node_of = {c.number: c.node for c in allowed}
    pins = [[] if core is None else [core] for core in cores]
    nodes = [node_of[core] if bind and core is not None else -1 for core in cores]
    spares = set(units) - set(cores[1:])
    near = [sorted(c for c in spares if not bind or core is None or node_of[c] == node_of[core]) for core in cores[1:]]
    background = [_background_threads(allowed, cores[1:], node) for node in nodes[1:]]
    return PinningPlan(workers, pins, nodes, True, [[], *near], [[], *background], narrowed)


def _background_threads(allowed: Sequence[Cpu], taken: Sequence[int | None], node: int) -> list[int]:
    """Returns the threads without a worker: those of this NUMA node, or else all. If there are fewer of them than
    workers, they would be a bottleneck, so the workers' threads are used too."""
    everywhere = [c.number for c in allowed]
    for threads in ([c.number for c in allowed if c.node == node], everywhere):
        free = [number for number in threads if number not in taken]
        if free and 2 * len(free) >= len(threads):
            return free
    return everywhere


def _allowed_cpus(here: CpuTopology, cpu: CpuSection) -> list[Cpu]:
    """Returns the CPUs that both the process's affinity and the [cpu] section allow."""
    for key, wanted in (("cores", cpu.cores), ("reserved", cpu.reserved)):
        missing = set(wanted) - set(here.present) if here.present else set[int]()
        if missing:
            has = format_core_list(here.present)
            raise PlanError(f"[cpu] {key} names {format_core_list(missing)}, but this machine has the cores {has}")
    closed = set(cpu.cores) - {c.number for c in here.cpus}
    if closed:
        may = _format_cpus(here.cpus)
        raise PlanError(
            f"[cpu] cores names {format_core_list(closed)}, "
            f"but this process may use {may} (limited by its cpuset or affinity)"
        )
    allowed = [c for c in here.cpus if c.number not in cpu.reserved and (not cpu.cores or c.number in cpu.cores)]
    if not allowed:
        raise PlanError(f"[cpu] reserved leaves no core: this process may use {_format_cpus(here.cpus)}")
    return allowed


def _reason_not_to_pin(here: CpuTopology, cpu: CpuSection, units: int, workers: int) -> str:
    """Returns the reason not to pin, or "". Under a CPU quota other containers share the cores, so the kernel
    chooses."""
    if cpu.pin != "auto":
        return "" if cpu.pin else "[cpu] pin = false"
    if here.quota is not None and here.quota < len(here.cpus):
        return f"the cgroup's quota is {here.quota:g} cores"
    return "" if units > workers else "no core is left for control"


def _core_for_control_process(cpu: CpuSection, allowed: Sequence[Cpu]) -> int | None:
    if cpu.control_core == "auto":
        return None
    if cpu.control_core not in {c.number for c in allowed}:
        raise PlanError(
            f"[cpu] control_core = {cpu.control_core} is not one of the cores allowed: {_format_cpus(allowed)}"
        )
    return cpu.control_core


def _assignable_cores(allowed: Sequence[Cpu], smt: str, control: int | None) -> list[int]:
    """Cores to plan with, NUMA node by node, and distinct physical cores before their second threads. An explicit
    control core represents its physical core."""
    ordered = sorted(allowed, key=lambda c: (c.node, c.core, c.number))
    first: dict[tuple[int, int], int] = {}
    for c in ordered:
        if c.core not in first or c.number == control:
            first[c.core] = c.number
    siblings = [c.number for c in ordered if c.number != first[c.core]] if smt == "all" else []
    return [*first.values(), *siblings]


def _assign_cores(units: list[int], workers: int, control: int | None) -> list[int | None]:
    """Returns a core for each process. Control gets its configured core, or the first if one is spare."""
    if control is None and len(units) > workers:
        control = units[0]
    free = [unit for unit in units if unit != control]
    if len(free) < workers:
        left = "beside control " if control is not None else ""
        raise PlanError(
            f"[cpu] workers = {workers} cannot be pinned: {len(free)} of the allowed cores {left}can take one"
            f" ({format_core_list(free)}); use fewer workers or pin = false"
        )
    return [control, *free[:workers]]


def _format_cpus(cpus: Iterable[Cpu]) -> str:
    return format_core_list(c.number for c in cpus)


def format_core_list(numbers: Iterable[int]) -> str:
    """Formats core numbers as the kernel does: 0-3,8,10,11."""
    runs: list[list[int]] = []
    for number in sorted(numbers):
        if runs and runs[-1][-1] == number - 1:
            runs[-1].append(number)
        else:
            runs.append([number])
    parts = [f"{run[0]}-{run[-1]}" if len(run) > 2 else ",".join(map(str, run)) for run in runs]
    return ",".join(parts) or "none"
