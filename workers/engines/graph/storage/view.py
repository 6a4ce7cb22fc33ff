"""The cells of a graph at one version.

Each part has a stamp: the version that last changed it. A reader that finds a newer stamp than its own version takes
the former values from the journal. So it never waits for a writer. It starts again only if the journal no
longer reaches back to its version.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from typing import Any, Self

from workers.engines.graph.model import GraphError
from workers.engines.graph.storage import journal, layout, values
from workers.engines.graph.storage.cache import ABSENT, CacheManager, GraphCache
from workers.engines.graph.storage.layout import Anchor, Cell
from workers.engines.graph.storage.store import Store, StoreError, read_anchor

CELLS_AT_ONCE = 4096  # The number of cells read in one round trip. The request must fit into a socket's buffer.
FORMER_PARTS_MAX = 64  # A reader keeps the decoded former values of so many parts.
LOST = "ERR some of the graph's rows were flushed, but not its name: delete the graph, or restore a backup"


class DeletedError(GraphError):
    def __init__(self) -> None:
        super().__init__("TRYAGAIN the graph was deleted while the query ran")


def _fill_absent_cells(found: list[Any], rest: list[Any]) -> list[Any]:
    """Replaces the ABSENT items of `found` with the items of `rest`, in order."""
    if len(rest) == len(found):
        return rest
    others = iter(rest)
    return [next(others) if value is ABSENT else value for value in found]


class GraphSnapshot:
    """A snapshot of a graph for one reader. It must be closed, since its cache keeps a record of changes until then."""

    def __init__(self, store: Store, caches: CacheManager, cache: GraphCache, version: int, node_parts: int) -> None:
        self.store, self.cache, self.keys, self.version = store, cache, cache.keys, version
        self._caches, self._node_parts = caches, node_parts
        self._outdated: dict[Cell, Any] = {}  # This version's values of cells that have changed since.
        # Old cell values from the journal by part, with the last version read.
        self._formers: dict[int, tuple[int, journal.Formers]] = {}

    @classmethod
    def open(cls, store: Store, caches: CacheManager, name: bytes, anchor: Anchor, exact: bool = False) -> Self:
        """Opens a view of the anchor's visible version or, unless `exact`, of a newer one that is cached."""
        return cls(store, caches, *caches.add_reader(store, name, anchor, exact), anchor.node_parts)

    def close(self) -> None:
        self._caches.remove_reader(self.cache, self.version)

    def get(self, cell: Cell) -> Any:
        value = self.cache.young.get(cell, ABSENT)
        return self.get_many([cell])[0] if value is ABSENT or self.cache.version != self.version else value

    def get_many(self, cells: Sequence[Cell], keep: bool = True) -> list[Any]:
        """The values, None for a cell that does not exist. Without `keep`, what is fetched is not cached."""
        found = self._read_cached(self.cache.young, cells)
        missing = [cell for cell, value in zip(cells, found, strict=True) if value is ABSENT]
        if not missing:
            return found
        older = self._read_cached(self.cache.old, missing)
        unknown = [cell for cell, value in zip(missing, older, strict=True) if value is ABSENT]
        loaded = _fill_absent_cells(older, self._fetch_cells(unknown))
        if keep:
            self._outdated.update(
                self._caches.add_fetched_cells(self.cache, self.version, dict(zip(missing, loaded, strict=True)))
            )
        return _fill_absent_cells(found, loaded)

    def _scan_partition(self, part: int) -> Iterator[dict[Cell, bytes]]:
        key, cursor, names = self.keys.part_key(part), b"0", set[Cell]()
        while True:
            cursor, fields = self.store.execute([(b"HSCAN", key, cursor, b"COUNT", CELLS_AT_ONCE, b"NOVALUES")])[0]
            names.update(fields)
            if cursor == b"0":
                break
        (stamp,) = self.store.execute([(b"HGET", key, layout.STAMP)])
        if stamp is None:
            self._check_never_written([part])
        else:
            names.update(
                self._old_cell_values(part, int(stamp))
            )  # Include the cells that were deleted after this version.
        cells = sorted(names - {layout.STAMP})
        for start in range(0, len(cells), CELLS_AT_ONCE):
            some = cells[start : start + CELLS_AT_ONCE]
            yield {cell: raw for cell, raw in zip(some, self._read_stored_cells(some), strict=True) if raw is not None}

    def scan(self, check_deadline: Callable[[], None]) -> Iterator[dict[Cell, bytes]]:
        """All cells with their bytes, some at a time. Bypasses the cache."""
        for part in range(self._check_graph_exists().parts):
            for cells in self._scan_partition(part):
                check_deadline()
                yield cells

    def cached_for_part[T](self, part: int, name: Hashable, build: Callable[[], tuple[T, int]]) -> T:
        cell = layout.derived_values_key(part)
        (held,) = self._read_cached(self.cache.young, [cell])
        is_young = held is not ABSENT
        if not is_young:
            (held,) = self._read_cached(self.cache.old, [cell])
        if held is ABSENT:
            held = values.DerivedValues({}, 0)
        if name not in held.values:
            value, size = build()
            held, is_young = values.DerivedValues({**held.values, name: value}, held.size + size), False
        if not is_young:
            self._outdated.update(self._caches.add_fetched_cells(self.cache, self.version, {cell: held}))
        result: T = held.values[name]
        return result

    def _read_cached(self, generation: dict[Cell, Any], cells: Sequence[Cell]) -> list[Any]:
        get = generation.get
        found = [get(cell, ABSENT) for cell in cells]
        if self.cache.version == self.version:
            return found
        changed_at, outdated, version = self.cache.changed_at.get, self._outdated.get, self.version
        pairs = zip(cells, found, strict=True)
        return [outdated(cell, ABSENT) if changed_at(cell, 0) > version else value for cell, value in pairs]

    def _fetch_cells(self, cells: list[Cell]) -> list[Any]:
        """Reads each cell once, however many rows need it."""
        distinct, raws = list(dict.fromkeys(cells)), list[bytes | None]()
        for start in range(0, len(distinct), CELLS_AT_ONCE):
            raws += self._read_stored_cells(distinct[start : start + CELLS_AT_ONCE])
        found = values.decode_cells(distinct, raws)
        if len(distinct) == len(cells):
            return found
        by_cell = dict(zip(distinct, found, strict=True))
        return [by_cell[cell] for cell in cells]

    def _read_stored_cells(self, cells: list[Cell]) -> list[bytes | None]:
        by_part = layout.group_by_part(cells)
        commands = [(b"HMGET", self.keys.part_key(part), layout.STAMP, *some) for part, some in by_part.items()]
        try:
            replies = self.store.execute(commands)
        except StoreError as error:
            if len(cells) == 1 or not str(error).startswith("ERR"):
                raise
            # The reply was too long.
            return self._read_stored_cells(cells[: len(cells) // 2]) + self._read_stored_cells(cells[len(cells) // 2 :])
        if unstamped := [part for part, reply in zip(by_part, replies, strict=True) if reply[0] is None]:
            self._check_never_written(unstamped)
        found: dict[Cell, bytes | None] = {}
        for (part, some), reply in zip(by_part.items(), replies, strict=True):
            stamp, raws = reply[0], list[bytes | None](reply[1:])
            if stamp is not None and int(stamp) > self.version:
                raws = list(map(self._old_cell_values(part, int(stamp)).get, some, raws))
            if len(some) == len(cells):
                return raws
            found.update(zip(some, raws, strict=True))
        return [found[cell] for cell in cells]

    def _check_never_written(self, parts: list[int]) -> None:
        """Checks that these missing parts were never written. Raises if the graph was deleted or its rows were
        flushed."""
        self._check_graph_exists()
        if min(parts) < max(1, self._node_parts):
            raise GraphError(LOST)

    def _check_graph_exists(self) -> Anchor:
        anchor = read_anchor(self.store, self.keys.name)
        if anchor is None or anchor.uid != self.keys.uid:
            raise DeletedError
        return anchor

    def search_committed[T](self, search: Callable[[], T], check_deadline: Callable[[], None]) -> T:
        """Repeats a search until no large write was storing its documents meanwhile, since that write may yet fail."""
        settled = self.version
        while True:
            found, anchor = search(), self._check_graph_exists()
            if anchor.exposed <= settled:
                return found
            while anchor.visible < anchor.exposed:
                check_deadline()
                self.store.pause()
                anchor = self._check_graph_exists()
            check_deadline()
            settled = anchor.visible

    def _old_cell_values(self, part: int, stamp: int) -> journal.Formers:
        """Returns this version's bytes of the part's cells that later commits, up to version `stamp`, have changed."""
        covered, formers = self._formers.pop(part, (self.version, {}))
        for entry in self._journal_entries(covered + 1, stamp):
            if part in entry.parts:
                for cell, raw in journal.decode_formers(entry.parts[part]).items():
                    formers.setdefault(cell, raw)
        if len(self._formers) >= FORMER_PARTS_MAX:
            del self._formers[next(iter(self._formers))]
        self._formers[part] = max(covered, stamp), formers
        return formers

    def _journal_entries(self, first: int, last: int) -> list[journal.Entry]:
        known, found = self.cache.entries, []
        while first <= last and first in known:
            found.append(known[first])
            first += 1
        try:
            fresh = list(journal.read_entries(self.store, self.keys, first, last))
        except journal.TrimmedError:
            self._check_graph_exists()
            raise
        with self._caches.lock:
            self.cache.entries.update((entry.version, entry) for entry in fresh)
        return found + fresh
