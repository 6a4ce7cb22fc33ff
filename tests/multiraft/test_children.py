"""A snapshot that was taken after a split which the replica has not applied."""

from unittest.mock import Mock

import pytest

from nodedb_node.multiraft import children
from nodedb_node.multiraft.splits import SplitTable


def test_the_install_fails_instead_of_waiting_for_commits_that_it_holds_back(monkeypatch):
    engine, owner = Mock(stored_vshards=lambda group: range(128)), Mock(groups=[0], splits=SplitTable())
    monkeypatch.setattr(children, "SplitEngine", lambda handle: engine)
    owner.multi.raft.return_value = Mock(applied=5, delivered=6)
    groups = children.ChildGroups(owner, Mock(), Mock(), Mock())
    groups.known[8] = 64
    groups.fit(0, 128)  # a snapshot from before the split needs nothing
    with pytest.raises(BlockingIOError, match="entries to apply"):
        groups.fit(0, 64)
    engine.transfer_vshards_to_child.assert_not_called()
