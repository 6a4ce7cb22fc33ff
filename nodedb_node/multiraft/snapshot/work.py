"""The work that snapshots give to the disk and the store as part of every turn, and the interface of those who do it.

SnapshotDisk is the seam: snapshot/files.py does it with files and a real store, the simulator with twins.
Invariant: each Work is done once, in the order given; only what is short may overtake cuts and installs. Answers may
come at any later time. Work that takes long is a generator of small steps, to be spread over turns.
"""

from collections.abc import Callable, Iterator
from typing import NamedTuple, Protocol

from nodedb_node.multiraft.snapshot.messages import Manifest
from nodedb_node.multiraft.snapshot.receiver import Begin, Discard, Write
from nodedb_node.multiraft.snapshot.sender import Read


class Cut(NamedTuple):
    """Make a snapshot of what the group's last checkpoint holds, then call Transfers.cut. One that ends before `begin`,
    where the log begins, is of no use: another is waited for."""

    group: int
    begin: int


class Uncut(NamedTuple):
    """The group is gone from here: a Cut of it that has not ended is taken back, and not answered."""

    group: int


class Release(NamedTuple):
    """No transfer needs this cut any more."""

    manifest: Manifest


class Install(NamedTuple):
    """All chunks are written: verify, install with `state` as the group's, durably; then call
    Transfers.installed or install_failed. A Discard of the manifest before that takes it back."""

    manifest: Manifest
    state: bytes


class Clear(NamedTuple):
    """The group's replica left this process: delete its rows, then call `ended`: whether that could be done."""

    group: int
    ended: Callable[[bool], None]


Work = Cut | Uncut | Read | Release | Begin | Write | Install | Discard | Clear


class SnapshotDamaged(ValueError):
    """The bytes contradict the format or their digest, or the store refused them."""


class SnapshotDisk(Protocol):
    """Every call may raise OSError: the disk is full or failed. A manifest that is not known here is none's fault but
    the disk's: OSError too."""

    def cut(self, group: int, index: int, chunk_bytes: int) -> Iterator[None]:
        """Steps; at their end made(group) is the manifest, without configuration, of a checkpoint at index or later."""

    def wants_checkpoint(self) -> bool:
        """A cut waits for a newer one."""

    def waits(self) -> bool:
        """A checkpoint runs or is wanted, or a thread writes an install's rows: the long work goes on after that."""

    def made(self, group: int) -> Manifest:
        """The manifest of the cut whose steps have just ended."""

    def read(self, manifest: Manifest, number: int) -> bytes:
        """A chunk of a cut."""

    def release(self, manifest: Manifest) -> None:
        """Forget a cut."""

    def begin(self, manifest: Manifest) -> None:
        """An empty place for what arrives, in the place of any other of its group."""

    def write(self, manifest: Manifest, number: int, data: bytes) -> None:
        """A chunk that the receiver has checked."""

    def install(self, manifest: Manifest, state: bytes) -> Iterator[None]:
        """Steps; after the last one the group is at the manifest's index, durably, with this state. SnapshotDamaged:
        the whole is not what the manifest says."""

    def clear(self, group: int) -> Iterator[None]:
        """Steps; after the last one the store knows nothing of the group, durably."""

    def discard(self, manifest: Manifest) -> None:
        """Forget what arrived; nothing happens if it is not there."""

    def found(self) -> list[tuple[Manifest, int]]:
        """At the start: what earlier lives left, each with the number of leading chunks that check."""

    def close(self) -> None:
        """The end of this life: what arrived stays, cuts do not."""
