"""Zarr datasets in a node: `from nodedb_node.arrays import Store, Conflict`. See docs/arrays.md.

This package alone knows how datasets are stored. It serves the zarr store in a client's process, the HTTP endpoint and
the array process. It imports nothing native, and zarr only when `Store` is first used.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from nodedb_node.arrays.errors import ArrayError, Conflict, TooOld

if TYPE_CHECKING:
    from nodedb_node.arrays.store import Store

__all__ = ["ArrayError", "Conflict", "Store", "TooOld"]


def __getattr__(name: str) -> Any:
    if name != "Store":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    try:
        from nodedb_node.arrays.store import Store
    except ModuleNotFoundError as error:
        advice = "run pip install '.[arrays]' in the source directory"
        raise ModuleNotFoundError(f"arrays need the package {error.name}: {advice}", name=error.name) from error
    return Store
