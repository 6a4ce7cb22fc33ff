"""Files that a node sets aside: when they go, and how they come back."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from click.testing import CliRunner

from nodedb_node.cli.putback import command
from nodedb_node.control.refill import RefillMonitor, groups_at_risk
from nodedb_node.host import set_aside
from nodedb_node.host.datadir import open_data_dir, reason_not_to_rejoin
from nodedb_node.multiraft.start import open_log
from nodedb_node.storage.directory import LogDirectory
from nodedb_node.storage.recovery import LogDamaged
from tests.cli.test_wal import CONFIG
from tests.conformance.test_wal import held


def create_log(path: Path, **changes: bool) -> None:
    open_log(LogDirectory(str(path)), CONFIG._replace(**changes), held([0]), lambda *_: None, lambda: 1).close(
        mark=True
    )


@pytest.mark.parametrize("has_voted", [False, True])
def test_the_earliest_files_come_back_and_none_is_lost(tmp_path: Path, has_voted: bool) -> None:
    open_data_dir(data_dir := str(tmp_path), 1).close()
    worker = tmp_path / "layout-1/worker-0"
    (worker / "rows").write_text("first")
    worker.rename(worker.with_name("damaged-worker-0"))
    set_aside.adopt_older_entries(data_dir)
    worker.mkdir()
    (worker / "rows").write_text("second")
    if has_voted:
        create_log(worker / "wal")
    set_aside.move(data_dir, worker)
    worker.mkdir()
    (worker / "rows").write_text("third")
    paths = set_aside.put_back_command(set_aside.list_entries(data_dir)).split()[2:]
    assert CliRunner().invoke(command, paths).exception is None
    assert "is not an entry" in str(CliRunner().invoke(command, paths).exception)
    assert (worker / "rows").read_text() == "first" and bool(reason_not_to_rejoin(data_dir)) == has_voted
    set_aside.keep_forever(data_dir)
    assert not set_aside.list_entries(data_dir)
    assert {path.read_text() for path in tmp_path.rglob("rows")} == {"first", "second", "third"}


def test_a_start_finishes_an_interrupted_deletion(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in (set_aside.TRASH, "1.catalog"):
        (tmp_path / set_aside.DIRECTORY / name / "rows").mkdir(parents=True)
    monkeypatch.setattr(asyncio, "sleep", AsyncMock(side_effect=InterruptedError))  # ends the loop after one check
    with pytest.raises(InterruptedError):
        asyncio.run(RefillMonitor(str(tmp_path), lambda: None, lambda: False).run(None))
    assert [path.name for path in (tmp_path / set_aside.DIRECTORY).iterdir()] == ["1.catalog"]


def test_a_group_is_at_risk_until_it_has_a_spare_voter_and_no_node_is_damaged() -> None:
    cluster = SimpleNamespace(count=3, nodes=[1, 2, 3])
    rows = enumerate([("leader", 1), ("leader", 0), ("follower", None)])
    replicas = [SimpleNamespace(group=group, role=role, can_lose=spare) for group, (role, spare) in rows]
    assert groups_at_risk(cluster, [SimpleNamespace(replicas=replicas, disk_damage="")]) == ({2}, {1, 2})
    assert groups_at_risk(cluster, [SimpleNamespace(replicas=replicas, disk_damage="a file")]) == ({2}, {0, 1, 2})


def test_a_founder_that_lost_its_log_does_not_elect_itself(tmp_path: Path) -> None:
    with pytest.raises(LogDamaged, match="its other voters"):
        create_log(tmp_path, may_found=False, expects_other_voters=True)
