"""A member whose entries are compacted away gets them as a snapshot: MultiRaft on both sides, files and real stores."""

# Proves: M23, M29

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from msgspec import structs

from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.multiraft import wal_records
from nodedb_node.multiraft.snapshot.executor import SnapshotExecutor
from nodedb_node.multiraft.snapshot.files import SnapshotFiles
from nodedb_node.multiraft.snapshot.limits import SnapshotLimits
from nodedb_node.multiraft.snapshot.messages import Accept, Chunk, Done, Manifest, Offer, Refusal, RefusalReason
from nodedb_node.multiraft.snapshot.receiver import DiscardFile
from nodedb_node.multiraft.snapshot.work import InstallReceivedSnapshot
from nodedb_node.raft.messages import (
    DATA,
    NOOP,
    AppendEntries,
    ConfigChange,
    Entry,
    InstallSnapshot,
    ReplicaId,
    Reset,
    Restored,
)
from nodedb_node.raft.progress import ReplicationMode
from tests.multiraft.cluster import Cluster, Process
from tests.storage.rows import contents, fill, keys_of_group, open_store, vshards_of

GROUP = GroupId(3)
LIMITS = SnapshotLimits(chunk_bytes=10_000, window_chunks=3)
STEPS = 1000  # of a executor at a time: one that waits for a checkpoint has always another


class Stored(Cluster):
    """Every process has a store and a directory of snapshots."""

    def __init__(self, path: Path, closing: ExitStack) -> None:
        self.bulk: list[tuple[int, int, list[Any]]] = []
        self.moved: list[Any] = []  # all messages of the bulk lanes
        self.path, self.executors = path, {}
        self.stores = {n: closing.enter_context(open_store(path / f"store-{n}", [GROUP])) for n in (1, 2, 3)}
        super().__init__(3, GROUP + 1, snapshots=LIMITS)
        for process in self.processes.values():
            self.open_executor(process)

    def open_executor(self, process: Process) -> None:
        files = SnapshotFiles(str(self.path / f"files-{process.node}"), self.stores[process.node], vshards_of)
        self.executors[process.node] = SnapshotExecutor(files, process.multi.transfers)
        self.executors[process.node].restore(self.now_us)

    def pump(self, process: Process) -> None:
        seen = len(process.turns)
        super().pump(process)
        executor = self.executors.get(process.node)
        for turn in process.turns[seen:]:
            assert executor is not None or not turn.work
            if executor is not None:
                executor.enqueue(turn.work)
            self.bulk += [(process.node, peer, messages) for peer, messages in turn.bulk.items()]
        for _ in range(STEPS):
            if executor is None or not executor.step(self.now_us):
                break

    def deliver(self) -> None:
        bulk, self.bulk = self.bulk, []
        for sender, receiver, messages in bulk:
            if (sender, receiver) not in self.cut:
                self.moved += messages
                self.processes[NodeNumber(receiver)].multi.step_bulk(self.now_us, NodeNumber(sender), messages)
        super().deliver()

    def store(self, process: Process, group: int, record: Any) -> None:
        if isinstance(record, Reset):
            process.entries[group] = [Entry(record.term, NOOP, 0)] * record.index
            process.committed[group] = record.index
        else:
            super().store(process, group, record)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Stored]:
    with ExitStack() as closing:
        made = Stored(tmp_path, closing)
        made.until(made.led)
        yield made
        for executor in made.executors.values():
            executor.close()


def leave_behind(cluster: Stored) -> tuple[Process, Process, int]:
    """(leader, the member that was cut off, index that the leader's checkpoint holds and its log forgot)."""
    number = cluster.leader(GROUP)
    assert number is not None
    leader = cluster.processes[NodeNumber(number)]
    behind = next(process for node, process in cluster.processes.items() if node != number)
    cluster.isolate(behind.node)
    for i in range(40):
        cluster.propose(GROUP, b"%d" % i)
    cluster.until(lambda: leader.committed[GROUP] == len(leader.entries[GROUP]) > 40)
    index = leader.committed[GROUP]
    checkpoint(cluster, leader, index)
    leader.multi.compacted({GROUP: (index, leader.multi.raft(GROUP).term)})
    return leader, behind, index


def checkpoint(cluster: Stored, process: Process, index: int) -> None:
    """Its store holds the group up to there, in rows of some size."""
    term = process.multi.raft(GROUP).term
    pairs = [(key, b"%05d" % index * 1000) for key in keys_of_group(GROUP, 30)]
    state = wal_records.encode_checkpoint_state(wal_records.CheckpointState(term=term))
    fill(cluster.stores[process.node], GROUP, pairs, index, state=state, term=term)


def test_a_member_left_behind_gets_the_rows_and_goes_on_with_the_log(cluster: Stored) -> None:
    leader, behind, index = leave_behind(cluster)
    cluster.heal()
    cluster.until(lambda: behind.committed[GROUP] >= index)
    store = cluster.stores[behind.node]
    assert store.group(GROUP).applied_index == index
    assert contents(store, GROUP) == contents(cluster.stores[leader.node], GROUP)
    row = wal_records.decode_checkpoint_state(store.group(GROUP).state, wal_records.Configuration())
    assert row.installed and wal_records.configurations.decode(row.configuration) is not None
    cluster.until(lambda: any(isinstance(message, Done) for message in cluster.moved))
    assert sum(isinstance(message, Chunk) for message in cluster.moved) > 10
    assert not list((cluster.path / f"files-{behind.node}").iterdir()), "what arrived is needed no more"
    last, _ = cluster.propose(GROUP, b"next")
    cluster.until(lambda: behind.committed[GROUP] == last)


@pytest.mark.parametrize("another_lags", [False, True])
def test_the_leader_keeps_an_installed_snapshot_only_for_another_member(cluster: Stored, another_lags: bool) -> None:
    leader, behind, _ = leave_behind(cluster)
    cluster.heal()
    cluster.until(lambda: any(isinstance(message, Chunk) for message in cluster.moved))
    if another_lags:
        third = next(node for node in cluster.processes if node not in (leader.node, behind.node))
        cluster.isolate(third)
        leader.multi.raft(GROUP).peers[third].match = 0
    cluster.until(lambda: any(isinstance(message, Done) for message in cluster.moved))
    cluster.run(100_000)
    assert any((cluster.path / f"files-{leader.node}").iterdir()) == another_lags


def test_a_member_that_restarts_half_way_goes_on_where_it_was(cluster: Stored) -> None:
    _, behind, index = leave_behind(cluster)
    cluster.heal()
    cluster.until(lambda: sum(isinstance(message, Chunk) for message in cluster.moved) > 4)
    cluster.executors.pop(behind.node).close()
    cluster.restart(behind.node)
    cluster.open_executor(behind)
    cluster.moved.clear()
    cluster.until(lambda: behind.committed[GROUP] >= index, us=60_000_000)
    numbers = sorted({message.number for message in cluster.moved if isinstance(message, Chunk)})
    assert numbers[0] >= 2, "the first ones are there already"


def test_a_member_whose_lane_is_down_is_sent_nothing_and_served_when_it_is_back(cluster: Stored) -> None:
    leader, behind, index = leave_behind(cluster)
    cluster.heal()
    cluster.until(lambda: sum(isinstance(message, Chunk) for message in cluster.moved) > 4)
    cluster.isolate(behind.node)
    leader.multi.lane_down(cluster.now_us, behind.node)
    cluster.run(10_000_000)
    assert not leader.multi.transfers._sender.manifests()
    cluster.heal()
    cluster.moved.clear()
    leader.multi.lane_up(cluster.now_us, behind.node, behind.generation)
    cluster.until(lambda: behind.committed[GROUP] >= index, us=3_000_000)
    numbers = sorted({message.number for message in cluster.moved if isinstance(message, Chunk)})
    assert numbers[0] >= 2, "the first ones are there already"


def test_a_partial_that_the_group_has_passed_by_the_log_is_discarded(cluster: Stored) -> None:
    leader, behind, index = leave_behind(cluster)
    cluster.heal()
    cluster.until(lambda: sum(isinstance(message, Chunk) for message in cluster.moved) > 4)
    offer = next(message for message in cluster.moved if isinstance(message, Offer))
    transfers = behind.multi.transfers
    assert transfers._receiver.partial_snapshots() == [(GROUP, index)]
    behind.multi.raft(GROUP).applied = index  # as the next leader's log had it
    behind.multi.step_bulk(cluster.now_us, leader.node, [offer])
    turn = behind.multi.take_turn(cluster.now_us)
    assert turn is not None and turn.work == [DiscardFile(offer.manifest)]
    assert turn.bulk == {leader.node: [Done(GROUP, offer.term, offer.transfer)]}


def test_no_snapshot_is_cut_for_a_member_that_has_no_lane(cluster: Stored) -> None:
    """It said where its log ends, and its lane went down at once."""
    leader, behind, _ = leave_behind(cluster)
    leader.multi.lane_down(cluster.now_us, behind.node)
    third = next(p for p in cluster.processes.values() if p not in (leader, behind))
    third.multi.lane_down(cluster.now_us, behind.node)
    third.multi.compacted({GROUP: (third.committed[GROUP], leader.multi.raft(GROUP).term)})
    assert leader.multi.transfer(cluster.now_us, GROUP, third.node) is None
    cluster.until(lambda: cluster.leader(GROUP) == third.node)
    third.multi.raft(GROUP).reachable(cluster.now_us, behind.node)  # as after a rejection, the next append is due
    third.multi.raft(GROUP).peers[behind.node].next = 1
    third.multi._mark_busy(GROUP)
    third.turns.clear()
    cluster.run(10_000_000)
    assert third.multi.raft(GROUP).peers[behind.node].flow is ReplicationMode.SNAPSHOT
    assert not any(turn.work for turn in third.turns)


def test_an_offer_that_raft_has_not_accepted_is_not_taken(cluster: Stored) -> None:
    leader, behind, index = leave_behind(cluster)
    cluster.heal()
    cluster.until(lambda: any(isinstance(message, Offer) for message in cluster.moved))
    offer = next(message for message in cluster.moved if isinstance(message, Offer))
    third = next(p for p in cluster.processes.values() if p not in (leader, behind))
    cluster.bulk.clear()
    behind.multi.step_bulk(cluster.now_us, third.node, [offer])
    behind.multi.step_bulk(cluster.now_us, leader.node, [Offer(GROUP, offer.term, 999, offer.manifest, offer.replica)])
    turn = behind.multi.take_turn(cluster.now_us)
    assert turn is None or not turn.work
    stale = Offer(GROUP, offer.term - 1, 5, offer.manifest, offer.replica)
    behind.multi.step_bulk(cluster.now_us, third.node, [stale])
    turn = behind.multi.take_turn(cluster.now_us)
    assert turn is not None
    assert turn.bulk == {third.node: [Refusal(GROUP, offer.term, 5, RefusalReason.STALE_TERM)]}
    assert index == offer.manifest.index


@pytest.mark.parametrize("first", ["bulk", "raft"])
def test_an_offer_is_taken_at_once_whichever_lane_is_faster(cluster: Stored, first: str) -> None:
    """In one turn of the loop, or over a faster path: it was dropped, and offered again only after a stall."""
    leader, behind, index = leave_behind(cluster)
    cluster.heal()
    offers: list[InstallSnapshot] = []
    while not offers:
        cluster.step()
        offers = [message for _, _, frame in cluster.sent for message in frame if isinstance(message, InstallSnapshot)]
    cluster.until(lambda: any(isinstance(message, Offer) for message in cluster.moved))
    offer = next(message for message in cluster.moved if isinstance(message, Offer))
    cluster.restart(behind.node)  # and knows nothing of either
    cluster.bulk.clear()
    machine, now_us = behind.multi, cluster.now_us
    if first == "raft":
        machine.step(now_us, leader.node, [offers[-1]])
    machine.step_bulk(now_us, leader.node, [offer])
    if first == "bulk":
        machine.step(now_us, leader.node, [offers[-1]])
    while (turn := machine.take_turn(now_us)) is not None and not turn.bulk:
        pass
    assert turn is not None
    assert turn.bulk == {leader.node: [Accept(GROUP, offer.term, offer.transfer, 0)]}
    assert index == offer.manifest.index


# Proves: R9
def test_an_offer_to_another_replica_of_the_group_is_not_answered(cluster: Stored) -> None:
    """Found by the simulator (snapshots, 2756107971): the replica that was there before had all of it and said so; the
    sender was done, and the new one, which Raft offered it to next, waited for ever."""
    leader, behind, index = leave_behind(cluster)
    cluster.heal()
    cluster.until(lambda: behind.committed[GROUP] >= index, us=60_000_000)
    offer = next(message for message in cluster.moved if isinstance(message, Offer))
    behind.multi.step_bulk(cluster.now_us, leader.node, [structs.replace(offer, transfer=999, replica=77)])
    turn = behind.multi.take_turn(cluster.now_us)
    assert turn is None or not turn.bulk
    behind.multi.step_bulk(cluster.now_us, leader.node, [structs.replace(offer, transfer=999)])
    turn = behind.multi.take_turn(cluster.now_us)
    assert turn is not None and turn.bulk == {leader.node: [Done(GROUP, offer.term, 999)]}


def join_who_was_alone(cluster: Stored) -> tuple[Process, Process, int]:
    """(leader, joining, where the log begins that others can read): a single node wrote ten commands after its last
    checkpoint, then another one joins."""
    number = cluster.leader(GROUP)
    assert number is not None
    leader = cluster.processes[NodeNumber(number)]
    raft = leader.multi.raft(GROUP)
    others = tuple(node for node in cluster.processes if node != number)
    assert isinstance(leader.multi.propose_config(cluster.now_us, GROUP, ConfigChange(remove=others)), tuple)
    cluster.until(lambda: leader.multi.alone(GROUP) is not None)
    checkpoint(cluster, leader, raft.applied)
    end = raft.applied + 10
    leader.entries[GROUP] += [Entry(raft.term, DATA, 1, b"x")] * 10
    leader.committed[GROUP] = end
    leader.multi.record_bypassed_entries(GROUP, end)

    joining = cluster.processes[others[0]]
    joining.multi.remove_group(cluster.now_us, GROUP)
    joining.entries[GROUP], joining.committed[GROUP] = [], 0
    del joining.hard[GROUP]
    answer = leader.multi.propose_config(cluster.now_us, GROUP, ConfigChange(add_learners=(joining.node,)))
    assert isinstance(answer, tuple)
    joining.multi.add_group(GROUP, ReplicaId(answer[0]), Restored(), cluster.now_us)
    cluster.until(cluster.executors[leader.node].wants_checkpoint)
    return leader, joining, end


# Proves: R17
def test_who_joins_a_group_that_was_alone_gets_a_checkpoint_made_for_it(cluster: Stored) -> None:
    """The next one may be far away, and cuts of the last were refused for ever."""
    leader, joining, end = join_who_was_alone(cluster)
    checkpoint(cluster, leader, end)
    cluster.until(lambda: joining.committed[GROUP] > end)
    assert not cluster.executors[leader.node].wants_checkpoint()


def test_a_cut_of_a_group_that_is_removed_waits_no_more(cluster: Stored) -> None:
    """No checkpoint holds the group again: everything long behind the cut, of all groups, would wait for ever."""
    leader, *_ = join_who_was_alone(cluster)
    leader.multi.remove_group(cluster.now_us, GROUP)
    cluster.run(100_000)
    executor = cluster.executors[leader.node]
    assert not executor.wants_checkpoint() and not executor.step(cluster.now_us)


# Proves: R17
def test_a_member_catches_up_though_checkpoints_come_faster_than_its_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What follows a snapshot that is made or on its way stays in the log: else each needs another."""
    monkeypatch.setattr("tests.multiraft.test_snapshots.LIMITS", LIMITS._replace(rate_bytes_per_s=40_000))
    with ExitStack() as closing:
        cluster = Stored(tmp_path, closing)
        for executor in cluster.executors.values():
            closing.callback(executor.close)
        cluster.until(cluster.led)
        leader, behind, _ = leave_behind(cluster)
        cluster.heal()
        raft = leader.multi.raft(GROUP)
        for i in range(300):
            cluster.propose(GROUP, b"more")
            cluster.run(100_000)
            if raft.peers[behind.node].flow is ReplicationMode.REPLICATE:
                break
            if i % 20 == 19:
                checkpoint(cluster, leader, raft.applied)
                to = min(raft.applied, leader.multi.retained_index(cluster.now_us, GROUP))
                leader.multi.compacted({GROUP: (to, raft.term)})
        assert raft.peers[behind.node].flow is ReplicationMode.REPLICATE and i > 20
        assert sum(isinstance(message, Done) for message in cluster.moved) == 1


def test_a_replica_that_is_removed_when_its_last_chunk_is_written_installs_nothing(
    cluster: Stored, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, behind, _ = leave_behind(cluster)
    cluster.heal()
    multi = behind.multi
    written = multi.transfers.written

    def and_removed(now_us: int, manifest: Manifest, number: int) -> None:
        written(now_us, manifest, number)
        if number == manifest.chunks - 1:
            multi.remove_group(now_us, GROUP)

    monkeypatch.setattr(multi.transfers, "written", and_removed)
    cluster.until(lambda: GROUP not in multi.groups())
    turn = multi.take_turn(cluster.now_us)
    assert turn is None or not any(isinstance(work, InstallReceivedSnapshot) for work in turn.work)


def commit_beside_an_install(cluster: Stored) -> tuple[Process, int, Callable[[], None]]:
    """(member, the snapshot's index, what lets it go on): while the install is out, the commit comes as far by
    itself: the member had the entries, and its leader learns it late."""
    leader, behind, index = leave_behind(cluster)
    cluster.heal()
    executor, transfers, raft = cluster.executors[behind.node], behind.multi.transfers, behind.multi.raft(GROUP)
    step = executor.step
    executor.step = lambda now_us: not transfers.installing and step(now_us)  # type: ignore[method-assign]
    cluster.until(lambda: GROUP in transfers.installing)
    log, last = leader.entries[GROUP], raft.log.last_index
    ends = (behind.node, raft.replica, raft.term, 1 << 20, last, raft.log.last_term)
    sender = (GROUP, leader.node, leader.multi.raft(GROUP).replica)
    append = AppendEntries(*sender, *ends, index, index, 0, (), tuple(log[last:index]))
    behind.multi.step(cluster.now_us, leader.node, [append])
    cluster.run(100_000)
    assert raft.delivered == index and GROUP in transfers.installing
    return behind, index, lambda: setattr(executor, "step", step)


def test_an_install_counts_as_applied_though_the_commit_came_as_far_by_itself(cluster: Stored) -> None:
    """Until the next entry the group said that it applies, and a checkpoint of it was one of what is not applied."""
    behind, index, go_on = commit_beside_an_install(cluster)
    go_on()
    cluster.until(lambda: GROUP not in behind.multi.transfers.installing)
    assert behind.multi.raft(GROUP).applied == index


def test_a_write_that_fails_behind_its_install_does_not_hold_the_group_for_ever(cluster: Stored) -> None:
    """A replica that went and came back was offered the same before the first one's chunk was written: two writes, and
    the answer of the first was taken for the second's."""
    behind, index, go_on = commit_beside_an_install(cluster)
    manifest = behind.multi.transfers.installing[GROUP].manifest
    behind.multi.transfers.write_failed(cluster.now_us, manifest, RefusalReason.FAILED)
    go_on()
    cluster.until(lambda: behind.committed[GROUP] >= index)
