"""The optional packages that sidecar processes need, and the error that clients get when one is missing."""

from __future__ import annotations

from collections.abc import Iterable
from importlib.util import find_spec

from nodedb_node.host import extras

PACKAGES = {"Stemmer": "PyStemmer"}  # by what they are imported as
(SHAPES,) = extras.SHAPES.modules
SQL = extras.SQL.modules
ARRAYS = extras.ARRAYS.modules


def text(module: str) -> str:
    """The error for clients of a node that lacks it."""
    package = PACKAGES.get(module, module)
    extra = next((extra for extra in extras.EXTRAS if module in extra.modules), None)
    what, advice = (extra.feature, extra.advice) if extra else ("search", "install it where it is missing")
    line = f"ERR {what} needs the package {package} on every node: {advice}"
    return f"{line}, and restart that node" if module == SHAPES else line


def lacking(*more: str, always: Iterable[str] = PACKAGES) -> str:
    """The same for the first one that this node lacks now, of those that are always needed and `more`; nothing when all
    are there."""
    return next((text(module) for module in (*always, *more) if find_spec(module) is None), "")
