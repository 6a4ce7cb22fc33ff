"""Receives snapshots, at most one per group.

Chunks may arrive in any order within a window, and each is checked and written at its offset. When all are written, the
caller verifies and installs the whole snapshot, and only then tells Raft. This module does no I/O: it outputs
CreateFile, WriteChunk, InstallFile and DiscardFile, and the caller reports their results by method calls.

Invariants: a message from a deposed leader changes nothing. Progress survives a change of leader or connection if the
manifest is the same, and survives a restart through restore(). A snapshot that has failed twice from one peer is
refused from that peer for a while; other peers and other snapshots are not affected.
"""

from collections import OrderedDict
from typing import NamedTuple

from nodedb_node.marks import mark
from nodedb_node.multiraft.snapshot.limits import SnapshotLimits
from nodedb_node.multiraft.snapshot.messages import (
    DIGEST_BYTES,
    Accept,
    Chunk,
    ChunkAck,
    Done,
    Manifest,
    Message,
    Offer,
    Refusal,
    RefusalReason,
    ToReceiver,
)
from nodedb_node.native import kernels


class SendMessage(NamedTuple):
    peer: int
    message: Message


class CreateFile(NamedTuple):
    """Create an empty file for the snapshot."""

    manifest: Manifest


class WriteChunk(NamedTuple):
    """Write a chunk at its offset, then call written or write_failed."""

    manifest: Manifest
    number: int
    data: bytes


class InstallFile(NamedTuple):
    """Verify the fully written snapshot's digest, install it atomically, then call installed or install_failed."""

    manifest: Manifest


class DiscardFile(NamedTuple):
    """Delete the snapshot's file."""

    manifest: Manifest


Output = SendMessage | CreateFile | WriteChunk | InstallFile | DiscardFile


class _IncomingTransfer:
    """The state of one group's incoming snapshot."""

    __slots__ = (
        "ack_due",
        "again",
        "corrupt",
        "installing",
        "manifest",
        "next",
        "peer",
        "term",
        "touched_us",
        "transfer",
        "writing",
        "written",
    )

    def __init__(self, manifest: Manifest, now_us: int) -> None:
        self.manifest = manifest
        self.peer = self.transfer = self.term = 0  # sender, transfer id and term; 0 until a leader offers the snapshot
        self.next = 0  # number of the first chunk that is not written yet
        self.written: set[int] = set()  # chunks beyond `next` that are already written
        self.writing: set[int] = set()
        self.again: list[int] = []
        self.corrupt = 0
        self.installing = False
        self.ack_due = False
        self.touched_us = now_us


class SnapshotReceiver:
    """The incoming snapshots of all groups of a process."""

    def __init__(self, limits: SnapshotLimits) -> None:
        limits.check()
        self._limits = limits
        self._incoming: dict[int, _IncomingTransfer] = {}
        # (peer, snapshot digest) → (number of failed transfers, time until which that snapshot is refused).
        self._failures: OrderedDict[tuple[int, bytes], tuple[int, int]] = OrderedDict()
        self._outputs: list[Output] = []

    def restore(self, now_us: int, manifest: Manifest, chunks_written: int) -> None:
        """Registers a partial snapshot found at start-up, whose first chunks_written chunks are valid. A later offer
        with the same manifest resumes from there."""
        assert manifest.group not in self._incoming
        row = _IncomingTransfer(manifest, now_us)
        row.next = chunks_written
        self._incoming[manifest.group] = row

    # ---- messages ----

    def on_message(self, now_us: int, peer: int, message: ToReceiver, group_term: int, applied_index: int) -> None:
        """Handles an offer or a chunk. group_term: the group's term here, after Raft has seen the message's term.
        applied_index: the group's applied index here."""
        if message.term != group_term:
            self._refuse(peer, message, group_term, RefusalReason.STALE_TERM)
        elif isinstance(message, Offer):
            self._on_offer(now_us, peer, message, applied_index)
        else:
            self._on_chunk(now_us, peer, message)

    def _on_offer(self, now_us: int, peer: int, offer: Offer, applied_index: int) -> None:
        if 0 < offer.manifest.index <= applied_index:
            self._outputs.append(SendMessage(peer, Done(offer.group, offer.term, offer.transfer)))
            return
        reason = self._refusal_reason(now_us, peer, offer)
        if reason is not None:
            retry = reason in (RefusalReason.BUSY, RefusalReason.QUARANTINED)
            self._refuse(peer, offer, offer.term, reason, self._retry_us(now_us, peer, offer) if retry else 0)
            return
        row = self._incoming.get(offer.group)
        if row is not None and row.manifest != offer.manifest:
            mark("snapshot-replaced-by-newer")
            self._discard(row)
            row = None
        if row is None:
            self._make_room(now_us)
            row = self._incoming[offer.group] = _IncomingTransfer(offer.manifest, now_us)
            self._outputs.append(CreateFile(offer.manifest))
        row.peer, row.transfer, row.term, row.touched_us = peer, offer.transfer, offer.term, now_us
        self._outputs.append(SendMessage(peer, Accept(offer.group, offer.term, offer.transfer, row.next)))
        self._install_if_whole(row)

    def _refusal_reason(self, now_us: int, peer: int, offer: Offer) -> RefusalReason | None:
        """Returns the reason to refuse the offer, or None to accept it."""
        manifest, limits, row = offer.manifest, self._limits, self._incoming.get(offer.group)
        if manifest.group != offer.group or manifest.size_bytes < 0 or manifest.index <= 0:
            return RefusalReason.MALFORMED
        if len(manifest.digest) != DIGEST_BYTES or manifest.chunk_bytes <= 0:
            return RefusalReason.MALFORMED
        if manifest.chunk_bytes > limits.chunk_bytes_max or manifest.size_bytes > limits.size_bytes_max:
            return RefusalReason.TOO_LARGE
        if self._quarantined_until(now_us, peer, manifest) > now_us:
            mark("snapshot-quarantined")
            return RefusalReason.QUARANTINED
        if row is None:
            return RefusalReason.BUSY if self._is_full() and self._find_abandoned_transfer(now_us) is None else None
        if row.manifest == manifest:
            return None
        if row.installing:
            return RefusalReason.BUSY
        newer = (offer.term, manifest.index) > (row.term, row.manifest.index)
        return None if newer else RefusalReason.NOT_NEWER

    def _is_full(self) -> bool:
        return len(self._incoming) >= self._limits.incoming_max

    def _find_abandoned_transfer(self, now_us: int) -> _IncomingTransfer | None:
        """Returns the transfer that has been idle longest, if its sender must have given up; otherwise None."""
        rows = [row for row in self._incoming.values() if not row.installing]
        oldest = min(rows, key=lambda row: row.touched_us, default=None)
        return oldest if oldest and now_us > oldest.touched_us + self._limits.patience_us else None

    def _make_room(self, now_us: int) -> None:
        abandoned = self._find_abandoned_transfer(now_us) if self._is_full() else None
        if abandoned is not None:
            mark("snapshot-abandoned")
            self._discard(abandoned)

    def _on_chunk(self, now_us: int, peer: int, chunk: Chunk) -> None:
        row = self._incoming.get(chunk.group)
        if row is None or (row.peer, row.transfer, row.term) != (peer, chunk.transfer, chunk.term):
            self._refuse(peer, chunk, chunk.term, RefusalReason.UNKNOWN_TRANSFER)
            return
        row.touched_us, row.ack_due = now_us, True
        number = chunk.number
        if row.installing or number < row.next or number in row.written or number in row.writing:
            return
        if number >= min(row.manifest.chunks, row.next + self._limits.window_chunks_max):
            return  # drop a chunk that is too far ahead; the acknowledgement tells the sender where to continue
        if len(chunk.data) != row.manifest.chunk_length(number):
            self._fail_transfer(now_us, row, RefusalReason.MALFORMED)
        elif kernels.crc32c(chunk.data) != chunk.crc:
            self._on_damaged(now_us, row, number)
        else:
            row.writing.add(number)
            self._outputs.append(WriteChunk(row.manifest, number, chunk.data))

    def _on_damaged(self, now_us: int, row: _IncomingTransfer, number: int) -> None:
        mark("snapshot-chunk-damaged")
        row.corrupt += 1
        if row.corrupt > self._limits.corrupt_max:
            self._fail_transfer(now_us, row, RefusalReason.CORRUPT)
        else:
            row.again.append(number)

    # ---- results from the caller ----

    def written(self, now_us: int, manifest: Manifest, number: int) -> None:
        row = self._find_transfer(manifest)
        if row is None or number not in row.writing:
            return
        row.writing.remove(number)
        row.written.add(number)
        while row.next in row.written:
            row.written.remove(row.next)
            row.next += 1
        row.ack_due = True
        self._install_if_whole(row)

    def write_failed(self, now_us: int, manifest: Manifest, reason: RefusalReason) -> None:
        """Abandons the transfer after a failed write. `reason` is NO_SPACE or FAILED."""
        assert reason in (RefusalReason.NO_SPACE, RefusalReason.FAILED)
        if row := self._find_transfer(manifest):
            self._fail_transfer(now_us, row, reason)

    def installed(self, manifest: Manifest) -> None:
        """Finishes a transfer whose snapshot is durably installed, after Raft has been told."""
        row = self._incoming.pop(manifest.group)
        assert row.manifest == manifest and row.installing
        if row.transfer:
            self._outputs.append(SendMessage(row.peer, Done(manifest.group, row.term, row.transfer)))
        self._outputs.append(DiscardFile(manifest))

    def install_failed(self, now_us: int, manifest: Manifest, reason: RefusalReason) -> None:
        """Abandons the transfer. `reason` is CORRUPT if the data is damaged, or NO_SPACE or FAILED for disk errors."""
        row = self._find_transfer(manifest)
        assert row is not None and row.installing
        self._fail_transfer(now_us, row, reason)

    def drop_group(self, group: int) -> None:
        """Discards the group's incoming snapshot, if it has one."""
        if row := self._incoming.get(group):
            self._discard(row)

    def tick(self, now_us: int) -> None:
        for row in list(self._incoming.values()):
            if not row.installing and now_us >= row.touched_us + self._limits.idle_us:
                mark("snapshot-nobody-continues")
                self._discard(row)

    def next_deadline_us(self) -> int | None:
        if not self._incoming:
            return None
        rows = [row.touched_us for row in self._incoming.values() if not row.installing]
        return min(rows) + self._limits.idle_us if rows else None

    def take_outputs(self) -> list[Output]:
        """Returns and clears the pending outputs, in order. Acknowledgements, one per transfer, come last."""
        outputs, self._outputs = self._outputs, []
        for row in self._incoming.values():
            if row.ack_due and row.transfer:
                ack = ChunkAck(row.manifest.group, row.term, row.transfer, row.next, tuple(row.again))
                outputs.append(SendMessage(row.peer, ack))
            row.ack_due = False
            row.again.clear()
        return outputs

    def partial_snapshots(self) -> list[tuple[int, int]]:
        """Returns (group, index) for each incoming snapshot that is not being installed."""
        return [(group, row.manifest.index) for group, row in self._incoming.items() if not row.installing]

    def manifest(self, group: int) -> Manifest | None:
        """Returns the manifest of the group's incoming snapshot, or None if there is none."""
        row = self._incoming.get(group)
        return row.manifest if row else None

    # ---- helpers ----

    def _find_transfer(self, manifest: Manifest) -> _IncomingTransfer | None:
        row = self._incoming.get(manifest.group)
        return row if row is not None and row.manifest == manifest else None

    def _install_if_whole(self, row: _IncomingTransfer) -> None:
        """Requests the install once all chunks are written and a leader has offered the snapshot. Data found after a
        restart may come from a deposed leader, so it waits for an offer."""
        if row.next == row.manifest.chunks and row.transfer and not row.installing:
            row.installing = True
            self._outputs.append(InstallFile(row.manifest))

    def _fail_transfer(self, now_us: int, row: _IncomingTransfer, reason: RefusalReason) -> None:
        """Ends the transfer and tells its sender. If the data was bad, counts a failure against that peer."""
        retry_us = self._limits.retry_us
        if reason in (RefusalReason.CORRUPT, RefusalReason.MALFORMED) and row.transfer:
            self._count_failure(now_us, row.peer, row.manifest)
        if row.transfer:
            refusal = Refusal(row.manifest.group, row.term, row.transfer, reason, retry_us)
            self._outputs.append(SendMessage(row.peer, refusal))
        self._discard(row)

    def _discard(self, row: _IncomingTransfer) -> None:
        del self._incoming[row.manifest.group]
        if row.installing:
            self._outputs = [
                out for out in self._outputs if type(out) is not InstallFile or out.manifest != row.manifest
            ]
        self._outputs.append(DiscardFile(row.manifest))

    def _count_failure(self, now_us: int, peer: int, manifest: Manifest) -> None:
        key = (peer, manifest.digest)
        count, until_us = self._failures.pop(key, (0, 0))
        if until_us and until_us <= now_us:
            count = 0  # the ban on this peer's snapshot has expired, so count its failures afresh
        count += 1
        until_us = now_us + self._limits.quarantine_us if count >= self._limits.failures_max else 0
        self._failures[key] = (count, until_us)
        while len(self._failures) > self._limits.quarantine_rows_max:
            self._failures.popitem(last=False)

    def _quarantined_until(self, now_us: int, peer: int, manifest: Manifest) -> int:
        return self._failures.get((peer, manifest.digest), (0, 0))[1]

    def _retry_us(self, now_us: int, peer: int, offer: Offer) -> int:
        until_us = self._quarantined_until(now_us, peer, offer.manifest)
        return max(until_us - now_us, self._limits.retry_us)

    def _refuse(self, peer: int, message: ToReceiver, term: int, reason: RefusalReason, retry_us: int = 0) -> None:
        self._outputs.append(SendMessage(peer, Refusal(message.group, term, message.transfer, reason, retry_us)))
