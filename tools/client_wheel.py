"""Builds the client wheel: the Zarr store alone, in pure Python, under the import path that it has in the node."""

from __future__ import annotations

import json
import shutil
import sys
import tempfile
import tomllib
from pathlib import Path

from nodedb_node import __version__
from tools.support.roots import CHECKOUT, run

FILES = ("__init__.py", "py.typed", "errors.py", "client.py", "async_client.py", "arrays/*.py", "arrays/*.lua")
CORE_DEPENDENCIES = ("hiredis", "msgspec")
BUILD = "import sys; from setuptools.build_meta import build_wheel; print(build_wheel(sys.argv[1]))"


def describe_project() -> str:
    """Returns the client's pyproject.toml. The bounds of its dependencies are the node's."""
    node = tomllib.loads((CHECKOUT / "pyproject.toml").read_text())["project"]
    core = [requirement for requirement in node["dependencies"] if requirement.startswith(CORE_DEPENDENCIES)]
    fields = {
        "name": "nodedb-node-client",
        "version": __version__,
        "description": "The Zarr store of nodedb-node, for applications.",
        "requires-python": node["requires-python"],
        "license": node["license"],
        "dependencies": core + node["optional-dependencies"]["arrays"],
    }
    lines = [f"{name} = {json.dumps(value)}" for name, value in fields.items()]
    return "\n".join(["[project]", *lines, "[tool.setuptools.package-data]", '"*" = ["*.lua", "py.typed"]', ""])


def build(directory: Path) -> Path:
    """Builds the wheel into the directory, and returns its path."""
    with tempfile.TemporaryDirectory() as name:
        source = Path(name)
        for file in (file for pattern in FILES for file in (CHECKOUT / "nodedb_node").glob(pattern)):
            copy = source / file.relative_to(CHECKOUT)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(file, copy)
        shutil.copy(CHECKOUT / "LICENSE", source)
        (source / "pyproject.toml").write_text(describe_project())
        return directory / run(sys.executable, "-c", BUILD, directory.absolute(), cwd=source).split()[-1]


if __name__ == "__main__":
    print(build(CHECKOUT / "dist"))
