"""The few verbs that a node uses. native/verbs.py implements them on libibverbs, and the tests have a twin.

tests/conformance/test_verbs.py holds both to this contract. No call waits for the peer.
"""

from __future__ import annotations

from typing import Annotated, NamedTuple, Protocol

from msgspec import Meta, Struct

U24 = Annotated[int, Meta(ge=0, lt=1 << 24)]


class RdmaError(Exception):
    """RDMA cannot be used, or has failed. The text is the reason that an operator sees."""

    def __init__(self, reason: str, advice: str = "") -> None:
        super().__init__(reason)
        self.advice = advice


class Unreachable(RdmaError):
    """A queue pair could not be connected. With RoCE, the kernel may have blocked for a second to find that out."""


class Gid(NamedTuple):
    """An address of an active port. With RoCE it is an IPv6 address, or an IPv4 address mapped to one."""

    device: str
    port: int
    gid_index: int
    version: int  # the RoCE version; 0 = InfiniBand
    gid: bytes

    def __str__(self) -> str:
        fabric = f"RoCE v{self.version}" if self.version else "InfiniBand"
        return f"{self.device} port {self.port}, GID {self.gid_index} ({fabric})"


class PairAddress(Struct, frozen=True, gc=False, array_like=True):
    """What the peer must know to connect to a queue pair and to write into its window."""

    gid: Annotated[bytes, Meta(min_length=16, max_length=16)]
    lid: Annotated[int, Meta(ge=0, lt=1 << 16)]
    mtu: Annotated[int, Meta(ge=1, le=5)]  # 128 << mtu bytes
    pair: U24
    sequence: U24
    window: Annotated[int, Meta(ge=0)]
    key: Annotated[int, Meta(ge=0, lt=1 << 32)]


class Completion(NamedTuple):
    """A finished write. With an `error`, the pair is unusable and the other fields mean nothing."""

    arrived: bool  # the peer has written the slot; False: a write from this side has reached the peer
    slot: int
    size_bytes: int
    error: str = ""


class QueuePair(Protocol):
    """One end of a reliable connection, with a window of equal slots. Its calls raise RdmaError."""

    address: PairAddress
    fd: int  # readable when there may be completions

    def connect(self, peer: PairAddress) -> None: ...

    def write(self, slot: int, data: bytes) -> None:
        """Writes into the peer's slot of this number. Writes complete in order, on both sides."""

    def poll(self) -> list[Completion]:
        """Takes all completions."""

    def read(self, slot: int, size_bytes: int) -> bytes:
        """A copy of the start of a slot. The peer can overwrite the slot itself at any time."""

    def stop(self) -> None:
        """Moves the pair to the error state, in which the writes of both sides fail."""

    def close(self) -> None: ...


class Verbs(Protocol):
    """The devices of a machine. Its calls raise RdmaError."""

    def gids(self) -> list[Gid]: ...

    def open(self, at: Gid, slots: int, slot_bytes: int, receives: bool) -> QueuePair:
        """Opens a queue pair. Only a pair that `receives` lets its peer write into its window."""
