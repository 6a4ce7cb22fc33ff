"""Runs the queries that write one graph: one after the other on an overlay, and then one commit for all of them.

Invariant: nobody gets a result before the commit. If that meets a conflict, all of them run again.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import groupby, takewhile
from typing import Protocol

from workers.engines.graph.model import CONTENDED, GraphError
from workers.engines.graph.storage import layout, search, values
from workers.engines.graph.storage.cache import CacheManager
from workers.engines.graph.storage.changes import UncommittedChanges
from workers.engines.graph.storage.commits import (
    Change,
    CommitAttempt,
    ConflictError,
    Environment,
    UnknownOutcomeError,
    WithdrawnError,
)
from workers.engines.graph.storage.graph import StoredGraph
from workers.engines.graph.storage.receipts import WITHDRAWN, Receipt
from workers.engines.graph.storage.schema import Schema
from workers.engines.graph.storage.store import Store, StoreError
from workers.engines.graph.storage.view import DeletedError, GraphSnapshot

BATCH_MS = 100  # No further query joins a batch that has run so long.
CONFLICTS_MAX = 3  # After so many, a job that may move to another process gives up.
CHANGES_SHARE = 4  # Uncommitted changes may use the caches' memory limit divided by this.


class Job(Protocol):
    """One query that writes."""

    creates: bool  # Whether the job creates the graph if it does not exist.
    receipt: Receipt | None  # Set if another node has forwarded the job.
    may_move: bool  # Its worker can send it to another process, so it may fail with CONTENDED.

    def check_deadline(self) -> None:
        """Raises GraphError if the job has timed out."""

    def run(self, graph: StoredGraph) -> bytes:
        """Makes the changes, calls `graph.finish_query`, and returns the reply. It may be called again."""


class _OverflowError(BaseException):
    """A query's changes exceed the memory limit, and cannot be staged while other queries share its batch."""


class Writer:
    """Writes graphs through one connection."""

    def __init__(self, store: Store, caches: CacheManager, environment: Environment) -> None:
        self._store, self._caches, self._environment = store, caches, environment
        self.commits = self.conflicts = 0

    def run(self, name: bytes, jobs: Sequence[Job]) -> list[bytes | GraphError]:
        """Runs the first jobs, at least one, and returns their replies or errors."""
        withdrawn, conflicts_left = set[Receipt](), CONFLICTS_MAX
        while True:
            are_withdrawn, first = next(groupby(jobs, lambda job: job.receipt in withdrawn))
            if are_withdrawn:
                return [GraphError(WITHDRAWN) for _ in first]
            try:
                return self._attempt(name, list(first))
            except WithdrawnError as error:
                withdrawn.update(error.receipts)
            except ConflictError, DeletedError:
                self.conflicts += 1
                conflicts_left -= 1
                if conflicts_left <= 0 and jobs[0].may_move:
                    return [GraphError(CONTENDED) for _ in takewhile(lambda job: job.may_move, jobs)]

    def _attempt(self, name: bytes, jobs: Sequence[Job]) -> list[bytes | GraphError]:
        receipts = [job.receipt for job in jobs if job.receipt]
        try:
            jobs[0].check_deadline()
            commits = CommitAttempt(self._store, name, self._environment, jobs[0].creates, receipts)
            batch = _Batch(self._store, self._caches, self._environment, commits)
        except UnknownOutcomeError:  # No job has run yet.
            raise ConflictError from None
        except GraphError as error:
            return [error]
        try:
            return batch.run(jobs)
        finally:
            batch.close()
            self.commits += commits.count


class _Batch:
    """One attempt to run and commit some jobs."""

    def __init__(self, store: Store, caches: CacheManager, environment: Environment, commits: CommitAttempt) -> None:
        self._store, self._caches, self._environment, self._commits = store, caches, environment, commits
        self._base = commits.anchor.version
        view = GraphSnapshot.open(store, caches, commits.keys.name, commits.anchor, exact=True)
        self._changes = UncommittedChanges(view, caches.bytes_max // CHANGES_SHARE, self._stage_changes)
        self._outcomes: list[bytes | GraphError] = []
        self._changed_search = False

    def close(self) -> None:
        self._changes.view.close()

    @property
    def _has_staged_commits(self) -> bool:
        return self._commits.anchor.version > self._commits.anchor.visible

    def run(self, jobs: Sequence[Job]) -> list[bytes | GraphError]:
        began_ms = self._environment.now_ms()
        for job in jobs:
            try:
                self._outcomes.append(self._run_job(job))
            except _OverflowError:
                self._changes.roll_back_query()
                break
            if self._has_staged_commits or abs(self._environment.now_ms() - began_ms) > BATCH_MS:
                break
        try:
            self._commit(jobs)
        except DeletedError:
            raise
        except UnknownOutcomeError as error:
            return [error] * len(self._outcomes)
        except GraphError as error:
            self._outcomes = [error] * len(self._outcomes)
        self._clean_up()
        return self._outcomes

    def _clean_up(self) -> None:
        """Rolls back what a failed query has staged, and frees the journal if the node is full."""
        # After a failure, the next writer or the periodic maintenance retries. Readers do not see staged commits.
        with suppress(GraphError, ConflictError):
            self._commits.roll_back_staged()
            if any(isinstance(outcome, StoreError) and str(outcome).startswith("OOM") for outcome in self._outcomes):
                self._commits.trim_journal()

    def _run_job(self, job: Job) -> bytes | GraphError:
        self._changes.begin_query()
        graph = None
        try:
            graph = StoredGraph(self._changes, job.check_deadline)
            self._commits.searched = {*self._commits.searched, *graph.schema.search_indexes}
            job.check_deadline()
            return job.run(graph)
        except DeletedError:
            raise
        except UnknownOutcomeError:  # The commit was only staged, so it is invisible whatever its outcome.
            raise ConflictError from None
        except GraphError as error:
            self._changes.roll_back_query()
            return error
        finally:
            self._changed_search |= graph is not None and graph.changed_search

    def _encode_changes(self) -> list[Change]:
        now, encode = self._changes.values, values.encode_cell
        changes = [
            (cell, None if old is None else encode(cell, old), encode(cell, now[cell]))
            for cell, old in self._changes.formers.items()
        ]
        return [change for change in changes if change[1] != change[2]]

    def _stage_changes(self) -> None:
        """Stores the buffered changes without making them visible, and continues on a private view that has them."""
        if self._outcomes:
            raise _OverflowError
        self._commits.stage_changes(self._encode_changes())
        anchor, former = self._commits.anchor, self._changes.view
        cache = self._caches.add_private_reader(former.keys, anchor.version)
        self._changes.reset(GraphSnapshot(self._store, self._caches, cache, anchor.version, anchor.node_parts))
        former.close()

    def _commit(self, jobs: Sequence[Job]) -> None:
        changes, commits = self._changes, self._commits
        if self._has_staged_commits and isinstance(self._outcomes[0], GraphError):
            return
        schema = changes.get(layout.SCHEMA_CELL) if self._changed_search else None
        staged, encoded = self._has_staged_commits, self._encode_changes()
        if staged or encoded:
            receipts = [
                command
                for job, outcome in zip(jobs, self._outcomes, strict=False)
                if job.receipt and isinstance(outcome, bytes)
                for command in job.receipt.store_commands(outcome)
            ]
            commits.publish_changes(encoded, changes.get(layout.COUNTERS_CELL) or values.Counters(), receipts)
        if encoded and not staged:
            cells = {cell: value for cell, value in changes.values.items() if cell[:1] != layout.DOCUMENT}
            self._caches.apply_commit(changes.view.cache, self._base, commits.anchor, cells)
        if self._changed_search:
            with suppress(GraphError):  # An unused index is harmless, and is dropped when the graph is deleted.
                search.drop_unused_indexes(self._store, commits.keys, schema or Schema())
