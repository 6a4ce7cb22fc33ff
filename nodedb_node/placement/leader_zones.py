"""`[placement] leader_zones` in the table of places: when the setting takes effect, and who is planned to lead. Pure.

The zones are part of the list of members, since leaders with different settings would pass a group back and forth.
Invariant: a group's planned leader is in the most preferred zone that holds the group. While that zone fails, the
group's actual leader chooses the next one (membership/placement.py).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from msgspec.structs import replace

from nodedb_node.membership.cluster import Cluster
from nodedb_node.placement.survey import ClusterView


def agreed_zones(survey: ClusterView) -> tuple[str, ...]:
    """Returns the zones that all nodes are configured with, or else those in effect."""
    hosts = [host for host in survey.hosts.values() if host.number not in survey.lost]
    settings = {host.holdings.leader_zones if host.holdings else None for host in hosts}
    zones = settings.pop() if len(settings) == 1 else None
    return survey.cluster.leader_zones if zones is None else zones


def describe_problems(survey: ClusterView) -> Iterator[str]:
    """Yields the reasons why the setting has less effect than an operator would expect."""
    cluster = survey.cluster
    settings = {host.number: host.holdings.leader_zones for host in survey.hosts.values() if host.holdings}
    if differing := [number for number, zones in settings.items() if zones != cluster.leader_zones]:
        in_effect = ", ".join(cluster.leader_zones) or "none"
        waiting = f"leader_zones of node {min(differing)} waits until all nodes run with the same value"
        yield f"{waiting} (in effect: {in_effect})"
    present = {node.zone for node in cluster.nodes}
    yield from (
        f"leader_zones names zone {zone}, which has no node" for zone in cluster.leader_zones if zone not in present
    )


def with_preferred_leaders(cluster: Cluster) -> Cluster:
    """Gives each group whose planned leader breaks the invariant the preferred holder that leads least."""
    if not cluster.leader_zones:
        return cluster
    places = list(cluster.places)
    led = Counter(place.leader for place in places)
    for group, place in enumerate(places):
        preferred = cluster.preferred_leaders(place.holders)
        if place.leader not in preferred:
            leader = min(preferred, key=led.__getitem__)
            led[leader] += 1
            places[group] = replace(place, leader=leader)
    return replace(cluster, places=tuple(places))
