"""Spares a large isolated transaction the check of all its earlier reads at each new one. Pure.

A check of all reads finds an instant at which they hold together. Before it, the transaction marks the prefixes of its
owned tables in every vShard. Invariant: a key whose prefix still has that mark has not changed since before that
instant, so a later read of it belongs to the same state. Keys of other tables may expire, which ends no prefix's mark.
"""

from __future__ import annotations

from collections.abc import Iterable

from workers.engines.sql.schema.table import Table
from workers.engines.sql.txn.marks import Marks, watch_name_for_prefix_of_key, watch_names_for_prefix

READS_MIN = 512  # fewer are checked sooner than the prefixes are marked
PREFIXES_MAX = 8  # with the transaction's keys, their names must be fewer than a worker can watch


class QuietTables:
    """The marks of prefixes from before a transaction's last check."""

    def __init__(self) -> None:
        self._prefixes = dict[bytes, None]()  # the most recently read come last
        self._marks = Marks()

    def forget_marks(self) -> None:
        """Call when the transaction gains a read that may not hold together with the others."""
        self._marks = {}

    def marks_covering(self, keys: Iterable[bytes]) -> Marks | None:
        """The marks that show these keys unchanged for as long as they hold, if there are such."""
        found = Marks()
        for key in keys:
            prefix = next((one for one in self._prefixes if key.startswith(one)), None)
            if prefix is None or (name := watch_name_for_prefix_of_key(prefix, key)) not in self._marks:
                return None
            found[name] = self._marks[name]
        return found

    def names_to_mark(self, tables: Iterable[Table], keys: Iterable[bytes]) -> list[bytes]:
        """The names for the next check, which follows a read of these keys."""
        owned = [table for table in tables if table.is_owned]
        prefixes = [prefix.encode() for table in owned for prefix in (table.prefix, table.index_entries_prefix)]
        for prefix in {prefix for key in keys for prefix in prefixes if key.startswith(prefix)}:
            self._prefixes.pop(prefix, None)
            self._prefixes[prefix] = None
        self._prefixes = dict.fromkeys([*self._prefixes][-PREFIXES_MAX:])
        return [name for prefix in self._prefixes for name in watch_names_for_prefix(prefix.decode())]

    def note_check(self, marks_from_before: Marks) -> None:
        self._marks = marks_from_before
