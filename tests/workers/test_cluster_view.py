"""CLUSTER SLOTS and SHARDS of a node that has just started: clients keep an empty list; an error sends them on."""

from types import SimpleNamespace
from typing import Any

import pytest

from nodedb_node.routing import view
from nodedb_node.routing.table import Leader, leaderless_routes, routes_with_leaders
from workers.frontend.handlers.server import HANDLERS

PLACE = view.NodeEndpoints(1, "a" * 40, "10.0.0.1", [7000], [True], [0])


def asked(verb: str, groups: range, started_recently: bool) -> bytes:
    """The answer where leaders of these of eight groups are known."""
    routes = routes_with_leaders(leaderless_routes(8, 1), {group: Leader(1, 1) for group in groups})
    ctx: Any = SimpleNamespace(
        members=lambda: view.members([PLACE], routes), started_recently=started_recently, resp=2, stale_ms=0
    )
    return HANDLERS[f"cluster|{verb}"](ctx, [])


@pytest.mark.parametrize("verb", ["slots", "shards"])
def test_who_does_not_know_yet_refuses(verb: str) -> None:
    for groups, started_recently in ((range(0), True), (range(0), False), (range(7), True)):
        assert asked(verb, groups, started_recently).startswith(b"-CLUSTERDOWN this node does not know the slots")
    assert asked(verb, range(8), started_recently=True).startswith(b"*")
    assert asked(verb, range(7), started_recently=False).startswith(b"*"), (
        "a group that stays without a leader is no reason"
    )
