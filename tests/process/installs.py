"""Installs what only acceptance tests need. Each installation is kept in build/ until its list of packages changes."""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from tests.process.node import ROOT
from tests.programs import require

# Compiling every module would take most of the time, and the tests import few of them.
PIP_INSTALL = ("install", "--quiet", "--no-deps", "--no-compile", "--only-binary", ":all:")
PIP_INSTALL += ("--ignore-requires-python",)  # langchain-redis is pure Python, but declares 3.13 as its last version


def _pip(*arguments: str | Path) -> None:
    subprocess.run([sys.executable, "-m", "pip", *arguments], check=True, timeout=600)


def _cached_install(wanted: Path, install: Callable[[Path], None], *more: Path) -> Path:
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in (wanted, *more)))
    home = ROOT / "build" / f"{wanted.parent.name}-{digest.hexdigest()[:12]}"
    with home.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (home / "complete").exists():
            shutil.rmtree(home, ignore_errors=True)
            home.mkdir()
            install(home)
            (home / "complete").touch()
    return home


def python_with(requirements: Path) -> Path:
    """The interpreter of an environment that has these packages."""

    def install(home: Path) -> None:
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", home], check=True, timeout=120)
        _pip("--python", home / "bin/python", *PIP_INSTALL, "-r", requirements)

    return _cached_install(requirements, install) / "bin/python"


def python_packages(requirements: Path) -> Path:
    """A directory for PYTHONPATH, to add these packages to an environment."""

    def install(home: Path) -> None:
        _pip(*PIP_INSTALL, "--target", home, "-r", requirements)

    return _cached_install(requirements, install)


def javascript_packages(directory: Path) -> Path:
    """A directory for NODE_PATH, with what the package-lock.json in this directory lists."""
    require("npm", "node")

    def install(home: Path) -> None:
        for name in ("package.json", "package-lock.json"):
            shutil.copy(directory / name, home)
        subprocess.run(["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"], cwd=home, check=True, timeout=600)

    return _cached_install(directory / "package-lock.json", install) / "node_modules"


def java_libraries(pom: Path) -> Path:
    """A class path with the dependencies of a Maven project."""
    require("mvn", "javac")

    def install(home: Path) -> None:
        goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies"
        subprocess.run(["mvn", "-B", "-q", "-f", pom, goal, f"-DoutputDirectory={home}"], check=True, timeout=600)

    return _cached_install(pom, install) / "*"


def go_program(source: Path) -> Path:
    """Builds a Go source file with the go.mod beside it, and returns the executable."""
    require("go")

    def install(home: Path) -> None:
        argv = ["go", "build", "-gcflags=all=-N -l", "-ldflags=-w", "-o", home / "program", source.name]  # unoptimised
        subprocess.run(argv, cwd=source.parent, env=os.environ | {"CGO_ENABLED": "0"}, check=True, timeout=900)

    return _cached_install(source, install, source.with_name("go.sum")) / "program"
