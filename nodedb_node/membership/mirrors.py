"""The shared document that says who archives and mirrors a cluster, and the status that they report. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import StrEnum

from msgspec import Struct
from msgspec.structs import replace

Address = tuple[str, int]
WORST_FIRST = ("diverged", "disconnected", "behind", "copying", "following")
NEED_OPERATOR = ("diverged", "behind")  # a mirror in these states keeps its rows until it is told otherwise
SILENT_S = 5.0
ARCHIVE_STALLED_MS = 60_000
UNREACHED = "the node that leads group 0 does not answer on its mirror port"


class MirrorTlsIdentity(Struct, frozen=True):
    """The PEM certificate and key of all nodes' mirror ports, and the secret by which the nodes authenticate each
    other."""

    certificate: bytes
    key: bytes
    secret: bytes


class ArchiveSettings(Struct, frozen=True):
    """The archive's settings. `owner` is the cluster that started it: a restored backup has the same document, and must
    not write there."""

    url: str
    keep_s: int
    owner: str
    started_ms: int
    history: str = ""  # the folder that is being written
    of_history: str = ""  # the history of the cluster's logs that this folder follows
    damage: str = ""  # the latest damage that the archiver's own check found
    damaged_ms: int = 0  # when the damage was found


class RegisteredMirror(Struct, frozen=True):
    """A mirror of this cluster, or an unused token for one. `of` and `owner` name the source and the mirror, each by
    the last of its BootParams.folders."""

    id: int
    digest: bytes  # the hash of its secret
    of: str
    owner: str = ""
    expires_s: int = 0  # the token's expiry, while it is unused

    @property
    def name(self) -> str:
        return f"{self.id:08x}"


class SourceCredentials(Struct, frozen=True):
    """A mirror's credentials for its source, and the expected fingerprint of the source's certificate."""

    id: int
    secret: bytes
    fingerprint: bytes


class MirrorPhase(StrEnum):
    """What the leader of group 0 has to do in a cluster that has a source."""

    CLOSING = "closing"  # fence the cluster, which then takes a copy
    SWITCHING = "switching"  # fence the cluster, and follow from where the mirror has taken over
    FOLLOWING = "following"
    PROMOTING = "promoting"  # lift the fence


class UpstreamCluster(Struct, frozen=True, kw_only=True):
    """The source that this cluster mirrors. `epoch` changes whenever the rows stop being a copy of the
    previous source."""

    epoch: str
    phase: MirrorPhase
    access: SourceCredentials
    back_secret: bytes  # the secret with which the source authenticates to this cluster
    owner: str = ""
    history: str = ""
    seed: Address | None = None  # the source's address, as the operator gave it
    seed_node: str = ""
    addresses: dict[str, Address] = {}  # the addresses of the source's nodes, by node id
    admitted: str = ""  # the mirror cluster that the source has accepted; a restored copy does not count as it


class SwitchoverPoint(Struct, frozen=True):
    """Where the logs of a mirror stood when it held all of its source's history, and nothing else. `groups` has the
    first vShard, the end and the index of each; `versions` has those of the mirrored documents."""

    of_history: str
    groups: dict[int, tuple[int, int, int]]
    versions: dict[int, int]


class MirroringState(Struct, frozen=True):
    """The shared document MIRRORS: the cluster's archive, its mirrors and its source."""

    identity: MirrorTlsIdentity | None = None
    ports: dict[str, int] = {}  # each node's mirror port, by node id
    history: str = ""  # identifies the logs' history; each promotion generates a new one
    archive: ArchiveSettings | None = None
    mirrors: tuple[RegisteredMirror, ...] = ()
    upstream: UpstreamCluster | None = None
    handover: SwitchoverPoint | None = None

    def archive_of(self, owner: str) -> ArchiveSettings | None:
        return self.archive if self.archive is not None and self.archive.owner == owner else None

    def mirrors_of(self, owner: str) -> list[RegisteredMirror]:
        """Returns this cluster's own mirrors. A restored backup only tells its original's mirrors that it has
        diverged."""
        return [mirror for mirror in self.mirrors if mirror.owner and mirror.of == owner]

    def receivers(self, owner: str) -> list[int]:
        """Returns the ids of the receivers for which the nodes keep log segments. The archive is 0."""
        archives = self.archive_of(owner) and (
            self.upstream is None or self.upstream.phase is not MirrorPhase.FOLLOWING
        )
        return [0] * bool(archives) + [mirror.id for mirror in self.mirrors_of(owner)]

    def is_active(self, owner: str) -> bool:
        """Whether the nodes run their mirror processes."""
        return bool(self.archive_of(owner) or self.mirrors or self.upstream)


class ArchiveStatus(Struct, frozen=True, kw_only=True):
    """The archive's status. `state` is off, copying, following, failing or paused. A restore can reach any time from
    `from_ms` to `until_ms`; both are 0 until a base is complete. `lag_ms` is the age of `until_ms`, or of the archive
    while it has none. `damage` is what the writer has found in storage within `keep_s`: moments before `from_ms` may be
    lost."""

    state: str = "off"
    url: str = ""
    keep_s: int = 0
    from_ms: int = 0
    until_ms: int = 0
    lag_ms: int = 0
    copied_vshards: int = 0
    problem: str = ""
    damage: str = ""


class MirrorRow(Struct, frozen=True):
    """A mirror's state, as last reported to its source."""

    name: str
    state: str
    lag_ms: int | None
    transport: str = ""


class MirrorStatus(Struct, frozen=True, kw_only=True):
    """The status of mirroring. `state` is one of WORST_FIRST. A source has the worst state and lag of its mirrors, and
    None without any. A mirror has no lag before its first copy is complete; then it holds every write from before
    `moment_ms`."""

    role: str = "source"
    state: str | None = None
    lag_ms: int | None = None
    moment_ms: int = 0
    copied_vshards: int = 0
    switching: bool = False  # the cluster's role is being changed
    handed_over: bool = False  # the mirror has taken over, but this cluster cannot follow it yet
    problem: str = ""
    mirrors: tuple[MirrorRow, ...] = ()
    transport: str = ""  # the transport of a mirror's open connections: "quic", "tcp" or "quic+tcp"


def source_status(rows: Sequence[MirrorRow]) -> MirrorStatus:
    state = next((state for state in WORST_FIRST if any(row.state == state for row in rows)), None)
    lag_ms = max((row.lag_ms for row in rows if row.lag_ms is not None), default=None)
    return MirrorStatus(state=state, lag_ms=lag_ms, mirrors=tuple(rows))


class MirroringStatus(Struct, frozen=True):
    """The cluster's archive and mirror status, as the leader of group 0 reports it."""

    archive: ArchiveStatus = ArchiveStatus()
    mirror: MirrorStatus = MirrorStatus()


class SourceLink(Struct, frozen=True):
    """A mirror's source, as ROLE shows a replica's master. `port` is its mirror port; `state` is in Redis's words."""

    host: str
    port: int
    state: str


def source_link_for_role_reply(state: MirroringState, status: MirrorStatus) -> SourceLink | None:
    """Returns the link to the source for ROLE, or None if the cluster is no mirror."""
    if state.upstream is None:
        return None
    host, port = state.upstream.seed or min(state.upstream.addresses.values(), default=("", 0))
    states = {"following": "connected", "copying": "sync"}
    return SourceLink(host, port, states.get(status.state or "", "connect"))


def estimate_mirror_status(
    state: MirroringState, owner: str, told: MirroringStatus, age_s: float, now_ms: int
) -> MirroringStatus:
    """Estimates the current status from the shared document and the leader's report, which is `age_s` old."""
    archive = _estimate_archive_status(state.archive_of(owner), told.archive, age_s, now_ms)
    if state.upstream is not None and archive.url:
        archive = replace(archive, state="paused", lag_ms=0, problem="this cluster is a mirror")
    return MirroringStatus(archive, _estimate_mirror_status(state, owner, told.mirror, age_s))


def _estimate_mirror_status(state: MirroringState, owner: str, told: MirrorStatus, age_s: float) -> MirrorStatus:
    def current_lag(lag_ms: int | None) -> int | None:
        return lag_ms if age_s <= SILENT_S else (lag_ms or 0) + int(age_s * 1000)

    problem = UNREACHED if age_s > SILENT_S else ""
    if state.upstream is None:
        known = {row.name: row for row in told.mirrors}
        rows = [known.get(one.name, MirrorRow(one.name, "disconnected", None)) for one in state.mirrors_of(owner)]
        rows = [MirrorRow(row.name, "disconnected", current_lag(row.lag_ms)) if problem else row for row in rows]
        return replace(source_status(rows), problem=problem if rows else "")
    if told.role != "mirror" or problem:
        problem = problem or "it is starting"
        told = replace(told, role="mirror", state="disconnected", mirrors=(), problem=problem, transport="")
    return replace(told, lag_ms=current_lag(told.lag_ms), switching=state.upstream.phase is not MirrorPhase.FOLLOWING)


def _estimate_archive_status(
    archive: ArchiveSettings | None, told: ArchiveStatus, age_s: float, now_ms: int
) -> ArchiveStatus:
    if archive is None:
        return ArchiveStatus()
    if told.url != archive.url:
        told, age_s = ArchiveStatus(state="copying", url=archive.url), min(age_s, (now_ms - archive.started_ms) / 1000)
    told = replace(told, keep_s=archive.keep_s, lag_ms=max(0, now_ms - (told.until_ms or archive.started_ms)))
    told = replace(told, damage=archive.damage if now_ms < archive.damaged_ms + archive.keep_s * 1000 else "")
    if age_s > SILENT_S:
        return replace(told, state="failing", problem=UNREACHED)
    if told.state == "following" and told.lag_ms >= ARCHIVE_STALLED_MS:
        problem = told.problem or "it is over a minute behind: check whether its storage hangs or is slow"
        return replace(told, state="failing", problem=problem)
    return told


def mirroring_warnings(status: MirroringStatus) -> Iterator[str]:
    """Yields a line for the archive and for mirrors if they have stopped receiving writes."""
    if status.archive.state == "failing":
        yield f"the archive is failing: {status.archive.problem}"
    if status.mirror.role == "mirror" and status.mirror.state in NEED_OPERATOR:
        yield f"this mirror has stopped following: {status.mirror.problem}"
    for row in status.mirror.mirrors:
        if row.state in NEED_OPERATOR:
            yield f"mirror {row.name} has stopped following: run nodedb-node mirror status there"
