"""Optional packages: which features need them, and the command that installs them. Does I/O: it tries them out."""

from __future__ import annotations

import subprocess
import sys
from functools import cache
from importlib.util import find_spec
from typing import NamedTuple

from nodedb_node.config import Config


class OptionalDependency(NamedTuple):
    """An extra of pyproject.toml."""

    name: str
    feature: str
    modules: tuple[str, ...]

    @property
    def advice(self) -> str:
        return f"run pip install '.[{self.name}]' in the source directory"


SHAPES = OptionalDependency("shapes", "search", ("shapely",))
SQL = OptionalDependency("sql", "SQL", ("duckdb", "numpy", "postgast", "pyarrow"))
STORAGE = OptionalDependency("storage", "object storage", ("obstore",))
GRAPH = OptionalDependency("graph", "Cypher", ("numpy", "re2", "scipy"))
PARTITION = OptionalDependency("partition", "the partitioning of graphs", ("pymetis",))
ARRAYS = OptionalDependency("arrays", "the array engine", ("zarr", "hilbertcurve", "numcodecs", "numpy"))
XLSX = OptionalDependency("xlsx", "the import of workbooks", ("openpyxl",))
EXTRAS = (GRAPH, PARTITION, SHAPES, SQL, STORAGE, ARRAYS, XLSX)


class MissingPackages(NamedTuple):
    """A setting or an engine that cannot work on this machine."""

    problem: str
    advice: str


def find_missing_dependency(config: Config) -> MissingPackages | None:
    """The first setting whose packages are not all installed."""
    wanted = {"[sql] port": SQL} if config.sql.port else {}
    wanted |= {"[series] cold_url": STORAGE} if config.series.cold_url else {}
    for setting, extra in wanted.items():
        if absent := [module for module in extra.modules if find_spec(module) is None]:
            return MissingPackages(
                f"{setting} needs packages that are not installed: {', '.join(absent)}", extra.advice
            )
    return None


@cache
def find_load_failure() -> MissingPackages | None:
    """The first installed package of an engine that cannot be imported. A child process tries, since it may crash."""
    features = {"Stemmer": "search"} | {module: extra.feature for extra in EXTRAS for module in extra.modules}
    program = "import sys\nfor name in sys.argv[1:]: print(name, flush=True); __import__(name)"
    argv = [sys.executable, "-P", "-c", program, *filter(find_spec, features)]
    done = subprocess.run(argv, capture_output=True, text=True, errors="replace", check=False)
    tried = [line for line in done.stdout.splitlines() if line in features]
    if done.returncode == 0 or not tried:
        return None
    cause = done.stderr.strip().rpartition("\n")[2] or f"exit status {done.returncode}"
    problem = f"{features[tried[-1]]} cannot start, because {tried[-1]} fails to load: {cause}"
    return MissingPackages(problem, "install a build of it for this Python and this system")
