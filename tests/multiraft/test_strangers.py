"""A message for a group that this worker does not have changes nothing."""

# Proves: R13

import pytest

from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.multiraft import core
from nodedb_node.multiraft.start import CheckpointedGroup, open_log
from nodedb_node.raft.messages import AppendEntries, ReplicaId
from tests.conformance.wal_disk import SimSegments
from tests.multiraft.test_halted import CONFIG


@pytest.mark.parametrize("replica", [0, 7])
def test_an_append_for_a_group_that_is_not_here_is_dropped(replica: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Such an append once ended the worker, and all its groups with it."""
    marks: list[str] = []
    log = open_log(SimSegments(), CONFIG, {0: CheckpointedGroup()}, lambda records, n: None, lambda: 1)
    monkeypatch.setattr(core, "mark", marks.append)
    before = (log.raft(GroupId(0)).dump(), list(log.groups), log.stats().appends)
    head = (GroupId(700), NodeNumber(2), ReplicaId(0), NodeNumber(1), ReplicaId(replica), 1)
    log.step(NodeNumber(2), [AppendEntries(*head, 1, 0, 0, 0, 0, 0)])
    assert marks == ["multi-no-such-group"]
    assert (log.raft(GroupId(0)).dump(), list(log.groups), log.stats().appends) == before
    assert 700 not in log._multi.groups() and not log.halted and not log.busy
    log.close(mark=True)
