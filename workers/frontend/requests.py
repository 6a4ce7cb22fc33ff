"""The requests that a node's workers send each other for commands that concern the whole node. Data only.

A request is a tagged msgpack map. The reply is msgpack too; each request's docstring gives its type.
"""

from typing import Union

from msgspec import Raw, Struct
from msgspec.msgpack import Decoder

from nodedb_node.native.costs import Cost
from nodedb_node.rpc.orders import CheckCollections, Scrub
from workers.engines import registry as engines
from workers.sidecar.wire import Routed, Share


class ClientFilter(Struct, frozen=True, omit_defaults=True):
    """Selects the clients that match all given fields. An omitted field matches every client."""

    ids: list[int] | None = None
    kind: str = ""  # normal or pubsub; master and replica match no client
    address: str = ""
    local_address: str = ""
    user: bytes | None = None
    but: int = 0  # a client id to exclude
    age_s: int = 0  # minimum age of the connection


class ListClients(Struct, frozen=True, tag="list"):
    """Lists a batch of connections from number `first` on. Reply: [[[id, line], …], the next `first`, or 0 at
    the end]."""

    wanted: ClientFilter
    first: int = 0


class KillClients(Struct, frozen=True, tag="end"):
    """Closes the matching clients. `own` is the requesting client, which closes only after its reply. Reply: [count,
    whether `own` matched]."""

    wanted: ClientFilter
    own: int


class Dismiss(Struct, frozen=True, tag="dismiss"):
    """Closes the shared ports' connections that were opened before a time, by CLOCK_BOOTTIME. Those with a pending
    reply stay open, unless `busy_too`. Reply: the number closed."""

    before_us: int
    busy_too: bool


class FindClient(Struct, frozen=True, tag="find"):
    """Finds a client by id. Reply: its connection number in the worker, or -1."""

    id: int


class Unblock(Struct, frozen=True, tag="unblock"):
    """Unblocks a client. Reply: whether it was blocked."""

    id: int
    error: bool


class Pause(Struct, frozen=True, tag="pause"):
    """Pauses clients until `until_us`, by CLOCK_BOOTTIME, which all workers share. Reply: null."""

    what: int
    until_us: int


class ChangeSettings(Struct, frozen=True, tag="change"):
    """Changes live settings, given by Redis's names. Reply: null."""

    values: dict[str, int]


class GetSlowlog(Struct, frozen=True, tag="slow"):
    """Reads the slow log, and clears it if `reset`. Reply: [SlowCommand, …], newest first."""

    reset: bool = False


class SlowCommand(Struct, frozen=True, array_like=True):
    """An entry of the slow log."""

    id: int
    at_s: int
    took_us: int
    arguments: list[bytes]
    client: int  # 0 if no client sent the command
    address: str  # empty if the client is connected to another worker
    name: bytes


class GetLatencyEvents(Struct, frozen=True, tag="latency"):
    """Reads LATENCY events, and clears those in `reset` ([] = all). Reply: {event: [largest ms, [[time in s,
    ms], …]]}."""

    reset: list[str] | None = None


class GetCommandStats(Struct, frozen=True, tag="commands"):
    """Reads the worker's command statistics. Reply: {command: CommandStats}."""


class ResetStats(Struct, frozen=True, tag="anew"):
    """Resets the worker's statistics in INFO. Reply: null."""


class StartProfile(Struct, frozen=True, tag="profile"):
    """Begins to record the costs of keys and clients. Reply: false if that profile is running already."""

    id: int  # 0 for HOTKEYS; otherwise a client's id, and the profile is dropped when its time is up
    ratio: int  # at least one in so many commands is timed
    duration_ms: int = 0  # 0 = until it is stopped
    count: int = 10  # how many keys and clients are wanted
    metrics: list[str] = []  # those that HOTKEYS shows
    slots: frozenset[int] = frozenset()  # empty = all


class ReadProfile(Struct, frozen=True, tag="profiled"):
    """Reads a profile, with the keys that `user` may read by `command`. Reply: Profile, or null if there is none."""

    id: int
    user: bytes
    command: str
    stops: bool = False
    drops: bool = False  # only a profile that has stopped is dropped


class Profile(Struct, frozen=True):
    """One worker's part of a profile."""

    options: StartProfile
    was_running: bool
    began_ms: int
    totals: dict[str, int]  # how much workers/frontend/profiler.py's totals have grown
    keys: list[tuple[tuple[int, bytes], Cost]]  # by database and name
    clients: list[tuple[int | str, Cost]]  # by id, or by description on the PostgreSQL port


class ScriptText(Struct, frozen=True, tag="script"):
    """Looks up a cached script by its hash. Reply: its source, or null."""

    sha: bytes


class ScriptsExist(Struct, frozen=True, tag="known"):
    """Checks which of these scripts are cached. Reply: a boolean for each hash."""

    hashes: list[bytes]


class FlushScripts(Struct, frozen=True, tag="forget"):
    """Clears the script cache. Reply: null."""


class GetSharedDocument(Struct, frozen=True, tag="shared"):
    """Reads a shared document (nodedb_node/membership/documents.py) from worker 0. Reply: [version, bytes]."""

    number: int


class ApplySharedDocument(Struct, frozen=True, tag="adopt"):
    """Delivers a new version of a shared document. Reply: null."""

    number: int
    version: int
    data: bytes


class BroadcastSharedDocument(Struct, frozen=True, tag="tell"):
    """Makes worker 0 send a shared document to other nodes. Reply: null, once all reachable nodes have it."""

    number: int
    version: int
    data: bytes


class CountKeys(Struct, frozen=True, tag="count-keys"):
    """Counts a database's keys in the share. Reply: their number."""

    db: int
    share: Share


class OpenKeyJournal(Struct, frozen=True, tag="open-journal"):
    """Begins to record which keys change: csrc/groups/vshard/key_journal.h. Reply: null."""

    token: int
    db: int
    pattern: bytes | None  # None: all keys of all databases, with their values
    share: Share


class TakeChangedKeys(Struct, frozen=True, tag="take-journal"):
    """Takes some keys from the journal. Reply: [their entries, whether more remain]."""

    token: int
    share: Share


class CloseKeyJournal(Struct, frozen=True, tag="close-journal"):
    """Reply: null."""

    token: int
    share: Share


SnapshotRequest = CountKeys | OpenKeyJournal | TakeChangedKeys | CloseKeyJournal


class PauseNode(Struct, frozen=True, tag="pause-node"):
    """Pauses the clients of all workers of the share's node. Reply: null."""

    what: int
    duration_ms: int
    share: Share


class VersionedRequest(Struct, frozen=True, tag="versioned"):
    """A search or SQL request with its sender's catalog version. versioned_requests.py describes the reply."""

    version: int
    share: Share
    request: Raw


Request = (
    ListClients
    | KillClients
    | Dismiss
    | FindClient
    | Unblock
    | Pause
    | ChangeSettings
    | GetSlowlog
    | GetLatencyEvents
    | GetCommandStats
    | ResetStats
    | StartProfile
    | ReadProfile
    | ScriptText
    | ScriptsExist
    | FlushScripts
    | GetSharedDocument
    | ApplySharedDocument
    | BroadcastSharedDocument
    | CheckCollections  # reply: Checked
    | Scrub  # reply: ScrubState
)

# Decodes any request between workers, including those that an engine declares.
DECODER: Decoder[Request | Routed] = Decoder(
    Union[(Request, SnapshotRequest, PauseNode, VersionedRequest, *engines.REQUESTS)]
)
