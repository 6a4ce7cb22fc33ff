"""Optional packages: which features need them, and the command that installs them."""

from __future__ import annotations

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
ARRAYS = OptionalDependency("arrays", "the array engine", ("zarr", "hilbertcurve", "numcodecs", "numpy"))
XLSX = OptionalDependency("xlsx", "the import of workbooks", ("openpyxl",))
EXTRAS = (GRAPH, SHAPES, SQL, STORAGE, ARRAYS, XLSX)


class MissingPackages(NamedTuple):
    """A setting that cannot work on this machine."""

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
