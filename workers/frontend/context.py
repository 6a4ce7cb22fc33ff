"""The world as a handler sees it: the connection it answers, the node it is part of, calls to workers.

Invariant: handlers see the world through this protocol only, so they run in tests without a node.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from nodedb_node.native.scripts import Scripts
from nodedb_node.native.tracking import Receiver, Tracks
from nodedb_node.routing import view
from nodedb_node.routing.table import Route
from nodedb_node.routing.view import Member
from workers.acl.access import Access
from workers.engines.arrays.service import Arrays
from workers.engines.graph.service import Graphs
from workers.engines.registry import EngineCatalog
from workers.engines.search.service import Search
from workers.engines.sql.service import Sql
from workers.frontend.function_libraries import Functions, Libraries
from workers.frontend.requests import Request
from workers.frontend.server_info import Figures
from workers.frontend.shared_documents import SharedDocument
from workers.sidecar.wire import Routed


@dataclass(slots=True)
class Session:
    """The names and choices that CLIENT and HELLO set; the connection's number and generation find them."""

    gen: int
    name: bytes = b""
    lib_name: bytes = b""
    lib_ver: bytes = b""
    told: int = 0  # the client that hears of changes in its place
    prefixes: list[bytes] = field(default_factory=list)  # of keys that it follows
    functions_only: bool = False  # of a copy that it is about to take
    sql_begun: str = ""  # the statement SQL BEGIN, until its COMMIT or ROLLBACK


class Login(Protocol):
    """The part of a connection that AUTH and HELLO need. The Sentinel port has it too."""

    session: Session
    access: Access  # the worker's users

    @property
    def resp(self) -> int: ...
    def set_resp(self, resp: int) -> None: ...
    @property
    def authenticated(self) -> bool: ...
    async def authenticate(self, name: bytes, password: bytes, where: str) -> None:
        """Act as this user from now on; raises Denied."""


class Context(Login, Protocol):
    """One command of one connection."""

    conn: int
    node: int  # this one's number
    worker: int
    workers: int
    groups: int
    output_bytes_max: int  # a client is owed no more
    scripts: Scripts  # that the worker keeps
    search: Search  # the way to the worker's index process
    sql: Sql  # the way to its SQL process
    graphs: Graphs  # the way to its graph process
    arrays: Arrays  # the way to its array process
    indexes: SharedDocument[EngineCatalog]  # the declared ones
    functions: Functions  # that the worker knows
    libraries: SharedDocument[Libraries]
    closing: bool  # set by the handler: close once the reply is written

    @property
    def stale_ms(self) -> int:
        """How old the values may be that a connection reads which is READONLY and says no more."""

    def set_readonly(self, readonly: bool, stale_ms: int = 0) -> None: ...
    @property
    def db(self) -> int:
        """The connection's database."""

    def select(self, db: int) -> None: ...
    def set_quiet(self, quiet: int) -> None:
        """Replies that the connection wants: nodedb_node.native.clients.QUIET_…, 0 = all."""

    def tracks(self) -> Tracks:
        """How the connection follows keys."""

    def track(self, how: Tracks, to: Receiver, prefixes: list[bytes]) -> None:
        """Follow keys so from now on, with these prefixes too."""

    def cache_next(self) -> None:
        """CLIENT CACHING: the next command counts otherwise."""

    @property
    def user(self) -> bytes: ...
    @property
    def of_graphs(self) -> bool:
        """The connection belongs to the graph process."""

    def forget_user(self) -> None:
        """Act as a new connection does."""

    @property
    def shared_port(self) -> bool:
        """The client came by the port that all workers share."""

    def scope(self) -> range:
        """Workers that node-wide commands cover: all on the shared port, this one on its own port."""

    def routes(self) -> Sequence[Route]:
        """The node's routing table, by vShard."""

    @property
    def families(self) -> tuple[str, ...]:
        """The table of key families."""

    def covered(self) -> Sequence[range]:
        """The vShards of each group that commands about all keys cover, in key order: all groups on the shared port,
        and on a worker's port those that it leads."""

    def served(self) -> Sequence[range]:
        """Those of them that somebody leads now."""

    def copies(self) -> int:
        """Other nodes that have every write that was answered."""

    async def call(self, worker: int, vshard: int, argv: list[bytes]) -> bytes:
        """Run an internal command in a worker; its RESP2 reply."""

    async def transact(self, worker: int, vshard: int, argv: list[bytes]) -> bytes:
        """The same of a client's transaction; the reply is in the client's version of the protocol."""

    async def answer(self, name: str, argv: list[bytes], db: int) -> bytes:
        """The reply to another command of this connection, of which this one is made, in a database."""

    async def say(self, part: bytes) -> bool:
        """The next part of a long reply, once the client has taken most of what came before; False: it has gone."""

    async def ask_all(self, question: Request | Routed, answer: Any) -> list[Any]:
        """The answers of the node's workers, each one of this type; an error of one is raised."""

    async def ask_one(self, worker: int, question: Request | Routed, answer: Any) -> Any:
        """The answer of one of them."""

    async def ask_scope(self, question: Request | Routed, answer: Any) -> list[Any]:
        """The same of the workers that node-wide commands cover."""

    def members(self) -> list[Member]: ...
    @property
    def is_new(self) -> bool:
        """The worker has just started: it may not have heard yet who leads what."""

    @property
    def myself(self) -> str:
        """The id of the member that accepted the connection."""

    def role(self) -> view.Role:
        """The answer of ROLE: the shared port is a master, as it takes every write, a worker's port has its own
        role. All ports of a mirror are replicas."""

    def client_line(self) -> str:
        """CLIENT INFO's line."""

    def settings(self) -> Mapping[str, str]:
        """The settings that CONFIG GET knows, by Redis's names."""

    def info(self, figures: list[Figures], databases: list[tuple[int, int, int]]) -> Mapping[str, Mapping[str, object]]:
        """INFO's sections, in order, from what workers count and how many keys each database has."""

    def stop_node(self) -> None:
        """End the node as SIGTERM does: what was acknowledged is on the disk, and clients are answered."""
