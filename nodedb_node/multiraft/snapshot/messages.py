"""The messages of a snapshot transfer between a leader and a follower.

Offer (the manifest) → Accept (where to begin) → Chunks, several in flight ⇄ ChunkAcks → Done; a Refusal ends it at any
point. Invariant: every message names its transfer and the leader's term, so a message of another transfer or of a
deposed leader is recognized. The data travels as bulk traffic; Raft sees only the manifest.
"""

from enum import IntEnum

from msgspec import Struct

from nodedb_node.native import kernels

DIGEST_BYTES = 32  # size of the BLAKE2b digest that identifies the data (spools.py)


class Manifest(Struct, frozen=True, gc=False, array_like=True):
    """The identity of a snapshot: equal manifests are the same bytes, whoever sends them."""

    group: int
    index: int  # the last log entry that the snapshot covers
    entry_term: int  # the term of that entry
    config: bytes  # the group's Raft configuration as of `index`
    size_bytes: int
    chunk_bytes: int
    digest: bytes

    @property
    def chunks(self) -> int:
        """The number of chunks: at least one, so that the receiver confirms even an empty snapshot."""
        return max(1, -(-self.size_bytes // self.chunk_bytes))

    def chunk_length(self, number: int) -> int:
        """Returns the size in bytes of chunk `number`, counting from 0."""
        assert 0 <= number < self.chunks
        return min(self.chunk_bytes, self.size_bytes - number * self.chunk_bytes)


class RefusalReason(IntEnum):
    """Why a receiver refuses, or a transfer ended without an install."""

    STALE_TERM = 1  # the sender is no longer the leader
    BUSY = 2  # the receiver has too many transfers, or is installing a snapshot of this group
    QUARANTINED = 3  # this peer has sent bad data for this snapshot twice, and is refused for a while
    TOO_LARGE = 4  # the snapshot or its chunks exceed the receiver's size limit
    NO_SPACE = 5  # the receiver's disk is full
    MALFORMED = 6  # the manifest or a chunk contradicts itself
    UNKNOWN_TRANSFER = 7  # the sender must offer the snapshot again
    NOT_NEWER = 8  # the receiver already has a transfer that is at least as new
    CORRUPT = 9  # the bytes are not what the manifest says
    TIMED_OUT = 10
    STOPPED = 11  # the sender stopped the transfer, for example as it no longer leads or the snapshot is gone
    FAILED = 12  # the receiver could not write or install the snapshot


class Offer(Struct, frozen=True, gc=False, array_like=True, tag=1):
    group: int
    term: int
    transfer: int
    manifest: Manifest
    replica: int  # id of the target replica; another replica on that node may need a different snapshot


class Accept(Struct, frozen=True, gc=False, array_like=True, tag=2):
    group: int
    term: int
    transfer: int
    next_chunk: int  # the receiver has all earlier chunks


class Chunk(Struct, frozen=True, gc=False, array_like=True, tag=3):
    group: int
    term: int
    transfer: int
    number: int
    crc: int  # CRC-32C of data
    data: bytes


class ChunkAck(Struct, frozen=True, gc=False, array_like=True, tag=4):
    group: int
    term: int
    transfer: int
    next_chunk: int
    again: tuple[int, ...] = ()  # chunks that arrived damaged and must be resent


class Done(Struct, frozen=True, gc=False, array_like=True, tag=5):
    """Tells the sender that the receiver durably has the snapshot's state, or a newer one."""

    group: int
    term: int
    transfer: int


class Refusal(Struct, frozen=True, gc=False, array_like=True, tag=6):
    group: int
    term: int  # the receiver's term; higher than the transfer's if the sender has been deposed
    transfer: int
    reason: RefusalReason
    retry_us: int = 0  # delay before a retry makes sense; 0 = no retry suggested


Message = Offer | Accept | Chunk | ChunkAck | Done | Refusal
ToReceiver = Offer | Chunk
ToSender = Accept | ChunkAck | Done | Refusal


def make_checksummed_chunk(group: int, term: int, transfer: int, number: int, data: bytes) -> Chunk:
    return Chunk(group, term, transfer, number, kernels.crc32c(data), data)
