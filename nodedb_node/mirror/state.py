"""The shared document that says who archives and mirrors a cluster, and the status that they report. Pure."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

SILENT_S = 5.0
UNREACHED = "the node that leads group 0 does not answer on its mirror port"


class Identity(Struct, frozen=True):
    """What all nodes of a cluster show on the mirror port, in PEM, and the secret by which they know each other."""

    certificate: bytes
    key: bytes
    secret: bytes


class Archive(Struct, frozen=True):
    """`owner` is the cluster that started it: a restored backup has the same document, and must not write there."""

    url: str
    keep_s: int
    owner: str
    started_ms: int
    history: str = ""  # the folder that is being written
    of_history: str = ""  # the history of the cluster's logs that this folder follows


class State(Struct, frozen=True):
    """MIRRORS of membership/documents.py."""

    identity: Identity | None = None
    ports: dict[str, int] = {}  # by node id
    history: str = ""
    archive: Archive | None = None

    def archive_of(self, owner: str) -> Archive | None:
        return self.archive if self.archive is not None and self.archive.owner == owner else None

    def has_receivers(self, owner: str) -> bool:
        """Whether the nodes keep log segments."""
        return self.archive_of(owner) is not None

    def is_active(self, owner: str) -> bool:
        """Whether the nodes run their mirror processes."""
        return self.has_receivers(owner)


class ArchiveStatus(Struct, frozen=True, kw_only=True):
    """`state` is off, copying, following, failing or paused. A restore can reach any time from `from_ms` to `until_ms`;
    both are 0 until a base is complete. `lag_ms` is the age of `until_ms`, or of the archive while it has none."""

    state: str = "off"
    url: str = ""
    keep_s: int = 0
    from_ms: int = 0
    until_ms: int = 0
    lag_ms: int = 0
    copied_vshards: int = 0
    problem: str = ""


class Status(Struct, frozen=True):
    """The whole cluster's, as the node that leads group 0 reports it."""

    archive: ArchiveStatus = ArchiveStatus()


def aged(state: State, owner: str, told: Status, age_s: float, now_ms: int) -> Status:
    """The status now, from the document and from what the leader said some time ago."""
    return Status(_aged_archive(state.archive_of(owner), told.archive, age_s, now_ms))


def _aged_archive(archive: Archive | None, told: ArchiveStatus, age_s: float, now_ms: int) -> ArchiveStatus:
    if archive is None:
        return ArchiveStatus()
    if told.url != archive.url:
        told, age_s = ArchiveStatus(state="copying", url=archive.url), min(age_s, (now_ms - archive.started_ms) / 1000)
    told = replace(told, keep_s=archive.keep_s, lag_ms=max(0, now_ms - (told.until_ms or archive.started_ms)))
    return replace(told, state="failing", problem=UNREACHED) if age_s > SILENT_S else told
