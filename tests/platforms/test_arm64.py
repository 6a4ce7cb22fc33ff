"""ARM64 under emulation: Debian 14's cross compiler builds for its ARM64 Python, which runs in qemu-user."""

import sys
import tomllib

import pytest

from tools.support import roots, trial

HERE = ["env", "NODEDB_CPU_PIN=false", sys.executable, "-m", "nodedb_node"]
LIBRARIES = (
    "libc6 liblmdb liburing libssl liblua5.1-0 libxxhash libutf8proc libngtcp2 libngtcp2-crypto-gnutls libgnutls28"
)
PYTHON = "/opt/arm64/bin/python"
SITE = "/opt/arm64/lib/python3.14/site-packages"
# The interpreter takes the script for itself, so the processes that it starts are emulated too.
PREPARE = f"""
cd /tmp; apt-get -qq download python3.14-minimal:arm64; dpkg -x python3.14-minimal*.deb /opt/python
mkdir -p /opt/arm64/bin {SITE}; echo 'home = /usr/bin' > /opt/arm64/pyvenv.cfg; echo /src > {SITE}/source.pth
printf '#!/bin/sh\\nexec qemu-aarch64 -cpu cortex-a72 -0 "$0" /opt/python/usr/bin/python3.14 "$@"\\n' > {PYTHON}
chmod +x {PYTHON}; cd /usr/local/bin
ln -sf /usr/bin/aarch64-linux-gnu-gcc gcc; ln -sf gcc cc; ln -sf /usr/bin/aarch64-linux-gnu-ar ar
"""
# Under emulation, loading an engine's libraries can block a worker for longer than the default limits.
LONG_TIMEOUTS = {"NODEDB_SUPERVISE_STALL_MS": "300000", "NODEDB_CLIENTS_DEADLINE_MS": "300000"}
FLOATS = ["0.1", "1234567.1", "-1e-3", "1e17", "3.3333333333333333333333", "-1e17"]


def install_wheels(root):
    """All that a node needs has a wheel for ARM64. Only nodedb-bench needs a package that pip would compile."""
    project = tomllib.loads((roots.CHECKOUT / "pyproject.toml").read_text())["project"]
    extras = [
        one for name, extra in project["optional-dependencies"].items() if name not in ("all", "test") for one in extra
    ]
    tags = ["manylinux2014_aarch64", *(f"manylinux_2_{minor}_aarch64" for minor in range(17, 42))]
    options = [
        "-q",
        "--no-compile",
        "--only-binary=:all:",
        "--python-version=3.14",
        *(f"--platform={tag}" for tag in tags),
    ]
    wanted = [*project["dependencies"], *extras, "setuptools", "pytest", "hypothesis", "redis"]
    wanted.remove("hdrhistogram")
    wanted = [one for one in wanted if "platform_machine" not in one]  # pip would judge the marker by this machine.
    pip = [sys.executable, "-m", "pip", "install", *options, "-c", roots.CHECKOUT / "constraints.txt"]
    roots.run(*pip, "--target", root / SITE, *wanted)


@pytest.fixture(scope="module")
def root():
    system = roots.create_bare_system(14, "arm64")
    system.copy_checkout("/src")
    if not (system / SITE / "cffi").exists():
        system.shell("dpkg --add-architecture arm64")
        libraries = [f"{name}-dev:arm64" for name in (*LIBRARIES.split(), "libpython3")]
        system.install("gcc-aarch64-linux-gnu", "qemu-user", "libstdc++6:arm64", *libraries)
        system.shell(PREPARE)
        install_wheels(system)
    system.shell(f"{PYTHON} setup.py -q build_ext --inplace", cwd="/src")
    return system


def program(root):
    return root.command(PYTHON, "-m", "nodedb_node", env=trial.SETTINGS | LONG_TIMEOUTS)


def test_the_c_tests_pass(root):
    """Those of numbers, checksums, memory and Lua. Emulation is too slow for all, and lacks some socket options."""
    tests = "test_cmd.c test_resp.c test_ring.c test_slab.c test_store_hash.c test_vm.c test_wal.c"
    root.shell(f"{PYTHON} tools/ctest --emulated {tests}", cwd="/src")


def test_the_golden_files_are_read(root):
    tests = "tests/wal/test_golden.py tests/transport/credentials/test_golden.py"
    root.shell(f"{PYTHON} -m pytest {tests}", cwd="/src")


def test_a_node_serves_every_engine_and_restarts(root, tmp_path):
    with trial.InstalledNode(program(root), f"{tmp_path}/data") as node:
        trial.write_with_every_engine(node.start())
        node.stop()
        trial.read_with_every_engine(node.start())


def computed(node):
    """Results that depend on the format of long double, on fused multiplications, or on the sign of char."""
    sums = [node.ask("EVAL", "return redis.call('INCRBYFLOAT', KEYS[1], ARGV[1])", "1", "sum", by) for by in FLOATS]
    similar = node.ask("VSIM", "vectors", "VALUES", "19", *(str(n / 7 - 1) for n in range(19)), "WITHSCORES")
    return sums, similar, node.ask("PFCOUNT", "words"), node.ask("KEYS", "[z-é]*")


def test_backups_move_both_ways_and_results_are_the_same(root, tmp_path):
    outside = root / str(tmp_path)
    outside.mkdir(parents=True, exist_ok=True)
    with (
        trial.InstalledNode(HERE, f"{tmp_path}/x86") as x86,
        trial.InstalledNode(program(root), f"{tmp_path}/arm") as arm,
    ):
        x86.start()
        trial.until(lambda: x86.ask("SET", "über", "1"))
        x86.ask("PFADD", "words", *(f"é{n}" for n in range(500)))
        for step in (3, 5, 11):
            x86.ask("VADD", "vectors", "VALUES", "19", *(str(n * step % 13 / 3 - 2) for n in range(19)), f"v{step}")
        x86.verb("backup", f"{outside}/there")
        arm.verb("restore", f"{tmp_path}/there")
        arm.start()
        trial.until(lambda: arm.ask("GET", "über"))
        assert computed(arm) == computed(x86)
        arm.verb("backup", f"{tmp_path}/back")
        with trial.InstalledNode(HERE, f"{tmp_path}/again") as again:
            again.verb("restore", f"{outside}/back")
            again.start()
            assert trial.until(lambda: again.ask("GET", "sum")) == x86.ask("GET", "sum")


def test_a_cluster_of_another_architecture_refuses_the_node(root, tmp_path):
    with (
        trial.InstalledNode(HERE, f"{tmp_path}/x86") as x86,
        trial.InstalledNode(program(root), f"{tmp_path}/arm") as arm,
    ):
        invitation = x86.start().join_options()
        with pytest.raises(AssertionError, match="this cluster runs on x86_64, and a node on aarch64 cannot join it"):
            arm.start(*invitation)
