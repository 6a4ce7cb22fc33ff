"""A copy of this checkout into which one fault at a time is put back, and which is built there."""

import shutil
import subprocess
from pathlib import Path

from tools.support.cluster import ROOT, Failed
from tools.torturing.mutations import Mutation


def mutated_file_texts(mutation: Mutation) -> dict[str, str]:
    """The new text of each file. Raises Failed if the code has changed so that an edit no longer fits."""
    texts: dict[str, str] = {}
    for file, old, new in mutation.edits:
        text = texts.get(file) or (ROOT / file).read_text()
        if text.count(old) != 1:
            raise Failed(f"{file} has {old!r} {text.count(old)} times: adapt tools/torturing/mutations.py")
        texts[file] = text.replace(old, new)
    return texts


class Mutant:
    def __init__(self, directory: Path) -> None:
        self.root = directory
        self._changed: list[str] = []
        shutil.copytree(ROOT, directory, ignore=shutil.ignore_patterns(".*", "build", "docs", "tests"))
        (directory / ".venv").symlink_to((ROOT / ".venv").resolve())

    def build(self, mutation: Mutation) -> None:
        """Take the last fault out and put this one in."""
        for file in self._changed:
            shutil.copyfile(ROOT / file, self.root / file)
        texts = mutated_file_texts(mutation)
        self._changed = list(texts)
        for file, text in texts.items():
            (self.root / file).write_text(text)
        done = subprocess.run([self.root / "tools/setup"], capture_output=True, text=True, check=False)
        if done.returncode:
            raise Failed(f"the mutant does not build: {done.stdout}{done.stderr}")
