"""What one control process has the list of members say, and when."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from nodedb_node.control import membership
from nodedb_node.control.membership import MembershipManager
from nodedb_node.membership import levels
from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.membership.documents import MembersDocument, ReplaceDocumentReply
from nodedb_node.old_data.member_lists import with_places


class Documents:
    """The list of members, which nobody else changes."""

    def __init__(self, cluster: Cluster) -> None:
        self.members = MembersDocument(cluster)

    def watch(self, _: int, changed: Any) -> None:
        self._changed = changed

    def read(self, *_: Any) -> MembersDocument:
        return self.members

    def replace(self, _: int, wanted: MembersDocument, ended: Any) -> None:
        self.members = wanted
        self._changed()
        ended(ReplaceDocumentReply(True))


def test_copies_for_backups_stay_until_the_last_one_has_ended(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """One that took the copies from the other left it with rows that no log follows."""
    nodes = tuple(Node(n, f"{n:040x}", "h", 1, 2, 3, 4) for n in range(1, 5))
    cluster = with_places(Cluster("c" * 32, 8, 1, nodes, 4, level=levels.OWN))
    documents = Documents(cluster)
    boot: Any = SimpleNamespace(cluster=cluster, node_id=nodes[1].node_id, data_dir=str(tmp_path), generation=2)
    users: Any = SimpleNamespace(documents=documents, broadcast_cluster=lambda _: None)
    places: Any = SimpleNamespace(with_known_addresses=lambda known: known, drop_superseded=lambda *_: None)
    found = MembershipManager(boot, users, places)

    def gathering() -> tuple[int, ...]:
        asyncio.run(found.expire_backup_replication())
        return documents.members.cluster.gathering

    for backup in ("one", "two"):
        asyncio.run(found.replicate_for_backup(backup, True))
    asyncio.run(found.replicate_for_backup("one", False))
    assert gathering() == (2,)
    asyncio.run(found.replicate_for_backup("two", False))
    assert gathering() == ()
    monkeypatch.setattr(membership, "GATHER_S", -1.0)
    asyncio.run(found.replicate_for_backup("dead", True))
    assert gathering() == ()
