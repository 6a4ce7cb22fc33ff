"""The optional packages that sidecar processes need, and the error that clients get when one is missing."""

from __future__ import annotations

import re
from collections.abc import Iterable
from importlib.util import find_spec

from nodedb_node.host import extras

PACKAGES = {"Stemmer": "PyStemmer"}  # module name → package name
(SHAPES,) = extras.SHAPES.modules
SQL = extras.SQL.modules
ARRAYS = extras.ARRAYS.modules


def install_message(module: str) -> str:
    """Returns the error that clients get if this module is not installed."""
    package = PACKAGES.get(module, module)
    extra = next((extra for extra in extras.EXTRAS if module in extra.modules), None)
    what, advice = (extra.feature, extra.advice) if extra else ("search", "install it where it is missing")
    line = f"ERR {what} needs the package {package} on every node: {advice}"
    return f"{line}, and restart that node" if module == SHAPES else line


def load_failure_message(kind: str, error: Exception) -> str:
    """Returns the error that clients get if the code of this kind of process cannot be loaded."""
    if isinstance(error, ModuleNotFoundError) and error.name:
        return install_message(error.name)
    cause = re.sub(r"/\S*/", "", " ".join(str(error).split()))  # one line, without directories
    return f"ERR the {kind} process cannot start: {type(error).__name__}: {cause}"


def missing_package_error(*more: str, always: Iterable[str] = PACKAGES) -> str:
    """Returns the error for the first missing module among `always` and `more`, or "" if all are installed."""
    return next((install_message(module) for module in (*always, *more) if find_spec(module) is None), "")
