"""The status and the warnings of an archive and of mirrors, as a node derives them from the leader's report."""

from nodedb_node.membership import mirrors
from nodedb_node.membership.mirrors import ArchiveSettings, ArchiveStatus, MirroringState, MirroringStatus, MirrorRow


def archive_with_lag(lag_ms: int) -> MirroringStatus:
    state = MirroringState(archive=ArchiveSettings("file:///a", 3600, "us", 0))
    report = MirroringStatus(ArchiveStatus(state="following", url="file:///a", from_ms=1, until_ms=1000))
    return mirrors.estimate_mirror_status(state, "us", report, 0.0, 1000 + lag_ms)


def test_an_archive_that_does_not_advance_is_failing() -> None:
    current, stalled = archive_with_lag(6000), archive_with_lag(60_000)
    assert current.archive.state == "following" and not list(mirrors.mirroring_warnings(current))
    (warning,) = mirrors.mirroring_warnings(stalled)
    assert stalled.archive.state == "failing" and "archive" in warning and "hangs" in warning


def test_a_source_warns_of_mirrors_that_wait_for_an_operator() -> None:
    rows = [MirrorRow("a", "following", 0), MirrorRow("b", "behind", 9), MirrorRow("c", "diverged", 9)]
    warnings = mirrors.mirroring_warnings(MirroringStatus(mirror=mirrors.source_status(rows)))
    assert [line.split()[1] for line in warnings] == ["b", "c"]
