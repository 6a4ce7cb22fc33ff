"""The data directory: lock, identity, format, layout. Does I/O.

Invariant: one supervisor per directory (LOCK, flock); files change by write, fsync, rename, fsync of the directory;
node.json is written last when a directory is made, so one that has it is whole. A directory of a newer format, or
with data but without identity, is refused and not touched. The contents of the workers' directories are theirs.
The directory of a node that founded a cluster with others has cluster.json too, which agrees with the other two.
"""

import errno
import fcntl
import math
import os
import re
import secrets
import shutil
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

import msgspec
from msgspec import Struct

from nodedb_node import families, log
from nodedb_node.errors import UNREADABLE, ExitCode, StartError
from nodedb_node.host import mounts, reserve
from nodedb_node.membership import levels
from nodedb_node.membership.cluster import Cluster
from nodedb_node.old_data.member_lists import with_places
from nodedb_node.system import read_text

FORMAT = 2  # the format of a directory that has key families
FORMAT_WITHOUT_FAMILIES = 1
COPIES = "documents"  # the directory of workers/shard/document_copies.py
REMOVED = "removed"  # this file exists once the node knows that its cluster has removed it
OUTDATED = "outdated"  # this file exists once the node knows that it has run with later files than these
DISPLACING = "displacing"  # this file exists once a new node knows that it has the address of a cluster's member
CLUSTER_BYTES_MAX = 1 << 20
LOCK_BYTES = 512
GROUPS_MIN = 8
GROUPS_MAX = 1024
CHECKSUM = re.compile(rb',"crc32":(\d{1,10})}$')


class NodeFile(Struct, frozen=True, omit_defaults=True):
    """node.json: who this node is."""

    format: int
    node_id: str
    cluster_id: str
    generation: int  # the number of times that the node has started
    folders: tuple[str, ...] = ()  # folders in object storage; see BootParams.folders
    families: tuple[str, ...] = ()  # the table of key families, which never changes


def new_node_identity(node_id: str, cluster_id: str, table: families.Table) -> NodeFile:
    """Returns a new node.json. Versions without key families refuse the format of a directory that has some."""
    return NodeFile(FORMAT if table else FORMAT_WITHOUT_FAMILIES, node_id, cluster_id, 0, families=table)


class LayoutFile(Struct, frozen=True):
    """The file `layout`, which names the workers' directory and their number. Replacing it switches layouts."""

    number: int
    workers: int
    groups: int


class ClusterFile(Struct, frozen=True):
    """cluster.json: the nodes of the cluster, as this one knows them. The format rises with the level that the cluster
    uses, so that no version opens it which is too old for that."""

    format: int
    cluster: Cluster


class DataDir:
    """An open, locked data directory; `cluster` is None for a node that is alone. close() unlocks it."""

    def __init__(
        self,
        path: str,
        lock_fd: int,
        node: NodeFile,
        layout: LayoutFile,
        cluster: Cluster | None = None,
        killed: bool = False,
    ) -> None:
        self.path = path
        self.node = node
        self.layout = layout
        self.cluster = cluster
        self.killed = killed  # the previous run did not shut down cleanly, so its processes may still be exiting
        self._lock_fd = lock_fd

    @property
    def layout_dir(self) -> str:
        return self._layout_path(self.layout)

    def _layout_path(self, layout: LayoutFile) -> str:
        return workers_parent_dir(self.path, layout)

    def next_layout(self, workers: int) -> tuple[LayoutFile, str]:
        """Creates an empty layout for another number of workers, removing the remains of an interrupted attempt.
        A single node gets as many groups as a new directory if that makes the workers' shares more even."""
        groups = self.layout.groups
        if self.cluster is None and workers != self.layout.workers:
            groups = min(groups, initial_group_count(workers), key=lambda count: math.ceil(count / workers) / count)
        layout = LayoutFile(self.layout.number + 1, workers, groups)
        shutil.rmtree(self._layout_path(layout), ignore_errors=True)
        make_worker_dirs(self.path, layout)
        return layout, self._layout_path(layout)

    def switch_layout(self, layout: LayoutFile) -> None:
        """Atomically makes this the node's layout."""
        replace_file(self.path, "layout", json_with_checksum(layout))
        self.layout = layout

    def remove_old_layouts(self) -> None:
        """Deletes all layouts except the current one."""
        for name in os.listdir(self.path):
            if name.startswith("layout-") and os.path.join(self.path, name) != self.layout_dir:
                shutil.rmtree(os.path.join(self.path, name), ignore_errors=True)

    def record_http_address(self, host: str, port: int) -> None:
        """Records the node's HTTP address in the lock file, for tools that know only the directory."""
        os.pwrite(self._lock_fd, f"{os.getpid()}\n{host} {port}\n".encode(), 0)

    def close(self) -> None:
        """Marks a clean shutdown, so that the next start need not wait for old processes, and unlocks."""
        os.ftruncate(self._lock_fd, len(f"{os.getpid()}\n"))
        os.close(self._lock_fd)


def workers_parent_dir(path: str, layout: LayoutFile) -> str:
    """The directory that holds the workers' directories."""
    return os.path.join(path, f"layout-{layout.number}")


def open_data_dir(path: str, workers: int, table: families.Table = ()) -> DataDir:
    """Lock the directory and read it, or make it with this number of workers and these key families. Counts the
    start."""
    path = os.path.abspath(path)
    lock_fd, killed = _lock_directory(path)
    try:
        node, layout = _read_or_create(path, workers, table)
        cluster = read_cluster_file(path, node, layout)
        reserve.free_space_if_disk_full(path, layout.workers)
        node = msgspec.structs.replace(node, generation=node.generation + 1)
        replace_file(path, "node.json", json_with_checksum(node))
    except OSError as error:
        os.close(lock_fd)
        raise _directory_error(path, error) from error
    except StartError:
        os.close(lock_fd)
        raise
    return DataDir(path, lock_fd, node, layout, cluster, killed)


def _directory_error(path: str, error: OSError) -> StartError:
    code = ExitCode.IO if error.errno == errno.EIO else ExitCode.CANT_CREATE
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return StartError(ExitCode.TEMPORARY, f"no disk space for data directory {path}; free some and start again")
    reason = error.strerror or str(error)
    return StartError(code, f"data directory {path} cannot be used: {reason}; choose another with --data-dir")


class LockHolder(NamedTuple):
    """The node that runs on a directory: its process, and where it answers by HTTP (port 0: not yet)."""

    pid: str
    host: str = ""
    port: int = 0


def _read_lock_file(lock_fd: int) -> LockHolder:
    pid, _, rest = os.pread(lock_fd, LOCK_BYTES, 0).decode(errors="replace").partition("\n")
    host, _, port = rest.strip().rpartition(" ")
    return LockHolder(pid.strip() or "?", host, int(port) if port.isdecimal() else 0)


def lock_holder(path: str) -> LockHolder | None:
    """The process that runs on this directory; None when nobody does."""
    try:
        fd = os.open(os.path.join(path, "LOCK"), os.O_RDWR | os.O_CLOEXEC)
    except FileNotFoundError:
        return None
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return None
    except BlockingIOError:
        return _read_lock_file(fd)
    finally:
        os.close(fd)


def read_node_identity(path: str) -> NodeFile:
    """Reads node.json without taking the lock. Raises StartError if it is missing."""
    raw = _read_file(path, "node.json")
    if raw is None:
        raise StartError(ExitCode.NO_INPUT, f"{path} is not a node's data directory; name one with --data-dir")
    return _decode_file(path, "node.json", raw, NodeFile)


def read_current_layout(path: str) -> LayoutFile:
    """Reads the current layout without taking the lock. Raises StartError if it is missing."""
    raw = _read_file(path, "layout")
    if raw is None:
        raise StartError(ExitCode.DATA, f"data directory {path} has no file 'layout'; restore it from a backup")
    return _decode_file(path, "layout", raw, LayoutFile)


def _lock_directory(path: str) -> tuple[int, bool]:
    """Locks the directory. Returns the lock's descriptor, and whether the previous run ended uncleanly."""
    try:
        make_dirs(path)
        fd = os.open(os.path.join(path, "LOCK"), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise _directory_error(path, error) from error
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        pid = _read_lock_file(fd).pid
        os.close(fd)
        line = f"data directory {path} is locked by process {pid}; stop that node or choose another with --data-dir"
        raise StartError(ExitCode.TEMPORARY, line) from error
    killed = bool(_read_lock_file(fd).port)
    own = f"{os.getpid()}\n".encode()
    os.ftruncate(fd, os.pwrite(fd, own, 0))  # write before truncating: a full disk has no new block
    return fd, killed


@contextmanager
def locked(path: str) -> Iterator[None]:
    """Creates the directory if needed and holds its lock, for work before the node starts."""
    descriptor, _ = _lock_directory(os.path.abspath(path))
    try:
        yield
    finally:
        os.close(descriptor)


def _read_or_create(path: str, workers: int, table: families.Table) -> tuple[NodeFile, LayoutFile]:
    raw = _read_file(path, "node.json")
    kind = mounts.file_system_type(read_text("/proc/self/mountinfo") or "", os.path.realpath(path))
    if raw is None:
        _refuse_foreign_files(path)
        if mounts.is_network(kind):
            line = f"data directory {path} is on {kind}, a network file system, which can damage the store"
            raise StartError(ExitCode.CANT_CREATE, f"{line}; choose a local disk with --data-dir")
        return _create_data_dir(path, workers, table)
    if mounts.is_network(kind):
        advice = "back the node up and restore it on a local disk"
        log.warning("the data is on a network file system, which can damage the store", kind=kind, advice=advice)
    node = _decode_file(path, "node.json", raw, NodeFile)
    if node.format > FORMAT:
        line = f"data directory {path} has format {node.format}, newer than {FORMAT}; use a newer program"
        raise StartError(ExitCode.DATA, line)
    _validate_stored_key_families(path, node)
    layout = read_current_layout(path)
    if not os.path.isdir(workers_parent_dir(path, layout)) and any(
        name.startswith("layout-") for name in os.listdir(path)
    ):
        line = f"{path}/layout is damaged (there is no layout-{layout.number}); restore it from a backup"
        raise StartError(ExitCode.DATA, line)  # a start would delete the other layouts
    return node, layout


def _validate_stored_key_families(path: str, node: NodeFile) -> None:
    """Validates the stored key families. With a wrong table, the node would look for rows in the wrong vShards."""
    try:
        families.rules_by_priority(node.families)
        if bool(node.families) != (node.format == FORMAT) or len(node.families) > families.RULES_MAX:
            raise ValueError(f"format {node.format} with {len(node.families)} key families")
    except ValueError as error:
        raise StartError(ExitCode.DATA, f"{path}/node.json is damaged ({error}); restore it from a backup") from error


def read_cluster_file(path: str, node: NodeFile, layout: LayoutFile) -> Cluster | None:
    """Reads the directory's member list; None for a single node. Raises StartError if the files disagree."""
    raw = _read_file(path, "cluster.json", CLUSTER_BYTES_MAX)
    if raw is None:
        return None
    found = _decode_file(path, "cluster.json", raw, ClusterFile)
    cluster, why = found.cluster, ""
    if found.format > _cluster_json_format_version(levels.OWN):
        line = f"{path}: the cluster's upgrade to a newer version was finished; start this node with that version"
        raise StartError(ExitCode.DATA, line)
    if cluster.cluster_id != node.cluster_id:
        why = f"belongs to cluster {cluster.cluster_id}, but node.json to {node.cluster_id}"
    elif not cluster.node_number_for_id(node.node_id):
        why = f"does not name this node, {node.node_id}"
    elif cluster.groups != layout.groups or layout.workers not in _possible_worker_counts(cluster, node.node_id):
        why = (
            f"says {_possible_worker_counts(cluster, node.node_id)[0]} workers and {cluster.groups} groups, "
            f"layout {layout.workers} workers and {layout.groups} groups"
        )
    if why:
        line = f"{path}/cluster.json {why}: parts of two directories were mixed; restore all of it from one backup"
        raise StartError(ExitCode.DATA, line)
    return with_places(cluster)


def _possible_worker_counts(cluster: Cluster, node_id: str) -> tuple[int, int]:
    """The node's listed number of workers, and the one that it may have changed to since."""
    node = cluster.node(cluster.node_number_for_id(node_id))
    return cluster.workers_of(node), node.wanted_workers


def read_member_list(path: str) -> Cluster | None:
    """Reads the latest cluster.json of a directory that the supervisor has checked. Returns None on a single node."""
    raw = _read_file(path, "cluster.json", CLUSTER_BYTES_MAX)
    return None if raw is None else with_places(_decode_file(path, "cluster.json", raw, ClusterFile).cluster)


def write_cluster_json(path: str, cluster: Cluster) -> None:
    """Stores the member list in cluster.json, for processes that start later."""
    replace_file(
        path, "cluster.json", msgspec.json.encode(ClusterFile(_cluster_json_format_version(cluster.level), cluster))
    )


def mark_node_removed(path: str) -> None:
    replace_file(path, REMOVED, b"This node was removed from its cluster, and does not start.")


def is_removed(path: str) -> bool:
    return os.path.exists(os.path.join(path, REMOVED))


def mark_node_outdated(path: str) -> None:
    """Keeps the node from starting, since it may have forgotten votes. Several processes may call this at once."""
    os.close(os.open(os.path.join(path, OUTDATED), os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))
    sync_dir(path)


def mark_node_displacing(path: str) -> None:
    replace_file(path, DISPLACING, b"This node began empty at the address of a cluster's member, and does not start.")


def reason_not_to_rejoin(path: str) -> str:
    """Returns why this directory must not return to its cluster and what to do instead, or ""."""
    advice = "empty that directory, and let the host join as a new node"
    if is_removed(path):
        return f"the node in {path} was removed from its cluster, and cannot return: {advice}"
    if os.path.exists(os.path.join(path, OUTDATED)):
        return (
            f"{path} is an earlier copy of a member's directory, such as a snapshot, and may have forgotten votes and "
            f"writes: remove the member with nodedb-node node remove, {advice}; to go on from this copy instead, run "
            "nodedb-node clone or recover"
        )
    if os.path.exists(os.path.join(path, DISPLACING)):
        return (
            f"{path} began empty, but a cluster expects one of its members at this address: mount that member's "
            f"volume; if its data is lost, run nodedb-node node remove on another member, {advice}; to run a separate "
            f"node instead, delete {os.path.join(path, DISPLACING)} and choose another --peer-port"
        )
    return ""


def _cluster_json_format_version(level: int) -> int:
    return level - levels.UNTOLD + 1


def _read_file(path: str, name: str, bytes_max: int = 1 << 16) -> bytes | None:
    try:
        with open(os.path.join(path, name), "rb") as file:
            return file.read(bytes_max)
    except FileNotFoundError:
        return None


def json_with_checksum(contents: NodeFile | LayoutFile) -> bytes:
    """Returns JSON whose last field is the CRC-32 of the bytes before it. Older versions ignore that field."""
    fields = msgspec.json.encode(contents)[:-1]
    return b'%s,"crc32":%d}' % (fields, zlib.crc32(fields))


def _decode_file[T](path: str, name: str, raw: bytes, kind: type[T]) -> T:
    try:
        if (found := CHECKSUM.search(raw)) and int(found[1]) != zlib.crc32(raw[: found.start()]):
            raise msgspec.DecodeError("its checksum differs")
        return msgspec.json.decode(raw, type=kind)
    except UNREADABLE as error:
        raise StartError(ExitCode.DATA, f"{path}/{name} is damaged ({error}); restore it from a backup") from error


def _refuse_foreign_files(path: str) -> None:
    """Raises StartError if a directory without node.json holds more than the remains of an interrupted first start and
    an empty lost+found."""
    for name in os.listdir(path):
        ours = name in ("LOCK", "layout", "layout.tmp", "node.json.tmp")
        may_be_empty = name.startswith("layout-") or name == "lost+found"
        if not ours and not (may_be_empty and _contains_no_files(os.path.join(path, name))):
            line = f"data directory {path} holds '{name}' but no node.json; choose an empty one with --data-dir"
            raise StartError(ExitCode.DATA, line)


def _contains_no_files(path: str) -> bool:
    return not any(files for _, _, files in os.walk(path))


def _create_data_dir(path: str, workers: int, table: families.Table) -> tuple[NodeFile, LayoutFile]:
    layout = LayoutFile(number=1, workers=workers, groups=initial_group_count(workers))
    make_worker_dirs(path, layout)
    replace_file(path, "layout", json_with_checksum(layout))
    return new_node_identity(secrets.token_hex(20), secrets.token_hex(16), table), layout


def initial_group_count(workers: int) -> int:
    """Returns a new directory's number of groups: 4 per worker, rounded up to a power of two, from 8 to 1024."""
    return min(GROUPS_MAX, 1 << (max(GROUPS_MIN, 4 * workers) - 1).bit_length())


def make_worker_dirs(path: str, layout: LayoutFile) -> None:
    """Durably creates the directories layout-N/worker-I/{wal,store}."""
    base = os.path.join(path, f"layout-{layout.number}")
    for worker in range(layout.workers):
        for part in ("wal", "store"):
            make_dirs(os.path.join(base, f"worker-{worker}", part))


def replace_file(path: str, name: str, content: bytes) -> None:
    """Replaces a file atomically and durably: after a power cut the file holds the old bytes or the new ones."""
    temporary = os.path.join(path, f"{name}.tmp")
    fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    try:
        rest = memoryview(content + b"\n")
        while rest:
            rest = rest[os.write(fd, rest) :]  # a nearly full disk may cause a short write
        os.fsync(fd)
    finally:
        os.close(fd)
    os.rename(temporary, os.path.join(path, name))
    sync_dir(path)


def make_dirs(path: str) -> None:
    """Durably creates the directory and any missing parents, readable only by the owner."""
    above = os.path.dirname(path)
    if not os.path.isdir(path):
        make_dirs(above)
        with suppress(FileExistsError):
            os.mkdir(path, 0o700)
    with suppress(PermissionError):  # the parent may belong to another user
        sync_dir(above)


def sync_dir(path: str) -> None:
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
