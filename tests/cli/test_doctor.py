"""Doctor: judgements over tables of readings, and one real run that leaves nothing behind."""

import fcntl
import socket
from collections.abc import Iterable
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from nodedb_node.cli import doctor, examine
from nodedb_node.cli.examine import CheckResult, Severity, SyncTimings
from nodedb_node.config import RdmaSection, StoreSection, WalSection
from nodedb_node.host import mounts
from nodedb_node.host.pinplan import Cpu, CpuTopology, PinningPlan
from nodedb_node.storage.sectors import SectorSizes

MIB = 1 << 20
TWO = CpuTopology((Cpu(0, (0, 0), 0), Cpu(1, (0, 1), 0)), 1, None)
PINNED = PinningPlan(1, [[0], [1]], [-1, -1], True, [[], [0]], [[], [0]])
LOOSE = PinningPlan(2, [[], [], []], [-1, -1, -1], False, [[], [], []], [[], [], []])
MOUNTS = """\
22 1 0:20 / / rw,relatime shared:1 - ext4 /dev/vda rw
30 22 0:25 / /tmp rw - tmpfs tmpfs rw
31 22 0:26 / /tmpfoo rw - nfs4 server:/x rw
"""

FREE_8G = "MemTotal: 1 kB\nMemAvailable:    8388608 kB\n"

READINGS = [
    (examine.check_python((3, 14, 8), True), Severity.OK, "3.14.8"),
    (examine.check_python((3, 13, 1), True), Severity.FAIL, "3.13.1"),
    (examine.check_python((3, 14, 0), False), Severity.FAIL, "without assertions"),
    (examine.check_rdma_memlock_limit("rxe0 port 1", -1, False), Severity.OK, "rxe0 port 1"),
    (examine.check_rdma_memlock_limit("rxe0 port 1", 8 * MIB, True), Severity.OK, "rxe0 port 1"),
    (
        examine.check_rdma_memlock_limit("rxe0 port 1", 8 * MIB, False),
        Severity.WARN,
        "only 8192 KiB of memory can be locked",
    ),
    (
        examine.check_missing_rdma(RdmaSection(), "no RDMA device", "x"),
        Severity.OK,
        "no RDMA device: snapshots go by QUIC",
    ),
    (examine.check_missing_rdma(RdmaSection("off", "mlx5_0"), "mode is off", ""), Severity.OK, "mode is off"),
    (examine.check_missing_rdma(RdmaSection(device="mlx5_0"), "no RDMA device", ""), Severity.WARN, "no RDMA device"),
    (
        examine.check_missing_rdma(RdmaSection("on"), "libibverbs is missing", "x"),
        Severity.FAIL,
        "libibverbs is missing",
    ),
    (examine.check_quic_library("ngtcp2"), Severity.OK, "ngtcp2"),
    (examine.check_quic_library("aioquic"), Severity.WARN, "several times slower"),
    (examine.check_kernel("6.1.0-13-amd64"), Severity.OK, "6.1.0"),
    (examine.check_kernel("5.4.0"), Severity.WARN, "too old for io_uring"),
    (examine.check_kernel("4.19.0"), Severity.FAIL, "4.19.0"),
    (examine.check_cores(TWO, PINNED), Severity.OK, "allowed 0,1 (no quota); 1 worker(s) on cores 1"),
    (examine.check_cores(TWO._replace(quota=1.5), LOOSE), Severity.WARN, "quota 1.5"),
    (examine.check_clock_source("kvm-clock\n"), Severity.OK, "kvm-clock"),
    (examine.check_clock_source("hpet\n"), Severity.WARN, "hpet"),
    (examine.check_clock_source(None), Severity.WARN, "unknown"),
    (examine.check_huge_pages("always [madvise] never\n"), Severity.OK, "madvise"),
    (examine.check_huge_pages("[always] madvise never\n"), Severity.WARN, "always"),
    (examine.check_huge_pages(None), Severity.OK, "unknown"),
    (examine.check_open_files(65_536, 10_000), Severity.OK, "65536 open files"),
    (examine.check_open_files(4_096, 10_000), Severity.WARN, "4096 open files, 11000 needed"),
    (examine.check_open_files(-1, 10_000), Severity.OK, "unlimited"),
    (examine.check_locked_memory(64 << 10, False), Severity.WARN, "64 KiB"),
    (examine.check_locked_memory(64 << 10, True), Severity.OK, "privileged"),
    (examine.check_locked_memory(-1, False), Severity.OK, "unlimited"),
    (
        examine.check_memory(FREE_8G, 8 << 30, None, 1, StoreSection()),
        Severity.OK,
        "8192 MiB available; each worker has 4044",
    ),
    (examine.check_memory(FREE_8G, 8 << 30, 1 << 30, 1, StoreSection()), Severity.OK, "488 for rows, 244 for clients"),
    (
        examine.check_memory("MemAvailable:    102400 kB\n", 1 << 40, None, 1, StoreSection()),
        Severity.WARN,
        "100 MiB available",
    ),
    (examine.check_memory(FREE_8G, 64 << 20, None, 1, StoreSection()), Severity.WARN, "64 MiB available, 188 needed"),
    (examine.check_memory(FREE_8G, 256 << 20, None, 4, StoreSection()), Severity.WARN, "for 4 worker(s)"),
    (
        examine.check_memory(FREE_8G, 1 << 30, None, 1, StoreSection(memory_bytes_max=1 << 30)),
        Severity.WARN,
        "too much",
    ),
    (examine.check_memory("", None, None, 1, StoreSection()), Severity.WARN, "unknown"),
    (examine.check_directory("/d", True, "ext4"), Severity.OK, "/d on ext4"),
    (examine.check_directory("/d", False, "xfs"), Severity.OK, "will be created"),
    (examine.check_lmdb((0, 9, 24), False), Severity.WARN, "0.9.24"),
    (examine.check_directory("/d", True, "tmpfs"), Severity.WARN, "tmpfs"),
    (examine.check_directory("/d", True, "overlay"), Severity.WARN, "overlay"),
    (examine.check_directory("/d", True, "fuse.sshfs"), Severity.WARN, "fuse.sshfs"),
    (examine.check_directory("/d", True, "fuse.bindfs"), Severity.WARN, "fuse.bindfs"),
    (examine.check_directory("/d", False, "nfs4"), Severity.FAIL, "nfs4"),
    (examine.check_disk_space(100_000 * MIB, WalSection()), Severity.OK, "100000 MiB free"),
    (examine.check_disk_space(300 * MIB, WalSection()), Severity.WARN, "300 MiB free"),
    (examine.check_disk_space(100 * MIB, WalSection()), Severity.FAIL, "100 MiB free, writes stop below 128 MiB"),
    (examine.check_disk_sector_sizes(SectorSizes(4096, 512)), Severity.OK, "4096 bytes physical, 512 logical"),
    (examine.check_disk_sector_sizes(SectorSizes(0, 0)), Severity.OK, "padded to 4096 bytes"),
    (examine.check_io_uring(SyncTimings((1,), ""), "auto"), Severity.OK, "allowed"),
    (examine.check_io_uring(SyncTimings((), "Operation not permitted"), "auto"), Severity.WARN, "not permitted"),
    (examine.check_io_uring(SyncTimings((), "Operation not permitted"), "uring"), Severity.FAIL, "not permitted"),
    (
        examine.check_sync_times({"uring": SyncTimings((100, 120), ""), "thread": SyncTimings((130, 900), "")}),
        Severity.OK,
        "900 p99",
    ),
    (
        examine.check_sync_times({"uring": SyncTimings((), "no"), "thread": SyncTimings((20_000,) * 9, "")}),
        Severity.WARN,
        "20000 us",
    ),
    (
        examine.check_sync_times({"uring": SyncTimings((), "no"), "thread": SyncTimings((), "EIO")}),
        Severity.FAIL,
        "thread: EIO",
    ),
]


# Proves: T6
@pytest.mark.parametrize(("finding", "verdict", "text"), READINGS)
def test_judgement(finding: CheckResult, verdict: Severity, text: str) -> None:
    assert finding.verdict is verdict
    assert text in finding.text
    assert bool(finding.advice) == (verdict is not Severity.OK)


@pytest.mark.parametrize(
    ("path", "kind"),
    [("/data", "ext4"), ("/tmp/x", "tmpfs"), ("/tmp", "tmpfs"), ("/tmpfoo", "nfs4"), ("/tmpx", "ext4")],
)
def test_file_system_of_a_path(path: str, kind: str) -> None:
    assert mounts.file_system_type(MOUNTS, path) == kind


def run(directory: Path, *arguments: str) -> Result:
    given = ["--data-dir", str(directory), "--workers", "1", *arguments]
    return CliRunner().invoke(doctor.command, given, standalone_mode=False)


def free_ports() -> Iterable[str]:
    return ("--port", "0", "--worker-port", "0", "--http-port", "0", "--peer-port", "0", "--peer-worker-port", "0")


def test_a_run_on_this_machine_leaves_nothing(tmp_path: Path) -> None:
    result = run(tmp_path / "data", *free_ports())
    assert result.exception is None, result.output
    lines = {line.split()[1]: line for line in result.output.splitlines() if not line.startswith(" ")}
    wanted = "python kernel cores clock hugepages files memlock memory directory space sectors"
    wanted += " io_uring syncs lmdb lanes rdma ports"
    assert list(lines) == wanted.split()
    assert "thread" in lines["syncs"] and "(will be created)" in lines["directory"]
    assert list(tmp_path.iterdir()) == []


def test_a_port_in_use_fails(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        result = run(tmp_path, *free_ports(), "--http-port", str(port))
    assert result.return_value == 1
    assert f"port {port} (http) on 127.0.0.1 is in use" in result.output
    assert "--http-port" in result.output


def test_a_directory_in_use_is_told(tmp_path: Path) -> None:
    with open(tmp_path / "LOCK", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        with socket.create_server(("127.0.0.1", 0)) as its_own:
            result = run(tmp_path, *free_ports(), "--port", str(its_own.getsockname()[1]))
        assert "is in use by a running node" in result.output
        assert result.return_value == 0 and "the node that runs on this directory has them" in result.output


def test_impossible_cores_fail(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NODEDB_CPU_CONTROL_CORE", "4000")
    result = run(tmp_path, *free_ports())
    assert result.return_value == 1
    assert "control_core = 4000 is not one of the cores allowed" in result.output
