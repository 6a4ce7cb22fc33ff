"""Caches the cells (hash fields) that one process has read, for all its graphs and threads.

A graph's cache holds cells as of one version, and moves to a newer one by dropping what the journal names. Queries
that began earlier go on using it: `changed_at` tells them which cells no longer hold for their version.

Invariant: threads read the dicts without the lock. So a cache records a change and its new version before it touches a
cell, and a reader looks at the version after it has read.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from contextlib import AbstractContextManager
from typing import Any

from workers.engines.graph.storage import journal, layout
from workers.engines.graph.storage.layout import Anchor, Cell, GraphKeys
from workers.engines.graph.storage.store import Store
from workers.engines.graph.storage.values import estimate_memory

# A cache that is further behind is replaced, which is cheaper than reading so much of the journal.
BEHIND_VERSIONS_MAX = 4096
BEHIND_BYTES_MAX = 8 << 20
CHANGES_KEPT_MIN = 50_000
CACHE_BYTES = 4096  # The memory of an empty cache.

ABSENT: Any = object()  # Marks a cache miss. None means that the cell does not exist.
_DESCRIBE_NODES = layout.NODE + layout.LONG_VALUE + layout.LABEL


class GraphCache:
    """The cells of one graph. Cells that are used move from `old` to `young`, and eviction drops all of `old`."""

    def __init__(self, keys: GraphKeys, version: int, journal_bytes: int) -> None:
        self.keys, self.version, self.journal_bytes = keys, version, journal_bytes
        self.young: dict[Cell, Any] = {}
        self.old: dict[Cell, Any] = {}
        # The version that last changed each cell, for all versions after the oldest reader's.
        self.changed_at: dict[Cell, int] = {}
        self.readers = Counter[int]()  # The number of active readers of each version.
        self.entries: dict[int, journal.Entry] = {}  # Cached journal entries by version, for readers of older versions.
        self._prune_above = CHANGES_KEPT_MIN

    def advance_to_version(self, version: int, changed: Collection[Cell]) -> None:
        """Moves to a newer version. The caller holds the lock."""
        parts = {layout.partition_of_cell(cell) for cell in changed if cell[0] in _DESCRIBE_NODES}
        cells = [*changed, *map(layout.derived_values_key, parts)]
        if self.readers:
            self.changed_at.update(dict.fromkeys(cells, version))
        self.version = version
        for cell in cells:
            self.drop_cell(cell)

    def drop_cell(self, cell: Cell) -> None:
        self.young.pop(cell, None)
        self.old.pop(cell, None)

    def remove_reader(self, version: int) -> None:
        """Unregisters a reader of this version, and drops history that no reader needs. The caller holds the lock."""
        self.readers[version] -= 1
        if self.readers[version] == 0:
            del self.readers[version]
        oldest = min(self.readers, default=self.version)
        if self.entries and min(self.entries) <= oldest:
            self.entries = {number: entry for number, entry in self.entries.copy().items() if number > oldest}
        if not self.readers:
            self.changed_at = {}
        elif len(self.changed_at) > self._prune_above:
            self.changed_at = {cell: at for cell, at in self.changed_at.items() if at > oldest}
            self._prune_above = max(CHANGES_KEPT_MIN, 2 * len(self.changed_at))


class CacheManager:
    """The caches of one process, within one memory limit."""

    def __init__(self, bytes_max: int, lock: AbstractContextManager[Any]) -> None:
        self.bytes_max, self.lock = bytes_max, lock
        self._shared: dict[bytes, GraphCache] = {}  # The current cache of each graph, by name.
        self._private: set[GraphCache] = set()  # Caches that take no new readers.
        self._young_bytes = self._old_bytes = 0

    @property
    def size(self) -> int:
        """An upper bound on the cached bytes. An invalidated cell counts until its generation is evicted."""
        return self._young_bytes + self._old_bytes

    def add_reader(self, store: Store, name: bytes, anchor: Anchor, exact: bool) -> tuple[GraphCache, int]:
        """Registers a reader, and returns its cache and version. That is the anchor's visible version or, unless
        `exact`, a newer visible one that the cache has reached."""
        behind = self._shared.get(name)
        if behind is not None and behind.keys.uid == anchor.uid and behind.version < anchor.visible:
            self._catch_up_from_journal(store, behind, anchor)
        with self.lock:
            cache = self._shared.get(name)
            if cache is None or cache.keys.uid != anchor.uid or cache.version < anchor.visible:
                self._retire_cache(name)
                cache = self._shared[name] = GraphCache(
                    GraphKeys(name, anchor.uid), anchor.visible, anchor.journal_bytes
                )
                self._young_bytes += CACHE_BYTES
            elif exact and cache.version != anchor.visible:
                cache = GraphCache(cache.keys, anchor.visible, 0)
                self._private.add(cache)
            cache.readers[cache.version] += 1
            return cache, cache.version

    def add_private_reader(self, keys: GraphKeys, version: int) -> GraphCache:
        """Registers the only reader of a version that is not visible."""
        cache = GraphCache(keys, version, 0)
        cache.readers[version] += 1
        with self.lock:
            self._private.add(cache)
        return cache

    def remove_reader(self, cache: GraphCache, version: int) -> None:
        with self.lock:
            cache.remove_reader(version)
            if not cache.readers:
                self._private.discard(cache)

    def drop_graph(self, name: bytes, uid: bytes) -> None:
        """Drops the cache of a deleted graph."""
        with self.lock:
            if name in self._shared and self._shared[name].keys.uid == uid:
                self._retire_cache(name)

    def _retire_cache(self, name: bytes) -> None:
        cache = self._shared.pop(name, None)
        if cache is not None and cache.readers:
            self._private.add(cache)

    def _catch_up_from_journal(self, store: Store, cache: GraphCache, anchor: Anchor) -> None:
        """Advances the cache to the visible version, unless the journal entries between are trimmed or too large."""
        first = cache.version + 1
        if (
            anchor.visible - first > BEHIND_VERSIONS_MAX
            or anchor.journal_bytes - cache.journal_bytes > BEHIND_BYTES_MAX
        ):
            return
        changed = set[Cell]()
        try:
            for entry in journal.read_entries(store, cache.keys, first, anchor.visible):
                changed.update(*map(journal.decode_formers, entry.parts.values()))
        except journal.TrimmedError:
            return
        with self.lock:
            if cache.version < anchor.visible:
                cache.advance_to_version(anchor.visible, changed)
                cache.journal_bytes = anchor.journal_bytes

    def apply_commit(self, cache: GraphCache, base: int, anchor: Anchor, changed: Mapping[Cell, Any]) -> None:
        """Updates the cache with the cells that this process has committed on top of version `base`. Deleted cells are
        only dropped, since few are read again."""
        with self.lock:
            if cache.version == base:
                cache.advance_to_version(anchor.visible, changed)
                cache.journal_bytes = anchor.journal_bytes
            if cache.version == anchor.visible:
                self._add_cells(cache, [(cell, value) for cell, value in changed.items() if value is not None])
            for cell, value in changed.items():
                if value is None and cell[:1] == layout.NODE:  # its lists were read, but an empty one has not changed
                    cache.drop_cell(layout.OUT + cell[1:])
                    cache.drop_cell(layout.IN + cell[1:])

    def add_fetched_cells(self, cache: GraphCache, version: int, cells: Mapping[Cell, Any]) -> dict[Cell, Any]:
        """Caches the cells that a reader of this version has fetched. Returns those that have changed since."""
        with self.lock:
            if cache.version == version:
                self._add_cells(cache, cells.items())
                return {}
            outdated = {cell: value for cell, value in cells.items() if cache.changed_at.get(cell, 0) > version}
            self._add_cells(cache, [item for item in cells.items() if item[0] not in outdated])
            return outdated

    def _add_cells(self, cache: GraphCache, cells: Iterable[tuple[Cell, Any]]) -> None:
        young, old = cache.young, cache.old
        for cell, value in cells:
            young[cell] = value
            old.pop(cell, None)
            self._young_bytes += estimate_memory(value)
        if self._young_bytes > self.bytes_max // 2:
            self._evict()

    def _evict(self) -> None:
        self._young_bytes, self._old_bytes = 0, self._young_bytes
        for cache in (*self._shared.values(), *self._private):
            cache.young, cache.old = {}, cache.young
        self._shared = {name: cache for name, cache in self._shared.items() if cache.old or cache.readers}
