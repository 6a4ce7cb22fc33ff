"""What an installation needs, and from where programs of this tree take their modules."""

import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from csrc import build_objects
from nodedb_node.membership import levels
from nodedb_node.transport import pyquic
from tools import release
from tools.support import roots

ROOT = Path(__file__).resolve().parents[1]


def test_versions_that_are_tried_are_versions_that_are_asked_for() -> None:
    """And those that cannot work are not: HPKE came with cryptography 47, and of aioquic private names are used."""
    tried = dict(line.split("==") for line in (ROOT / "constraints.txt").read_text().splitlines() if "==" in line)
    tried = {name.lower().replace("_", "-"): version for name, version in tried.items()}
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    wanted = {one.name: one.specifier for one in map(Requirement, project["dependencies"])}
    assert all(specifier.contains(tried[name]) for name, specifier in wanted.items())
    assert str(wanted["aioquic"]) == f"=={pyquic.VERSION}"
    assert "46.0.7" not in wanted["cryptography"] and "47.0.0" in wanted["cryptography"]


@pytest.mark.parametrize("command", [["cluster", "--help"], ["drill", "--help"], ["loadtest", "--help"]])
def test_a_tool_is_of_its_own_checkout_wherever_it_is_called(tmp_path: Path, command: list[str]) -> None:
    for package in ("nodedb_node", "tools", "workers"):
        (tmp_path / package).mkdir()
        (tmp_path / package / "__init__.py").write_text("raise SystemExit('of another checkout')\n")
    tool, *options = command
    done = subprocess.run([ROOT / "tools" / tool, *options], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0 and "of another checkout" not in done.stderr + done.stdout, done.stderr
    assert "Options:" in done.stdout or "options:" in done.stdout


@pytest.mark.parametrize(
    "tool",
    ["cluster", "ctest", "drill", "loadtest", "netem", "quickstart", "release", "setup", "test", "torture", "vm-run"],
)
def test_help_needs_no_setup(tmp_path: Path, tool: str) -> None:
    (tmp_path / "tools").mkdir()
    (tmp_path / "csrc").mkdir()
    for name in (f"tools/{tool}", "tools/common.sh", "csrc/build_objects.py"):
        shutil.copy(ROOT / name, tmp_path / name)
    done = subprocess.run([tmp_path / "tools" / tool, "--help"], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0 and len(done.stdout) > 80, done.stderr
    assert sorted(path.name for path in tmp_path.iterdir()) == ["csrc", "tools"]


@pytest.mark.parametrize("tool", ["drill", "torture", "release"])
def test_a_tool_that_uses_client_libraries_installs_them(tmp_path: Path, tool: str) -> None:
    (tmp_path / "tools").mkdir()
    for name in (f"tools/{tool}", "tools/common.sh"):
        shutil.copy(ROOT / name, tmp_path / name)
    (tmp_path / "tools/setup").write_text('#!/bin/sh\necho "$@"; exit 1\n')
    (tmp_path / "tools/setup").chmod(0o755)
    assert subprocess.run([tmp_path / "tools" / tool], capture_output=True, timeout=60).stderr == b"--tests\n"


def test_only_objects_with_a_changed_input_are_rebuilt(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(build_objects, "ROOT", tmp_path)
    sources = [tmp_path / "csrc" / directory / "same.c" for directory in ("one", "two words")]
    for number, source in enumerate(sources):
        source.parent.mkdir(parents=True)
        source.with_suffix(".h").write_text("#define VALUE 1\n")
        source.write_text(f'#include "same.h"\nint value{number} = VALUE;\n')

    def build(*flags: str) -> list[int]:
        objects = build_objects.compile_all(sources, ["cc", *flags], tmp_path / "out")
        return [path.stat().st_mtime_ns for path in objects]

    first = build()
    sources[0].touch()
    assert build() == first
    sources[1].with_suffix(".h").write_text("#define VALUE 2\n")
    second = build()
    assert second[0] == first[0] and second[1] != first[1]
    assert not {*build("-O1")} & {*second}
    sources[0].with_suffix(".h").unlink()
    with pytest.raises(build_objects.BuildError, match=r"same\.h"):
        build("-O1")


def test_a_warning_fails_only_the_strict_build(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(build_objects, "ROOT", tmp_path)
    clean, warning = tmp_path / "clean.c", tmp_path / "warning.c"
    clean.write_text("int value;\n")
    warning.write_text("static int unused;\n")
    made = build_objects.compile_all([clean, warning], ["cc", "-Wall"], tmp_path / "out")[0].stat().st_mtime_ns
    assert (
        build_objects.compile_all([clean], ["cc", "-Wall", "-Werror"], tmp_path / "out")[0].stat().st_mtime_ns == made
    )
    with pytest.raises(build_objects.BuildError, match="unused"):
        build_objects.compile_all([warning], ["cc", "-Wall", "-Werror"], tmp_path / "out")


def test_the_extra_all_has_every_engine() -> None:
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert Requirement(*extras["all"]).extras == set(extras) - {"all", "test"}


def test_a_release_is_refused_until_its_level_is_recorded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(roots, "create_bare_system")
    monkeypatch.setattr(release, "RELEASED_LEVEL", levels.OWN - 1)
    with pytest.raises(roots.Failed, match="RELEASED_LEVEL"):
        release.build()
    monkeypatch.setattr(release, "RELEASED_LEVEL", levels.OWN)
    release.require_released_level()
