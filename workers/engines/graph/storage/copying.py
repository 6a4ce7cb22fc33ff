"""GRAPH.COPY: copies one version of a graph, while others go on reading and writing it.

The copy is a graph with a hidden name until it is complete, and is then renamed. That draft expires, so nothing stays
if the process dies.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial

from workers.engines.graph.model import EMPTY_KEY, GraphError
from workers.engines.graph.storage import layout, partitioning
from workers.engines.graph.storage.cache import CacheManager
from workers.engines.graph.storage.changes import UncommittedChanges
from workers.engines.graph.storage.commits import Environment, UnknownOutcomeError
from workers.engines.graph.storage.graph import StoredGraph
from workers.engines.graph.storage.reading import GraphReader
from workers.engines.graph.storage.receipts import Receipt
from workers.engines.graph.storage.store import CommitOutcome, Store, read_anchor
from workers.engines.graph.storage.view import DeletedError, GraphSnapshot
from workers.engines.graph.storage.writer import Writer

TAKEN = "ERR destination key already exists"


class GraphCopy:
    """One execution of GRAPH.COPY."""

    def __init__(
        self, store: Store, caches: CacheManager, environment: Environment, check_deadline: Callable[[], None]
    ) -> None:
        self._store, self._caches, self._environment = store, caches, environment
        self._check_deadline = check_deadline

    def run(self, name: bytes, destination: bytes, timeout_ms: int) -> None:
        """Copies the graph `name` to `destination`. Raises GraphError."""
        with self._drafting(name, destination, timeout_ms) as (source, draft):
            self._write_draft(draft, lambda graph: graph.copy_from(source))

    def run_partitioned(
        self, name: bytes, destination: bytes, timeout_ms: int, rows_max: int
    ) -> partitioning.GraphSplit:
        """As `run`, but gives the nodes new ids that keep neighbours together."""
        check = self._check_deadline
        with self._drafting(name, destination, timeout_ms) as (source, draft):
            reader = GraphReader(UncommittedChanges(source), check)
            split = partitioning.plan_graph_split(reader, layout.GraphKeys(destination, b""), rows_max, check)
            self._write_draft(draft, partial(partitioning.copy_renumbered, reader, split, check))
        return split

    @contextmanager
    def _drafting(self, name: bytes, destination: bytes, timeout_ms: int) -> Iterator[tuple[GraphSnapshot, bytes]]:
        """Gives the source and the name of an empty draft, which becomes the destination if the block succeeds."""
        anchor = read_anchor(self._store, name)
        if anchor is None:
            raise GraphError(EMPTY_KEY)
        self._watch_free_destination(destination)
        draft = layout.draft_name(destination, self._environment.random_token())
        try:
            self._write_draft(draft, None)
            self._store.execute([(b"PEXPIRE", draft, 2 * timeout_ms)])
            with closing(GraphSnapshot.open(self._store, self._caches, name, anchor, exact=True)) as source:
                yield source, draft
            self._rename_draft(draft, destination)
        except GraphError:
            with suppress(GraphError):
                self._store.execute([(b"DEL", draft)])
            raise

    def _watch_free_destination(self, destination: bytes) -> None:
        if self._store.execute([(b"UNWATCH",), (b"WATCH", destination), (b"EXISTS", destination)])[-1]:
            raise GraphError(TAKEN)

    def _write_draft(self, draft: bytes, fill: Callable[[StoredGraph], None] | None) -> None:
        job = _CopyJob(fill, self._check_deadline)
        (outcome,) = Writer(self._store, self._caches, self._environment).run(draft, [job])
        if isinstance(outcome, GraphError):
            raise outcome

    def _rename_draft(self, draft: bytes, destination: bytes) -> None:
        outcome = CommitOutcome.CONFLICT
        while outcome is CommitOutcome.CONFLICT:
            self._check_deadline()
            self._watch_free_destination(destination)
            outcome = self._store.transact([(b"RENAME", draft, destination), (b"PERSIST", destination)])
        if outcome is CommitOutcome.UNKNOWN:
            raise UnknownOutcomeError


class _CopyJob:
    """The job that fills the temporary graph. Without `fill`, it only creates that graph."""

    receipt: Receipt | None = None
    may_move = False

    def __init__(self, fill: Callable[[StoredGraph], None] | None, check_deadline: Callable[[], None]) -> None:
        self._fill, self._check_deadline = fill, check_deadline
        self.creates = fill is None

    def check_deadline(self) -> None:
        self._check_deadline()

    def run(self, graph: StoredGraph) -> bytes:
        if self._fill is not None:
            try:
                self._fill(graph)
            except DeletedError as error:  # The writer would assume that the destination was deleted, and retry.
                raise GraphError(str(error)) from None
            graph.finish_query()
        return b""
