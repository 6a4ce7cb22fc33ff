"""The cells that queries have changed but not yet committed, on top of a view.

Several queries share one overlay and one commit. A query that fails is taken back alone.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import Any

from workers.engines.graph.model import GraphError
from workers.engines.graph.storage.cache import ABSENT
from workers.engines.graph.storage.layout import Cell
from workers.engines.graph.storage.values import estimate_memory
from workers.engines.graph.storage.view import GraphSnapshot


def _refuse_write() -> None:
    raise GraphError("ERR a read-only query cannot change the graph")


class UncommittedChanges:
    def __init__(self, view: GraphSnapshot, bytes_max: int = 0, spill: Callable[[], None] = _refuse_write) -> None:
        """`spill` is called when the changes take more than `bytes_max` of memory. It stores them and calls
        `reset`, or raises."""
        self._bytes_max, self._spill = bytes_max, spill
        self.reset(view)

    def reset(self, view: GraphSnapshot) -> None:
        """Discards the buffered changes, and continues on `view`."""
        self.view = view
        self.values: dict[Cell, Any] = {}  # The changed cells, and those known not to exist.
        self.formers: dict[Cell, Any] = {}  # The view's values of the changed cells.
        self.node_parts: set[int] = set()  # Parts in which labels or properties of nodes have changed.
        self.bytes = 0
        self._undo: dict[Cell, Any] = {}  # The values before the running query.

    def get(self, cell: Cell) -> Any:
        value = self.values.get(cell, ABSENT)
        return self.view.get(cell) if value is ABSENT else value

    def get_many(self, cells: Sequence[Cell], keep: bool = True) -> list[Any]:
        own = self.values
        if not own:
            return self.view.get_many(cells, keep)
        others = [cell for cell in cells if cell not in own]
        rest = iter(self.view.get_many(others, keep) if others else ())
        return [own[cell] if cell in own else next(rest) for cell in cells]

    def cached_for_part[T](self, part: int, name: Hashable, build: Callable[[], tuple[T, int]]) -> T:
        return build()[0] if part in self.node_parts else self.view.cached_for_part(part, name, build)

    def assume_absent(self, cell: Cell) -> None:
        """Records that the cell of a new id does not exist yet, which saves fetching it."""
        self.values[cell] = None

    def put(self, cell: Cell, value: Any) -> None:
        """Sets the cell's value. None deletes the cell."""
        self.replace(cell, self.get(cell), value)

    def replace(self, cell: Cell, former: Any, value: Any) -> None:
        """As `put`, for a caller that knows the present value."""
        self.values[cell] = value
        if cell not in self._undo:
            self._undo[cell] = former
            if cell not in self.formers:
                self.formers[cell] = former
                self.bytes += estimate_memory(former) + estimate_memory(value)
                if self.bytes > self._bytes_max:
                    self._spill()

    def begin_query(self) -> None:
        self._undo = {}

    def roll_back_query(self) -> None:
        """Restores the state of the last `begin_query`."""
        self.values.update(self._undo)
        self._undo = {}
