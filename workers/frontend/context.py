"""The interface that command handlers use: their connection, the node's state, and calls to workers.

Invariant: handlers use only this protocol, so tests can run them without a node.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from nodedb_node.native.scripts import ScriptCache
from nodedb_node.native.tracking import InvalidationReceiver, TrackingMode
from nodedb_node.routing import view
from nodedb_node.routing.table import Route
from nodedb_node.routing.view import Member
from workers.acl.access import AccessControl
from workers.engines.arrays.service import ArrayService
from workers.engines.graph.service import GraphService
from workers.engines.registry import EngineCatalog
from workers.engines.search.service import SearchService
from workers.engines.sql.service import SqlService
from workers.frontend.function_libraries import FunctionRegistry, Libraries
from workers.frontend.requests import Request
from workers.frontend.server_info import WorkerStats
from workers.frontend.shared_documents import SharedDocument
from workers.frontend.snapshots import KeySnapshots
from workers.sidecar.wire import Routed


@dataclass(slots=True)
class Session:
    """The per-connection state that CLIENT and HELLO set, found by the connection's number and generation."""

    gen: int
    name: bytes = b""
    lib_name: bytes = b""
    lib_ver: bytes = b""
    told: int = 0  # id of the client to which invalidations are redirected
    prefixes: list[bytes] = field(default_factory=list)  # the key prefixes that the client tracks
    functions_only: bool = False  # the next SYNC sends only functions
    is_replica: bool = False  # the client has introduced itself as a Redis replica
    sql_begun: str = ""  # the client's SQL BEGIN statement, kept until COMMIT or ROLLBACK
    sql_has_defined: bool = False  # it has changed a definition since then


class Login(Protocol):
    """The part of a connection that AUTH and HELLO need. The Sentinel port has it too."""

    session: Session
    access: AccessControl  # the worker's users

    @property
    def resp(self) -> int: ...
    def set_resp(self, resp: int) -> None: ...
    @property
    def authenticated(self) -> bool: ...
    async def authenticate(self, name: bytes, password: bytes, where: str) -> None:
        """Authenticates the connection as this user. Raises Denied."""


class HandlerContext(Login, Protocol):
    """The context in which one command of one connection runs."""

    conn: int
    node: int  # this node's number
    worker: int
    workers: int
    groups: int
    output_bytes_max: int  # limit on a client's pending output
    scripts: ScriptCache  # the worker's script cache
    search: SearchService  # interface to the worker's index process
    sql: SqlService  # interface to the SQL process
    graphs: GraphService  # interface to the graph process
    arrays: ArrayService  # interface to the array process
    snapshots: KeySnapshots  # reads of all keys at one moment
    indexes: SharedDocument[EngineCatalog]  # the catalog of declared indexes and tables
    functions: FunctionRegistry  # the functions loaded in this worker
    libraries: SharedDocument[Libraries]
    closing: bool  # set by the handler: close once the reply is written

    @property
    def stale_ms(self) -> int:
        """The maximum staleness of reads after READONLY without an argument."""

    def set_readonly(self, readonly: bool, stale_ms: int = 0) -> None: ...
    def set_pipeline_order(self, order: str | None) -> None:
        """Takes a value of `[clients] pipeline_order`, or None for the node's setting."""

    @property
    def db(self) -> int:
        """The connection's database."""

    def select(self, db: int) -> None: ...
    def set_reply_mode(self, quiet: int) -> None:
        """Suppresses replies by a mode of nodedb_node.native.clients.QUIET_*, or enables them with 0."""

    def tracking_flags(self) -> TrackingMode:
        """Returns the connection's CLIENT TRACKING flags."""

    def set_tracking(self, how: TrackingMode, to: InvalidationReceiver, prefixes: list[bytes]) -> None:
        """Sets the connection's tracking mode, and adds these prefixes."""

    def apply_client_caching(self) -> None:
        """Applies CLIENT CACHING, which overrides OPTIN or OPTOUT for the next command."""

    @property
    def user(self) -> bytes: ...
    @property
    def is_graph_process(self) -> bool:
        """Whether the connection belongs to the graph process."""

    def reset_authentication(self) -> None:
        """Resets the connection's authentication to that of a new connection."""

    @property
    def shared_port(self) -> bool:
        """Whether the client connected to the port that all workers share."""

    @property
    def standalone(self) -> bool:
        """Whether the client's port answers as a single Redis, because of [clients] standalone."""

    def workers_in_scope(self) -> range:
        """Workers that node-wide commands cover: all on the shared port, this one on its own port."""

    def routes(self) -> Sequence[Route]:
        """The node's routing table, by vShard."""

    @property
    def key_families(self) -> tuple[str, ...]:
        """The table of key families."""

    def covered_groups(self) -> Sequence[range]:
        """The vShards of each group that commands about all keys cover, in key order: all groups on the shared port,
        and on a worker's port those that it leads."""

    def served_groups(self) -> Sequence[range]:
        """Returns the groups of `covered_groups` that currently have a leader."""

    def replica_count(self) -> int:
        """Returns the number of other nodes that have every acknowledged write."""

    async def call(self, worker: int, vshard: int, argv: list[bytes]) -> bytes:
        """Runs an internal command in a worker, and returns its RESP2 reply."""

    async def transact(self, worker: int, vshard: int, argv: list[bytes]) -> bytes:
        """Like `call`, for a client's transaction. The reply uses the client's protocol version."""

    def encode_flush(self, db: int) -> tuple[int, list[bytes]]:
        """As `Engine.encode_flush`."""

    async def run_nested(self, name: str, argv: list[bytes], db: int) -> bytes:
        """Runs a nested command of this connection in database `db`, and returns its reply."""

    async def send_reply_part(self, part: bytes) -> bool:
        """Sends the next part of a long reply, once the client has read most of the earlier ones. Returns False if the
        client has disconnected."""

    async def query_all_workers(self, question: Request | Routed, answer: Any) -> list[Any]:
        """Sends a request to all of the node's workers. Returns their replies as type `answer`, or raises an error
        reply."""

    async def query_worker(self, worker: int, question: Request | Routed, answer: Any) -> Any:
        """Like `query_all_workers`, for one worker."""

    async def query_workers_in_scope(self, question: Request | Routed, answer: Any) -> list[Any]:
        """Like `query_all_workers`, for the workers in `workers_in_scope`."""

    def members(self) -> list[Member]: ...
    @property
    def started_recently(self) -> bool:
        """Whether the worker started so recently that it may not know all leaders yet."""

    @property
    def member_id(self) -> str:
        """The id of the member that accepted the connection."""

    def role(self) -> view.Role:
        """Returns the reply to ROLE. The shared port is a master, since it accepts every write, and a worker's port
        has its own role. All ports of a mirror are replicas."""

    def metrics_of(self, worker: int) -> Any:
        """Any worker's nd_metrics, in shared memory."""

    def cores_of(self, worker: int) -> tuple[int, ...]:
        """The cores on which a worker may run."""

    def note_voluntary_wait(self) -> None:
        """Keeps the command's time out of the latency metrics, because the client has asked for it."""

    def client_line(self) -> str:
        """CLIENT INFO's line."""

    def settings(self) -> Mapping[str, str]:
        """The settings that CONFIG GET knows, by Redis's names."""

    def worker_stats(self) -> list[WorkerStats]:
        """The statistics of the workers that the port covers."""

    def info(
        self, figures: list[WorkerStats], databases: list[tuple[int, int, int]]
    ) -> Mapping[str, Mapping[str, object]]:
        """Builds INFO's sections from the workers' statistics and each database's key counts."""

    def stop_node(self) -> None:
        """Stops the node as SIGTERM does: acknowledged writes are on disk, and clients get their replies."""
