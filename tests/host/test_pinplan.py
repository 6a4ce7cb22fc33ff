"""The pin plan over recorded and composed sysfs trees: what it chooses, and what it must never do."""

# Proves: M45

from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodedb_node.config import CpuSection
from nodedb_node.host.pinplan import (
    CpuTopology,
    PinningPlan,
    PlanError,
    format_core_list,
    parse_cpu_list,
    plan_cpu_pinning,
    read_topology,
)

RECORDED = Path(__file__).parent / "sysfs"
Files = dict[str, str]


def recorded(name: str) -> Files:
    """A tree as it was on a machine: path=content, with \\n for line ends inside."""
    lines = (RECORDED / f"{name}.txt").read_text().splitlines()
    return {path: text.replace("\\n", "\n") + "\n" for path, _, text in (line.partition("=") for line in lines)}


def composed(sockets: int, cores: int, threads: int) -> Files:
    """A tree as Linux numbers most servers: the first threads of all cores, then their siblings; a node per socket."""
    files = {"/sys/devices/system/node/online": f"0-{sockets - 1}\n" if sockets > 1 else "0\n"}
    per_node: dict[int, list[str]] = {node: [] for node in range(sockets)}
    for thread in range(threads):
        for socket in range(sockets):
            for core in range(cores):
                number = (thread * sockets + socket) * cores + core
                base = f"/sys/devices/system/cpu/cpu{number}/topology"
                files |= {f"{base}/physical_package_id": f"{socket}\n", f"{base}/core_id": f"{core}\n"}
                per_node[socket].append(str(number))
    for node, numbers in per_node.items():
        files[f"/sys/devices/system/node/node{node}/cpulist"] = ",".join(numbers) + "\n"
    return files | {"/sys/devices/system/cpu/online": f"0-{sockets * cores * threads - 1}\n"}


def seen(files: Files, affinity: range | set[int] = range(1024)) -> CpuTopology:
    return read_topology(files.get, affinity)


def cores(found: PinningPlan) -> list[int | None]:
    return [pins[0] if pins else None for pins in found.pins]


def test_recorded_two_cores_leave_one_for_control() -> None:
    here = seen(recorded("vm-2cpu-cgroup1"))
    assert here.quota is None
    assert plan_cpu_pinning(here, CpuSection()) == PinningPlan(1, [[0], [1]], [-1, -1], True, [[], [0]], [[], [0]])


def test_two_workers_on_two_cores_are_not_pinned() -> None:
    found = plan_cpu_pinning(seen(recorded("vm-2cpu-cgroup1")), CpuSection(workers=2))
    assert (found.workers, found.pinned, found.pins) == (2, False, [[], [], []])


def test_recorded_two_threads_of_one_core_are_one_core() -> None:
    here = seen(recorded("vm-2cpu-one-core"))
    assert plan_cpu_pinning(here, CpuSection()) == PinningPlan(
        1, [[], []], [-1, -1], False, [[], []], [[], []], (), "no core is left for control"
    )
    assert plan_cpu_pinning(here, CpuSection(smt="all")) == PinningPlan(
        1, [[0], [1]], [-1, -1], True, [[], [0]], [[], [0]]
    )


def test_siblings_carry_no_workers_unless_asked() -> None:
    here = seen(composed(1, 4, 2))
    assert cores(plan_cpu_pinning(here, CpuSection())) == [0, 1, 2, 3]
    assert sorted(cores(plan_cpu_pinning(here, CpuSection(smt="all")))) == list(range(8))


def test_workers_go_node_by_node_with_their_memory() -> None:
    found = plan_cpu_pinning(seen(composed(2, 4, 1)), CpuSection())
    assert cores(found) == list(range(8))
    assert found.memory_nodes == [0, 0, 0, 0, 1, 1, 1, 1]
    assert plan_cpu_pinning(seen(composed(2, 4, 1)), CpuSection(numa=False)).memory_nodes == [-1] * 8


def test_affinity_and_reserved_cores_are_respected() -> None:
    found = plan_cpu_pinning(seen(composed(1, 8, 1), {2, 3, 4, 5, 6}), CpuSection(reserved=[2]))
    assert cores(found) == [3, 4, 5, 6]


def test_control_core_is_taken_from_its_physical_core() -> None:
    found = plan_cpu_pinning(seen(composed(1, 4, 2)), CpuSection(control_core=6))
    assert cores(found) == [6, 0, 1, 3]


def test_pinned_workers_may_take_every_core_and_control_floats() -> None:
    assert cores(plan_cpu_pinning(seen(composed(1, 4, 1)), CpuSection(workers=4, pin=True))) == [None, 0, 1, 2, 3]


@pytest.mark.parametrize(
    ("files", "quota"),
    [
        ({"/proc/self/cgroup": "0::/a/b\n", "/sys/fs/cgroup/a/b/cpu.max": "350000 100000\n"}, 3.5),
        ({"/proc/self/cgroup": "0::/a/b\n", "/sys/fs/cgroup/a/cpu.max": "200000 100000\n"}, 2.0),
        ({"/proc/self/cgroup": "0::/\n", "/sys/fs/cgroup/cpu.max": "150000 100000\n"}, 1.5),
        ({"/proc/self/cgroup": "0::/\n", "/sys/fs/cgroup/cpu.max": "max 100000\n"}, None),
        (
            {
                "/proc/self/cgroup": "3:cpu,cpuacct:/docker/x\n0::/\n",
                "/sys/fs/cgroup/cpu,cpuacct/cpu.cfs_quota_us": "300000\n",
                "/sys/fs/cgroup/cpu,cpuacct/cpu.cfs_period_us": "100000\n",
            },
            3.0,
        ),
        ({}, None),
    ],
)
def test_cgroup_quota(files: Files, quota: float | None) -> None:
    assert seen(composed(1, 8, 1) | files).quota == quota


def test_quota_bounds_the_workers_and_leaves_their_places_to_the_kernel() -> None:
    """Containers with a quota see the same first cores: pinned, all of them would share these beside idle ones."""
    files = {"/proc/self/cgroup": "0::/\n", "/sys/fs/cgroup/cpu.max": "350000 100000\n"}
    found = plan_cpu_pinning(seen(composed(1, 8, 1) | files), CpuSection())
    assert (found.workers, found.pinned, found.why_not) == (2, False, "the cgroup's quota is 3.5 cores")
    assert cores(plan_cpu_pinning(seen(composed(1, 8, 1) | files), CpuSection(pin=True))) == [0, 1, 2]
    assert cores(plan_cpu_pinning(seen(composed(1, 8, 1) | files, {4, 5, 6}), CpuSection())) == [4, 5, 6], (
        "a cpuset of its own"
    )
    files["/sys/fs/cgroup/cpu.max"] = "50000 100000\n"
    assert plan_cpu_pinning(seen(composed(1, 8, 1) | files), CpuSection()).workers == 1


def test_nodes_on_one_machine_take_some_cores_each() -> None:
    here = seen(composed(1, 8, 1))
    assert cores(plan_cpu_pinning(here, CpuSection(cores=[0, 1, 2, 3]))) == [0, 1, 2, 3]
    assert cores(plan_cpu_pinning(here, CpuSection(cores=[4, 5, 6, 7], reserved=[4]))) == [5, 6, 7]


@pytest.mark.parametrize("section", [CpuSection(pin=False), CpuSection(workers=3), CpuSection(workers=3, pin=True)])
def test_reserved_cores_are_left_alone_whether_the_node_is_pinned_or_not(section: CpuSection) -> None:
    """Control, too, when no core is its own: it may run on all that the plan allows."""
    section = msgspec.structs.replace(section, reserved=[3])
    assert plan_cpu_pinning(seen(composed(1, 4, 1)), section).allowed == (0, 1, 2)
    assert plan_cpu_pinning(seen(composed(1, 4, 1)), msgspec.structs.replace(section, reserved=[])).allowed == ()


@pytest.mark.parametrize(
    ("section", "words"),
    [
        (CpuSection(reserved=[0, 1]), "reserved leaves no core"),
        (CpuSection(reserved=[77]), "reserved names 77, but this machine has the cores 0,1"),
        (CpuSection(cores=[1, 2, 3, 4]), "cores names 2-4, but this machine has the cores 0,1"),
        (CpuSection(control_core=7), "control_core = 7 is not one of the cores allowed: 0,1"),
        (CpuSection(workers=3, pin=True), "workers = 3 cannot be pinned: 2 of the allowed cores can take one (0,1)"),
        (CpuSection(workers=2, pin=True, control_core=1), "1 of the allowed cores beside control can take one (0)"),
    ],
)
def test_what_cannot_be_is_said(section: CpuSection, words: str) -> None:
    with pytest.raises(PlanError) as caught:
        plan_cpu_pinning(seen(recorded("vm-2cpu-cgroup1")), section)
    assert words in str(caught.value)


def test_no_files_at_all() -> None:
    assert plan_cpu_pinning(read_topology({}.get, {0, 1, 2}), CpuSection()).workers == 2


def test_cores_that_a_cpuset_keeps_from_the_node() -> None:
    with pytest.raises(PlanError, match=r"cores names 3, but this process may use 0-2 .* cpuset or affinity"):
        plan_cpu_pinning(seen(composed(1, 4, 1), {0, 1, 2}), CpuSection(cores=[2, 3]))


def test_cpu_list() -> None:
    assert parse_cpu_list("0-2,5,7-8\n") == [0, 1, 2, 5, 7, 8]
    assert parse_cpu_list("\n") == []
    assert format_core_list([8, 0, 1, 2, 5, 7]) == "0-2,5,7,8"


@given(
    shape=st.tuples(st.integers(1, 2), st.integers(1, 8), st.integers(1, 2)),
    affinity=st.sets(st.integers(0, 31), min_size=1),
    reserved=st.lists(st.integers(0, 31), max_size=8),
    workers=st.one_of(st.just("auto"), st.integers(1, 12)),
    pin=st.sampled_from(["auto", True, False]),
    smt=st.sampled_from(["all", "one"]),
    control=st.one_of(st.just("auto"), st.integers(0, 31)),
)
def test_a_plan_is_always_possible(shape, affinity, reserved, workers, pin, smt, control):  # type: ignore
    here = seen(composed(*shape), affinity)
    section = CpuSection(workers=workers, pin=pin, smt=smt, control_core=control, reserved=reserved)
    try:
        found = plan_cpu_pinning(here, section)
    except PlanError:
        return
    used = [core for core in cores(found) if core is not None]
    assert len(used) == len(set(used))
    assert set(used) <= {cpu.number for cpu in here.cpus} - set(reserved)
    assert len(found.pins) == len(found.memory_nodes) == found.workers + 1
    assert workers in ("auto", found.workers)
    assert found.pinned == bool(used)
    if found.pinned:
        assert all(found.pins[1:])
    if smt == "one":
        physical = {cpu.number: cpu.core for cpu in here.cpus}
        assert len({physical[core] for core in used}) == len(used)


def test_spares_are_cores_of_no_worker_on_the_same_node() -> None:
    found = plan_cpu_pinning(seen(composed(2, 4, 1)), CpuSection(workers=5))
    assert found.pins == [[0], [1], [2], [3], [4], [5]]
    assert found.spares == [[], [0], [0], [0], [6, 7], [6, 7]]
    anywhere = plan_cpu_pinning(seen(composed(2, 4, 1)), CpuSection(workers=5, numa=False))
    assert anywhere.spares == [[]] + [[0, 6, 7]] * 5


def test_all_threads_fill_distinct_cores_first() -> None:
    assert cores(plan_cpu_pinning(seen(composed(1, 4, 2)), CpuSection(smt="all", workers=4))) == [0, 1, 2, 3, 4]


def test_background_work_gets_the_threads_without_a_worker_if_they_are_enough() -> None:
    found = plan_cpu_pinning(seen(composed(2, 2, 2)), CpuSection())
    assert cores(found) == [0, 1, 2, 3] and found.background == [[], [0, 4, 5], [6, 7], [6, 7]]
    assert plan_cpu_pinning(seen(composed(1, 4, 2)), CpuSection(reserved=[7])).background[1] == [0, 4, 5, 6]
    assert plan_cpu_pinning(seen(composed(1, 4, 1)), CpuSection()).background[1] == [0, 1, 2, 3]


@pytest.mark.parametrize(("mib", "workers"), [(200, 1), (1950, 4), (32_000, 15)])
def test_little_memory_means_fewer_workers(mib: int, workers: int) -> None:
    here = seen(composed(1, 16, 1) | {"/proc/meminfo": f"MemTotal: {mib << 10} kB\n"})
    assert plan_cpu_pinning(here, CpuSection()).workers == workers
    assert plan_cpu_pinning(here, CpuSection(workers=8)).workers == 8
