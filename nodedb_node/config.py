"""Every setting and limit of a node: one typed table with unit, default, bounds and reason, and the relations between
the limits. config_sources.py reads them.

Sizes that are part of a format (key, value, entry) are not settings; they are in csrc/base/nd.h, and a test compares
the copies below with it.
"""

import re
from collections.abc import Iterator
from typing import Annotated, Literal

from msgspec import Meta, Struct

from nodedb_node import spelling
from nodedb_node.families import validate_rules as check_families

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB

VALUE_BYTES_MAX = 16 * MIB
ENTRY_BYTES_MAX = 17 * MIB
BATCH_BYTES_MAX = 1 * MIB
STALE_MS_MAX = 600_000  # fits into dest.stale (csrc/engine/dest.h)
WORKERS_MAX = 64  # each pair of processes has a ring, so memory and polling grow quadratically

STORAGE = re.compile(r"file:///[^?#]+|s3://[a-z0-9][a-z0-9.-]+(/[^?#]*)?")

Port = Annotated[int, Meta(ge=0, le=65535)]
Core = Annotated[int, Meta(ge=0, le=4095)]
Auto = Literal["auto"]

LONG_SCRIPT_MS = 800
ZONE_PATTERN = r"^[A-Za-z0-9._-]{0,63}\Z"


def describe_setting(unit: str, reason: str) -> Meta:
    """The unit of a key and the reason for its default; docs/configuration.md is made from both."""
    return Meta(title=unit, description=reason)


class NodeSection(Struct, frozen=True):
    """The node as a whole."""

    data_dir: Annotated[str, Meta(min_length=1), describe_setting("path", "Directory for all of the node's data.")] = (
        "./nodedb-data"
    )
    bind: Annotated[
        str, Meta(min_length=1), describe_setting("address", "Address to listen on. Set a password first.")
    ] = "127.0.0.1"
    announce: Annotated[
        str, describe_setting("host", "Name or address that clients and peers are given. Empty: the bind address.")
    ] = ""
    zone: Annotated[
        str,
        Meta(pattern=ZONE_PATTERN, description="up to 63 ASCII letters, digits, dots, underscores and hyphens"),
        describe_setting(
            "name", "Rack or availability zone. Replicas of a key go to different zones. Empty: its own zone."
        ),
    ] = ""


class ClientsSection(Struct, frozen=True):
    """Connections that use the Redis protocol."""

    bind: Annotated[str, describe_setting("address", "Address to listen on. Empty: [node] bind.")] = ""
    port: Annotated[Port, describe_setting("port", "Port shared by all workers. 0: any free port.")] = 6379
    worker_port: Annotated[Port, describe_setting("port", "Worker i listens on this + i. 0: any free ports.")] = 7000
    mode: Annotated[
        Literal["forward", "moved"],
        describe_setting("choice", "Whether the shared port forwards commands or replies MOVED."),
    ] = "forward"
    standalone: Annotated[
        bool, describe_setting("flag", "The shared port answers as a single Redis, and refuses CLUSTER commands.")
    ] = False
    pipeline_order: Annotated[
        Literal["strict", "slot", "default"],
        describe_setting(
            "choice",
            'Whether a write waits for all earlier writes of its connection, or only for those in its slot. "default" '
            'means "strict".',
        ),
    ] = "strict"
    connections_max: Annotated[
        int,
        Meta(ge=1, le=1_000_000),
        describe_setting("connections", "Client limit of the node. One worker may have them all."),
    ] = 10_000
    query_bytes_max: Annotated[
        int, Meta(ge=1 * MIB, le=1 * GIB), describe_setting("bytes", "Limit on a connection's unparsed input.")
    ] = 32 * MIB
    output_bytes_max: Annotated[
        int,
        Meta(ge=1 * MIB, le=4 * GIB),
        describe_setting(
            "bytes",
            "Limit on a connection's unread replies. Its pipeline pauses there, and it is closed if it reads "
            "nothing for deadline_ms.",
        ),
    ] = 64 * MIB
    password_file: Annotated[
        str,
        describe_setting("path", "File with the default user's password, applied at a start if it has changed."),
    ] = ""
    users_file: Annotated[
        str,
        describe_setting("path", "Redis ACL file, whose changed lines are applied at a start."),
    ] = ""
    keyspace_events: Annotated[
        str,
        Meta(pattern=r"^[Ag$lshzxeKEtmdn]*$", description="some of the letters Ag$lshzxeKEtmdn"),
        describe_setting("letters", "Keyspace events to publish, as in notify-keyspace-events. Empty: none."),
    ] = ""
    protected_mode: Annotated[
        bool, describe_setting("flag", "Accept only loopback clients while the default user has no password.")
    ] = True
    keepalive_s: Annotated[
        int,
        Meta(ge=0, le=32_767),
        describe_setting("s", "Idle time before TCP keepalive probes detect vanished clients. 0: never."),
    ] = 300
    auth_failures_max: Annotated[
        int,
        Meta(ge=1, le=1_000_000),
        describe_setting("failures", "Failed logins per minute, address and worker before AUTH is refused."),
    ] = 60
    auth_ms: Annotated[
        int,
        Meta(ge=0, le=3_600_000),
        describe_setting("ms", "Time a connection has to authenticate. 0: no limit."),
    ] = 60_000
    tls: Annotated[
        Literal["off", "both", "only"],
        describe_setting("choice", "both: TLS on tls_port and tls_worker_port too. only: TLS on the usual ports."),
    ] = "off"
    tls_port: Annotated[Port, describe_setting("port", "Shared TLS port if tls is both. 0: any free port.")] = 6380
    tls_worker_port: Annotated[
        Port, describe_setting("port", "Like worker_port, for TLS if tls is both. 0: any free ports.")
    ] = 8000
    tls_cert: Annotated[str, describe_setting("path", "Server certificate and its chain (PEM).")] = ""
    tls_key: Annotated[str, describe_setting("path", "Private key, without a passphrase (PEM).")] = ""
    tls_ca: Annotated[str, describe_setting("path", "CAs that issue client certificates (PEM).")] = ""
    tls_crl: Annotated[
        str, describe_setting("path", "One revocation list per CA in tls_ca (PEM). Empty: no revocation checks.")
    ] = ""
    tls_auth_clients: Annotated[
        Literal["no", "optional", "yes"],
        describe_setting("choice", "Whether clients need a certificate from tls_ca. Passwords are still required."),
    ] = "no"
    tls_handshake_ms: Annotated[
        int, Meta(ge=100, le=60_000), describe_setting("ms", "Time limit of a TLS handshake.")
    ] = 4_000
    tls_handshakes_max: Annotated[
        int,
        Meta(ge=1, le=100_000),
        describe_setting("handshakes", "Concurrent TLS handshakes per worker. Others wait."),
    ] = 256
    deadline_ms: Annotated[
        int,
        Meta(ge=10, le=600_000),
        describe_setting("ms", "Time without progress after which a command fails with -DEADLINE or -UNKNOWN."),
    ] = 4_000
    script_ms_max: Annotated[
        int,
        Meta(ge=10, le=60_000),
        describe_setting(
            "ms",
            "CPU time after which a script is stopped and rolled back. A script blocks its worker, so above 800 "
            "deadline_ms is raised to at least three times this value.",
        ),
    ] = 500
    copy_bytes_max: Annotated[
        int,
        Meta(ge=0, le=1 << 20),
        describe_setting(
            "bytes",
            "A script or command whose keys span vShards copies a value whole up to this size, and otherwise "
            "only the pages that it uses.",
        ),
    ] = 16_384
    stage_bytes: Annotated[
        int,
        Meta(ge=1024, le=8 << 20),
        describe_setting(
            "bytes", "A larger result of a command whose keys span vShards is sent to its vShard in chunks."
        ),
    ] = 1 << 20
    sentinel_port: Annotated[
        Port, describe_setting("port", "Port for Redis Sentinel's discovery protocol, usually 26379. 0: off.")
    ] = 0
    sentinel_name: Annotated[
        str,
        Meta(pattern=r"^[!-~]{1,128}\Z", description="1 to 128 ASCII characters without spaces"),
        describe_setting("name", "Master name that Sentinel clients ask for."),
    ] = "mymaster"
    sentinel_master: Annotated[
        Literal["auto", "one", "each"],
        describe_setting(
            "choice", "Whether all nodes name one master, or each itself. auto: one, if founded by 0.6.0 or later."
        ),
    ] = "auto"
    sentinel_announce: Annotated[
        str, describe_setting("host", "Name or address of this node for Sentinel clients. Empty: [node] announce.")
    ] = ""
    sentinel_announce_ports: Annotated[
        list[str],
        describe_setting("OUTER:INNER", "Ports that NAT maps to port, tls_port or sentinel_port, such as 16379:6379."),
    ] = []


class HttpSection(Struct, frozen=True):
    """Health, metrics and the admin page, served by the control process."""

    bind: Annotated[str, describe_setting("address", "Address to listen on. Empty: [node] bind.")] = ""
    port: Annotated[Port, describe_setting("port", "HTTP port. 0: any free port.")] = 6480
    token_file: Annotated[
        str,
        describe_setting("path", "File with the admin token, at least 16 bytes. Empty: admin.token in data_dir."),
    ] = ""
    hosts: Annotated[
        list[str],
        describe_setting("names", "Extra host names that loopback clients may use without the token."),
    ] = []
    tls_cert: Annotated[str, describe_setting("path", "Certificate for HTTPS (PEM). Empty: plain HTTP.")] = ""
    tls_key: Annotated[str, describe_setting("path", "Private key, without a passphrase (PEM).")] = ""


class PeersSection(Struct, frozen=True):
    """Connections between nodes: QUIC, with one port per process. Open each for UDP and, as a fallback, for TCP."""

    bind: Annotated[str, describe_setting("address", "Address to listen on. Empty: [node] bind.")] = ""
    port: Annotated[Port, describe_setting("port", "Port of the control process. 0: any free port.")] = 6490
    worker_port: Annotated[Port, describe_setting("port", "Worker i uses this port + i. 0: any free ports.")] = 6500
    socket_bytes: Annotated[
        int,
        Meta(ge=128 * KIB, le=256 * MIB),
        describe_setting("bytes", "UDP socket buffer size. Exceeding net.core.rmem_max needs CAP_NET_ADMIN."),
    ] = 8 * MIB
    gso: Annotated[bool, describe_setting("flag", "Use UDP segmentation offload, unless the driver fails.")] = True
    tcp_fallback: Annotated[
        bool, describe_setting("flag", "Use TCP, on the same port numbers, for peers that do not answer over UDP.")
    ] = True
    seeds: Annotated[
        list[str],
        describe_setting("HOST:PORT", "Peers to contact when no node is at its known address. Names are allowed."),
    ] = []
    secret_file: Annotated[
        str,
        describe_setting("path", "File with the cluster's secret. An empty node uses it to join a founder or seed."),
    ] = ""
    founders: Annotated[
        list[str],
        describe_setting(
            "HOST:PORT", "The first nodes, as they announce themselves. They found a cluster if all are empty."
        ),
    ] = []
    multicast: Annotated[
        str,
        describe_setting("HOST:PORT", "Multicast group for finding peers that have moved. Empty: off."),
    ] = "239.255.64.90:6491"
    security: Annotated[
        Literal["mtls", "insecure"],
        describe_setting("choice", "mtls: peers need certificates. insecure: anyone can act as a peer."),
    ] = "mtls"
    certificate_days: Annotated[
        int,
        Meta(ge=1, le=825),
        describe_setting("days", "Lifetime of a node's certificate, which renews automatically."),
    ] = 30


class RdmaSection(Struct, frozen=True):
    """Snapshots by RDMA, between nodes that both have a device."""

    mode: Annotated[
        Literal["auto", "on", "off"],
        describe_setting("choice", "auto: use a device if there is one. on: also refuse to start without one."),
    ] = "auto"
    device: Annotated[
        str, describe_setting("name", "RDMA device, such as mlx5_0. Empty: the one with the peer address.")
    ] = ""
    gid_index: Annotated[
        Annotated[int, Meta(ge=0, le=255)] | Auto,
        describe_setting("index", "Entry of the port's GID table. auto: that of the peer address, preferring RoCE v2."),
    ] = "auto"


class CpuSection(Struct, frozen=True):
    """Which cores the node uses, and how."""

    workers: Annotated[
        Annotated[int, Meta(ge=1, le=WORKERS_MAX)] | Auto,
        describe_setting(
            "processes", "auto: usable cores minus one, but at most one per 512 MiB of memory and one per group."
        ),
    ] = "auto"
    pin: Annotated[
        bool | Auto, describe_setting("choice", "Pin workers to cores. auto: if a core is spare and no quota applies.")
    ] = "auto"
    control_core: Annotated[Core | Auto, describe_setting("core", "Core for control. auto: the first spare one.")] = (
        "auto"
    )
    smt: Annotated[
        Literal["all", "one"], describe_setting("choice", "one: a worker per physical core. all: per hardware thread.")
    ] = "one"
    numa: Annotated[bool, describe_setting("flag", "Bind a pinned worker's memory to its NUMA node.")] = True
    cores: Annotated[
        list[Core],
        describe_setting("cores", 'Cores the node may use, as a list or as "0-7,16". Empty: all.'),
    ] = []
    reserved: Annotated[list[Core], describe_setting("cores", "Cores to leave to other programs.")] = []


class WalSection(Struct, frozen=True):
    """The write-ahead log of each worker."""

    segment_bytes: Annotated[
        int,
        Meta(ge=20 * MIB, le=1 * GIB),
        describe_setting("bytes", "Size to which log files grow. Files are pre-zeroed and recycled."),
    ] = 64 * MIB
    backend: Annotated[
        Literal["auto", "uring", "thread"],
        describe_setting("choice", "auto: io_uring where allowed, otherwise a thread."),
    ] = "auto"
    journal: Annotated[
        Literal["auto", "on", "off"],
        describe_setting(
            "choice", "Small appends of all workers share disk requests. auto: while they queue at the disk."
        ),
    ] = "auto"
    floor_bytes: Annotated[
        int,
        Meta(ge=1 * MIB, le=1024 * GIB),
        describe_setting("bytes", "Free disk space below which writes, except deletes, are refused."),
    ] = 128 * MIB


class StoreSection(Struct, frozen=True):
    """Each worker's rows, in memory and on disk."""

    dirty_bytes_max: Annotated[
        int,
        Meta(ge=64 * KIB, le=64 * GIB),
        describe_setting("bytes", "Dirty rows per worker that trigger a checkpoint. Lower if memory is small."),
    ] = 64 * MIB
    memory_bytes_max: Annotated[
        Annotated[int, Meta(ge=1 * MIB, le=16_384 * GIB)] | Auto,
        describe_setting(
            "bytes",
            "Rows cached per worker. Writes wait when dirty rows fill it. auto: half of the memory left after "
            "the processes' own needs, which the workers share by need.",
        ),
    ] = "auto"
    maxmemory: Annotated[
        int,
        Meta(ge=0, le=1 << 60),
        describe_setting(
            "bytes",
            "Limit on the node's keys and values, in memory and on disk. 0: no limit.",
        ),
    ] = 0
    maxmemory_policy: Annotated[
        Literal[
            "noeviction",
            "allkeys-lru",
            "allkeys-lfu",
            "allkeys-random",
            "volatile-lru",
            "volatile-lfu",
            "volatile-random",
            "volatile-ttl",
        ],
        describe_setting("choice", "Which keys to evict above maxmemory. noeviction refuses writes instead."),
    ] = "noeviction"
    log_bytes_max: Annotated[
        int,
        Meta(ge=1 * MIB, le=1024 * GIB),
        describe_setting("bytes", "Log size per worker that triggers a checkpoint. The log grows on while that runs."),
    ] = 256 * MIB
    txn_rows_max: Annotated[
        int,
        Meta(ge=100, le=1_000_000),
        describe_setting("rows", "Rows per checkpoint transaction. Bounds disk stalls."),
    ] = 10_000
    txn_bytes_max: Annotated[
        int,
        Meta(ge=64 * KIB, le=1 * GIB),
        describe_setting("bytes", "Size of a checkpoint transaction. A vShard with more dirty rows is written twice."),
    ] = 32 * MIB
    pause_us: Annotated[
        int, Meta(ge=0, le=1_000_000), describe_setting("µs", "Pause between checkpoint transactions, for log syncs.")
    ] = 1_000
    page_bytes: Annotated[
        Annotated[int, Meta(ge=4 * KIB, le=32 * KIB)] | Auto,
        describe_setting(
            "bytes",
            "Page size of new stores, and after compact: a power of two. "
            "auto: 32 KiB where LMDB and the disk's size allow it, and compact keeps a store's own.",
        ),
    ] = "auto"
    preload_bytes_max: Annotated[
        Annotated[int, Meta(ge=0, le=16_384 * GIB)] | Auto,
        describe_setting(
            "bytes", "Largest store per worker that is read into the page cache after a start. auto: what fits."
        ),
    ] = "auto"
    fetch_threads: Annotated[
        int,
        Meta(ge=0, le=64),
        describe_setting(
            "threads", "Disk reads in flight per worker. 0: the worker reads by itself, and all its clients wait."
        ),
    ] = 32
    scrub_interval_s: Annotated[
        int,
        Meta(ge=0, le=366 * 86_400),
        describe_setting("s", "Time between scrubs, which read all stored rows to find damage. 0: only on command."),
    ] = 7 * 86_400
    scrub_bytes_per_s: Annotated[
        int,
        Meta(ge=1024),
        describe_setting("bytes", "Keys and values that a scrub reads per second, in all workers together."),
    ] = 16 * MIB
    fetch_delay_us: Annotated[
        int,
        Meta(ge=0, le=600_000_000),
        describe_setting(
            "µs", "For tests: simulates a slow disk. Each fetch takes 0.5 to 1.5 times this long, at random."
        ),
    ] = 0


class IndexSection(Struct, frozen=True):
    """Search indexes, which each worker's sidecar process holds."""

    memory_bytes_max: Annotated[
        Annotated[int, Meta(ge=1 * MIB, le=16_384 * GIB)] | Auto,
        describe_setting(
            "bytes",
            "Memory for the indexes of one worker, and again for its SQL tables. Above it, queries get OVERLOAD. auto "
            "is a quarter of the rows' memory, which the workers share by need. A number is not checked against the "
            "node's budget. The graphs of large vector sets may take as much.",
        ),
    ] = "auto"
    vector_set_members_min: Annotated[
        int,
        Meta(ge=0, le=1 << 32),
        describe_setting("members", "Size from which VSIM searches a vector set in a graph. 0: VSIM is always exact."),
    ] = 5000


class SqlSection(Struct, frozen=True):
    """Connections that use the PostgreSQL protocol."""

    bind: Annotated[str, describe_setting("address", "Address to listen on. Empty: as for [clients].")] = ""
    port: Annotated[Port, describe_setting("port", "Port for PostgreSQL clients, usually 5432. 0: off.")] = 0
    connections_max: Annotated[
        int,
        Meta(ge=1, le=10_000),
        describe_setting(
            "connections", "Limit on the node's PostgreSQL connections. A few more may be administrators."
        ),
    ] = 100
    scram: Annotated[
        bool, describe_setting("flag", "Log in by SCRAM-SHA-256. Each password must then be set again.")
    ] = False
    database_aliases: Annotated[
        list[str], describe_setting("names", "Further names of the main database, which is called nodedb or postgres.")
    ] = []
    unload_after_s: Annotated[
        int,
        Meta(ge=0, le=31_536_000),
        describe_setting(
            "s", "A large owned table leaves memory after this time without a scan, on any port. 0: never."
        ),
    ] = 600


class GraphSection(Struct, frozen=True):
    """Limits of graph queries. Use the same values on all nodes."""

    timeout_ms: Annotated[
        int,
        Meta(ge=1, le=86_400_000),
        describe_setting(
            "ms", "Time limit of a query without TIMEOUT. GRAPH.BULK and GRAPH.CONSTRAINT get ten times as much."
        ),
    ] = 30_000
    rows_max: Annotated[
        int,
        Meta(ge=1, le=1_000_000_000),
        describe_setting("rows", "Rows that a query may hold to sort, group, change or return."),
    ] = 2_000_000
    cache_bytes_max: Annotated[
        int,
        Meta(ge=1 * MIB, le=1024 * GIB),
        describe_setting(
            "bytes", "Cache of nodes and relationships per worker. The node's memory budget may allow less."
        ),
    ] = 256 * MIB


class SeriesSection(Struct, frozen=True):
    """Object storage for old time series samples. Use the same values on all nodes."""

    cold_url: Annotated[
        str,
        describe_setting(
            "url",
            "Destination of old samples: s3://bucket/prefix, or a file:///directory shared by all nodes. Empty: off.",
        ),
    ] = ""
    cold_after_s: Annotated[
        int,
        Meta(ge=0, le=100 * 366 * 86_400),
        describe_setting("s", "Age, relative to the newest sample of its series, at which a sample is moved."),
    ] = 30 * 86_400
    cold_keep_s: Annotated[
        int,
        Meta(ge=86_400, le=100 * 366 * 86_400),
        describe_setting("s", "How long unreferenced objects are kept. Match it to your backup retention."),
    ] = 30 * 86_400
    cold_memory_bytes_max: Annotated[
        int,
        Meta(ge=1 * MIB, le=1024 * GIB),
        describe_setting("bytes", "Cache of old samples per worker. One command may use half of it."),
    ] = 128 * MIB


class RingSection(Struct, frozen=True):
    """Shared-memory rings between the processes of the node."""

    bytes: Annotated[
        Annotated[int, Meta(ge=32 * KIB, le=64 * MIB)] | Auto,
        describe_setting(
            "bytes",
            "Size of each ring, a power of two. Each ordered pair of processes has one. auto: 1 MiB, or less so that "
            "all fit into 32 MiB or 2 MiB per process.",
        ),
    ] = "auto"
    overflow_bytes: Annotated[
        int,
        Meta(ge=1 * MIB, le=4 * GIB),
        describe_setting(
            "bytes",
            "Queue per peer for a full ring. Clients pause when unanswered commands fill half of it.",
        ),
    ] = 64 * MIB


class PlacementSection(Struct, frozen=True):
    """The planner that moves groups between nodes. Give all nodes the same values: any of them may run it."""

    leader_zones: Annotated[
        list[str],
        describe_setting(
            "zones", "The first healthy one has the leaders and Sentinel's master. Empty: all zones lead."
        ),
    ] = []
    window_ms: Annotated[
        int,
        Meta(ge=1_000, le=3_600_000),
        describe_setting("ms", "Interval at which load is measured and a plan is made."),
    ] = 30_000
    busy_percent: Annotated[
        int, Meta(ge=1, le=100), describe_setting("% of a core", "Load is moved only off workers above this.")
    ] = 60
    disk_high_percent: Annotated[
        int, Meta(ge=1, le=100), describe_setting("% of the disk", "Replicas move off a node with a fuller disk.")
    ] = 90
    disk_target_percent: Annotated[
        int, Meta(ge=1, le=100), describe_setting("% of the disk", "Only a repair may fill a node's disk further.")
    ] = 80
    target_silent_ms: Annotated[
        int,
        Meta(ge=1_000, le=86_400_000),
        describe_setting("ms", "A move is undone if its target is silent for this long."),
    ] = 60_000
    stall_ms: Annotated[
        int,
        Meta(ge=1_000, le=86_400_000),
        describe_setting(
            "ms", "A move without progress is undone after this long, plus a second per 2 MiB of the group."
        ),
    ] = 600_000
    slow_disk_ms: Annotated[
        int,
        Meta(ge=0, le=60_000),
        describe_setting("ms", "A node is slow if its syncs take longer than this, and 8 times its peers'. 0 = never."),
    ] = 100
    slow_link_ms: Annotated[
        int,
        Meta(ge=0, le=60_000),
        describe_setting("ms", "Like slow_disk_ms, for the nearest peer's round trip. 0 = never."),
    ] = 250
    slow_loss_percent: Annotated[
        int,
        Meta(ge=0, le=100),
        describe_setting("% of packets", "Like slow_disk_ms, for the loss on the node's best link. 0 = never."),
    ] = 5
    flapping_wait_ms: Annotated[
        int,
        Meta(ge=0, le=3_600_000),
        describe_setting("ms", "A node that fails twice in ten minutes waits this long before it leads. 0 = no wait."),
    ] = 30_000
    copy_bytes_per_s: Annotated[
        int,
        Meta(ge=1 * MIB, le=1024 * GIB),
        describe_setting(
            "bytes", "Snapshot bytes that the node sends per second. Sending workers share it, with 1 MiB at least."
        ),
    ] = 256 * MIB


class SwimSection(Struct, frozen=True):
    """How nodes find out which of them are alive. Give all nodes the same value."""

    period_ms: Annotated[
        int,
        Meta(ge=100, le=60_000),
        describe_setting(
            "ms", "Interval between a node's probes. Keep it well above twice the round trip between nodes."
        ),
    ] = 1_000


class SuperviseSection(Struct, frozen=True):
    """How the supervisor restarts and stops processes."""

    backoff_first_ms: Annotated[
        int,
        Meta(ge=1, le=60_000),
        describe_setting("ms", "Delay before the second consecutive restart. The first is immediate."),
    ] = 100
    backoff_max_ms: Annotated[
        int, Meta(ge=1, le=600_000), describe_setting("ms", "The delay doubles up to this limit.")
    ] = 5_000
    stable_ms: Annotated[
        int,
        Meta(ge=100, le=3_600_000),
        describe_setting("ms", "Uptime after which a process's restart delay is reset."),
    ] = 10_000
    stall_ms: Annotated[
        int,
        Meta(ge=1_000, le=600_000),
        describe_setting("ms", "A process whose loop is blocked for this long is restarted."),
    ] = 10_000
    unready_ms: Annotated[
        int,
        Meta(ge=0, le=60_000),
        describe_setting("ms", "Time after SIGTERM in which /readyz fails, but clients are still accepted and served."),
    ] = 0
    drain_ms: Annotated[
        int,
        Meta(ge=100, le=60_000),
        describe_setting("ms", "Time from the end of unready_ms until remaining processes are killed."),
    ] = 8_000


class LogSection(Struct, frozen=True):
    """The log, on standard error."""

    level: Annotated[
        Literal["debug", "info", "warning", "error"], describe_setting("choice", "info logs starts, stops and faults.")
    ] = "info"
    format: Annotated[
        Literal["logfmt", "json"], describe_setting("choice", "logfmt: name=value pairs. json: one object per line.")
    ] = "logfmt"


class ReadsSection(Struct, frozen=True):
    """Follower reads, for clients that send READONLY."""

    stale_ms: Annotated[
        int,
        Meta(ge=0, le=STALE_MS_MAX),
        describe_setting("ms", "Maximum staleness of a follower read. 0: always read from the leader."),
    ] = 0


class MirrorSection(Struct, frozen=True):
    """How this node serves the cluster's archive and its mirrors."""

    port: Annotated[
        int, Meta(ge=0, le=65_535), describe_setting("port", "Opened when first needed. 0: [peers] port + 2.")
    ] = 0
    quic: Annotated[bool, describe_setting("flag", "Accept mirrors by QUIC as well as by TCP.")] = True
    rate_bytes_per_s: Annotated[
        int,
        Meta(ge=64 * 1024, le=1024 * GIB),
        describe_setting("bytes/s", "Rows and log that this node sends to all receivers."),
    ] = 64 * MIB
    log_bytes_max: Annotated[
        int,
        Meta(ge=0, le=1 << 50),
        describe_setting("bytes", "Log kept for receivers that are behind. 0: a tenth of the disk."),
    ] = 0


class KeysSection(Struct, frozen=True):
    """Key families, which keep related keys in one vShard. They are fixed when a directory or cluster is created."""

    families: Annotated[
        list[str], describe_setting("rules", 'Your own families, such as "jobs:*", "failed=jobs:" or "cart:<user>:*".')
    ] = []
    built_in_families: Annotated[
        Literal["auto", "on", "off"],
        describe_setting(
            "choice", "The families of well-known job queues. auto: on for new data, and as stored for old data."
        ),
    ] = "auto"


class Config(Struct, frozen=True):
    """A node's configuration. Field names are the section names of the file."""

    node: NodeSection = NodeSection()
    clients: ClientsSection = ClientsSection()
    http: HttpSection = HttpSection()
    peers: PeersSection = PeersSection()
    rdma: RdmaSection = RdmaSection()
    cpu: CpuSection = CpuSection()
    wal: WalSection = WalSection()
    store: StoreSection = StoreSection()
    keys: KeysSection = KeysSection()
    index: IndexSection = IndexSection()
    sql: SqlSection = SqlSection()
    graph: GraphSection = GraphSection()
    series: SeriesSection = SeriesSection()
    reads: ReadsSection = ReadsSection()
    ring: RingSection = RingSection()
    placement: PlacementSection = PlacementSection()
    swim: SwimSection = SwimSection()
    mirror: MirrorSection = MirrorSection()
    supervise: SuperviseSection = SuperviseSection()
    log: LogSection = LogSection()

    @property
    def clients_bind(self) -> str:
        return self.clients.bind or self.node.bind

    @property
    def sql_bind(self) -> str:
        return self.sql.bind or self.clients_bind

    @property
    def peers_bind(self) -> str:
        return self.peers.bind or self.node.bind

    @property
    def http_bind(self) -> str:
        return self.http.bind or self.node.bind


ANYWHERE = {"0.0.0.0", "::"}
MULTICAST = re.compile(r"2(2[4-9]|3\d)\.")


def host_and_port(text: str) -> tuple[str, int]:
    """Parses HOST:PORT. Raises ValueError."""
    host, _, port = text.strip().rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not spelling.is_host(host) or not port.isdecimal() or not 0 < int(port) < 65536:
        raise ValueError(f"{text} is not HOST:PORT")
    return host, int(port)


def _are_distinct_zones(names: list[str]) -> bool:
    return len({name for name in names if name and re.match(ZONE_PATTERN, name)}) == len(names)


def cross_setting_errors(config: Config) -> Iterator[str]:
    """Checks the settings against each other, and yields a message for each conflict."""
    clients, wal, store, ring, supervise = config.clients, config.wal, config.store, config.ring, config.supervise
    peers = config.peers
    rules = (
        (_are_distinct_zones(config.placement.leader_zones), "[placement] leader_zones needs distinct names of zones"),
        (
            not config.node.announce or spelling.is_host(config.node.announce),
            f"[node] announce: {config.node.announce} is not a host name or address; do not include a port",
        ),
        (bool(peers.secret_file or not peers.founders), "[peers] founders needs secret_file"),
        (bool(peers.founders or peers.seeds or not peers.secret_file), "[peers] secret_file needs founders or seeds"),
        (
            len(set(peers.founders)) == len(peers.founders) != 1,
            "[peers] founders must name at least two nodes, each once: a single one cannot tell that its disk was lost",
        ),
        (not clients.standalone or clients.mode == "forward", '[clients] standalone needs mode = "forward"'),
        (clients.query_bytes_max >= ENTRY_BYTES_MAX, "[clients] query_bytes_max must hold the largest command, 17 MiB"),
        (clients.output_bytes_max >= ENTRY_BYTES_MAX, "[clients] output_bytes_max must hold the largest value, 17 MiB"),
        (
            wal.segment_bytes > ENTRY_BYTES_MAX + BATCH_BYTES_MAX,
            "[wal] segment_bytes must hold the largest entry, 17 MiB",
        ),
        (
            (config.http.tls_cert == "") == (config.http.tls_key == ""),
            "[http] tls_cert and tls_key must be set together",
        ),
        (
            clients.tls == "off" or (clients.tls_cert != "" and clients.tls_key != ""),
            "[clients] tls needs tls_cert and tls_key",
        ),
        (
            clients.tls == "off" or clients.tls_auth_clients == "no" or clients.tls_ca != "",
            "[clients] tls_auth_clients needs tls_ca",
        ),
        (
            clients.tls_crl == "" or (clients.tls != "off" and clients.tls_auth_clients != "no"),
            "[clients] tls_crl needs tls and tls_auth_clients",
        ),
        (ring.bytes == "auto" or ring.bytes & (ring.bytes - 1) == 0, "[ring] bytes must be a power of two"),
        (
            ring.overflow_bytes >= 2 * ENTRY_BYTES_MAX,
            "[ring] overflow_bytes must hold the largest entry twice, 34 MiB: half is for commands, half for replies",
        ),
        (
            store.memory_bytes_max == "auto" or store.memory_bytes_max >= 2 * store.dirty_bytes_max,
            "[store] memory_bytes_max must be at least twice dirty_bytes_max: one half fills while the other is "
            "written",
        ),
        (
            supervise.backoff_first_ms <= supervise.backoff_max_ms,
            "[supervise] backoff_first_ms must not be above backoff_max_ms",
        ),
        (
            config.series.cold_url == "" or STORAGE.match(config.series.cold_url) is not None,
            "[series] cold_url must be file:///directory or s3://bucket/prefix",
        ),
        (
            config.cpu.control_core == "auto" or config.cpu.control_core not in config.cpu.reserved,
            "[cpu] control_core must not be one of the reserved cores",
        ),
    )
    yield from (line for holds, line in rules if not holds)
    yield from _peer_address_errors(config.peers)
    yield from _sentinel_setting_errors(clients)
    try:
        check_families(config.keys.families)
    except ValueError as error:
        yield f"[keys] families: {error}"
    yield from port_conflicts(config, config.cpu.workers if isinstance(config.cpu.workers, int) else 1)


def _peer_address_errors(peers: PeersSection) -> Iterator[str]:
    multicast = [peers.multicast] if peers.multicast else []
    for name, places in {"seeds": peers.seeds, "founders": peers.founders, "multicast": multicast}.items():
        for place in places:
            try:
                host, _ = host_and_port(place)
            except ValueError as error:
                yield f"[peers] {name}: {error}"
            else:
                if name == "multicast" and not MULTICAST.match(host):
                    yield f"[peers] multicast: {host} is not a multicast address (224.0.0.0 to 239.255.255.255)"


def parse_announced_ports(entries: list[str]) -> dict[int, int]:
    """Parses OUTER:INNER entries into a map from own ports to those announced to Sentinel clients. Raises
    ValueError."""
    found = {}
    for entry in entries:
        pair = re.fullmatch(r"([1-9][0-9]{0,4}):([1-9][0-9]{0,4})", entry.strip())
        if pair is None or int(pair[1]) > 65535:
            raise ValueError(f"{entry} is not OUTER:INNER, such as 16379:6379")
        outer, inner = int(pair[1]), int(pair[2])
        if inner in found:
            raise ValueError(f"port {inner} is mapped twice")
        found[inner] = outer
    return found


def _sentinel_setting_errors(clients: ClientsSection) -> Iterator[str]:
    if clients.sentinel_port and clients.mode == "moved":
        yield '[clients] sentinel_port needs mode = "forward", because Sentinel clients do not follow MOVED'
    if clients.sentinel_announce and not spelling.is_host(clients.sentinel_announce):
        advice = "ports belong in sentinel_announce_ports"
        yield f"[clients] sentinel_announce: {clients.sentinel_announce} is not a host name or address; {advice}"
    try:
        for inner in parse_announced_ports(clients.sentinel_announce_ports):
            if inner not in (clients.port, clients.tls_port, clients.sentinel_port):
                raise ValueError(f"{inner} is none of port, tls_port and sentinel_port")
    except ValueError as error:
        yield f"[clients] sentinel_announce_ports: {error}"


def port_conflicts(config: Config, workers: int) -> Iterator[str]:
    """Yields a message for each TCP or UDP port that two settings would use with this many workers."""
    clients, http, peers = config.clients, config.http, config.peers
    tcp = [("[clients] port", config.clients_bind, clients.port, 1)]
    tcp.append(("[clients] worker_port", config.clients_bind, clients.worker_port, workers))
    if clients.tls == "both":
        tcp.append(("[clients] tls_port", config.clients_bind, clients.tls_port, 1))
        tcp.append(("[clients] tls_worker_port", config.clients_bind, clients.tls_worker_port, workers))
    tcp.append(("[clients] sentinel_port", config.clients_bind, clients.sentinel_port, 1))
    tcp.append(("[http] port", config.http_bind, http.port, 1))
    tcp.append(("[sql] port", config.sql_bind, config.sql.port, 1))
    udp = [("[peers] port", config.peers_bind, peers.port, 1)]
    udp.append(("[peers] worker_port", config.peers_bind, peers.worker_port, workers))
    for ranges in (tcp, udp):
        for i, (name, host, first, count) in enumerate(ranges):
            for other, other_host, other_first, other_count in ranges[:i]:
                shared = range(max(first, other_first), min(first + count, other_first + other_count))
                if first and other_first and shared and (host == other_host or {host, other_host} & ANYWHERE):
                    yield f"{name} and {other} both use port {shared[0]}; each needs its own"
