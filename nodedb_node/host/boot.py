"""The message that a child process gets at its start: one frozen struct, in an inherited descriptor whose number is on
its command line.

Invariant: everything a child needs to know about the node it belongs to is here, decided once by the supervisor, so
that no two processes of a node read configuration, ports or layout differently. A restarted child gets the same
BootParams with the next generation. Nothing secret is on the command line. Reading the descriptor is child.py's part.
"""

import hashlib
from typing import Literal

import msgspec
from msgspec import Struct

from nodedb_node.config import Config
from nodedb_node.host.inboxes import Inbox
from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.partition import vshards_of_worker

LIVES_BITS = 20  # bits for a process's generation within one start of the node
STARTS_BITS = 32  # bits for the node's generation; both together fit exactly into a double


class NodePorts(Struct, frozen=True):
    """The node's resolved ports. The supervisor keeps each TCP port reserved, so a listener needs SO_REUSEPORT. UDP
    sockets are inherited instead (`BootParams.lane_fd`), since two sockets on one port would divide its datagrams."""

    clients_host: str
    clients: int  # the client port that all workers share
    workers: list[int]  # each worker's own client port
    http_host: str
    http: int
    peers_host: str = ""
    peers: list[int] = []  # each process's UDP port, control first
    tls: int = 0  # the TLS port that all workers share; 0 = no separate one
    tls_workers: list[int] = []  # each worker's own TLS port
    sql_host: str = ""
    sql: int = 0  # for the PostgreSQL protocol, served by the SQL processes; 0 = none
    sentinel: int = 0  # for Sentinel's discovery protocol, on clients_host and served by worker 0; 0 = none


class BootParams(Struct, frozen=True, kw_only=True):
    """A child process's startup parameters. The child must never close the shared memory and descriptors in it."""

    role: Literal["control", "worker"]
    process: int  # the index in shared memory: 0 is control, and worker N has N + 1
    generation: int  # 1 at the node's start, and incremented at each restart of this process
    workers: int
    supervisor_pid: int
    started_us: int  # CLOCK_BOOTTIME when the node was started
    spawned_us: int = 0  # when this process was started; its predecessor had exited by then
    node_id: str  # 40 hex digits
    cluster_id: str  # 32 hex digits
    node_generation: int  # number of starts of this data directory
    node_nonce: bytes = b""  # random for each start of the node, so that copies of a directory differ
    groups: int
    data_dir: str  # absolute, as all paths here
    layout_dir: str
    ports: NodePorts
    pins: list[list[int]]  # by process: the cores it runs on; empty = not pinned
    spares: list[list[int]]  # by process: cores that no worker is pinned to and this one may use for a while
    background: list[list[int]] = []  # by process: the hardware threads for its sidecars and background threads
    memory_nodes: list[int]  # by process: the NUMA node its memory is bound to; -1 = not bound
    shm_fd: int
    bell_fds: list[int]  # by process: eventfd doorbells
    status_fd: int  # the pipe on which child.py reports readiness to the supervisor
    config: Config
    board_fds: list[int] = []  # by process: memory files where each shows its lanes (transport/board.py)
    background_fd: int = -1  # the shared memory in which background work takes turns on the disk
    journal_fds: list[int] = []  # the journal's shared memory, then an eventfd for each worker; [] = no journal
    door_fds: list[int] = []  # a socket pair: control sends client sockets into the first, workers read the second
    # By the name of a shared port in NodePorts, then by worker. Only worker 0 has "locks", for the SQL processes.
    inboxes: dict[str, list[Inbox]] = {}
    started_wall_ms: int = 0  # started_us by the wall clock
    sql_counts_fd: int = -1  # the memory file in which the SQL processes count their connections
    settings_fd: int = -1  # the memory file that keeps live settings through a worker's crash
    ledger_fd: int = -1  # the counters of ledger.py
    lane_fd: int = -1  # this process's UDP socket, bound; the supervisor keeps it, so it outlives a restart. -1 = none
    cluster: Cluster | None = None  # None: this node is alone
    to_workers: int = 0  # only for workers.redistribute: the new layout's number of workers
    to_groups: int = 0  # its number of founding groups; 0 = as before
    to_layout_dir: str = ""
    places: list[int] = []  # for workers.redistribute: each vShard's last log index to apply; [] = all
    failed_workers: int = 0  # the number of workers that operators want, if the node could not start with it
    repairs: bool = False  # makes workers.check and workers.redistribute repair the damage that they find
    forsakes_others: bool = False  # for workers.redistribute: make this node the only voter, with its durable data
    survivors: list[str] = []  # with forsakes_others: other nodes' data directories, whose replicas are used too
    commands_fd: int = -1  # the descriptor from which workers.fill reads its commands
    link_fd: int = -1  # only for the mirror process: its stream to control
    node_folders: tuple[str, ...] = ()  # the object storage folders listed in node.json
    families: tuple[str, ...] = ()  # the table of key families, from node.json

    @property
    def folders(self) -> tuple[str, ...]:
        """The folders in object storage of the clusters that this one was restored or copied from, and at last its own.
        A restored backup has the ids of its original, so only this last name tells the two apart."""
        return (self.cluster.folders if self.cluster else ()) or self.node_folders or (self.cluster_id[:16],)

    @property
    def life(self) -> int:
        """This process's incarnation number, by which peers detect restarts. It rises with every restart of the process
        or the node."""
        assert 0 < self.generation < 1 << LIVES_BITS and self.node_generation < 1 << STARTS_BITS
        return (self.node_generation << LIVES_BITS) + self.generation

    @property
    def nonce(self) -> bytes:
        """The nonce in this process's greetings. Control can compute those of the workers."""
        return hashlib.blake2b(f"{self.process} {self.life}".encode(), digest_size=16, key=self.node_nonce).digest()

    @property
    def is_first_start_of_member(self) -> bool:
        """Whether this is the first start of a new cluster member, on which nothing depends yet."""
        return self.cluster is not None and self.node_generation == self.generation == 1

    @property
    def worker(self) -> int:
        """The worker's number, 0..workers - 1; control has none."""
        assert self.role == "worker", "control has no worker number"
        return self.process - 1

    @property
    def node_number(self) -> int:
        """The number of this node in its cluster; 1 when it is alone."""
        return 1 if self.cluster is None else self.cluster.node_number_for_id(self.node_id)

    @property
    def member(self) -> int:
        """The number by which this worker names itself to others; a node that is alone has 1 in every worker."""
        return 1 if self.cluster is None else self.cluster.node(self.node_number).member(self.worker)

    @property
    def vshards(self) -> range:
        """The vShards that this worker owns."""
        return vshards_of_worker(self.worker, self.groups, self.workers)

    @property
    def bound_splits(self) -> dict[int, int]:
        """The splits at the bounds between this node's workers. The workers begin as if these had always been there."""
        return {} if self.cluster is None else self.cluster.splits_at_bounds(self.workers)

    @property
    def others(self) -> list[Node]:
        """The cluster's other nodes."""
        return [] if self.cluster is None else [node for node in self.cluster.nodes if node.node_id != self.node_id]

    @property
    def host(self) -> str:
        """The host by which other nodes reach this one; empty if it listens on all addresses and announces no name."""
        bound = self.ports.peers_host
        return self.config.node.announce or (bound if bound not in ("0.0.0.0", "::") else "")

    @property
    def announced_host(self) -> str:
        """The host that clients are told for this node; empty = the address by which they reached it."""
        if self.cluster is None:
            return self.config.node.announce
        return self.host or self.cluster.node(self.node_number).host

    def background_cores(self, own: int | None) -> list[int]:
        """Returns the cores for the background threads of a process that is pinned to `own`; empty = any."""
        return [] if own is None else sorted({*self.background[self.process], *self.pins[self.process]} - {own})

    @property
    def worker_dir(self) -> str:
        """This worker's directory, which exists and holds wal/ and store/."""
        return f"{self.layout_dir}/worker-{self.worker}"


def encode(boot: BootParams) -> bytes:
    return msgspec.msgpack.encode(boot)


def decode(raw: bytes) -> BootParams:
    return msgspec.msgpack.decode(raw, type=BootParams)
