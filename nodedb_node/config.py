"""Every setting and limit of a node: one typed table with unit, default, bounds and reason; three sources, flags win.

Invariant: a Config that exists has passed its bounds and the relations between its limits. Reading files and the
environment is the caller's part: this file gets text and mappings. Sizes that are part of a format (key, value,
entry) are not settings; they are in csrc/base/nd.h, and a test compares the copies below with it.
"""

import re
from collections.abc import Iterator, Mapping
from types import UnionType
from typing import Annotated, Any, Literal, NamedTuple, Union, get_args, get_origin, get_type_hints

import msgspec
from msgspec import Meta, Struct

from nodedb_node import spelling

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB

VALUE_BYTES_MAX = 16 * MIB
ENTRY_BYTES_MAX = 17 * MIB
BATCH_BYTES_MAX = 1 * MIB
STALE_MS_MAX = 600_000  # fits into dest.stale (csrc/engine/dest.h)
WORKERS_MAX = 64  # each pair of processes has a ring: memory and looking at them grow with the square

STORAGE = re.compile(r"file:///[^?#]+|s3://[a-z0-9][a-z0-9.-]+(/[^?#]*)?")

Port = Annotated[int, Meta(ge=0, le=65535)]
Core = Annotated[int, Meta(ge=0, le=4095)]
Auto = Literal["auto"]


def about(unit: str, reason: str) -> Meta:
    """The unit of a key and the reason for its default; docs/configuration.md is made from both."""
    return Meta(title=unit, description=reason)


class NodeSection(Struct, frozen=True):
    """The node as a whole."""

    data_dir: Annotated[str, Meta(min_length=1), about("path", "everything the node keeps is below it")] = (
        "./nodedb-data"
    )
    bind: Annotated[str, Meta(min_length=1), about("address", "loopback until clients authenticate: no open doors")] = (
        "127.0.0.1"
    )
    announce: Annotated[
        str, about("host", "the name or address that clients and other nodes reach it by; empty = the bind address")
    ] = ""


class ClientsSection(Struct, frozen=True):
    """Connections that speak the Redis protocol."""

    bind: Annotated[str, about("address", "empty = [node] bind")] = ""
    port: Annotated[Port, about("port", "Redis's own; shared by all workers; 0 = any free one")] = 6379
    worker_port: Annotated[Port, about("port", "worker i listens on worker_port + i; 0 = any free ones")] = 7000
    mode: Annotated[
        Literal["forward", "moved"], about("choice", "the shared port forwards a foreign key or answers MOVED")
    ] = "forward"
    connections_max: Annotated[
        int,
        Meta(ge=1, le=1_000_000),
        about("connections", "of the node, as Redis's maxclients; each worker takes its share"),
    ] = 10_000
    query_bytes_max: Annotated[
        int, Meta(ge=1 * MIB, le=1 * GIB), about("bytes", "one connection's unparsed input; holds the largest command")
    ] = 32 * MIB
    output_bytes_max: Annotated[
        int,
        Meta(ge=1 * MIB, le=4 * GIB),
        about(
            "bytes",
            "one connection's unread replies; a pipeline waits before it, and a client that then reads nothing for "
            "deadline_ms is closed",
        ),
    ] = 64 * MIB
    password_file: Annotated[
        str,
        about("path", "the default user's password, on the first line; set at each start; empty = left as it is"),
    ] = ""
    users_file: Annotated[
        str,
        about("path", "users of the first start, as in Redis's ACL file; later starts keep what ACL SETUSER made"),
    ] = ""
    keyspace_events: Annotated[
        str,
        Meta(pattern=r"^[Ag$lshzxeKEtmdn]*$"),
        about(
            "letters", "which changes of keys are told to subscribers, as Redis's notify-keyspace-events; empty = none"
        ),
    ] = ""
    protected_mode: Annotated[
        bool, about("flag", "while the default user needs no password, clients come from loopback only")
    ] = True
    keepalive_s: Annotated[
        int,
        Meta(ge=0, le=32_767),
        about(
            "s", "a silent connection is asked for a sign of life; vanished clients give their place back; 0 = never"
        ),
    ] = 300
    auth_failures_max: Annotated[
        int,
        Meta(ge=1, le=1_000_000),
        about("failures", "per minute, address and worker; above it AUTH is refused unread for a while"),
    ] = 60
    auth_ms: Annotated[
        int,
        Meta(ge=0, le=3_600_000),
        about("ms", "a connection that has not authenticated by then is closed; 0 = never"),
    ] = 60_000
    tls: Annotated[
        Literal["off", "both", "only"],
        about("choice", "both = TLS on tls_port and tls_worker_port beside the plain ports; only = no port is plain"),
    ] = "off"
    tls_port: Annotated[Port, about("port", "as port, for TLS where plain ports exist too; 0 = any free one")] = 6380
    tls_worker_port: Annotated[
        Port, about("port", "as worker_port, for TLS where plain ports exist too; 0 = any free ones")
    ] = 8000
    tls_cert: Annotated[str, about("path", "PEM: the certificate and those between it and its authority")] = ""
    tls_key: Annotated[str, about("path", "PEM: the certificate's key, without a passphrase")] = ""
    tls_ca: Annotated[str, about("path", "PEM: authorities of clients' certificates")] = ""
    tls_crl: Annotated[
        str, about("path", "PEM: a revocation list of each authority of tls_ca; empty = no certificate is revoked")
    ] = ""
    tls_auth_clients: Annotated[
        Literal["no", "optional", "yes"],
        about("choice", "whether a client must show a certificate of tls_ca; passwords are asked all the same"),
    ] = "no"
    tls_handshake_ms: Annotated[
        int, Meta(ge=100, le=60_000), about("ms", "a TLS handshake not finished by then is ended")
    ] = 4_000
    tls_handshakes_max: Annotated[
        int, Meta(ge=1, le=100_000), about("handshakes", "at one time and worker; more are closed at the door")
    ] = 256
    deadline_ms: Annotated[
        int, Meta(ge=10, le=600_000), about("ms", "a command not done by then is answered -DEADLINE or -UNKNOWN")
    ] = 4_000
    script_ms_max: Annotated[
        int,
        Meta(ge=10, le=800),
        about(
            "ms",
            "CPU time of a script; one that takes more is stopped, and nothing of it is done. Its worker does nothing "
            "else meanwhile: other nodes would elect new leaders",
        ),
    ] = 500


class HttpSection(Struct, frozen=True):
    """Health, metrics and the admin page, served by the control process."""

    bind: Annotated[str, about("address", "empty = [node] bind")] = ""
    port: Annotated[Port, about("port", "0 = any free one")] = 6480
    token_file: Annotated[
        str,
        about("path", "the token asked of everyone but loopback, at least 16 bytes; empty = admin.token in data_dir"),
    ] = ""
    hosts: Annotated[
        list[str],
        about(
            "names", "under which loopback may ask without the token, besides addresses, localhost and the host name"
        ),
    ] = []
    tls_cert: Annotated[str, about("path", "PEM: HTTPS with this certificate; empty = plain HTTP")] = ""
    tls_key: Annotated[str, about("path", "PEM: the certificate's key, without a passphrase")] = ""


class PeersSection(Struct, frozen=True):
    """Connections between the nodes of a cluster: lanes over QUIC, one UDP port per process."""

    bind: Annotated[str, about("address", "empty = [node] bind")] = ""
    port: Annotated[Port, about("port", "UDP, of the control process; 0 = any free one")] = 6490
    worker_port: Annotated[Port, about("port", "UDP, worker i on worker_port + i; 0 = any free ones")] = 6500
    socket_bytes: Annotated[
        int,
        Meta(ge=128 * KIB, le=256 * MIB),
        about("bytes", "send and receive buffer of a UDP socket; above net.core.rmem_max only with CAP_NET_ADMIN"),
    ] = 8 * MIB
    gso: Annotated[bool, about("flag", "the kernel cuts and joins datagrams; switched off when a driver fails")] = True
    seeds: Annotated[
        list[str],
        about("HOST:PORT", "control processes to ask where the others are, when none is where it was; names will do"),
    ] = []
    multicast: Annotated[
        str,
        about("HOST:PORT", "where nodes on one network that miss others say where they are; empty = nowhere"),
    ] = "239.255.64.90:6491"
    security: Annotated[
        Literal["mtls", "insecure"],
        about("choice", "mtls = every peer shows a certificate; insecure = nobody is checked: anybody can be a peer"),
    ] = "mtls"
    certificate_days: Annotated[
        int, Meta(ge=1, le=825), about("days", "a node's certificate; renewed after two thirds, without an operator")
    ] = 30


class CpuSection(Struct, frozen=True):
    """Which cores the node uses, and how."""

    workers: Annotated[
        Annotated[int, Meta(ge=1, le=WORKERS_MAX)] | Auto,
        about("processes", "auto = allowed cores - 1, at least 1, at most one per group of the data directory"),
    ] = "auto"
    pin: Annotated[bool | Auto, about("choice", "auto = pin when a core is left for control, and no quota applies")] = (
        "auto"
    )
    control_core: Annotated[Core | Auto, about("core", "auto = the first allowed one that no worker needs")] = "auto"
    smt: Annotated[
        Literal["all", "one"], about("choice", "one = one worker per physical core; all = per hardware thread")
    ] = "one"
    numa: Annotated[bool, about("flag", "bind a pinned worker's memory to its core's node")] = True
    cores: Annotated[
        list[Core],
        about("cores", "the only ones the node uses: several nodes on one machine take some each; none = all"),
    ] = []
    reserved: Annotated[list[Core], about("cores", "left to the system and to other programs")] = []


class WalSection(Struct, frozen=True):
    """The write-ahead log of each worker."""

    segment_bytes: Annotated[
        int, Meta(ge=20 * MIB, le=1 * GIB), about("bytes", "zero-filled before use; recycled when compaction passed it")
    ] = 64 * MIB
    backend: Annotated[
        Literal["auto", "uring", "thread"], about("choice", "auto = io_uring where it is allowed, else a thread")
    ] = "auto"
    floor_bytes: Annotated[
        int,
        Meta(ge=1 * MIB, le=1024 * GIB),
        about("bytes", "free disk space below which writes are refused; deletes and the log's own marks go on"),
    ] = 128 * MIB


class StoreSection(Struct, frozen=True):
    """Rows in memory and on disk, of each worker."""

    dirty_bytes_max: Annotated[
        int,
        Meta(ge=64 * KIB, le=64 * GIB),
        about("bytes", "changed rows that start a checkpoint, per worker; less where memory is small"),
    ] = 64 * MIB
    memory_bytes_max: Annotated[
        Annotated[int, Meta(ge=1 * MIB, le=16_384 * GIB)] | Auto,
        about(
            "bytes",
            "rows kept in memory per worker; when changed ones take it all, writes wait for the checkpoint; auto = "
            "half of what machine and cgroup leave beside the processes themselves, shared by the workers",
        ),
    ] = "auto"
    maxmemory: Annotated[
        int,
        Meta(ge=0, le=1 << 60),
        about(
            "bytes",
            "keys and values of the node, in memory and on disk; maxmemory_policy says what happens above that; "
            "0 = any number",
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
        about("choice", "which keys are deleted above maxmemory; noeviction refuses writes instead"),
    ] = "noeviction"
    log_bytes_max: Annotated[
        int,
        Meta(ge=1 * MIB, le=1024 * GIB),
        about("bytes", "closed log segments that start a checkpoint, per worker; bounds what a restart reads"),
    ] = 256 * MIB
    txn_rows_max: Annotated[
        int, Meta(ge=100, le=1_000_000), about("rows", "of one checkpoint transaction; bounds its stall of the disk")
    ] = 10_000
    txn_bytes_max: Annotated[
        int,
        Meta(ge=64 * KIB, le=1 * GIB),
        about("bytes", "of one checkpoint transaction; a vShard with more changed rows is staged and written twice"),
    ] = 32 * MIB
    pause_us: Annotated[
        int, Meta(ge=0, le=1_000_000), about("µs", "rest between checkpoint transactions, left to the log's syncs")
    ] = 1_000


class IndexSection(Struct, frozen=True):
    """Search indexes, which a process beside each worker holds."""

    memory_bytes_max: Annotated[
        Annotated[int, Meta(ge=1 * MIB, le=16_384 * GIB)] | Auto,
        about(
            "bytes",
            "all indexes of one worker; one that needs more answers no queries until it is made anew; auto = a quarter "
            "of what the worker's rows may take",
        ),
    ] = "auto"


class SqlSection(Struct, frozen=True):
    """Connections that speak the PostgreSQL protocol. They come to worker 0, and see the tables of all."""

    bind: Annotated[str, about("address", "empty = as [clients] have it")] = ""
    port: Annotated[
        Port, about("port", "PostgreSQL's own is 5432; 0 = none: a node serves it only where it is wanted")
    ] = 0
    connections_max: Annotated[
        int, Meta(ge=1, le=10_000), about("connections", "more are refused; PostgreSQL's clients keep a pool of them")
    ] = 100


class SeriesSection(Struct, frozen=True):
    """Time series, whose old samples may lie in object storage. All nodes of a cluster have the same."""

    cold_url: Annotated[
        str,
        about(
            "url",
            "where old samples go: file:///directory, which all nodes share, or s3://bucket/prefix; empty = they stay",
        ),
    ] = ""
    cold_after_s: Annotated[
        int,
        Meta(ge=0, le=100 * 366 * 86_400),
        about("s", "a sample is old when the series has one that is newer by so much; most questions are about days"),
    ] = 30 * 86_400
    cold_keep_s: Annotated[
        int,
        Meta(ge=86_400, le=100 * 366 * 86_400),
        about("s", "what no series needs any more stays in storage so long: backups need it as long as you keep them"),
    ] = 30 * 86_400
    cold_memory_bytes_max: Annotated[
        int,
        Meta(ge=1 * MIB, le=1024 * GIB),
        about("bytes", "old samples that one worker keeps at hand; a command may need half of it"),
    ] = 128 * MIB


class RingSection(Struct, frozen=True):
    """Shared-memory rings between the processes of the node."""

    bytes: Annotated[
        int,
        Meta(ge=256 * KIB, le=64 * MIB),
        about("bytes", "one ring; there is one per ordered pair of processes; power of two"),
    ] = 1 * MIB
    overflow_bytes: Annotated[
        int,
        Meta(ge=1 * MIB, le=4 * GIB),
        about(
            "bytes",
            "waiting for a full ring, per peer; clients whose commands for a peer are above half of it unanswered wait",
        ),
    ] = 64 * MIB


class SuperviseSection(Struct, frozen=True):
    """How the supervisor treats its children."""

    backoff_first_ms: Annotated[
        int, Meta(ge=1, le=60_000), about("ms", "wait before the second restart in a row; the first is at once")
    ] = 100
    backoff_max_ms: Annotated[int, Meta(ge=1, le=600_000), about("ms", "the wait doubles up to this")] = 5_000
    stable_ms: Annotated[
        int, Meta(ge=100, le=3_600_000), about("ms", "a child that lived this long starts with no wait again")
    ] = 10_000
    stall_ms: Annotated[
        int,
        Meta(ge=1_000, le=600_000),
        about("ms", "a child without a loop turn for this long is killed and restarted"),
    ] = 10_000
    drain_ms: Annotated[
        int, Meta(ge=100, le=60_000), about("ms", "children that have not ended this long after SIGTERM are killed")
    ] = 8_000


class LogSection(Struct, frozen=True):
    """The log, on standard error."""

    level: Annotated[
        Literal["debug", "info", "warning", "error"], about("choice", "info tells starts, stops, faults")
    ] = "info"
    format: Annotated[
        Literal["logfmt", "json"], about("choice", "json = an object per line, for programs that collect logs")
    ] = "logfmt"


class ReadsSection(Struct, frozen=True):
    """Reads of clients that say READONLY."""

    stale_ms: Annotated[
        int,
        Meta(ge=0, le=STALE_MS_MAX),
        about("ms", "so old may values be that the connected node answers without the leader; 0 = they are the newest"),
    ] = 0


class Config(Struct, frozen=True):
    """A node's configuration. Field names are the section names of the file."""

    node: NodeSection = NodeSection()
    clients: ClientsSection = ClientsSection()
    http: HttpSection = HttpSection()
    peers: PeersSection = PeersSection()
    cpu: CpuSection = CpuSection()
    wal: WalSection = WalSection()
    store: StoreSection = StoreSection()
    index: IndexSection = IndexSection()
    sql: SqlSection = SqlSection()
    series: SeriesSection = SeriesSection()
    reads: ReadsSection = ReadsSection()
    ring: RingSection = RingSection()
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
    """ValueError: it is not written HOST:PORT."""
    host, _, port = text.strip().rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not spelling.is_host(host) or not port.isdecimal() or not 0 < int(port) < 65536:
        raise ValueError(f"{text} is not HOST:PORT")
    return host, int(port)


class ConfigError(ValueError):
    """Configuration that cannot be used; one line per problem."""

    def __init__(self, problems: list[str]) -> None:
        super().__init__("\n".join(problems))
        self.problems = problems


Sections = dict[str, dict[str, object]]


class Key(NamedTuple):
    """One row of the table, for docs, `config print` and messages."""

    section: str
    name: str
    hint: Any
    default: object
    unit: str
    reason: str

    @property
    def expected(self) -> str:
        return _expected(self.hint)


SECTIONS: dict[str, type[Struct]] = get_type_hints(Config)
_HINTS = {name: get_type_hints(section, include_extras=True) for name, section in SECTIONS.items()}


def keys() -> Iterator[Key]:
    """Every key in the order of the table."""
    for section, hints in _HINTS.items():
        defaults = SECTIONS[section]()
        for name, hint in hints.items():
            meta = _about(hint)
            yield Key(section, name, hint, getattr(defaults, name), meta.title, meta.description)


def _about(hint: Any) -> Any:
    return next(m for m in hint.__metadata__ if m.title is not None)


def resolve(text: str, file: str, env: Mapping[str, str], flags: Sections) -> Config:
    """Defaults < file < environment < flags; raises ConfigError with every problem found, not only the first."""
    problems: list[str] = []
    values: Sections = {name: {} for name in SECTIONS}
    for source in (_from_file(text, file, problems), _from_env(env, problems), _from_flags(flags, problems)):
        for section, pairs in source.items():
            values[section].update(pairs)
    if not problems:
        config = msgspec.convert(values, Config)
        problems = list(relations(config))
        if not problems:
            return config
    raise ConfigError(problems)


def relations(config: Config) -> Iterator[str]:
    """How limits depend on each other; yields a line for each relation that does not hold."""
    clients, wal, store, ring, supervise = config.clients, config.wal, config.store, config.ring, config.supervise
    rules = (
        (
            not config.node.announce or spelling.is_host(config.node.announce),
            f"[node] announce: {config.node.announce} is no name or address of this host; ports are not part of it",
        ),
        (clients.query_bytes_max >= ENTRY_BYTES_MAX, "[clients] query_bytes_max must hold the largest command, 17 MiB"),
        (clients.output_bytes_max >= ENTRY_BYTES_MAX, "[clients] output_bytes_max must hold the largest value, 17 MiB"),
        (
            wal.segment_bytes > ENTRY_BYTES_MAX + BATCH_BYTES_MAX,
            "[wal] segment_bytes must hold the largest entry, 17 MiB",
        ),
        (
            (config.http.tls_cert == "") == (config.http.tls_key == ""),
            "[http] tls_cert and tls_key go together",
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
        (ring.bytes & (ring.bytes - 1) == 0, "[ring] bytes must be a power of two"),
        (
            ring.overflow_bytes >= 2 * ENTRY_BYTES_MAX,
            "[ring] overflow_bytes must hold the largest entry twice, 34 MiB: half is for commands, half for replies",
        ),
        (
            store.memory_bytes_max == "auto" or store.memory_bytes_max >= 2 * store.dirty_bytes_max,
            "[store] memory_bytes_max must be at least twice dirty_bytes_max: one half fills while one is written",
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
    yield from _places(config.peers)
    yield from clashes(config, config.cpu.workers if isinstance(config.cpu.workers, int) else 1)


def _places(peers: PeersSection) -> Iterator[str]:
    for name, places in {"seeds": peers.seeds, "multicast": [peers.multicast] if peers.multicast else []}.items():
        for place in places:
            try:
                host, _ = host_and_port(place)
            except ValueError as error:
                yield f"[peers] {name}: {error}"
            else:
                if name == "multicast" and not MULTICAST.match(host):
                    yield f"[peers] multicast: {host} is no multicast address (224.0.0.0 to 239.255.255.255)"


def clashes(config: Config, workers: int) -> Iterator[str]:
    """TCP and UDP ports that the node would take twice, with so many workers; 0 clashes with nothing."""
    clients, http, peers = config.clients, config.http, config.peers
    tcp = [("[clients] port", config.clients_bind, clients.port, 1)]
    tcp.append(("[clients] worker_port", config.clients_bind, clients.worker_port, workers))
    if clients.tls == "both":
        tcp.append(("[clients] tls_port", config.clients_bind, clients.tls_port, 1))
        tcp.append(("[clients] tls_worker_port", config.clients_bind, clients.tls_worker_port, workers))
    tcp.append(("[http] port", config.http_bind, http.port, 1))
    tcp.append(("[sql] port", config.sql_bind, config.sql.port, 1))
    udp = [("[peers] port", config.peers_bind, peers.port, 1)]
    udp.append(("[peers] worker_port", config.peers_bind, peers.worker_port, workers))
    for ranges in (tcp, udp):
        for i, (name, host, first, count) in enumerate(ranges):
            for other, other_host, other_first, other_count in ranges[:i]:
                shared = range(max(first, other_first), min(first + count, other_first + other_count))
                if first and other_first and shared and (host == other_host or {host, other_host} & ANYWHERE):
                    yield f"{name} and {other} both take port {shared[0]}; each needs its own"


def _from_file(text: str, file: str, problems: list[str]) -> Sections:
    if not text.strip():
        return {}
    import tomllib  # only where a file is used: it takes as long to import as a node takes to read its directory

    try:
        raw = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        problems.append(f"{file}: not TOML: {error}")
        return {}
    values: Sections = {}
    for section, pairs in raw.items():
        where = f"{file} line {_line_of(text, section, None)}"
        if not isinstance(pairs, dict):
            found = _elsewhere(section)
            below = found[0] if found else _near(section, SECTIONS) or "node"
            problems.append(f"{where}: {section}: belongs below a line [{below}]")
            continue
        for name, value in pairs.items():
            where = f"{file} line {_line_of(text, section, name)}"
            _take(values, section, name, value, where, problems)
        if not pairs and section not in SECTIONS:
            _take(values, section, "", None, where, problems)
    return values


# Variables with the prefix that are not settings.
ENV_OTHER = frozenset({"NODEDB_CONFIG", "NODEDB_TEST_SEED"})

# NAME=value as Kubernetes tells every pod of a service named nodedb or nodedb-...; that of nodedb-http has the name of
# a setting, NODEDB_HTTP_PORT, and only its value tells them apart.
SERVICE_LINK = re.compile(
    r"NODEDB_(\w+_)?(SERVICE_HOST=|SERVICE_PORT(_\w+)?=|PORT_\d+_(TCP|UDP|SCTP)(_\w+)?=|PORT=(tcp|udp|sctp)://)"
)


def _from_env(env: Mapping[str, str], problems: list[str]) -> Sections:
    values: Sections = {}
    names = {f"NODEDB_{key.section}_{key.name}".upper(): key for key in keys()}
    for variable in sorted(env):
        if not variable.startswith("NODEDB_") or variable in ENV_OTHER:
            continue
        if SERVICE_LINK.match(f"{variable}={env[variable]}"):
            continue
        key = names.get(variable)
        if key is None:
            near = _near_variable(variable, names)
            if near:
                problems.append(f"{variable}: no such setting; did you mean {near}?")
        else:
            _take(values, key.section, key.name, env[variable], variable, problems)
    return values


def _from_flags(flags: Sections, problems: list[str]) -> Sections:
    values: Sections = {}
    for section, pairs in flags.items():
        for name, value in pairs.items():
            _take(values, section, name, value, "command line", problems)
    return values


def _take(values: Sections, section: str, name: str, value: object, where: str, problems: list[str]) -> None:
    """Check one value and keep it, or add a line that says where, what was expected, and the nearest known name."""
    if section not in SECTIONS:
        near = _near(section, SECTIONS)
        problems.append(f"{where}: [{section}]: no such section" + (f"; did you mean [{near}]?" if near else ""))
        return
    hint = _HINTS[section].get(name)
    if hint is None:
        near = _near_key(section, name)
        problems.append(f"{where}: [{section}] {name}: no such key" + (f"; did you mean {near}?" if near else ""))
        return
    try:
        types = [m.__origin__ if get_origin(m) is Annotated else m for m in _members(hint)]
        values.setdefault(section, {})[name] = msgspec.convert(spelling.meant(value, types, _about(hint).title), hint)
    except msgspec.ValidationError:
        problems.append(f"{where}: [{section}] {name}: expected {_expected(hint)}, got {_shown(value)}")


# The names that other programs (Redis, Docker, systemd) give to our settings.
OTHER_NAMES = {
    **dict.fromkeys(("cpus", "threads", "io_threads", "processes", "cpu_count"), "cpu.workers"),
    **dict.fromkeys(("cpuset", "cpuset_cpus", "affinity", "cpu_affinity", "cpuaffinity"), "cpu.cores"),
    **dict.fromkeys(("dir", "datadir", "data", "path"), "node.data_dir"),
    **dict.fromkeys(("host", "address", "listen"), "node.bind"),
    **dict.fromkeys(("maxclients", "max_connections"), "clients.connections_max"),
    **dict.fromkeys(("memory",), "store.memory_bytes_max"),
    **dict.fromkeys(("requirepass", "password"), "clients.password_file"),
    "port": "clients.port",
    "aclfile": "clients.users_file",
    "tcp_keepalive": "clients.keepalive_s",
    "loglevel": "log.level",
    "token": "http.token_file",
}


def _near(word: str, words: Mapping[str, object], cutoff: float = 0.5) -> str | None:
    import difflib  # only for messages

    found = difflib.get_close_matches(word, list(words), n=1, cutoff=cutoff)
    return found[0] if found else None


def _elsewhere(name: str) -> tuple[str, str] | None:
    """Section and key that a name means, whatever section it was given in."""
    plain = name.lower().replace("-", "_")
    if plain in OTHER_NAMES:
        section, _, key = OTHER_NAMES[plain].partition(".")
        return section, key
    found = [section for section, hints in _HINTS.items() if plain in hints]
    return (found[0], plain) if found else None


def _near_key(section: str, name: str) -> str | None:
    """The key that the name means, in this section or another, or the nearest of this one."""
    found = _elsewhere(name)
    if found:
        return found[1] if found[0] == section else f"[{found[0]}] {found[1]}"
    return _near(name, _HINTS[section])


def _near_variable(variable: str, names: Mapping[str, Key]) -> str | None:
    """The setting that a variable was meant to be; None: it has nothing to do with settings, as NODEDB_VERSION."""
    rest = variable.removeprefix("NODEDB_").lower()
    section, _, name = rest.partition("_")
    found = _elsewhere(rest) or (_elsewhere(name) if section in SECTIONS else None)
    if found:
        return f"NODEDB_{found[0]}_{found[1]}".upper()
    return _near(variable, names, 0.5 if section in SECTIONS else 0.85)


def strangers(env: Mapping[str, str]) -> list[str]:
    """Variables with the node's prefix that are no settings and not near one: passed over, and told of."""
    names = {f"NODEDB_{key.section}_{key.name}".upper() for key in keys()}
    ours = (name for name in sorted(env) if name.startswith("NODEDB_") and name not in ENV_OTHER)
    return [name for name in ours if name not in names and not SERVICE_LINK.match(f"{name}={env[name]}")]


def _line_of(text: str, section: str, name: str | None) -> int:
    """The line of a key (or of its section's header, or of a dotted key); 1-based, 1 when it cannot be told."""
    header = re.compile(rf"\s*\[\s*[\"']?{re.escape(section)}[\"']?\s*\]")
    key = None if name is None else re.compile(rf"\s*[\"']?{re.escape(name)}[\"']?\s*=")
    dotted = re.compile(rf"\s*{re.escape(section)}\s*(\.\s*{re.escape(name or '')}|=)")
    inside, found = False, 1
    for number, line in enumerate(text.splitlines(), 1):
        if header.match(line):
            inside, found = True, number
        elif re.match(r"\s*\[", line):
            inside = False
        elif (inside and key is not None and key.match(line)) or (not inside and dotted.match(line)):
            return number
    return found


def _members(hint: Any) -> list[Any]:
    """The plain types, Literals and Annotated bounds that a hint allows."""
    if get_origin(hint) is Annotated:
        inner, *metas = get_args(hint)
        bounds = [m for m in metas if m.ge is not None or m.min_length is not None]
        found = _members(inner)
        return [Annotated[m, bounds[0]] if bounds and get_origin(m) is not Annotated else m for m in found]
    if get_origin(hint) in (Union, UnionType):
        return [member for arg in get_args(hint) for member in _members(arg)]
    return [hint]


def _expected(hint: Any) -> str:
    words = []
    for member in _members(hint):
        base, bound = (member.__origin__, member.__metadata__[0]) if get_origin(member) is Annotated else (member, None)
        if get_origin(base) is Literal:
            words += [f'"{choice}"' for choice in get_args(base)]
        elif base is bool:
            words.append("true or false")
        elif base is int:
            words.append(f"an integer {bound.ge}..{bound.le}" if bound else "an integer")
        elif get_origin(base) is list:
            words.append(f"a list of: {_expected(get_args(base)[0])}")
        else:
            words.append("a string that is not empty" if bound else "a string")
    return " or ".join(words)


def _shown(value: object) -> str:
    text = f'"{value}"' if isinstance(value, str) else str(value).lower() if isinstance(value, bool) else str(value)
    return text if len(text) <= 80 else text[:77] + "..."


def to_toml(config: Config) -> str:
    """The configuration as a file that resolves to it, each key with its unit and reason."""
    lines = []
    for section, hints in _HINTS.items():
        lines.append(f"[{section}]")
        for key in keys():
            if key.section == section and key.name in hints:
                value = getattr(getattr(config, section), key.name)
                lines.append(f"{key.name} = {toml_value(value)}  # {key.unit}; {key.reason}")
        lines.append("")
    return "\n".join(lines)


def toml_value(value: object) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str):
        escaped = value.replace("\\", "\\\\").replace('"', '\\"')
        return f'"{escaped}"'
    if isinstance(value, list):
        return "[" + ", ".join(toml_value(item) for item in value) + "]"
    return str(value)
