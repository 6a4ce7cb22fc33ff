"""What the log keeps for members that are behind is there for as long as the disk has room."""

# Proves: R17

import pytest

from nodedb_node.multiraft.start import CheckpointedGroup, open_log
from tests.conformance.test_wal import propose
from tests.conformance.wal_disk import SimSegments
from tests.multiraft.test_halted import CONFIG


def test_a_full_disk_gets_back_what_the_log_keeps_for_members(monkeypatch: pytest.MonkeyPatch) -> None:
    """No segment is closed while writes are refused, so no checkpoint would be made that lets it go."""
    disk = SimSegments()
    log = open_log(disk, CONFIG, {0: CheckpointedGroup()}, lambda records, n: None, lambda: 1)
    for _ in range(40):
        propose(log, [(0, bytes(6000))])
    # As with a member that has entry 5: the running log has none yet.
    monkeypatch.setattr(log._alone, "refresh", lambda *_: None)
    monkeypatch.setattr(log._multi, "retained_index", lambda now_us, group: 5)
    log._alone.sync_raft_state()
    log._alone.groups.clear()
    log.compact({0: 40})
    log.tick()
    log._wait_for_appends()
    kept = disk.numbers()
    assert min(kept) <= 2
    log._io.full = True  # type: ignore[attr-defined]
    log.tick()
    log._wait_for_appends()
    assert len(disk.numbers()) < len(kept)
    log.close(mark=False)
