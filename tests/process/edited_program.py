"""Copies of the program's Python packages with one edit, for a node's PYTHONPATH."""

import shutil
from pathlib import Path

from tools.support.cluster import ROOT


def version(path: Path, file: str, old: str, new: str) -> Path:
    """This program with something changed, at the path."""
    for package in ("nodedb_node", "workers"):
        shutil.copytree(ROOT / package, path / package, ignore=shutil.ignore_patterns("__pycache__"))
    text = (path / file).read_text()
    assert text.count(old) == 1, f"{file} has another form: what was to be changed in it?"
    (path / file).write_text(text.replace(old, new))
    return path
