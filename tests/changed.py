"""Finds the tests that concern changed files, for `tools/test changed`.

    python -m tests.changed [COMMIT | FILE...]    prints them; by default, for all that is not committed

A test that starts a node imports little of what it runs. So besides imports, the choice follows names and the map in
docs/internals/modules.md. It is an estimate, and does not replace `tools/test full`.
"""

import re
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path, PurePath

ROOT = Path(__file__).resolve().parents[1]
MAP = "docs/internals/modules.md"
PRODUCT = ("csrc/", "nodedb_node/", "workers/")
OWN_COMMANDS = ("tests/orms/", "tests/platforms/", "tests/releases/")  # `tools/test full` does not run these either
TEST = re.compile(r"tests/(.*/)?(test|tsan|fuzz)_\w+\.c|tests/(.*/)?test_\w+\.py")
IMPORT = re.compile(r"^ *(?:from ([\w.]+) import (\([^)]*\)|.*)|import ([\w.]+))", re.MULTILINE)
INCLUDE = re.compile(r'^#include "(.+)"', re.MULTILINE)


def _dependencies(path: str, text: str) -> Iterator[str]:
    """The paths that a source file may import or include. A header stands for its C file too."""
    for package, names, module in IMPORT.findall(text):
        base = (package or module).replace(".", "/")
        yield from (f"{base}.py", f"{base}/__init__.py", *(f"{base}/{name}.py" for name in re.findall(r"\w+", names)))
    for header in INCLUDE.findall(text):
        yield from (f"csrc/{header}", f"csrc/{header[:-1]}c", str(PurePath(path).parent / header))


def _words(name: str) -> list[str]:
    return [word.removesuffix("s") for word in re.split(r"[_/]", name) if word not in ("", "test", "tests", "cmd")]


class Suite:
    """The sources of the tests and tools by their paths, and the map of the product's parts."""

    def __init__(self, sources: Mapping[str, str], parts: str) -> None:
        self._sources, self._parts = sources, parts
        self._tests = {path for path in sources if TEST.fullmatch(path) and not path.startswith(OWN_COMMANDS)}
        self._needs = {path: {*_dependencies(path, text)} for path, text in sources.items()}

    def tests_for(self, changed: str) -> set[str]:
        found = self._users(changed)
        if changed.startswith(PRODUCT):
            found |= {*self._named_alike(changed), *self._mapped(changed)}
        return found & self._tests

    def _users(self, changed: str) -> set[str]:
        """The file, those that import or name it, and, for a file of the tests or tools, their users in turn."""
        found = {changed} | {path for path, needs in self._needs.items() if changed in needs}
        if not changed.endswith((".py", ".c", ".h")):  # a page, a script or data, which a test may find by a pattern
            file = PurePath(changed)
            names = (file.name if file.suffix else changed, *[str(file.parent)] * (len(file.parts) > 3))
            found |= {path for path, text in self._sources.items() if any(name in text for name in names)}
        while changed in self._sources and (
            more := {path for path, needs in self._needs.items() if not needs.isdisjoint(found)} - found
        ):
            found |= more
        return found

    def _named_alike(self, changed: str) -> Iterator[str]:
        """The tests that are named after the file or one of its folders, as test_sql_plans.py is after sql/."""
        subjects = [words for part in PurePath(changed).with_suffix("").parts[1:] if (words := _words(part))]
        for test in self._tests:
            own = _words(str(PurePath(test).with_suffix("")).removeprefix("tests/process/"))
            if any(all(any(one.endswith(word) for one in own) for word in words) for words in subjects):
                yield test

    def _mapped(self, changed: str) -> Iterator[str]:
        """The tests that the map lists for the file's parts, and those that claim to prove them."""
        for number, code, tests in re.findall(
            r"^\| (\d+) \|[^|]*\|[^|]*\|([^|]*)\|([^|]*)\|", self._parts, re.MULTILINE
        ):
            paths = (one if one.startswith(PRODUCT) else f"nodedb_node/{one}" for one in re.findall(r"[\w/.]+", code))
            if changed.startswith(tuple(re.sub(r"\.h$", ".", one) for one in paths)):
                listed = tuple(f"tests/{one}" for one in re.findall(r"[\w/.]+", tests))
                proof = re.compile(rf"Proves:.*\bM{number}\b")
                yield from (one for one in self._tests if one.startswith(listed) or proof.search(self._sources[one]))


def read_suite() -> Suite:
    files = (
        one for folder in ("tests", "tools") for kind in ("py", "[ch]") for one in ROOT.glob(f"{folder}/**/*.{kind}")
    )
    return Suite({str(one.relative_to(ROOT)): one.read_text() for one in files}, (ROOT / MAP).read_text())


def _git(*words: str) -> list[str]:
    done = subprocess.run(["git", *words], cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"expected files of this checkout, or one commit: {done.stderr.strip()}")
    return done.stdout.split("\0")[:-1]


def changed_files(arguments: Iterable[str]) -> set[str]:
    """Each argument is a file, a folder, or a commit with which the working tree is compared."""
    found = set[str]()
    for argument in arguments:
        if (ROOT / argument).exists():
            found.update(_git("ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", argument))
        else:
            found.update(_git("diff", "-z", "--name-only", "--no-renames", argument, "--"))
            found.update(_git("ls-files", "-z", "--others", "--exclude-standard"))
    return found


def main() -> None:
    suite = read_suite()
    tests = {changed: suite.tests_for(changed) for changed in sorted(changed_files(sys.argv[1:] or ["HEAD"]))}
    for changed in (changed for changed, own in tests.items() if not own):
        print(f"no test is known to concern {changed}", file=sys.stderr)
    for test in sorted(set[str]().union(*tests.values())):
        print(test)


if __name__ == "__main__":
    main()
