"""The order of a range index: a B+ tree in cells, with an entry for each entity.

An entry is the property's sort key, the entity's id, and the first word of its posting. A page is a sorted list of
entries and, unless it is a leaf, a list of the pages that begin with them. Pages split when they are full and go when
they are empty; they are never merged. Page 0 is the head.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import groupby

import msgspec

from workers.engines.graph.ordering import KeyRange
from workers.engines.graph.storage import layout
from workers.engines.graph.storage.changes import UncommittedChanges
from workers.engines.graph.storage.layout import Cell

PAGE_ENTRIES = 64
PENDING_MAX = 1 << 17
# Pages below HOME_PAGES are stored in part 0, and those below NEAR_PAGES in 16 parts.
HOME_PAGES, NEAR_PAGES = 256, 1 << 15

Entry = tuple[bytes, int, int]
Edit = tuple[Entry, bool]  # True adds the entry, and False removes it.
_Link = tuple[Entry, int]  # A page, with its first entry.
_decode_page = msgspec.msgpack.Decoder(tuple[list[Entry], list[int]]).decode
_decode_head = msgspec.msgpack.Decoder(tuple[int, int, int]).decode


class IndexTree:
    """The tree of one index. It must not be changed through another object meanwhile."""

    def __init__(self, changes: UncommittedChanges, index: int) -> None:
        self._changes, self._index = changes, index
        head = changes.get(self._page_storage_key(0))
        self._root, self._next_page, self._size = _decode_head(head) if head else (0, 1, 0)

    def _page_storage_key(self, page: int) -> Cell:
        parts = 1 if page < HOME_PAGES else 16 if page < NEAR_PAGES else layout.SPREAD
        return layout.tree_page_key(page % parts, self._index, page)

    def _read_pages(self, pages: Sequence[int]) -> list[tuple[list[Entry], list[int]]]:
        return list(map(_decode_page, self._changes.get_many(list(map(self._page_storage_key, pages)))))

    # ---- reading ----

    def scan_range(self, span: KeyRange, descending: bool) -> Iterator[list[Entry]]:
        """The entries within the span, a page at a time."""
        return self._scan_pages([self._root] if self._root else [], span, -1 if descending else 1)

    def _scan_pages(self, pages: list[int], span: KeyRange, step: int) -> Iterator[list[Entry]]:
        """Yields the span's entries under these pages. Fetches grow from one page, since the caller may stop early."""
        start, count = 0, 1
        while some := pages[start : start + count]:
            for entries, children in self._read_pages(some):
                first, end = bisect_left(entries, (span.low,)), bisect_left(entries, (span.high,))
                if children:
                    yield from self._scan_pages(children[max(first - 1, 0) : end][::step], span, step)
                elif first < end:
                    yield entries[first:end][::step]
            start, count = start + count, 4 * count

    def estimate_count(self, span: KeyRange) -> int:
        """About how many entries the span has, if pages on one level hold equally many."""
        return round(self._size * (self._fraction_below(span.high) - self._fraction_below(span.low)))

    def _fraction_below(self, key: bytes) -> float:
        page, share, width = self._root, 0.0, 1.0
        while page:
            ((entries, children),) = self._read_pages([page])
            at = bisect_left(entries, (key,))
            at = max(at - 1, 0) if children else at
            width /= len(entries)
            page, share = children[at] if children else 0, share + at * width
        return share

    # ---- writing ----

    def apply_edits(self, edits: Sequence[Edit]) -> None:
        """Applies sorted edits to the tree. Each must add an entry that is missing, or remove one that exists."""
        links = (
            self._apply_to_page(self._root, edits)
            if self._root
            else self._write_pages(0, [entry for entry, _ in edits], [])
        )
        while len(links) > 1:
            links = self._write_pages(0, [entry for entry, _ in links], [page for _, page in links])
        self._root = links[0][1] if links else 0
        self._size += sum(1 if present else -1 for _, present in edits)
        self._changes.put(self._page_storage_key(0), layout.encode((self._root, self._next_page, self._size)))

    def _apply_to_page(self, page: int, edits: Sequence[Edit]) -> list[_Link]:
        """Applies the edits to a subtree, and returns the pages that replace its root."""
        ((entries, children),) = self._read_pages([page])
        if not children:
            return self._write_pages(page, sorted({*entries}.symmetric_difference(entry for entry, _ in edits)), [])
        by_child = {at: list(some) for at, some in groupby(edits, lambda edit: bisect_right(entries, edit[0], 1) - 1)}
        self._changes.get_many([self._page_storage_key(children[at]) for at in by_child])
        links = list(zip(entries, children, strict=True))
        for at in reversed(by_child):
            links[at : at + 1] = self._apply_to_page(children[at], by_child[at])
        if links == list(zip(entries, children, strict=True)):
            return [(entries[0], page)]
        return self._write_pages(page, [entry for entry, _ in links], [child for _, child in links])

    def _write_pages(self, page: int, entries: list[Entry], children: list[int]) -> list[_Link]:
        """Writes as many pages as the entries need. The first takes the place of `page`, unless that is 0."""
        count, links = -(-len(entries) // PAGE_ENTRIES), []
        if page and not count:
            self._changes.put(self._page_storage_key(page), None)
        for piece in range(count):
            first, end = piece * len(entries) // count, (piece + 1) * len(entries) // count
            if piece or not page:
                page, self._next_page = self._next_page, self._next_page + 1
                self._changes.assume_absent(self._page_storage_key(page))
            self._changes.put(self._page_storage_key(page), layout.encode((entries[first:end], children[first:end])))
            links.append((entries[first], page))
        return links

    def clear(self) -> None:
        pages = [self._root] if self._root else []
        while pages:
            some, pages = pages[-PAGE_ENTRIES:], pages[:-PAGE_ENTRIES]
            for page, (_, children) in zip(some, self._read_pages(some), strict=True):
                self._changes.put(self._page_storage_key(page), None)
                pages += children
        self._changes.put(self._page_storage_key(0), None)


class PendingTreeEdits:
    """Edits of trees. They are collected so that each page is fetched and rewritten once."""

    def __init__(self, changes: UncommittedChanges) -> None:
        self._changes = changes
        self._edits: dict[int, dict[Entry, bool]] = {}  # The buffered edits, by index number.

    def buffer_edit(self, index: int, entry: Entry, present: bool) -> None:
        edits = self._edits.setdefault(index, {})
        if edits.pop(entry, None) is None:  # Otherwise an addition and a removal cancel out.
            edits[entry] = present
        if len(edits) > PENDING_MAX:
            self.flushed_tree(index)

    def flushed_tree(self, index: int) -> IndexTree:
        """Applies the index's buffered edits, and returns its tree."""
        tree = IndexTree(self._changes, index)
        if edits := self._edits.pop(index, None):
            tree.apply_edits(sorted(edits.items()))
        return tree

    def flush(self) -> None:
        for index in list(self._edits):
            self.flushed_tree(index)
