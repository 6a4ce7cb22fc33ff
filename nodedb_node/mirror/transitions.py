"""The changes of the shared document by which clusters become sources and mirrors. Pure.

Each function returns the next document, or raises Refused with what to do.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from nodedb_node.membership import levels
from nodedb_node.membership.mirrors import (
    MirroringState,
    MirrorPhase,
    RegisteredMirror,
    SwitchoverPoint,
    UpstreamCluster,
)
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror import tokens
from nodedb_node.mirror.wire import ClusterDescription

MIRRORS_MAX = 32  # unused tokens count towards this limit
IS_MIRROR = "this cluster is a mirror"
REPLACES_ALL = "this would replace all data of this cluster by the source's"


# ---- a source's mirrors ----


def add_mirror_token(state: MirroringState, mirror: RegisteredMirror) -> MirroringState:
    if state.upstream is not None:
        raise Refused(f"{IS_MIRROR}, and cannot have mirrors of its own: run this at the source")
    if len(state.mirrors) >= MIRRORS_MAX:
        raise Refused(f"this cluster has {MIRRORS_MAX} mirrors and tokens: drop one with nodedb-node mirror remove")
    return replace(state, mirrors=(*state.mirrors, mirror))


def without_expired_tokens(state: MirroringState, now_s: int) -> MirroringState:
    return replace(state, mirrors=tuple(one for one in state.mirrors if one.owner or one.expires_s > now_s))


def without_departed_nodes(state: MirroringState, nodes: Collection[str], secret: bytes) -> MirroringState:
    """Removes the nodes that have left the cluster, and replaces the members' secret, which those nodes know."""
    if state.identity is None or not nodes or all(node in nodes for node in state.ports):
        return state
    ports = {node: port for node, port in state.ports.items() if node in nodes}
    return replace(state, ports=ports, identity=replace(state.identity, secret=secret))


def bind_token_to_mirror(state: MirroringState, number: int, owner: str) -> MirroringState:
    """Binds an unused token to the first mirror that fetches with it, and drops that mirror's earlier token."""
    if not any(one.id == number and not one.owner for one in state.mirrors):
        return state
    kept = (one for one in state.mirrors if one.owner != owner)
    return replace(state, mirrors=tuple(replace(one, owner=owner) if one.id == number else one for one in kept))


def remove_mirror(state: MirroringState, name: str) -> MirroringState:
    if state.upstream is not None:
        raise Refused(f"{IS_MIRROR}: run this at the source, or nodedb-node mirror promote here")
    if all(one.name != name for one in state.mirrors):
        raise Refused(f"this cluster has no mirror named {name}: see nodedb-node mirror status")
    return replace(state, mirrors=tuple(one for one in state.mirrors if one.name != name))


def choose_switch_target(state: MirroringState, owner: str, name: str) -> RegisteredMirror:
    """Returns the mirror to switch to: the one with this name, or the only one if `name` is empty."""
    if state.upstream is not None:
        raise Refused(f"{IS_MIRROR}: run nodedb-node mirror switch at the source")
    found = [one for one in state.mirrors_of(owner) if name in ("", one.name)]
    if not found:
        raise Refused(f"this cluster has no mirror{f' named {name}' if name else ''}: see nodedb-node mirror status")
    if len(found) > 1:
        raise Refused(f"this cluster has several mirrors: name one of {', '.join(one.name for one in found)}")
    return found[0]


# ---- roles ----


def check_role_unchanged(state: MirroringState, upstream: UpstreamCluster | None) -> None:
    now, before = (one and (one.epoch, one.phase) for one in (state.upstream, upstream))
    if now != before:
        raise Refused("the cluster's role was changed meanwhile: see nodedb-node mirror status")


def accept_source_greeting(
    upstream: UpstreamCluster, welcome: ClusterDescription, owner: str, level: int
) -> UpstreamCluster:
    """Validates the source's greeting, and copies its details into `upstream`. `owner` and `level` are the mirror's
    cluster id and apply level."""
    if welcome.owner == owner:
        raise Refused("a cluster cannot be its own mirror: use the line that another cluster has printed")
    if welcome.is_mirror:
        raise Refused("that cluster is a mirror itself: use its source")
    if welcome.level > level:
        raise Refused("the source uses a newer version: upgrade the mirror first")
    refuse_too_old_source(welcome.level)
    return replace(
        upstream, owner=welcome.owner, history=welcome.history, seed_node=welcome.node, addresses=welcome.addresses
    )


def refuse_too_old_source(level: int) -> None:
    if level < levels.OLDEST:
        raise Refused("the source is too old: finish its upgrade to 0.10.0, or start all its nodes with this version")


def begin_becoming_mirror(state: MirroringState, upstream: UpstreamCluster, discard: bool) -> MirroringState:
    """Starts to follow a source. A mirror that already has this source's history only gets the new address and token;
    any other cluster needs `discard`."""
    before = state.upstream
    if (
        before is not None
        and before.phase is MirrorPhase.FOLLOWING
        and before.history == upstream.history
        and not discard
    ):
        return replace(state, upstream=replace(upstream, epoch=before.epoch, phase=before.phase))
    if not discard:
        raise Refused(f"{REPLACES_ALL}: keep it with nodedb-node backup first, and add --discard if you mean that")
    return replace(state, upstream=upstream, handover=None)


def begin_role_switch(state: MirroringState, mirror: RegisteredMirror, upstream: UpstreamCluster) -> MirroringState:
    if state.upstream is not None or mirror not in state.mirrors:
        raise Refused("the cluster's mirrors were changed meanwhile: try again")
    return replace(state, upstream=upstream)


def begin_following_source(state: MirroringState, upstream: UpstreamCluster, history: str) -> MirroringState:
    """Enters the FOLLOWING phase, and drops the cluster's own mirrors. The cluster must already refuse writes."""
    check_role_unchanged(state, upstream)
    return replace(
        state, upstream=replace(upstream, phase=MirrorPhase.FOLLOWING, history=history), mirrors=(), handover=None
    )


def begin_promotion(
    state: MirroringState,
    seen: UpstreamCluster | None,
    history: str,
    handover: SwitchoverPoint | None = None,
    owner: str = "",
) -> MirroringState:
    """Enters the PROMOTING phase, if not there yet. With a handover, the old source is registered as a mirror."""
    upstream = state.upstream
    if upstream is not None and upstream.phase is MirrorPhase.PROMOTING:
        return state
    check_role_unchanged(state, seen)
    if upstream is None:
        return replace(state, history=history)
    mirrors = state.mirrors
    if handover is not None:
        mirrors = (
            RegisteredMirror(upstream.access.id, tokens.hash_secret(upstream.back_secret), owner, owner=upstream.owner),
        )
    upstream = replace(upstream, phase=MirrorPhase.PROMOTING)
    return replace(state, upstream=upstream, history=history, handover=handover, mirrors=mirrors)


def finish_promotion(state: MirroringState, upstream: UpstreamCluster | None) -> MirroringState:
    is_same = state.upstream is not None and upstream is not None and state.upstream.epoch == upstream.epoch
    return replace(state, upstream=None) if is_same else state
