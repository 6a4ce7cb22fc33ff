"""Finds the tests that concern changed files, for `tools/test changed`.

    python -m tests.changed [COMMIT | FILE...]    prints them; by default, for all that is not committed

A test that starts a node imports little of what it runs. So besides imports, the choice follows names and the map in
docs/internals/modules.md. Where these cannot tell, it picks more: all tests for a file of the product that the map
lacks. It is still an estimate, and does not replace `tools/test full`.
"""

import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path, PurePath
from typing import NamedTuple

from tests.tiers import has_standard_tests

ROOT = Path(__file__).resolve().parents[1]
MAP = "docs/internals/modules.md"
PRODUCT = ("csrc/", "nodedb_node/", "workers/")
OWN_COMMANDS = ("tests/orms/", "tests/platforms/", "tests/releases/")  # `tools/test full` does not run these either
BUILD = (
    "setup.py",
    "pyproject.toml",
    "constraints.txt",
    "tools/setup",
    "tools/lmdb",
    "tools/toolchain",
    "tools/common.sh",
)
SUPPORT = ("tests/", "tools/")
CHOOSERS = {"tests/changed.py", "tests/test_changed.py"}  # they name files without testing them
PART = re.compile(r"^\| (\d+) \|[^|]*\|[^|]*\|([^|]*)\|([^|]*)\|", re.MULTILINE)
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


def _words(name: str) -> set[str]:
    return {word.removesuffix("s") for word in re.split(r"[_/]", name) if word not in ("", "test", "tests", "cmd")}


class Part(NamedTuple):
    """A row of the map."""

    prefixes: tuple[str, ...]  # of its code's paths
    tests: set[str]


class Suite:
    """The sources of the product, tests and tools by their paths, and the map of the product's parts."""

    def __init__(self, sources: Mapping[str, str], parts: str) -> None:
        self.sources = sources
        self.tests = {path for path in sources if TEST.fullmatch(path) and not path.startswith(OWN_COMMANDS)}
        self._c_tests = {test for test in self.tests if test.endswith(".c")}
        self._slow_process_tests = {test for test in self.tests if not has_standard_tests(ROOT / test)}
        self._subjects = {test: _words(test.rpartition(".")[0].removeprefix("tests/process/")) for test in self.tests}
        self._parts = [self._read_part(*row) for row in PART.findall(parts)]
        self._importers = defaultdict[str, set[str]](set)
        for path, text in sources.items():
            for dependency in _dependencies(path, text):
                self._importers[dependency].add(path)
        for test in self.tests - self._c_tests:
            for folder in PurePath(test).parents:
                self._importers[f"{folder}/conftest.py"].add(test)

    def _read_part(self, number: str, code: str, tests: str) -> Part:
        """A part has the tests that the map lists, and those that claim to prove it."""
        paths = (one if one.startswith(PRODUCT) else f"nodedb_node/{one}" for one in re.findall(r"[\w/.]+", code))
        listed = tuple(f"tests/{one}" for one in re.findall(r"[\w/.]+", tests))
        proof = re.compile(rf"Proves:.*\bM{number}\b")
        return Part(
            tuple(re.sub(r"\.h$", ".", one) for one in paths),
            {one for one in self.tests if one.startswith(listed) or proof.search(self.sources[one])},
        )

    def tests_for(self, changed: str) -> set[str]:
        if changed in BUILD:
            return self.tests
        if changed.startswith("csrc/"):  # a C test runs much more than it includes
            return self._tests_of_product(changed) | self._c_tests
        if changed.startswith(PRODUCT):
            return self._tests_of_product(changed)
        found = self._tests_using({changed})
        file = PurePath(changed)
        if file.suffix not in (".py", ".c", ".h"):  # a page, a script or data, which a test may find by a pattern
            found |= self._tests_naming(file.name if file.suffix else changed)
            if len(file.parts) > 3:
                found |= self._tests_naming(str(file.parent))
        if found or not changed.startswith(SUPPORT) or changed.startswith(OWN_COMMANDS) or file.suffix == ".md":
            return found
        return self._tests_near(file)

    def _tests_of_product(self, changed: str) -> set[str]:
        mapped = self._mapped(changed)
        if not mapped:
            return self.tests - self._c_tests
        found = mapped | self._named_alike(changed) | (self._importers[changed] & self.tests)
        if found.isdisjoint(self._slow_process_tests):
            found |= self._slow_process_tests
        return found

    def _tests_using(self, files: set[str]) -> set[str]:
        """The tests among the files, and those that import them, also indirectly."""
        found = set[str]()
        while files:
            found |= files
            files = {importer for file in files for importer in self._importers[file]} - found
        return found & self.tests

    def _tests_naming(self, name: str) -> set[str]:
        files = {path for path, text in self.sources.items() if path.startswith(SUPPORT) and name in text}
        return self._tests_using(files - CHOOSERS)

    def _tests_near(self, file: PurePath) -> set[str]:
        """For a program or data that no test imports: the tests that use anything in its folder, or the next above."""
        for folder in file.parents[:-1]:
            if found := self._tests_using({path for path in self.sources if path.startswith(f"{folder}/")}):
                return found | self._named_alike(str(file))
        return self.tests

    def _named_alike(self, changed: str) -> set[str]:
        """The tests that are named after the file or one of its folders, as test_sql_plans.py is after sql/."""
        names = [words for part in PurePath(changed).with_suffix("").parts[1:] if (words := _words(part))]
        return {test for words in names for test, subject in self._subjects.items() if words <= subject}

    def _mapped(self, changed: str) -> set[str]:
        return {test for part in self._parts if changed.startswith(part.prefixes) for test in part.tests}


def read_suite() -> Suite:
    files = (
        one for folder in PRODUCT + SUPPORT for kind in ("py", "[ch]") for one in ROOT.glob(f"{folder}**/*.{kind}")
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
