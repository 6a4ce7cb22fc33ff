"""Makes the imports of a starting process cheaper."""

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def without_garbage_collection() -> Iterator[None]:
    """Pauses the garbage collector, and exempts all objects that exist at the end from later collections.

    Use it only while a process starts. It saves a tenth of an import's time, and 30 ms in each full collection.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def hide_modules(*hidden: str) -> None:
    """Makes modules look uninstalled to the libraries that would import them just because they are there."""

    class Finder:
        def find_spec(self, name: str, path: object, target: object = None) -> None:
            if name in hidden:
                raise ModuleNotFoundError(f"No module named {name!r}", name=name)

    sys.meta_path.insert(0, Finder())
