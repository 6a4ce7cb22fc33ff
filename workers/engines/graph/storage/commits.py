"""The commits of one graph, each of which is one transaction under a WATCH on the anchor.

The watch proves that nothing has changed since the anchor was read, so any number of writers are serializable. A write
that is too large for one commit takes several, of which only the last moves the visible version. A writer that finds
the two versions apart puts the former values back.

Search follows documents at once, whatever the visible version. So a staged commit keeps a changed document in its cell,
and the hashes are written by the last commits, after the query has succeeded.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain
from typing import Protocol

import msgspec
from msgspec.structs import replace

from workers.engines.graph.model import EMPTY_KEY, PART_NODES, UNKNOWN_OUTCOME, GraphError
from workers.engines.graph.storage import journal, layout
from workers.engines.graph.storage.layout import Anchor, Cell, Command, GraphKeys, Registration
from workers.engines.graph.storage.receipts import Receipt, watch_receipts
from workers.engines.graph.storage.store import CommitOutcome, Store, read_anchor
from workers.engines.graph.storage.values import Counters

COMMIT_BYTES = 1 << 20  # Larger writes are split into commits of about this size, since a commit locks its vShards.
CELL_BYTES = 32  # What a cell costs in a commit besides its name and values.
JOURNAL_MS = 60_000  # Journal entries are kept for one to two times this period, within the journal's size limit.
ATTEMPTS = 20
NO_DOCUMENT = b"\x90"  # An empty list of fields: the cell of a document whose deletion is staged.

_UNREFUSED = {b"HSET": b"nd.graph.hset", b"XADD": b"nd.graph.xadd"}  # Variants that work above maxmemory.
_decode_document = msgspec.msgpack.Decoder(list[bytes]).decode


class ConflictError(BaseException):
    """The commit did not happen, because the anchor has changed or the cluster was busy. It passes through the
    running query like a cancellation, so it is no Exception."""


class WithdrawnError(ConflictError):
    """The commit did not happen, because the senders of some writes have withdrawn them."""

    def __init__(self, receipts: Collection[Receipt]) -> None:
        self.receipts = receipts


class UnknownOutcomeError(GraphError):
    def __init__(self) -> None:
        super().__init__(UNKNOWN_OUTCOME)


class Environment(Protocol):
    journal_bytes_max: int

    def now_ms(self) -> int:
        """Unix time."""

    def random_token(self) -> bytes:
        """16 random hexadecimal digits."""


Change = tuple[Cell, bytes | None, bytes | None]  # A cell with its old bytes and its new bytes.


def _is_document(change: Change) -> bool:
    return change[0][0] == layout.DOCUMENT[0]


def _split_into_commits(changes: Sequence[Change]) -> Iterator[Sequence[Change]]:
    """Splits changes into one or more commits. Large writes are sorted by part, so that each locks few vShards."""
    sizes = [CELL_BYTES + 2 * len(cell) + len(former or b"") + len(value or b"") for cell, former, value in changes]
    if sum(sizes) <= COMMIT_BYTES:
        yield changes
        return
    some, total = list[Change](), 0
    owners = [change[0][1:9] for change in changes]
    for at in sorted(range(len(changes)), key=owners.__getitem__):
        if total > COMMIT_BYTES:
            yield some
            some, total = [], 0
        some.append(changes[at])
        total += sizes[at]
    yield some


class CommitAttempt:
    """One attempt to write a graph. Every method may raise ConflictError; then the attempt is over."""

    def __init__(
        self, store: Store, name: bytes, environment: Environment, create: bool, receipts: Sequence[Receipt]
    ) -> None:
        """Reads the anchor, and rolls back an unfinished write. Raises GraphError if there is no graph, unless it
        may `create` one. `receipts` are those of the forwarded writes that may take part."""
        self._store, self._environment, self._receipts = store, environment, receipts
        found = read_anchor(store, name, watch=True)
        if found is None and not create:
            raise GraphError(EMPTY_KEY)
        self._watching = True
        self.anchor = found or Anchor(environment.random_token(), mark=(0, environment.now_ms(), 0))
        self.keys = GraphKeys(name, self.anchor.uid)
        self.count = 0
        self.searched: Collection[int] = ()  # The numbers of the search indexes that readers may be using.
        self._held: dict[Cell, int] = {}  # The staged documents that are not in their hashes yet, with their sizes.
        if found is None:
            self._commit([], Counters())
        self.roll_back_staged()

    def stage_changes(self, changes: Sequence[Change]) -> None:
        """Stores the changes without making them visible."""
        for some in _split_into_commits(changes):
            held = {change[0]: len(change[2] or b"") for change in some if self._affects_search_index(change)}
            self._commit(some, None, held)
            self._held |= held

    def publish_changes(self, changes: Sequence[Change], counters: Counters, receipts: Sequence[Command]) -> None:
        """Makes the changes and all staged ones visible, in one commit with the commands that store the receipts."""
        slices: Iterator[Sequence[Change]] = _split_into_commits(changes)
        some, following = next(slices), next(slices, None)
        if following is not None or self._held:
            documents = [change for change in changes if _is_document(change)]
            others = [change for change in changes if not _is_document(change)]
            held = sorted(self._held.keys() - {cell for cell, _, _ in documents})
            slices = filter(
                None,
                chain(_split_into_commits(others), _split_into_commits(documents), self._read_staged_documents(held)),
            )
            some = next(slices, [])
            for following in slices:
                self._commit(some, None)
                some = following
        self._commit(some, counters, receipts=receipts)

    def roll_back_staged(self) -> None:
        """Undoes the staged commits, newest first. It may be repeated after a failure at any point.

        These commits need no former values: all their cells are in the journal since the visible version."""
        staged = range(self.anchor.version, self.anchor.visible, -1)
        for version in staged:
            (entry,) = journal.read_entries(self._store, self.keys, version, version)
            formers = (journal.decode_formers(cells).items() for cells in entry.parts.values())
            if changes := [(cell, None, raw) for some in formers for cell, raw in some]:
                self._commit(changes, None, undoing=True)
        if staged:
            self._finish_commit(replace(self._next_anchor(), visible=self.anchor.version + 1), [], None)

    def trim_journal(self) -> None:
        """Frees the journal up to the visible version. Older readers must start again."""
        self._store.execute([journal.build_trim_command(self.keys, self.anchor.visible)])

    def _affects_search_index(self, change: Change) -> bool:
        return _is_document(change) and layout.index_of_document_key(change[0]) in self.searched

    def _read_staged_documents(self, cells: Sequence[Cell]) -> Iterator[list[Change]]:
        """Reads the staged documents back, and yields them in batches that fit one commit."""
        first = size = 0
        for end, last in enumerate(cells, 1):
            size += CELL_BYTES + self._held[last]
            if size > COMMIT_BYTES or end == len(cells):
                by_part = layout.group_by_part(list(cells[first:end]))
                replies = self._store.execute(
                    [(b"HMGET", self.keys.part_key(part), *some) for part, some in by_part.items()]
                )
                found = list(zip(chain(*by_part.values()), chain(*replies), strict=True))
                if not all(raw for _, raw in found):  # Another writer has rolled this write back.
                    raise ConflictError
                yield [(cell, None, None if raw == NO_DOCUMENT else raw) for cell, raw in found]
                first, size = end, 0

    def _watch_anchor(self) -> None:
        if not self._watching and read_anchor(self._store, self.keys.name, watch=True) != self.anchor:
            raise ConflictError
        self._watching = False

    def _next_anchor(self) -> Anchor:
        return replace(self.anchor, version=self.anchor.version + 1)

    def _commit(
        self,
        changes: Sequence[Change],
        counters: Counters | None,
        held: Collection[Cell] = (),
        undoing: bool = False,
        receipts: Sequence[Command] = (),
    ) -> None:
        """Commits the changes, and makes them visible if `counters` is given. `held` documents stay hidden from
        search."""
        anchor = self._next_anchor()
        by_part: dict[int, list[Change]] = {0: []} if anchor.version == 1 else {}
        for change in changes:
            by_part.setdefault(layout.partition_of_cell(change[0]), []).append(change)
        commands = [
            one for part, some in by_part.items() for one in self._write_commands(part, some, anchor.version, held)
        ]
        if counters is None and not (held or undoing) and any(map(self._affects_search_index, changes)):
            anchor = replace(anchor, exposed=anchor.version)
        parts = max(anchor.parts, max(by_part, default=0) + 1)
        documents = anchor.documents or layout.DOCUMENT[0] in {change[0][0] for change in changes}
        if (parts, documents) != (anchor.parts, anchor.documents):
            anchor = replace(anchor, parts=parts, documents=documents)
            registration = layout.encode(Registration(self.keys.name, parts, documents))
            commands.append((b"HSET", self.keys.registry, anchor.uid, registration))
        if counters is not None:
            sizes = {
                "nodes": counters.nodes,
                "edges": counters.edges,
                "node_parts": -(-counters.next_node // PART_NODES),
                "ghosts": len(counters.ghosts),
                "ghost_references": sum(counters.ghosts.values()),
                "unfilled_indexes": len(counters.unfilled),
            }
            anchor = replace(anchor, visible=anchor.version, **sizes)
        # The journal already has the original of a staged document. Rolling back to a later value would expose it to
        # search.
        known = self._held
        formers = {part: {cell: old for cell, old, _ in some if cell not in known} for part, some in by_part.items()}
        self._finish_commit(anchor, [*commands, *receipts], None if undoing else formers)

    def _write_commands(
        self, part: int, changes: Iterable[Change], version: int, held: Collection[Cell]
    ) -> Iterator[Command]:
        fields, deleted = list[bytes](), list[bytes]()
        for cell, _, value in changes:
            if cell in held:
                value = value or NO_DOCUMENT
            elif cell[:1] == layout.DOCUMENT:  # The part only records that the hash exists, so that a sweep finds it.
                yield b"DEL", self.keys.document_key(cell)
                if value is not None:
                    yield b"HSET", self.keys.document_key(cell), *_decode_document(value)
                    value = b""
            if value is None:
                deleted.append(cell)
            else:
                fields += cell, value
        yield b"HSET", self.keys.part_key(part), layout.STAMP, version, *fields
        if deleted:
            yield b"HDEL", self.keys.part_key(part), *deleted

    def _finish_commit(
        self, anchor: Anchor, commands: list[Command], formers: dict[int, journal.Formers] | None
    ) -> None:
        """Adds the journal's entry and the anchor to the commands, and commits. See `_send_transaction`."""
        self._watch_anchor()
        if withdrawn := watch_receipts(self._store, self._receipts, self._environment.now_ms()):
            raise WithdrawnError(withdrawn)
        token = self._environment.random_token()
        outcome, anchor = self._send_transaction(anchor, commands, formers, token)
        if outcome is CommitOutcome.CONFLICT or (outcome is CommitOutcome.UNKNOWN and not self._has_committed(token)):
            raise ConflictError
        self.anchor = anchor
        self.count += 1

    def _send_transaction(
        self, anchor: Anchor, commands: list[Command], formers: dict[int, journal.Formers] | None, token: bytes
    ) -> tuple[CommitOutcome, Anchor]:
        """Sends the commit's transaction. One without `formers` only undoes or fences another, and ignores
        maxmemory."""
        entry, size = journal.build_append_command(self.keys, anchor.version, token, formers or {})
        anchor = replace(anchor, journal_bytes=anchor.journal_bytes + size)
        commands = [*commands, entry]
        if formers is None:
            commands = [(_UNREFUSED.get(name, name), *arguments) for name, *arguments in commands]
        bytes_max = self._environment.journal_bytes_max
        (marked, marked_ms, marked_bytes), now_ms = anchor.mark, self._environment.now_ms()
        if abs(now_ms - marked_ms) > JOURNAL_MS or anchor.journal_bytes - marked_bytes > bytes_max:
            commands.append(journal.build_trim_command(self.keys, marked))
            anchor = replace(anchor, mark=(self.anchor.visible, now_ms, anchor.journal_bytes))
        return self._store.transact([*commands, (b"nd.graph.set", self.keys.name, layout.encode(anchor))]), anchor

    def _has_committed(self, token: bytes) -> bool:
        """Settles a commit whose outcome is unknown. If the anchor is still the same, that commit may yet arrive, so
        an empty one takes its version first. Raises UnknownOutcomeError."""
        version = self.anchor.version + 1
        try:
            for _ in range(ATTEMPTS):
                found = read_anchor(self._store, self.keys.name, watch=True)
                if version == 1:  # The first commit only creates an empty graph, so a retry is safe either way.
                    return False
                if found is None or found.uid != self.anchor.uid:
                    break
                if found.version >= version:
                    return next(journal.read_entries(self._store, self.keys, version, version)).token == token
                staged = found.visible < found.version
                fence = replace(self._next_anchor(), visible=found.visible if staged else version)
                self._send_transaction(fence, [], None, self._environment.random_token())
        except GraphError:
            raise UnknownOutcomeError from None
        raise UnknownOutcomeError
