"""Bare Debian systems in directories, made by debootstrap, for tools/release and tests/platforms. Needs root.

Commands run in a chroot with mounts of their own, on this machine's kernel and network. With REUSE_ROOTS=1,
a system from an earlier run is used again, which is faster but no longer proves that a bare one is enough.
"""

from __future__ import annotations

import os
import shutil
import ssl
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
HOME = CHECKOUT / "build" / "roots"
SUITES = {12: "bookworm", 13: "trixie", 14: "forky"}
TRUSTED = "/etc/host-certificates.pem"  # the host's CA certificates, with which pip reaches the same index as outside
PASSED_ON = ("PIP_INDEX_URL", "PIP_DEFAULT_TIMEOUT", "http_proxy", "https_proxy", "no_proxy")
TOOLCHAIN = "/opt/toolchain"
SOURCES = ("csrc", "nodedb_node", "workers", "tests", "tools")
ENVIRONMENT = {
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME": "/tmp",
    "LANG": "C.UTF-8",
    "DEBIAN_FRONTEND": "noninteractive",
    "PIP_CERT": TRUSTED,
    "MAMBA_SSL_VERIFY": TRUSTED,
}
# The root is a mount point itself, so that programs in it can make namespaces and find their file system.
ENTER = """root=$1 user=$2; shift 2; mount --bind "$root" "$root" &&
for place in proc sys dev; do mount --rbind /$place "$root/$place" || exit; done &&
exec chroot --userspec="$user" "$root" "$@"
"""


class Failed(Exception):
    """A command failed. The text has the command and the end of its output."""


def run(*argv: str | Path, cwd: Path | None = None) -> str:
    """Runs a command on this machine and returns its output."""
    done = subprocess.run(argv, cwd=cwd, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    if done.returncode:
        raise Failed(f"{argv[-1]}: exit code {done.returncode}\n{done.stdout[-6000:]}")
    return done.stdout


@dataclass(frozen=True)
class DebianRoot:
    """The root directory of a bare Debian system."""

    path: Path

    def __truediv__(self, inside: str) -> Path:
        return self.path / inside.lstrip("/")

    def command(self, *argv: str, cwd: str = "/", env: Mapping[str, str] = {}, user: str = "root") -> list[str]:
        """Returns the command line that runs a program in this system, as the same process."""
        variables = ENVIRONMENT | {name: os.environ[name] for name in PASSED_ON if name in os.environ} | dict(env)
        inside = ["/usr/bin/env", "-i", "-C", cwd, *(f"{name}={value}" for name, value in variables.items()), *argv]
        return ["unshare", "--mount", "sh", "-c", ENTER, "enter", str(self.path), user, *inside]

    def shell(self, script: str, cwd: str = "/", env: Mapping[str, str] = {}, user: str = "root") -> str:
        """Runs a shell script in this system and returns its output."""
        return run(*self.command("sh", "-ec", script, cwd=cwd, env=env, user=user))

    def install(self, *packages: str) -> None:
        self.shell(f"apt-get -qq update; apt-get -qq install -y --no-install-recommends {' '.join(packages)}")

    def copy_micromamba(self) -> None:
        """tools/toolchain needs it."""
        if not (program := shutil.which("micromamba")):
            raise Failed("micromamba must be on the PATH, to install Python and GCC in a bare system")
        shutil.copy(program, self / "/usr/local/bin")

    def install_toolchain(self, checkout: str) -> None:
        """Installs Python and GCC into TOOLCHAIN, with the script of the checkout at this path in the system."""
        self.copy_micromamba()
        self.shell(f"{checkout}/tools/toolchain {TOOLCHAIN}")

    def packages(self) -> set[str]:
        """Returns the names of the installed packages."""
        return set(self.shell("dpkg-query -W -f '${Package}\\n'").split())

    def copy_checkout(self, inside: str) -> None:
        """Copies the project's files, committed or not, without anything that was built."""
        for old in (path for part in SOURCES for path in (self / inside / part).rglob("*")):
            if old.suffix in (".c", ".h", ".py"):  # a reused system may hold files that the project no longer has
                old.unlink()
        for name in run("git", "ls-files", "-coz", "--exclude-standard", cwd=CHECKOUT).split("\0"):
            if (CHECKOUT / name).is_file():
                (self / inside / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(CHECKOUT / name, self / inside / name)


def create_bare_system(version: int, name: str) -> DebianRoot:
    """Returns a new minimal Debian in build/roots/NAME. It stays there for inspection until the next call."""
    root = DebianRoot(HOME / name)
    if os.environ.get("REUSE_ROOTS") == "1" and root.path.exists():
        return root
    run("rm", "-rf", "--one-file-system", root.path)
    run("cp", "-a", "--reflink=auto", _pristine_system(SUITES[version]), root.path)
    downloading = [path for path in Path("/etc/apt/apt.conf.d").iterdir() if b"Acquire::" in path.read_bytes()]
    for file in ("/etc/resolv.conf", "/etc/hosts", *map(str, downloading)):  # the host's network configuration
        shutil.copyfile(file, root / file)
    shutil.copyfile(ssl.get_default_verify_paths().cafile or "/etc/ssl/certs/ca-certificates.crt", root / TRUSTED)
    (root / "/etc/dpkg/dpkg.cfg.d/unsafe-io").write_text("force-unsafe-io\n")  # syncing would only cost time
    return root


def _pristine_system(suite: str) -> Path:
    """Returns the directory that debootstrap made. It is made once and never entered."""
    if os.geteuid() != 0 or not shutil.which("debootstrap"):
        raise Failed("bare systems need root and debootstrap: apt-get install debootstrap")
    path, unfinished = HOME / suite, HOME / f"{suite}.unfinished"
    if not path.exists():
        HOME.mkdir(parents=True, exist_ok=True)
        run("rm", "-rf", "--one-file-system", unfinished)
        # All suites use the script of sid, but an older debootstrap lacks the link for a newer one.
        run("unshare", "--mount", "debootstrap", "--variant=minbase", suite, unfinished, "", "sid")
        unfinished.rename(path)
    return path
