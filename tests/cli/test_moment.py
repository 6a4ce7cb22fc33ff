"""The copies that a cluster's node needs for its backup: waited for while they come, and no longer."""

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from nodedb_node.cli import moment
from nodedb_node.cli.moment import BackupPointFinder
from nodedb_node.errors import StartError
from nodedb_node.membership import levels
from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.rpc import orders

GROUPS = 8


class Running:
    """A node that has entry 5 of some groups, which is their last; each look at it takes a second."""

    def __init__(self, held: int) -> None:
        self.held, self.now, self.ordered = held, 0.0, list[Any]()
        self.leaderless = ""

    def send_request(self, order: Any, _: object) -> Any:
        self.ordered.append(order)
        return (
            orders.BackupIndexes([5] * 1024) if isinstance(order, orders.FindBackupIndexes) else orders.SuccessReply()
        )

    def fetch_status(self) -> Any:
        assert self.now < 10_000, "it waits for ever"
        replicas = [SimpleNamespace(group=group, applied=5) for group in range(self.held)]
        checks = [SimpleNamespace(name="leaders", detail=self.leaderless)]
        return SimpleNamespace(groups=GROUPS, splits={}, replicas=replicas, checks=checks)

    def sleep(self, _: float) -> None:
        self.now += 1


def cluster(nodes: int) -> Cluster:
    row = [Node(n, f"{n:040x}", "h", 1, 2, 3, 4) for n in range(1, nodes + 1)]
    return Cluster("c" * 32, GROUPS, 1, tuple(row), nodes, level=levels.OWN)


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[Running]:
    found = Running(GROUPS - 1)
    monkeypatch.setattr(moment, "lock_holder", lambda _: True)
    monkeypatch.setattr(moment, "time", SimpleNamespace(monotonic=lambda: found.now, sleep=found.sleep))
    yield found


def moment_of(node: Running, path: Path, allow_stale: bool = False) -> BackupPointFinder:
    made = BackupPointFinder(str(path), None, lambda _: None, allow_stale)
    made._asked = node
    return made


def test_a_node_that_is_still_sent_its_groups_is_not_backed_up(node: Running, tmp_path: Path) -> None:
    """Its store would lack rows that its log no longer has: the backup could not be restored."""
    backup = moment_of(node, tmp_path).with_all_replicas(cluster(3))
    with pytest.raises(StartError, match="behind the others with group 7: back up another"), backup:
        pytest.fail("the stores would be read now")
    node.held = GROUPS
    with moment_of(node, tmp_path).with_all_replicas(cluster(3)):
        assert isinstance(node.ordered[-1], orders.FindBackupIndexes)


def test_a_group_that_nobody_sends_is_not_waited_for_for_ever(
    node: Running, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Clients write meanwhile, so that the directory grows."""
    log = tmp_path / "log"

    def sleep(_: float) -> None:
        node.now += 100
        with log.open("ab") as file:
            file.write(bytes(4096))

    monkeypatch.setattr(moment.time, "sleep", sleep)
    monkeypatch.setattr(moment, "KEPT_SECONDS", 1e9, raising=False)  # it is asked again by another clock
    with pytest.raises(StartError, match="no copy of group 7"), moment_of(node, tmp_path).with_all_replicas(cluster(4)):
        pytest.fail("a group is missing")
    asked = [order for order in node.ordered if isinstance(order, orders.GatherReplicas)]
    assert asked[-1].ends and len({order.backup for order in asked}) == 1


def test_without_a_majority_a_stale_backup_soon_goes_on_with_a_warning_or_says_why_not(
    node: Running, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    node.leaderless = "1 of 8 groups have no leader"
    with moment_of(node, tmp_path, allow_stale=True).with_all_replicas(cluster(3)):
        assert "only in part: 1 of 8 groups have no leader" in capsys.readouterr().err
    with (
        pytest.raises(StartError, match=r"no leader\).* Recover from"),
        moment_of(node, tmp_path).with_all_replicas(cluster(5)),
    ):
        pytest.fail("some groups are missing")
    assert node.now < 2 * moment.LEADERLESS_SECONDS + 5 and not node.ordered


@pytest.mark.parametrize("is_running", [False, True])
def test_a_member_that_cannot_know_the_latest_writes_is_not_backed_up(
    node: Running, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_running: bool
) -> None:
    node.leaderless = "1 of 8 groups have no leader"
    monkeypatch.setattr(moment, "lock_holder", lambda _: is_running)
    with (
        pytest.raises(StartError, match=r"might lack acknowledged writes.* --allow-stale"),
        moment_of(node, tmp_path).with_all_replicas(cluster(3)),
    ):
        pytest.fail("the stores would be read now")


def test_the_only_member_is_backed_up_while_it_is_stopped(
    node: Running, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(moment, "lock_holder", lambda _: None)
    assert moment_of(node, tmp_path).find(cluster(1)) == ()
