"""The steps that a plan consists of. Pure."""

from __future__ import annotations

from msgspec import Struct

from nodedb_node.membership.cluster import MoveCause


class _Step(Struct, frozen=True):
    group: int
    cause: MoveCause
    detail: str

    @property
    def reason(self) -> str:
        return f"{self.cause}: {self.detail}"


class MoveReplica(_Step, frozen=True):
    """The target replaces the source as a holder of the group, and `leader` leads afterwards."""

    source: int
    target: int
    leader: int


class TransferLeader(_Step, frozen=True):
    """The target, which holds the group already, leads it in place of the source."""

    source: int
    target: int


class Split(_Step, frozen=True):
    """The vShards from `at` on become a new group. `leader` leads both halves."""

    at: int
    leader: int


Step = MoveReplica | TransferLeader | Split
