"""Builds the sdist and the wheel in a bare Debian 12, and the client wheel. Tries both wheels in a bare Debian 14."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

from csrc.setup_headers import REQUIRED
from nodedb_node.membership import levels
from tools import client_wheel
from tools.support import roots, trial
from tools.support.released import RELEASED_LEVEL

DIST = roots.CHECKOUT / "dist"
OPTIONAL = ("libngtcp2-dev", "libngtcp2-crypto-gnutls-dev", "libgnutls28-dev", "libibverbs-dev")
# These come from the user's system, which keeps the TLS libraries up to date and has the drivers for its RDMA devices.
NOT_BUNDLED = ("libssl.so.3", "libcrypto.so.3", "libgnutls.so.30", "libibverbs.so.1")
# The Debian package of each library that may be bundled. All have permissive licences, which ask for their notices.
BUNDLED = {
    "liblmdb": "liblmdb0",
    "liblua5": "liblua5.1-0",
    "libngtcp2": "libngtcp2-9",
    "libngtcp2_crypto_gnutls": "libngtcp2-crypto-gnutls2",
    "liburing": "liburing2",
    "libutf8proc": "libutf8proc2",
}
COMPILED_IN = ("libxxhash-dev",)
TOOLS = "/opt/tools/bin"
PYTHON = f"{roots.TOOLCHAIN}/python/bin/python"
# Python's own flags would select the OpenSSL that came with it, which is newer than that of the wheel's users.
SYSTEM_LIBRARIES = {"CC": "gcc", "CFLAGS": "-fno-strict-overflow -DNDEBUG", "LDSHARED": "gcc -shared"}
LMDB = "/opt/lmdb"  # where a newer LMDB than Debian 12's is built
READ_ARRAY = """import sys, zarr; from nodedb_node.arrays import Store
assert zarr.open_array(Store(sys.argv[1], "cells"))[:].tolist() == [1, 2, 3, 4]"""


def require_released_level() -> None:
    """Refuses to publish an apply level to which the tests would still let commands be added."""
    if RELEASED_LEVEL != levels.OWN:
        raise roots.Failed(
            f"this build has apply level {levels.OWN}, but RELEASED_LEVEL is {RELEASED_LEVEL}: "
            "update tools/support/released.py"
        )


def build() -> Path:
    """Fills dist/ and returns the wheel's path. The wheel is built from the sdist, which tests that too."""
    require_released_level()
    root = roots.create_bare_system(12, "release-build")
    root.install("libc6-dev", *(package for _, package in REQUIRED), *OPTIONAL)
    root.install("xz-utils")
    root.copy_checkout("/src")
    root.install_toolchain("/src")
    excluded = " ".join(f"--exclude {library}" for library in NOT_BUNDLED)
    root.shell(
        f"""rm -rf /out; {PYTHON} -m venv /opt/tools; PATH={TOOLS}:{roots.TOOLCHAIN}/bin:$PATH
        pip install -q -c constraints.txt build auditwheel patchelf setuptools wheel cffi
        python -m build --no-isolation --outdir /out/plain
        tools/lmdb {LMDB}
        cp {LMDB}/copyright /usr/share/doc/liblmdb0/
        LD_LIBRARY_PATH={LMDB} auditwheel repair {excluded} --wheel-dir /out/repaired /out/plain/*.whl
        wheel unpack --dest /out/unpacked /out/repaired/*.whl""",
        cwd="/src",
        env=SYSTEM_LIBRARIES,
    )
    add_notices(root, next((root / "/out/unpacked").iterdir()))
    root.shell(f"mkdir /out/dist; {TOOLS}/wheel pack -d /out/dist /out/unpacked/*; mv /out/plain/*.tar.gz /out/dist")
    DIST.mkdir(exist_ok=True)
    made = [Path(shutil.copy(file, DIST)) for file in sorted((root / "/out/dist").iterdir())]
    print(*made, sep="\n", flush=True)
    return next(file for file in made if file.suffix == ".whl")


def add_notices(root: roots.DebianRoot, unpacked: Path) -> None:
    """Puts the copyright notice and licence of each bundled library into the wheel's metadata."""
    libraries = {path.name.replace(".", "-").partition("-")[0] for path in unpacked.glob("*.libs/*")}
    if libraries != set(BUNDLED):
        raise roots.Failed(f"the wheel bundles {sorted(libraries)}: check their licences, and update BUNDLED")
    notices = next(unpacked.glob("*.dist-info")) / "licenses" / "bundled"
    notices.mkdir(parents=True)
    for package in (*BUNDLED.values(), *COMPILED_IN):
        shutil.copyfile(root / f"/usr/share/doc/{package}/copyright", notices / f"{package}.txt")


def verify_wheels(wheel: Path, client: Path) -> None:
    """Installs the wheels where there is no compiler, and uses every engine."""
    root = roots.create_bare_system(14, "release-trial")
    root.install("python3-venv")
    shutil.copy(wheel, root / "/tmp")
    root.shell(
        f"rm -rf /data; python3 -m venv --clear /opt/node; /opt/node/bin/pip install -q '/tmp/{wheel.name}[all]'"
    )
    shutil.copy(client, root / "/tmp")
    root.shell(f"python3 -m venv --clear /opt/client; /opt/client/bin/pip install -q /tmp/{client.name}")
    with trial.InstalledNode(root.command("/opt/node/bin/nodedb-node", env=trial.SETTINGS), "/data") as node:
        trial.write_with_every_engine(node.start())
        trial.read_with_every_engine(node)
        roots.run(*root.command("/opt/client/bin/python", "-c", READ_ARRAY, f"redis://127.0.0.1:{node.port}"))
    root.install("libgnutls30t64", "libibverbs1")
    root.shell(f"/opt/node/bin/python -c 'import nodedb_node._quic, nodedb_node._verbs; {trial.HAS_MENDED_LMDB}'")
    print(f"{client}\nthe wheel serves every engine on a bare Debian 14, and the client wheel reads from it")


if __name__ == "__main__":
    try:
        verify_wheels(build(), client_wheel.build(DIST))
    except roots.Failed as error:
        sys.exit(f"tools/release: {error}")
