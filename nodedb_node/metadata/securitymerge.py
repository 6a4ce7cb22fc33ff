"""Combines a node's certificate state with the cluster's replicated one. Pure.

Invariant: nothing that either side has taken away returns, however old the other side is. That needs no common
ancestor, because the rows show what happened: a revoked certificate and a removed node keep their rows, a certificate
outlasts its pin, and a CA is retired only for a newer one. So combining twice, or with an outdated copy, does no harm.
The two orders that the rows cannot prove are kept in `SecurityState.pending` until the cluster has them. In everything
else, the replicated state wins.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from nodedb_node.metadata.security import AuthorityRow, LeafRow, NodeRow, SecurityState


def merge(own: SecurityState, shared: SecurityState, node_id: str, now_s: int) -> SecurityState:
    """Returns `shared` with what only `own`, the state of node `node_id`, knows. The caller sets the generation."""
    if own.authorities.keys().isdisjoint(shared.authorities):
        # A recovery creates a new CA, and the replicated state then describes the former cluster.
        return own if own.authorities else shared
    marks = [mark for mark in {**shared.authorities, **own.authorities} if not _is_retired(mark, own, shared)]
    leaves = {serial: leaf for serial, leaf in _merge_leaves(own, shared, now_s).items() if leaf.issuer in marks}
    nodes = {name: _merge_node(name, own, shared, leaves, now_s) for name in {**shared.nodes, **own.nodes}}
    if node_id in own.nodes:
        nodes[node_id] = replace(nodes[node_id], sealing_key=own.nodes[node_id].sealing_key)
    authorities = {mark: _merge_authority(mark, own, shared, nodes) for mark in marks}
    return replace(own, authorities=authorities, leaves=leaves, nodes=nodes)


def _is_retired(mark: bytes, own: SecurityState, shared: SecurityState) -> bool:
    added = (shared.authorities.get(mark) or own.authorities[mark]).added
    return any(
        mark not in side.authorities and all(added <= row.added for row in side.authorities.values())
        for side in (own, shared)
    )


def _merge_leaves(own: SecurityState, shared: SecurityState, now_s: int) -> dict[str, LeafRow]:
    """An expired certificate that one side lacks has been pruned there."""
    leaves = {}
    for serial, leaf in {**own.leaves, **shared.leaves}.items():
        if serial in own.leaves and serial in shared.leaves:
            leaves[serial] = replace(leaf, revoked_s=leaf.revoked_s or own.leaves[serial].revoked_s)
        elif leaf.not_after_s >= now_s:
            leaves[serial] = leaf
    return leaves


def _merge_node(
    name: str, own: SecurityState, shared: SecurityState, leaves: Mapping[str, LeafRow], now_s: int
) -> NodeRow:
    if name not in own.nodes or name not in shared.nodes:
        return own.nodes.get(name) or shared.nodes[name]
    ours, theirs = own.nodes[name], shared.nodes[name]
    removed_s = theirs.removed_s or ours.removed_s

    def is_pinned(pin: bytes) -> bool:
        of_key = [leaf for leaf in leaves.values() if leaf.spki_sha256 == pin]
        if removed_s or pin in own.pending.dropped_pins or (of_key and all(leaf.revoked_s for leaf in of_key)):
            return False
        return all(pin in side.nodes[name].pins or _has_missed_issue(side, of_key, now_s) for side in (own, shared))

    return replace(
        theirs,
        pins=tuple(filter(is_pinned, dict.fromkeys(theirs.pins + ours.pins))),
        sealing_key=theirs.sealing_key or ours.sealing_key,
        acknowledged=max(ours.acknowledged, theirs.acknowledged),
        removed_s=removed_s,
    )


def _has_missed_issue(side: SecurityState, of_key: list[LeafRow], now_s: int) -> bool:
    """Whether a side lacks a key's pin only because it has not heard of the certificate that created it."""
    if any(leaf.revoked_s and leaf.serial in side.leaves for leaf in of_key):
        return False
    return any(leaf.serial not in side.leaves and leaf.not_after_s >= now_s for leaf in of_key)


def _merge_authority(
    mark: bytes, own: SecurityState, shared: SecurityState, nodes: Mapping[str, NodeRow]
) -> AuthorityRow:
    ours = own.authorities.get(mark) or shared.authorities[mark]
    theirs = shared.authorities.get(mark) or ours
    admitted = {name for name in ours.wrapped if name not in shared.nodes or not shared.nodes[name].sealing_key}
    if mark not in shared.authorities:
        holders = admitted.union(*(row.wrapped for row in shared.authorities.values()))
        wrapped = {name: key for name, key in ours.wrapped.items() if name in holders}
    elif own.pending.former_holders.get(mark) == theirs.wrapped:
        wrapped = ours.wrapped
    else:  # of an order that has been overtaken, only the withdrawals count
        wrapped = theirs.wrapped | {name: ours.wrapped[name] for name in admitted}
    barred = own.pending.withdrawn_holders.union(name for name in wrapped if nodes[name].removed_s)
    wrapped = {name: key for name, key in wrapped.items() if name not in barred}
    newest = ours if ours.crl_number > theirs.crl_number else theirs
    return replace(theirs, crl=newest.crl, crl_number=newest.crl_number, wrapped=wrapped or theirs.wrapped)


def describe_changes(before: SecurityState, after: SecurityState) -> Iterator[tuple[str, dict[str, str]]]:
    """Yields a line and its fields for each change that affects who is trusted, or who may sign."""
    for mark in before.authorities.keys() - after.authorities.keys():
        yield "a CA was retired", {"ca": mark.hex()[:16]}
    for mark, row in after.authorities.items():
        fields = {"ca": mark.hex()[:16], "holders": ",".join(sorted(name[:16] for name in row.wrapped))}
        if mark not in before.authorities:
            yield "a CA was added", fields
        elif row.wrapped.keys() != before.authorities[mark].wrapped.keys():
            yield "the holders of a CA's key were changed", fields
    for serial, leaf in after.leaves.items():
        known, fields = before.leaves.get(serial), {"serial": serial, "node": leaf.node_id}
        if known is None:
            yield "a certificate was issued", fields
        if leaf.revoked_s and not (known and known.revoked_s):
            yield "a certificate was revoked", fields
    for name, node in after.nodes.items():
        earlier = before.nodes.get(name) or NodeRow(node_id=name)
        if node.removed_s and not earlier.removed_s:
            yield "a node was banned", {"node": name}
        for pin in set(earlier.pins) - set(node.pins):
            yield "a key's pin was dropped", {"node": name, "pin": pin.hex()[:16]}
