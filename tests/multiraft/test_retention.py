"""The log that a leader keeps for members that are behind."""

from types import SimpleNamespace

from nodedb_node.multiraft.retention import COPYING_BYTES_MAX, MEMBERS_BYTES_MAX, kept_bytes_max
from nodedb_node.raft.messages import LEADER
from nodedb_node.raft.progress import LearnerCatchUp, Progress

GIB = 1 << 30


def test_more_is_kept_while_a_reachable_copy_is_being_made_and_the_disk_has_room():
    peer = Progress(2, 1, 1, 0)
    rafts = [SimpleNamespace(role=LEADER, peers={2: peer})]
    assert kept_bytes_max(rafts, 100 * GIB) == MEMBERS_BYTES_MAX
    peer.catch_up = LearnerCatchUp(0, 0)
    assert [kept_bytes_max(rafts, free * GIB) for free in (1, 12, 100)] == [GIB, 3 * GIB, COPYING_BYTES_MAX]
    peer.reachable = False
    assert kept_bytes_max(rafts, 100 * GIB) == MEMBERS_BYTES_MAX
