"""Sends all outgoing snapshots of a process.

A transfer is offered, and then sent in a window of chunks, starting where the receiver says. If it makes no progress it
is offered again, which also finds where to resume after a lost connection. This module reads no files (it outputs
ReadChunk, and the caller answers with chunk_read) and leaves Raft to the caller (it outputs TransferFinished).

Invariant: a chunk is sent only with the term in which its transfer started, and at most window_chunks_max chunks of
a transfer are being read or unacknowledged.
"""

from collections import deque
from collections.abc import Collection
from typing import NamedTuple

from nodedb_node.ids import NodeNumber
from nodedb_node.marks import mark
from nodedb_node.multiraft.snapshot.limits import SendWindow, SnapshotLimits, Throttle
from nodedb_node.multiraft.snapshot.messages import (
    Accept,
    ChunkAck,
    Done,
    Manifest,
    Message,
    Offer,
    Refusal,
    RefusalReason,
    ToSender,
    make_checksummed_chunk,
)


class SendMessage(NamedTuple):
    peer: int
    message: Message


class ReadChunk(NamedTuple):
    """Read chunk `number` of the snapshot, and pass it to chunk_read."""

    transfer: int
    manifest: Manifest
    number: int


class TransferFinished(NamedTuple):
    """A transfer has ended. If `reason` is None the peer has installed the snapshot; otherwise it needs another
    attempt, after at least retry_us."""

    transfer: int
    peer: int
    manifest: Manifest
    reason: RefusalReason | None
    term: int  # the receiver's term, if it refused; otherwise 0
    retry_us: int


Output = SendMessage | ReadChunk | TransferFinished


class _Transfer:
    """The state of one outgoing transfer."""

    __slots__ = (
        "again",
        "deadline_us",
        "flight",
        "manifest",
        "next",
        "number",
        "offers",
        "peer",
        "reached",
        "replica",
        "term",
        "window",
    )

    def __init__(self, number: int, peer: int, replica: int, term: int, manifest: Manifest, window: SendWindow) -> None:
        self.window = window
        self.number, self.peer, self.replica, self.term, self.manifest = number, peer, replica, term, manifest
        self.next: int | None = None  # next chunk to read; None until the receiver accepts the offer
        self.reached = 0  # number of the first chunk that is not acknowledged yet
        self.flight: set[int] = set()  # chunks being read, or sent and not yet acknowledged
        self.again: deque[int] = deque()  # chunks that arrived damaged, to resend before any new chunk
        self.offers = 0
        self.deadline_us = 0

    @property
    def has_arrived(self) -> bool:
        """Whether the receiver has all chunks, and is installing them."""
        return self.reached == self.manifest.chunks > 0


class SnapshotSender:
    """Runs transfers in the order they were started: outgoing_max at a time, of which per_peer_max send chunks to any
    one peer. So a peer receives the next snapshot while it installs the last."""

    def __init__(self, limits: SnapshotLimits, first_transfer: int, now_us: int) -> None:
        """first_transfer: the first transfer number, derived from the process generation so that none is reused."""
        limits.check()
        self._limits = limits
        self._throttle = Throttle(limits.rate_bytes_per_s, now_us)
        self._throttled_until_us = 0
        self._number = first_transfer
        self._active: dict[int, _Transfer] = {}
        self._waiting: deque[_Transfer] = deque()
        self._outputs: list[Output] = []

    # ---- requests from the caller ----

    def start(self, now_us: int, peer: int, replica: int, term: int, manifest: Manifest) -> int | None:
        """Starts or queues a transfer and returns its number, or None if the queue is full. The caller must not start a
        second one for the same group and peer."""
        assert self.find(peer, manifest.group) is None, "one transfer per group and peer"
        if len(self._waiting) >= self._limits.waiting_max:
            return None
        number = self._number
        self._waiting.append(_Transfer(number, peer, replica, term, manifest, SendWindow(self._limits)))
        self._number += 1
        self._start_queued_transfers(now_us)
        return number

    def has_free_slot(self, peer: int, promised: Collection[int]) -> bool:
        """Whether a transfer to `peer` could start now, or would be the next after the peer's running one. Its
        snapshot is then made while the other is sent. Each peer in `promised` has reserved a slot."""
        coming = [row.peer for row in self._waiting] + [*promised]
        others = {row.peer for row in self._active.values()}.union(promised) - {peer}
        return len(others) < self._limits.outgoing_max and coming.count(peer) < self._limits.per_peer_max

    def set_rate(self, rate_bytes_per_s: int) -> None:
        self._throttle.set_rate(rate_bytes_per_s)

    def count_sending(self) -> int:
        """Returns the number of transfers that were accepted and have chunks left."""
        return sum(row.next is not None and row.reached < row.manifest.chunks for row in self._active.values())

    def manifest(self, number: int) -> Manifest | None:
        """Returns the manifest of the active transfer with this number, or None if there is none."""
        transfer = self._active.get(number)
        return transfer.manifest if transfer else None

    def transfers_of_group(self, group: int) -> list[tuple[NodeNumber, int]]:
        """Returns (peer, term) for each active or queued transfer of the group."""
        rows = (*self._active.values(), *self._waiting)
        return [(NodeNumber(row.peer), row.term) for row in rows if row.manifest.group == group]

    def manifests(self) -> set[Manifest]:
        """Returns the manifests of all active and queued transfers, whose snapshots must stay readable."""
        return {transfer.manifest for transfer in (*self._active.values(), *self._waiting)}

    def find(self, peer: int, group: int) -> Manifest | None:
        """Returns the manifest of the group's active or queued transfer to the peer, or None if there is none."""
        for transfer in (*self._active.values(), *self._waiting):
            if transfer.peer == peer and transfer.manifest.group == group:
                return transfer.manifest
        return None

    def progress(self, peer: int, group: int) -> tuple[int, int]:
        """Returns (bytes acknowledged, size) of the group's snapshot for the peer, or zeros if none is being sent."""
        for transfer in (*self._active.values(), *self._waiting):
            if transfer.peer == peer and transfer.manifest.group == group:
                size = transfer.manifest.size_bytes
                return min(size, transfer.reached * transfer.manifest.chunk_bytes), size
        return 0, 0

    def stop(self, now_us: int, group: int, peer: int | None = None) -> None:
        """Ends the group's transfers to one peer or to all, for example after losing the leadership."""
        for transfer in (*self._active.values(), *self._waiting):
            if transfer.manifest.group == group and peer in (None, transfer.peer):
                self._finish(transfer, RefusalReason.STOPPED)
        self._start_queued_transfers(now_us)

    def peer_down(self, now_us: int, peer: int) -> None:
        """Ends the transfers to a disconnected peer, which frees their slots and snapshot files. After the peer
        reconnects, a new offer finds out how much it already has."""
        for transfer in (*self._active.values(), *self._waiting):
            if transfer.peer == peer:
                self._finish(transfer, RefusalReason.STOPPED)
        self._start_queued_transfers(now_us)

    def peer_up(self, now_us: int, peer: int) -> None:
        """Offers the peer's active transfers again on a new connection, as chunks in flight may have been lost."""
        for transfer in list(self._active.values()):
            if transfer.peer == peer:
                transfer.offers = 0
                self._send_offer(now_us, transfer)

    # ---- inputs ----

    def on_message(self, now_us: int, peer: int, message: ToSender) -> None:
        """Handles a receiver's reply. Late or duplicate messages, and those from the wrong peer, change nothing."""
        transfer = self._active.get(message.transfer)
        if transfer is None or transfer.peer != peer or transfer.manifest.group != message.group:
            return
        if isinstance(message, Refusal):
            self._on_refusal(now_us, transfer, message)
            return
        if message.term != transfer.term:
            return
        match message:
            case Accept():
                self._on_accept(now_us, transfer, message.next_chunk)
            case ChunkAck():
                self._on_ack(now_us, transfer, message)
            case Done():
                self._finish(transfer, None)
                self._start_queued_transfers(now_us)

    def chunk_read(self, now_us: int, transfer: int, number: int, data: bytes) -> None:
        """Sends chunk `number` of the transfer, whose data the caller has read from disk as requested."""
        row = self._active.get(transfer)
        if row is None or number not in row.flight:
            return
        assert len(data) == row.manifest.chunk_length(number)
        self._send(row, make_checksummed_chunk(row.manifest.group, row.term, row.number, number, data))

    def read_failed(self, now_us: int, transfer: int) -> None:
        """Ends a transfer whose snapshot file is gone or damaged. The peer needs another snapshot."""
        row = self._active.get(transfer)
        if row is not None:
            self._finish(row, RefusalReason.STOPPED)
            self._start_queued_transfers(now_us)

    def tick(self, now_us: int) -> None:
        """Offers stalled transfers again, and resumes throttled ones."""
        for transfer in list(self._active.values()):
            if now_us < transfer.deadline_us:
                continue
            if transfer.offers >= self._limits.offers_max:
                mark("snapshot-timed-out")
                self._finish(transfer, RefusalReason.TIMED_OUT)
            else:
                self._send_offer(now_us, transfer)
        self._start_queued_transfers(now_us)
        if self._throttled_until_us and now_us >= self._throttled_until_us:
            self._throttled_until_us = 0
            # Serve the transfer that has waited longest first, or a single transfer would use up the rate limit.
            for transfer in sorted(self._active.values(), key=lambda row: row.deadline_us):
                self._fill_send_window(now_us, transfer)

    def next_deadline_us(self) -> int | None:
        if not self._active:
            return self._throttled_until_us or None
        deadlines = [transfer.deadline_us for transfer in self._active.values()]
        if self._throttled_until_us:
            deadlines.append(self._throttled_until_us)
        return min(deadlines, default=None)

    def take_outputs(self) -> list[Output]:
        """Returns and clears the pending outputs. The caller must carry out each one once, in order."""
        outputs, self._outputs = self._outputs, []
        return outputs

    # ---- transitions ----

    def _start_queued_transfers(self, now_us: int) -> None:
        for transfer in list(self._waiting):
            if len(self._active) >= self._limits.outgoing_max:
                return
            sending = sum(row.peer == transfer.peer and not row.has_arrived for row in self._active.values())
            if sending < self._limits.per_peer_max:
                self._waiting.remove(transfer)
                self._active[transfer.number] = transfer
                self._send_offer(now_us, transfer)

    def _send_offer(self, now_us: int, transfer: _Transfer) -> None:
        transfer.next = None
        transfer.flight.clear()
        transfer.again.clear()
        transfer.offers += 1
        transfer.deadline_us = now_us + self._limits.stall_us
        manifest = transfer.manifest
        self._send(transfer, Offer(manifest.group, transfer.term, transfer.number, manifest, transfer.replica))

    def _on_accept(self, now_us: int, transfer: _Transfer, next_chunk: int) -> None:
        if transfer.next is not None or not 0 <= next_chunk <= transfer.manifest.chunks:
            return
        if next_chunk:
            mark("snapshot-resumed")
        transfer.next = next_chunk
        self._record_progress(now_us, transfer, next_chunk)
        self._fill_send_window(now_us, transfer)

    def _on_ack(self, now_us: int, transfer: _Transfer, ack: ChunkAck) -> None:
        if transfer.next is None or not transfer.reached <= ack.next_chunk <= transfer.next:
            return
        self._record_progress(now_us, transfer, ack.next_chunk)
        transfer.window.on_acknowledged(now_us, ack.next_chunk)
        transfer.flight = {number for number in transfer.flight if number >= ack.next_chunk}
        for number in ack.again:
            if number in transfer.flight:
                transfer.flight.remove(number)
                transfer.again.append(number)
        self._fill_send_window(now_us, transfer)

    def _record_progress(self, now_us: int, transfer: _Transfer, next_chunk: int) -> None:
        """Records the receiver's position, and resets the stall timer if it has advanced. A receiver that has all
        chunks is installing them, which also counts as progress; one that starts over does not."""
        if next_chunk > transfer.reached or next_chunk == transfer.manifest.chunks:
            transfer.offers = 0
            transfer.deadline_us = now_us + self._limits.stall_us
        transfer.reached = next_chunk
        if transfer.has_arrived:
            self._start_queued_transfers(now_us)

    def _fill_send_window(self, now_us: int, transfer: _Transfer) -> None:
        """Requests chunk reads as far as the send window and the rate limit allow."""
        window_chunks = transfer.window.chunks(now_us)
        while transfer.next is not None and len(transfer.flight) < window_chunks:
            if not transfer.again and transfer.next >= transfer.manifest.chunks:
                return
            number = transfer.again[0] if transfer.again else transfer.next
            size_bytes = transfer.manifest.chunk_length(number)
            if not self._throttle.take(now_us, size_bytes):
                mark("snapshot-throttled")
                self._throttled_until_us = self._throttle.ready_us(size_bytes)
                return
            if transfer.again:
                transfer.again.popleft()
            else:
                transfer.next += 1
            transfer.flight.add(number)
            transfer.window.on_requested(now_us, number)
            self._outputs.append(ReadChunk(transfer.number, transfer.manifest, number))

    def _on_refusal(self, now_us: int, transfer: _Transfer, refusal: Refusal) -> None:
        if refusal.reason is RefusalReason.UNKNOWN_TRANSFER and refusal.term == transfer.term:
            mark("snapshot-unknown-transfer")
            if transfer.next is not None:  # the receiver restarted: offer again, unless an offer is outstanding
                self._send_offer(now_us, transfer)
            return
        self._finish(transfer, refusal.reason, refusal.term, refusal.retry_us)
        self._start_queued_transfers(now_us)

    def _finish(self, transfer: _Transfer, reason: RefusalReason | None, term: int = 0, retry_us: int = 0) -> None:
        if self._active.pop(transfer.number, None) is None:
            self._waiting.remove(transfer)
        self._outputs.append(
            TransferFinished(transfer.number, transfer.peer, transfer.manifest, reason, term, retry_us)
        )

    def _send(self, transfer: _Transfer, message: Message) -> None:
        self._outputs.append(SendMessage(transfer.peer, message))
