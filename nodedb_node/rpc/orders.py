"""The requests that operators may send to a running node, and their replies. Data only."""

from __future__ import annotations

from msgspec import Struct

from nodedb_node.membership.mirrors import ArchiveStatus, MirroringStatus, MirrorStatus
from nodedb_node.partition import VSHARDS


class CreateToken(Struct, frozen=True, tag="create token"):
    """Creates a join token that admits `uses` nodes within `seconds`."""

    uses: int = 1
    seconds: int = 3600


class JoinTokenInfo(Struct, frozen=True):
    """A join token. `token` is its secret, returned only at creation. `host` is this node's address, or "" if
    unknown."""

    id: str
    uses: int
    expires_s: int
    token: str = ""
    host: str = ""
    port: int = 0


class ListTokens(Struct, frozen=True, tag="list tokens"):
    """Requests the valid join tokens."""


class ListTokensReply(Struct, frozen=True):
    """The valid join tokens, without their secrets."""

    tokens: list[JoinTokenInfo]


class RevokeToken(Struct, frozen=True, tag="revoke token"):
    """Revokes a join token."""

    id: str


class ListJoins(Struct, frozen=True, tag="list joins"):
    """Asks for the audit records of all nodes that answer."""


class JoinRecord(Struct, frozen=True, kw_only=True):
    """One join request, or `count` equal ones. Times are seconds since 1970. It is stored, and sent between nodes."""

    first_s: int
    last_s: int
    count: int = 1
    token: str  # the token's id, "secret" for the cluster's secret, or empty if the request was unreadable
    address: str
    node_id: str = ""  # empty unless the request proved its token
    outcome: str  # "admitted", "refused", or "unknown" if the request was interrupted
    number: int = 0  # the node number, if the node was admitted
    reason: str = ""  # why the request was refused


class ListJoinsReply(Struct, frozen=True):
    """The audit records by the number of the node that keeps them, and the nodes whose records are missing."""

    records: dict[int, list[JoinRecord]]
    missing: list[int]


class DrainNode(Struct, frozen=True, tag="drain node"):
    """Makes a node hand over its groups, leave the cluster and exit. `stay` cancels that."""

    node: int
    stay: bool = False


class RemoveNode(Struct, frozen=True, tag="remove node"):
    """Removes a lost node, whose replicas are rebuilt elsewhere. `force` allows a group to lose its majority."""

    node: int
    force: bool = False


class BarNode(Struct, frozen=True, tag="bar node"):
    """Announces that a node will lose its certificate. It is refused if a group would then lose its majority."""

    node: int


class CheckNodeCanStop(Struct, frozen=True, tag="check stop"):
    """Checks that every group keeps a majority while the receiving node is stopped. It changes nothing."""


class SetWorkers(Struct, frozen=True, tag="set workers"):
    """Restarts a node with `count` workers."""

    node: int
    count: int


class TransferLeadership(Struct, frozen=True, tag="transfer group"):
    """Makes a node the group's preferred leader. Node 0 returns the choice to the planner."""

    group: int
    node: int


class MoveGroup(Struct, frozen=True, tag="move group"):
    """Moves the group's copy from one node to another, and pins the group."""

    group: int
    source: int
    target: int


class MoveStarted(Struct, frozen=True):
    """Confirms that a move was recorded. `epoch` identifies it among the group's moves."""

    epoch: int


class SplitGroup(Struct, frozen=True, tag="split group"):
    """Gives the group's vShards from `at` on to a new group; None: from its middle."""

    group: int
    at: int | None = None


class MoveVShard(Struct, frozen=True, tag="move vshard"):
    """Makes the vShard a pinned group of its own, which the target holds and leads."""

    vshard: int
    target: int


class SplitStarted(Struct, frozen=True):
    """Confirms that a split was recorded. `group` is the new group, or that of the vShard; `epoch` identifies its move,
    if any."""

    group: int
    epoch: int = 0


class CancelMove(Struct, frozen=True, tag="cancel move"):
    """Undoes the group's move."""

    group: int


class UnpinGroup(Struct, frozen=True, tag="unpin group"):
    """Lets the planner move the group again."""

    group: int


class PauseBalancing(Struct, frozen=True, tag="pause placement"):
    """Stops or resumes balancing by count and load."""

    paused: bool


class FinishUpgrade(Struct, frozen=True, tag="finish upgrade"):
    """Enables the new version's features, once every node runs it."""


class GatherReplicas(Struct, frozen=True, tag="gather groups"):
    """Makes the node replicate every group for the named backup. The extra replicas stay for a minute after the last
    request, or until all backups that requested them have ended."""

    backup: str
    ends: bool = False


class FindBackupIndexes(Struct, frozen=True, tag="find places"):
    """Requests each vShard's log index at a moment when no transaction is under way, for a backup."""


class BackupIndexes(Struct, frozen=True):
    """The last log index that a backup includes, for each vShard."""

    indexes: list[int]


class CheckCursor(Struct, frozen=True, array_like=True):
    """Where a check continues: the vShard, and the place in it as csrc/commands/cmd_check.h has it."""

    vshard: int = 0
    part: int = 0
    rows: int = 0
    key: int = 0
    pages: int = 0

    def __post_init__(self) -> None:
        if not (0 <= self.part < 1 << 32 and all(0 <= n < 1 << 64 for n in (self.rows, self.key, self.pages))):
            raise ValueError("not a cursor")


class CheckCollections(Struct, frozen=True, tag="check"):
    """Checks the slice of this node's collections that begins at the cursor, and repairs what it finds if asked."""

    cursor: CheckCursor
    repair: bool = False

    def __post_init__(self) -> None:
        if not 0 <= self.cursor.vshard < VSHARDS:
            raise ValueError("no such vShard")


class CollectionDamage(Struct, frozen=True):
    """Damage in one collection. The first `prefix` bytes of the key name its database; native/check.py has the values
    of `part` and the bits of `damage`."""

    vshard: int
    part: int
    key: bytes
    db: int
    prefix: int
    damage: int


class Scrub(Struct, frozen=True, tag="scrub"):
    """Returns the state of this node's scrub in a CheckReply. start: a new one begins first. fast: it is not paced."""

    start: bool = False
    fast: bool = False


class ScrubState(Struct, frozen=True):
    """The state of one worker's newest scrub. `problem` says why it ended early."""

    done: bool
    share: float
    damaged: list[int]  # the damaged vShards
    file_damaged: bool
    problem: str


class CheckReply(Struct, frozen=True):
    """The findings of one slice of a check, and the cursor of the next slice."""

    cursor: CheckCursor = CheckCursor()
    findings: list[CollectionDamage] = []
    scrubs: list[ScrubState] = []  # by worker, in reply to a Scrub


class AuditStoredRows(Struct, frozen=True, tag="audit"):
    """Has this node read all its stored rows. It is repeated with the same random token until the answer is done."""

    token: str


class AuditReply(Struct, frozen=True):
    """The state of an audit. `damage` has a line for each finding, and `problem` says what could not be read for
    another reason. A store that is not `readable` may crash the process that opens it."""

    done: bool = False
    share: float = 0.0
    damage: list[str] = []
    readable: bool = True
    problem: str = ""


class ResumeHaltedGroups(Struct, frozen=True, tag="resume groups"):
    """Resumes, on all nodes, the groups that a damaged key has halted."""


class StartArchive(Struct, frozen=True, tag="start archive"):
    """The cluster archives to this URL, so that a restore can reach back `keep_s` seconds. discard: even if older
    moments are deleted at once. force: even if the store ignores conditional writes."""

    url: str
    keep_s: int
    discard: bool = False
    force: bool = False


class StopArchive(Struct, frozen=True, tag="stop archive"):
    """Stops the archive, and returns its last status. `force` stops it even if it lacks recent writes."""

    force: bool = False


class GetMirroringStatus(Struct, frozen=True, tag="mirror status"):
    """Asks the node that leads group 0 for the status of the archive and the mirrors."""


class CreateMirrorToken(Struct, frozen=True, tag="create mirror token"):
    """Creates a token that admits one new mirror of this cluster."""


class MirrorToken(Struct, frozen=True):
    """A new mirror token with the source's address. The secret is returned only this once."""

    host: str
    port: int
    token: str


class RemoveMirror(Struct, frozen=True, tag="remove mirror"):
    """Stops serving the named mirror, or revokes the unused token of that name."""

    name: str


class FollowSource(Struct, frozen=True, tag="follow source"):
    """Makes this cluster a mirror of the cluster at this address."""

    host: str
    port: int
    token: str
    discard: bool = False


class WaitForMirror(Struct, frozen=True, tag="wait for mirror"):
    """Waits up to `seconds` for the mirror to catch up. `run` and `since_s` continue an earlier wait."""

    seconds: float
    run: str = ""
    since_s: float = 0.0


class MirrorWaitResult(Struct, frozen=True):
    """The reply to WaitForMirror. Pass `run` and `since_s` to the next request to continue the wait."""

    done: bool
    run: str
    since_s: float
    status: MirrorStatus


class VerifyMirror(Struct, frozen=True, tag="verify mirror"):
    """Compares these vShards of this mirror with those of its source."""

    vshards: list[int]

    def __post_init__(self) -> None:
        if len(self.vshards) > VSHARDS or not all(0 <= vshard < VSHARDS for vshard in self.vshards):
            raise ValueError("no such vShard")


class AuditMirror(Struct, frozen=True, tag="audit mirror"):
    """Makes all nodes of this mirror and of its source verify their stored rows. It is polled like AuditStoredRows."""

    token: str


class VerifyMirrorReply(Struct, frozen=True):
    """The vShards that could be compared. `problem` may say why others could not."""

    equal: list[int]
    different: list[int]
    status: MirrorStatus
    problem: str = ""


class PromoteMirror(Struct, frozen=True, tag="promote mirror"):
    """Makes this mirror accept writes. `force` does so even if the source still accepts them."""

    force: bool = False


class PromoteMirrorReply(Struct, frozen=True):
    """The reply to PromoteMirror. The cluster has all of its source's writes before `moment_ms`; 0 if it never
    followed."""

    moment_ms: int
    undid_switch: bool = False


class SwitchMirrorRoles(Struct, frozen=True, tag="switch to mirror"):
    """Swaps the roles with the mirror of this name, or with the only one."""

    name: str = ""


class RoleSwitch(Struct, frozen=True):
    """The reply to SwitchMirrorRoles. `begun` is False while the mirror still lags."""

    name: str
    begun: bool


class SuccessReply(Struct, frozen=True):
    """The reply to a request that succeeded and has no result."""


MirrorOrder = (
    StartArchive
    | StopArchive
    | GetMirroringStatus
    | CreateMirrorToken
    | RemoveMirror
    | FollowSource
    | WaitForMirror
    | VerifyMirror
    | AuditMirror
    | PromoteMirror
    | SwitchMirrorRoles
)
# The reply type of each mirror request. Those not listed are answered with SuccessReply.
ANSWERS: dict[type[Struct], type[Struct]] = {
    StopArchive: ArchiveStatus,
    GetMirroringStatus: MirroringStatus,
    CreateMirrorToken: MirrorToken,
    WaitForMirror: MirrorWaitResult,
    VerifyMirror: VerifyMirrorReply,
    AuditMirror: AuditReply,
    PromoteMirror: PromoteMirrorReply,
    SwitchMirrorRoles: RoleSwitch,
}

AnyOrder = (
    MirrorOrder
    | CreateToken
    | ListTokens
    | ListJoins
    | RevokeToken
    | DrainNode
    | RemoveNode
    | BarNode
    | CheckNodeCanStop
    | SetWorkers
    | TransferLeadership
    | FinishUpgrade
    | GatherReplicas
    | FindBackupIndexes
    | CheckCollections
    | AuditStoredRows
    | ResumeHaltedGroups
    | Scrub
    | MoveGroup
    | SplitGroup
    | MoveVShard
    | CancelMove
    | UnpinGroup
    | PauseBalancing
)
