"""The package as pip and `python -m build` make it: installed outside this tree, a node starts from it."""

import json
import shutil
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

from csrc.build_objects import NEWER_LMDB
from nodedb_node import __version__
from tests.process.node import ROOT, Node

pytestmark = pytest.mark.process

SDIST = "import sys; from setuptools import build_meta; build_meta.build_sdist(sys.argv[1])"
PIP = (sys.executable, "-m", "pip", "--disable-pip-version-check", "-q")
HERE = ("--no-deps", "--no-build-isolation")  # with what is installed: the test needs no registry


def run(*argv: object, cwd: Path) -> None:
    done = subprocess.run([str(arg) for arg in argv], cwd=cwd, capture_output=True, text=True, timeout=400)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-4000:]


@pytest.fixture(autouse=True)
def quick_compiler(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """These tests are about packaging, and optimization takes most of a build's time. tools/setup builds with it."""
    (tmp_path / "cc").write_text('#!/bin/sh\nexec gcc "$@" -O0 -g0 -w\n')
    (tmp_path / "cc").chmod(0o755)
    monkeypatch.setenv("CC", str(tmp_path / "cc"))


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A repository of its own with this tree's files, committed here or not, and nothing that was built."""
    copy = tmp_path_factory.mktemp("package") / "source"
    listing = ["git", "ls-files", "-coz", "--exclude-standard"]
    for name in subprocess.run(listing, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout.decode().split("\0"):
        if (ROOT / name).is_file():
            (copy / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, copy / name)
    run("git", "init", "-q", cwd=copy)
    run("git", "add", "-A", cwd=copy)
    run("git", "-c", "user.name=test", "-c", "user.email=test@localhost", "commit", "-qm", "as it is", cwd=copy)
    return copy


def built(directory: Path) -> Path:
    return next(directory.glob("nodedb_node-*"))


def test_a_node_starts_from_what_a_source_distribution_installs(source: Path, tmp_path: Path) -> None:
    run(sys.executable, "-c", SDIST, tmp_path / "sdist", cwd=source)
    with tarfile.open(built(tmp_path / "sdist")) as archive:
        names = {name.partition("/")[2] for name in archive.getnames()}
    assert {"csrc/build_native.py", "csrc/base/nd.h", "nodedb_node/py.typed", "setup.py", "LICENSE"} <= names
    run("tar", "-xf", built(tmp_path / "sdist"), cwd=tmp_path)
    if has_own_lmdb := (NEWER_LMDB / "liblmdb.so.0").exists():
        shutil.copytree(NEWER_LMDB, built(tmp_path) / "build/lmdb")
    run(*PIP, "wheel", *HERE, "-w", tmp_path / "wheel", built(tmp_path), cwd=tmp_path)
    shutil.rmtree(built(tmp_path))
    assert "-cp314-abi3-linux" in built(tmp_path / "wheel").name, "one wheel for all later versions of Python"
    with zipfile.ZipFile(built(tmp_path / "wheel")) as wheel:
        assert {"nodedb_node/admin/page.html", "nodedb_node/admin/console_views.js"} <= set(wheel.namelist())
    run(*PIP, "install", *HERE, "--target", tmp_path / "site", built(tmp_path / "wheel"), cwd=tmp_path)
    assert (tmp_path / "site/bin/nodedb-node").exists()
    with Node(tmp_path, env={"PYTHONPATH": str(tmp_path / "site")}) as one:
        client = one.start().client()
        assert client.set("a", 1) and client.get("a") == b"1"
        maps = Path(f"/proc/{one.pids()['worker-0']}/maps").read_text()
        assert f"{tmp_path}/site/nodedb_node/_native" in maps and f"{ROOT}/nodedb_node" not in maps
        assert (f"{tmp_path}/site/nodedb_node/libs/liblmdb.so.0" in maps) == has_own_lmdb


def test_pip_accepts_the_repository(source: Path, tmp_path: Path) -> None:
    """The build is not repeated: the source distribution above has only files of this repository."""
    report = tmp_path / "report.json"
    run(*PIP, "install", *HERE, "--dry-run", "--report", report, f"git+file://{source}", cwd=tmp_path)
    assert json.loads(report.read_text())["install"][0]["metadata"]["version"] == __version__


def test_a_missing_header_names_the_package_that_has_it(source: Path) -> None:
    check = "import setup_headers, sys; setup_headers.require(('no_such.h', 'libno-such-dev')); sys.exit('went on')"
    done = subprocess.run([sys.executable, "-c", check], cwd=source / "csrc", capture_output=True, text=True)
    assert done.returncode == 1 and "no_such.h" in done.stderr and "libno-such-dev" in done.stderr
