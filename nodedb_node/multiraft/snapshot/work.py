"""The disk and store work that snapshots need, and SnapshotDisk, the interface that performs it.

snapshot/files.py implements SnapshotDisk with files and a real store, and the simulator has its own version. Invariant:
each Work is done once, in the order given, except that short jobs may overtake the making and installing of snapshots.
Results may come at any later time. Long jobs are generators of small steps, to be spread over loop iterations.
"""

from collections.abc import Callable, Iterator
from typing import NamedTuple, Protocol

from nodedb_node.multiraft.snapshot.messages import Manifest
from nodedb_node.multiraft.snapshot.receiver import CreateFile, DiscardFile, WriteChunk
from nodedb_node.multiraft.snapshot.sender import ReadChunk


class BuildSnapshot(NamedTuple):
    """A job: make a snapshot from the group's last checkpoint, then report it to TransferManager.on_snapshot_built. The
    log has only the entries after index `begin`, so if the checkpoint is older than that, wait for a newer one."""

    group: int
    begin: int


class CancelSnapshotBuild(NamedTuple):
    """Stop making the group's snapshot, without reporting a result, because its replica here is gone."""

    group: int


class ReleaseSnapshot(NamedTuple):
    """Delete this outgoing snapshot, which no transfer needs any more."""

    manifest: Manifest


class InstallReceivedSnapshot(NamedTuple):
    """Verify the complete snapshot and durably install it, with `state` in the group's header; then call
    Transfers.installed or install_failed. A DiscardFile of the manifest before that cancels the install."""

    manifest: Manifest
    state: bytes


class DeleteReplicaRows(NamedTuple):
    """Delete the rows of a replica that has left this process, then call `ended` with whether that succeeded."""

    group: int
    ended: Callable[[bool], None]


class SaveReplicaRows(NamedTuple):
    """Save the group's rows as of entry `least` or later in a file, then call `ended` with whether that succeeded."""

    group: int
    least: int
    path: str
    ended: Callable[[bool], None]


Work = (
    BuildSnapshot
    | CancelSnapshotBuild
    | ReadChunk
    | ReleaseSnapshot
    | CreateFile
    | WriteChunk
    | InstallReceivedSnapshot
    | DiscardFile
    | DeleteReplicaRows
    | SaveReplicaRows
)


class SnapshotDamaged(ValueError):
    """The bytes contradict the format or their digest, or the store refused them."""


class SnapshotDisk(Protocol):
    """The disk operations of snapshots. Every call may raise OSError: the disk is full or has failed, or the manifest
    is not known here."""

    def build_snapshot(self, group: int, index: int, chunk_bytes: int) -> Iterator[None]:
        """Makes a snapshot, in steps, from a checkpoint at `index` or later. Then made(group) returns its manifest,
        without a configuration."""

    def wants_checkpoint(self) -> bool:
        """Whether making a snapshot has to wait for a newer checkpoint."""

    def is_blocked(self) -> bool:
        """Whether multi-step jobs must wait, because a checkpoint is running or needed, or a thread is writing rows."""

    def take_built_manifest(self, group: int) -> Manifest:
        """Returns the manifest of the snapshot that cut() has just finished."""

    def read(self, manifest: Manifest, number: int) -> bytes:
        """Returns a chunk of an outgoing snapshot."""

    def release(self, manifest: Manifest) -> None:
        """Deletes an outgoing snapshot."""

    def begin(self, manifest: Manifest) -> None:
        """Creates an empty file for an incoming snapshot, replacing any other of its group."""

    def write(self, manifest: Manifest, number: int, data: bytes) -> None:
        """Writes a chunk that the receiver has checked."""

    def stage(self) -> bool:
        """Does one step of an install ahead of time, while chunks still arrive and no long job runs. Nothing of it is
        visible before install(). Returns False if there is nothing to do now."""

    def install(self, manifest: Manifest, state: bytes) -> Iterator[None]:
        """Installs the snapshot in steps. Afterwards the group is durably at the manifest's index, with this state.
        Raises SnapshotDamaged if the data does not match the manifest."""

    def clear(self, group: int) -> Iterator[None]:
        """Durably deletes all of the group's data from the store, in steps."""

    def save(self, group: int, index: int, path: str) -> Iterator[None]:
        """Durably writes a snapshot to `path`, in steps, from a checkpoint at `index` or later."""

    def discard(self, manifest: Manifest) -> None:
        """Deletes an incoming snapshot, if it exists."""

    def find_partial_snapshots(self) -> list[tuple[Manifest, int]]:
        """Returns the incoming snapshots that earlier processes left, each with its number of valid leading chunks."""

    def close(self) -> None:
        """Closes all files. Incoming snapshots stay on disk; outgoing snapshots are deleted."""
