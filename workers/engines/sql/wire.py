"""The messages between a worker and its SQL process, and between SQL processes by way of their workers. Data only."""

from __future__ import annotations

from enum import IntEnum

from msgspec import Struct

from nodedb_node.config import ClientsSection
from nodedb_node.host.inboxes import Inbox
from workers.engines.sql.locks.leases import LockCall
from workers.engines.sql.locks.table import ListedLock, Owner
from workers.engines.sql.schema.table import Table
from workers.sidecar.wire import Share


class Dialect(Struct, frozen=True):
    """The settings that change what a statement means. All processes of a query use the same ones."""

    postgres: bool = False  # PostgreSQL's semantics instead of duckdb's
    zone: str = "UTC"  # duckdb's name for the time zone
    unprintable: tuple[str, ...] = ()  # families of types whose texts the client expects in a format that is lacking


DUCKDB = Dialect()  # the dialect of the command SQL


class Way(IntEnum):
    """How a statement has run, from the cheapest way on."""

    COMPILED = 0
    DUCKDB = 1  # on rows that indexes or keys have found
    SCAN = 2


UNVERIFIED = len(Way)  # the place of the counter for statements with unverified operations


# ---- from the worker ----


class OpenTables(Struct, frozen=True, tag="open"):
    """Replace the set of tables, given by feed position. Unchanged tables keep their rows. Reply: null."""

    tables: dict[int, Table]


class RunCommand(Struct, frozen=True, tag="ask"):
    """A client's statement. Reply: the reply, as bytes."""

    user: bytes
    text: str
    resp: int
    bytes_max: int  # the size limit of the reply
    begun: str = ""  # the client's BEGIN, after which it may expect ROLLBACK to undo writes
    client: str = ""  # for ACL LOG


class PeerRequest(Struct, frozen=True, tag="part"):
    """A request of another SQL process for these vShards. The request and its reply are msgpack."""

    question: bytes
    vshards: bytes


class GetTableStats(Struct, frozen=True, tag="measure"):
    """Request a table's statistics. Reply: TableStats."""

    table: int
    is_filled: bool  # the worker has sent all rows


class Reload(Struct, frozen=True, tag="reload"):
    """Announce that the rows of an evicted table are sent again. Reply: null."""

    table: int


class Unload(Struct, frozen=True, tag="unload"):
    """Forget a table's rows. The worker sends them again before the next scan. Reply: null."""

    table: int


class TableStats(Struct, frozen=True, array_like=True):
    """A table's statistics in one process. `refused` counts invalid values, and `full` says that it was evicted."""

    rows: int
    refused: int
    bytes: int
    full: bool
    wants_reload: bool = False


class Disconnect(Struct, frozen=True, tag="disconnect"):
    """End connections to the SQL port. Reply: their number."""

    user: bytes | None  # None: any
    address: str = ""  # this and the next fields filter as in CLIENT KILL
    local_address: str = ""
    age_s: int = 0
    only_unfinished: bool = False  # only those that listen, or have unread rows of a cursor or uncommitted writes


class SignalSession(Struct, frozen=True, tag="signal"):
    """Cancel a session's statement, or end the session. An SQL process sends it to its worker, which passes it on to
    the session's worker and process. Reply: SignalOutcome."""

    pid: int
    terminates: bool = False
    secret: bytes = b""  # of a cancel request, which has no user
    user: bytes | None = None
    is_administrator: bool = False  # set by the first worker


class SignalOutcome(IntEnum):
    NOT_FOUND = 0
    SENT = 1
    DENIED = 2


class ListSessions(Struct, frozen=True, tag="sessions"):
    """List sessions of the PostgreSQL port. Reply: SessionListing from a worker, a list of SessionInfo from a
    process."""

    user: bytes  # who asks


class SessionInfo(Struct, frozen=True, array_like=True):
    """A session of the PostgreSQL port. Times are seconds since 1970, or 0."""

    pid: int
    node: int
    owner: Owner  # its name in the lock table
    user: str
    database: str
    application: str
    host: str
    port: int
    state: str  # as in pg_stat_activity
    client_wait: str  # ClientRead, ClientWrite or empty
    query: str
    connected_s: float
    transaction_began_s: float
    query_began_s: float
    state_changed_s: float


class SessionListing(Struct, frozen=True):
    sessions: list[SessionInfo] = []
    locks: list[ListedLock] | None = None  # None without an answer from the lock table
    gaps: list[str] = []  # tells the user what is missing
    only_user: bytes | None = None  # the user who asked, unless it is an administrator

    def shows(self, session: SessionInfo | None) -> bool:
        """Whether the user may see a session and its locks. None stands for a holder that is not listed."""
        return self.only_user is None or (session is not None and session.user.encode() == self.only_user)


class ReclaimLocks(Struct, frozen=True, tag="reclaim"):
    """Reclaim all locks at the lock table of this term. Reply: null, when that is done."""

    term: int


class DrainSessions(Struct, frozen=True, tag="drain"):
    """End the sessions of the PostgreSQL port. Reply: null, when they have ended and their locks are released."""

    reason: str  # for the clients
    transactions_s: float  # after this time, open transactions are rolled back
    commits_s: float  # after this time, connections are closed even without their replies


ToSql = (
    OpenTables
    | RunCommand
    | PeerRequest
    | GetTableStats
    | Reload
    | Unload
    | Disconnect
    | SignalSession
    | ListSessions
    | ReclaimLocks
    | DrainSessions
)

# ---- from the SQL process ----


class ListVisible(Struct, frozen=True, tag="look"):
    """Request the tables that a user may read. Reply: Visible."""

    user: bytes
    names: frozenset[str] | None  # only tables with these names, in lower case; None: all
    block: int = 0  # the DDL transaction whose uncommitted definitions are included


class GetApplyLevel(Struct, frozen=True, tag="level"):
    """Request the apply level that the cluster uses. Reply: the number."""


class Visible(Struct, frozen=True, array_like=True):
    """The tables that a user may read, and the catalog names of all others."""

    tables: list[Table]
    hidden: list[str]
    blocks: dict[int, bool] = {}  # other DDL transactions on these names, and whether to wait for each
    adding: list[int] = []  # those of them that only writers and isolated transactions wait for


class Declare(Struct, frozen=True, tag="declare"):
    """CREATE TABLE or DROP TABLE. Reply: an error as its SQLSTATE, message and hint, [] if there was none, or the
    number of a block that has claimed the table."""

    user: bytes
    text: str
    block: int = 0  # the DDL transaction, or 0 to commit at once


class GetDefinitions(Struct, frozen=True, tag="newest"):
    """Request up-to-date definitions, regardless of permissions. Reply: a list of Table."""

    names: frozenset[str] | None  # in lower case; None selects all tables
    block: int | None = None  # the DDL transaction whose changes are included; None includes all


class Redefine(Struct, frozen=True, tag="redefine"):
    """Store the next versions of owned tables, all or none. Reply: as for Declare."""

    user: bytes
    tables: list[Table]
    removed: list[Table] = []  # dropped tables whose keys are all deleted
    is_trial: bool = False  # only check the user's rights
    block: int = 0


class ClaimTables(Struct, frozen=True, tag="claim"):
    """Claim these names for a block, and raise the versions of their tables. Reply: as for Declare."""

    block: int
    names: list[str]
    allows_reads: bool = False


class RestoreTables(Struct, frozen=True, tag="restore"):
    """Return a block's names to these definitions, or else to the committed ones. Reply: as for Declare."""

    block: int
    definitions: dict[str, Table | None]


class EndClaims(Struct, frozen=True, tag="end-claims"):
    """Keep or undo a block's definitions, and free their names. Reply: as for Declare."""

    block: int
    commits: bool


class ListChanges(Struct, frozen=True, tag="changes"):
    """Request the definitions that a DDL transaction has changed. Reply: Changes."""

    block: int


Changes = dict[str, tuple[Table | None, Table | None]]  # by name in lower case: the committed and the current table
CatalogChange = Declare | Redefine | ClaimTables | RestoreTables | EndClaims


class MayWrite(Struct, frozen=True, tag="may-write"):
    """Check a user's permission for these verbs on a table. Reply: Visible, which hides the table if it is denied."""

    user: bytes
    table: str  # in lower case
    verbs: list[str]
    block: int = 0  # the session's DDL transaction, or 0


class MayRun(Struct, frozen=True, tag="may-run"):
    """Check a user's permission for Redis commands, which must be known and have a valid arity. Reply: [], or the
    first denial as "command", "key" or "channel", and its name."""

    user: bytes
    commands: list[tuple[bytes, ...]]


class Denied(Struct, frozen=True, tag="denied"):
    """A statement was refused for lack of rights: note it in ACL LOG. Reply: null."""

    user: bytes
    client: str
    denied: tuple[str, ...]  # as in SqlError
    database: str = ""


class TimedStatement(Struct, frozen=True, array_like=True):
    """A statement that a client of the PostgreSQL port has run, without its parameters."""

    beginning: bytes
    size: int  # of its whole text
    took_us: int
    address: str
    application: str


class PortActivity(Struct, tag="activity"):
    """What the clients of the PostgreSQL port have done since the last such message. Reply: null."""

    statements: list[TimedStatement] = []
    locked: int = 0  # clients that wait for a lock now
    running: int = 0  # the other clients that wait for a statement
    locked_us: int = 0
    running_us: int = 0


class Gather(Struct, frozen=True, tag="gather"):
    """Send a request to the SQL processes of `shares`, or of all vShards if it is empty. Reply: a list of PeerReply."""

    tables: list[int]  # table numbers
    question: bytes
    shares: list[Share]


class PeerReply(Struct, frozen=True, array_like=True):
    """The answer of one process."""

    node: int
    worker: int
    answer: bytes


class GetRights(Struct, frozen=True, tag="rights"):
    """Request what a user may do with the tables, for the catalog. Reply: Rights."""

    user: bytes
    database: str = ""


class Rights(Struct, frozen=True):
    privileges: dict[str, list[str]]  # by catalog name, with PostgreSQL's names
    may_create: bool  # owned tables of any name in the database


class ListNames(Struct, frozen=True, tag="names"):
    """Reply: NameDirectory."""

    database: str
    block: int  # the DDL transaction whose uncommitted definitions are included
    is_complete: bool  # see `name_directory`


class ListDatabases(Struct, frozen=True, tag="databases"):
    """Reply: DatabaseListing."""


class DatabaseListing(Struct, frozen=True):
    main_names: list[str]
    created: dict[str, Table]  # their definitions, by name


class GetNodeState(Struct, frozen=True, tag="node-state"):
    """Reply: NodeState."""


class NodeState(Struct, frozen=True):
    started_ms: int
    is_mirror: bool


class GetPortConfig(Struct, frozen=True, tag="listen"):
    """Request the PostgreSQL port's settings. Reply: PortConfig, or null if the node has no such port."""


class PortConfig(Struct, frozen=True):
    """The address and limits of the PostgreSQL port."""

    host: str
    port: int
    connections_max: int
    clients: ClientsSection
    node: int
    worker: int
    inboxes: list[Inbox]  # by worker; the process has inherited these descriptors, and the next
    counts_fd: int
    is_restart: bool  # an earlier process of this worker may have left locks
    starts_with_others: bool  # it is the worker's first process, and the other workers start theirs too
    lock_inbox: Inbox | None = None  # inherited too: locks/shortcut.py


class PortOpened(Struct, frozen=True, tag="listening"):
    """Report that the process listens on the PostgreSQL port. Reply: null."""


class ScramProof(Struct, frozen=True, array_like=True):
    transcript: bytes  # the messages that it signs
    proof: bytes


class Authenticate(Struct, frozen=True, tag="enter"):
    """Authenticate a client. Reply: AuthResult."""

    user: str
    password: str | ScramProof | None
    address: str
    local: bool
    database: str = ""


class AuthResult(Struct, frozen=True, array_like=True):
    """The authenticated user, which is empty if a password is needed, or an error's SQLSTATE, message and hint."""

    user: str
    refused: list[str] = []
    database: str = ""  # empty for the main one
    scram: bytes = b""  # without a user, the salt for a login by SCRAM; after its proof, the server's signature


class Series(Struct, frozen=True, tag="series"):
    """Have the leader of a vShard answer a form of nd.series (csrc/commands/series/table.h). Reply: its reply."""

    vshard: int
    words: list[bytes]


ToWorker = (
    ListVisible
    | CatalogChange
    | GetApplyLevel
    | GetDefinitions
    | ListChanges
    | LockCall
    | MayRun
    | MayWrite
    | Denied
    | PortActivity
    | Gather
    | Series
    | SignalSession
    | ListSessions
    | GetRights
    | ListDatabases
    | ListNames
    | GetNodeState
    | GetPortConfig
    | PortOpened
    | Authenticate
)

# ---- between SQL processes ----


Place = tuple[int, int]  # a process's node and worker


Written = dict[int, tuple[list[str], bytes]]


class TakeSnapshot(Struct, frozen=True, tag="hold"):
    """Take a snapshot of these tables for one query. Reply: the row counts. If `engine` differs, they are a bare list,
    which disables fragments in every version."""

    moment: int
    tables: list[int]
    keep_ms: int
    engine: str = ""
    dialect: Dialect = DUCKDB
    keys: dict[int, list[str]] = {}  # restricts tables, by number, to these keys
    # By table: the keys that the query's transaction has written, and their new rows as an Arrow stream. They replace
    # the stored rows, but not in the counts. Versions with another `engine` may ignore it.
    written: Written = {}
    is_kept: bool = False  # for all queries of a transaction, which read it through ShareSnapshot


class RenewSnapshot(Struct, frozen=True, tag="renew"):
    """Keep a transaction's snapshot for this long from now. Reply: null."""

    moment: int
    keep_ms: int


class ShareSnapshot(Struct, frozen=True, tag="share"):
    """Give one query these tables of a transaction's snapshot. Reply: RowCounts."""

    moment: int
    kept_moment: int
    tables: list[int]
    keep_ms: int
    dialect: Dialect


class RowCounts(Struct, frozen=True):
    """The number of rows of each table in a snapshot."""

    rows: list[int]
    engine: str = ""  # the version string ENGINE in workers/engines/sql/database.py
    bytes: int = 0  # the approximate size of the rows


class Bucket(Struct, frozen=True, array_like=True):
    """One process's share of an input that is shuffled."""

    name: str  # the name of the input
    key: str  # a SELECT of the value over the input
    count: int  # the number of buckets
    number: int


class Scan(Struct, frozen=True, tag="scan"):
    """Fetch the next rows of a table or a fragment. Reply: Piece, which is empty while no rows are ready."""

    moment: int
    scan: int  # the scan's number within the query
    table: int = 0
    columns: list[str] | None = None  # None: all
    condition: bytes = b""  # a serialized Arrow filter, or empty for all rows
    bucket: Bucket | None = None


class Input(Struct, frozen=True, array_like=True):
    """A table that a statement reads. It has the rows of all processes, unless `stays` or `key` is set."""

    name: str  # the table's name in the statement
    table: Table
    rows: int  # the estimated row count
    stays: bool = False  # only the process's own rows
    key: str = ""  # the join key by which the rows are shuffled


class Fragment(Struct, frozen=True, tag="fragment"):
    """Run a statement over a share of the rows. Reply: the first Piece; the next ones are asked for as a Scan's."""

    moment: int
    scan: int
    text: str
    inputs: list[Input]
    places: list[Place]  # all processes that run it, in the order of their buckets


class Piece(Struct, frozen=True, array_like=True):
    """A batch of rows, as an Arrow IPC stream."""

    rows: bytes
    more: bool


class AddRows(Struct, frozen=True, tag="add"):
    """Add rows that an index has found to a snapshot, for fragments. It needs an equal `engine`. Reply: null."""

    moment: int
    table: Table
    rows: bytes  # an Arrow stream, or empty


class Release(Struct, frozen=True, tag="release"):
    """Release a query's snapshot. Reply: null."""

    moment: int


class FetchByKey(Struct, frozen=True, tag="pick"):
    """Fetch rows by key, for nodes at apply levels 8 and 9. Reply: Piece, which is empty and has `more` if they do not
    fit."""

    table: int
    keys: list[str]
    columns: list[int]  # column positions


Question = TakeSnapshot | ShareSnapshot | RenewSnapshot | Scan | Fragment | AddRows | Release | FetchByKey


# ---- between workers ----


class EndSqlClients(Struct, frozen=True, tag="sql-end"):
    """Ask a worker of this node to close connections of the PostgreSQL port. Reply: their number."""

    wanted: Disconnect
    share: Share


class RefreshCatalog(Struct, frozen=True, tag="sql-refresh"):
    """Have a worker fetch the newest definitions. Reply: null."""

    share: Share


class CallLockTable(Struct, frozen=True, tag="sql-locks"):
    """Forward a lock call to vShard 0's leader. Reply: LockReply."""

    call: LockCall
    share: Share


class AnnounceLockTable(Struct, frozen=True, tag="sql-lock-table"):
    """Have a worker's SQL process reclaim its locks. Reply: the numbers of the nodes that it knows."""

    term: int
    leader: tuple[int, int]  # the new table's node and worker
    share: Share


class AskTables(Struct, frozen=True, tag="sql"):
    """Forward a request to a worker's SQL process, after it has received all changes of `tables`."""

    tables: list[int]
    question: bytes
    share: Share
    # Takes the place of `question`. It is no request of its own, because older workers cannot decode unknown ones.
    about_sessions: ListSessions | SignalSession | None = None


class AnswerQuery(Struct, frozen=True, tag="sql query"):
    """Run a query for a node whose SQL process hangs. Reply: the client's reply, as bytes."""

    command: RunCommand
    share: Share
