"""A replica's states on the real log, engine and store: differences, damage, and the end of its life."""

# Proves: R32, R33

import shutil
import struct
from contextlib import closing
from types import SimpleNamespace

import pytest

from nodedb_node.multiraft import replica as life
from nodedb_node.multiraft.comparison import Difference, Outcome, ReplicaHashes, judge, judge_again
from nodedb_node.multiraft.replica import Event, Replica, State
from nodedb_node.native.move import write_group_header
from nodedb_node.raft.messages import ConfigChange
from nodedb_node.storage.audit import FILE_MARK
from tests.workers.shards import Shard, Shards
from tools.support import damage
from workers.runtime.store_health import StoreHealth
from workers.shard import recovery, replica_comparison

KEY = b"b"  # of group 0


class ComparingShard(Shard):
    def __init__(self, shards, number, alone):
        super().__init__(shards, number, alone)
        self.metrics, self.directory = self.shm.metrics(1), shards.path / str(number)
        self.comparison = replica_comparison.ReplicaComparison(
            self.log, self.engine, self.store, str(self.directory), self.metrics
        )

    def tick(self):
        self.comparison.tick(self.shards.now())
        for other in self.shards.running.values():
            self._post(other.member, lambda to: to.comparison.on_report(self.member, self.comparison.report))
        super().tick()

    def close(self):
        self.comparison._records._writer.shutdown()  # virtual time does not wait for the thread
        super().close()

    @property
    def state(self):
        return self.log.replicas.state(0)

    def saved(self):
        return list(self.directory.glob("differing/*.snapshot"))

    def corrupt(self):
        self.store.put_document(3, 1, b"only on node %d" % self.number)


@pytest.fixture
def shards(tmp_path, monkeypatch):
    monkeypatch.setattr(Shards, "shard_type", ComparingShard)
    monkeypatch.setattr(replica_comparison, "COMPARE_US", 100_000)
    with closing(Shards(tmp_path)) as made:
        yield made


@pytest.fixture
def three(shards):
    shards.start(2)
    shards.start(3)
    shards.add_voters(0, 2, 3)
    run(shards, b"incr", KEY)
    return shards


def run(shards, *argv, vshard=None):
    at = shards.leader(0)
    return shards.replies(at, [at.ask(*argv, vshard=vshard)])[0]


def remove(shards, one):
    shards.until(lambda: shards.leader(0).log.change(0, ConfigChange(remove=(one.member,))) is None, "a removal")


def let_pass(shards, steps=40):
    for _ in range(steps):
        shards.step()


def test_every_state_leads_to_live_and_untrusted_rows_are_never_inherited():
    for state in State:
        reached = {state}
        for _ in State:
            reached |= {after for one in reached for after in life.TRANSITIONS[one].values()}
        assert State.LIVE in reached
    for state in {*life.HANDS_OVER, State.DISCARDED, State.DELETING, State.INSTALLING}:
        with pytest.raises(AssertionError, match="START in"):
            Replica(0, state).handle(Event.START, 0)


@pytest.mark.parametrize(
    ("second", "third", "voters", "outcome"),
    [
        ({9: 1}, {9: 2}, (1, 2, 3), Outcome.AGREES),
        ({9: 2}, {9: 2}, (1, 2, 3), Outcome.OUTVOTED),
        ({9: 2, 5: 2}, {5: 2}, (1, 2, 3), Outcome.OUTVOTED),
        ({9: 2, 5: 1}, {5: 1}, (1, 2, 3), Outcome.DISPUTED),
        ({9: 2}, {9: 2}, (1, 2, 3, 4, 5), Outcome.DISPUTED),
        ({9: 2}, {}, (2,), Outcome.DISPUTED),
        ({8: 2}, {8: 2}, (1, 2, 3), Outcome.UNKNOWN),
    ],
)
def test_only_a_majority_at_the_same_index_and_range_outvotes(second, third, voters, outcome):
    others = {2: ReplicaHashes(0, 8, second), 3: ReplicaHashes(0, 8, third)}
    assert judge(1, {1: ReplicaHashes(0, 8, {5: 1, 9: 1})} | others, voters).outcome is outcome
    assert judge(1, {1: ReplicaHashes(0, 4, {5: 1, 9: 1})} | others, voters).outcome is Outcome.UNKNOWN


@pytest.mark.parametrize(
    ("opponent", "voters", "outcome"),
    [
        (None, (1, 2, 3), Outcome.UNKNOWN),
        (ReplicaHashes(0, 8, {8: 2}), (1, 2, 3), Outcome.UNKNOWN),
        (ReplicaHashes(0, 8, {9: 2}), (1, 2, 3), Outcome.DISPUTED),
        (ReplicaHashes(0, 8, {9: 1}, installed_at=8), (1, 2, 3), Outcome.AGREES),
        (None, (1, 3), Outcome.AGREES),
    ],
)
def test_a_copy_ends_no_dispute_while_the_opponent_is_silent(opponent, voters, outcome):
    reports = {1: ReplicaHashes(0, 8, {9: 1}), 3: ReplicaHashes(0, 8, {9: 1}, installed_at=7)}
    reports |= {2: opponent} if opponent else {}
    assert judge_again(1, reports, voters, Difference(6, {1: 0, 2: 0})).outcome is outcome


def test_a_replica_that_differs_is_saved_and_refilled_only_once(three):
    one = three[3]
    one.corrupt()
    three.until(one.log.replicas.damage_report, "it asks to be refilled")
    (saved,) = one.saved()
    assert b"only on node 3" in saved.read_bytes()
    remove(three, one)
    three.add_voters(0, 3)
    let_pass(three)
    assert (one.state, one.store.hash(0), one.metrics.replicas_differing) == (State.LIVE, three[1].store.hash(0), 1)
    one.corrupt()
    let_pass(three)
    assert (one.state, one.saved(), one.log.replicas.damage_report()) == (State.DIVERGED, [saved], ())
    saved.unlink()
    three.until(one.log.replicas.damage_report, "it asks again")
    assert not three[1].metrics.replicas_differing


def test_a_leader_that_differs_stops_serving(three):
    assert three[1].engine.is_closed(0)
    three[1].corrupt()
    three.until(lambda: three[1].state is not State.LIVE, "it notices")
    assert not three[1].engine.is_closed(0)


def test_without_a_majority_there_is_only_an_alert(three):
    three[2].corrupt()
    three[3].corrupt()
    let_pass(three)
    for one in three.running.values():
        assert (one.state, one.metrics.replicas_differing, one.saved()) == (State.LIVE, 1, [])


def leave_behind_the_log(shards, number):
    """Stops a node, and compacts node 1's log beyond what it has."""
    shards.crash(number)
    for _ in range(3):
        for _ in range(12):
            run(shards, b"set", KEY, b"x" * 900_000)
        checkpoint(shards, shards[1])
    shards.now_us += 600_000_000
    lead(shards, shards[1])
    run(shards, b"set", KEY, b"1")
    checkpoint(shards, shards[1])


def checkpoint(shards, one):
    one.checkpointer.begin(shards.now())
    one.finish_checkpoint()
    let_pass(shards, 10)


def lead(shards, one):
    let_pass(shards, 200)
    shards.leader(0).log.transfer(0, one.member)
    let_pass(shards)


@pytest.mark.slow
def test_an_incomplete_leader_fills_the_follower_that_it_needs_for_a_commit(three):
    leave_behind_the_log(three, 3)
    one = three[1]
    one.checkpoints, header = False, one.store.group(0)
    run(three, b"incr", KEY)
    recovery.checkpoint_during_replay([0, 1], one.store, one.engine, one.children.table)
    write_group_header(one.store, 0, header)
    three.crash(1, 2)
    assert three.start(1).state is State.INCOMPLETE
    three.start(3)
    three.until(lambda: three[1].state is State.LIVE, "a commit")
    assert run(three, b"incr", KEY) == b":3\r\n"


@pytest.mark.slow
def test_a_copy_that_is_made_during_a_dispute_does_not_decide_it(three):
    leave_behind_the_log(three, 3)
    three[1].corrupt()
    run(three, b"incr", KEY)
    checkpoint(three, three[1])
    three.crash(1)
    lead(three, three.start(1))
    three.start(3)
    three.until(lambda: three[3].store.hash(0) == three[1].store.hash(0), "the copy")
    let_pass(three)
    for restarted in ((), (3,), (1, 2)):
        restart(three, *restarted)
        assert [(three[n].state, three[n].metrics.replicas_differing) for n in (1, 2)] == [(State.LIVE, 1)] * 2
    three.crash(2)
    restart(three, 1)
    assert three[1].metrics.replicas_differing == 1


def restart(shards, *numbers):
    for number in numbers:
        shards.crash(number)
        shards.start(number)
    let_pass(shards, 200)


def test_a_dispute_outlasts_a_restart_until_a_majority_decides_it(three):
    three.crash(3)
    three[2].corrupt()
    let_pass(three)
    three.crash(2)
    restart(three, 1)
    assert three[1].metrics.replicas_differing == 1
    three.start(3)
    three.until(lambda: not three[1].metrics.replicas_differing, "an agreement")
    three.crash(3)
    restart(three, 1)
    assert not three[1].metrics.replicas_differing and not [*three[1].directory.glob("comparisons/*")]


def test_a_replica_stays_diverged_through_a_split_and_a_restart(three):
    one = three[3]
    (one.directory / "differing").mkdir()
    (one.directory / "differing/group-0.replica-999.snapshot").touch()
    one.corrupt()
    run(three, b"incr", KEY)
    let_pass(three)
    three.split(0, 2, 100)
    three.until(lambda: 2 in one.children.table.own, "the split")
    assert one.log.replicas.state(2) is State.DIVERGED
    three.until(lambda: one.log.replicas.state(2) is State.LIVE, "the child, whose rows are right, agrees")
    checkpoint(three, one)
    three.crash(2, 3)
    three.start(3)
    let_pass(three)
    assert three[3].state is State.DIVERGED


def test_replicas_that_are_never_at_the_same_entry_have_an_index_in_common(three):
    for _ in range(4):
        three.wall_ahead_ms += 2500
        run(three, b"incr", KEY)
    earlier = three[3].engine.state_hashes(0)
    run(three, b"incr", KEY)
    assert earlier.items() & three[1].engine.state_hashes(0).items()


def test_a_leader_that_would_skip_its_own_entry_halts(three):
    leader = three[1]
    write_group_header(leader.store, 0, leader.store.group(0)._replace(applied_index=1000))
    assert run(three, b"incr", KEY).startswith(b"-UNKNOWN")
    assert "its rows are ahead" in three.until(lambda: leader.log.halted.get(0), "a halt")


def test_commits_after_a_tombstone_are_dropped(three):
    one = three[3]
    one.store.mark_damaged(5)
    one.snapshots = False
    remove(three, one)
    three.until(lambda: one.state is State.DELETING and one.log._wal_index.group(0).removed, "a tombstone")
    index = one.log.raft(0).applied + 1
    one.log._on_committed(0, index, index)
    one.snapshots = True
    three.until(lambda: one.state is State.ABSENT, "the deletion")
    assert one.engine.applied(0) == (0, 0) and not one.store.damaged()


def test_a_damaged_commit_record_does_not_stop_the_worker(shards):
    shards[1].store.use_checksums()
    assert run(shards, b"nd.epoch", vshard=0) == b":1\r\n"
    record = struct.pack("<HHI", 600, 0, 0) + struct.pack("<HHI", 700, 0, 0)
    assert run(shards, b"nd.order", struct.pack("<QQ", 1, 1), record, vshard=0) == b":1\r\n"
    shards[1].checkpointer.begin(shards.now())
    shards[1].finish_checkpoint()
    shards.crash(1)
    file = shards.path / "1/worker-0/store/data.mdb"
    damage.flip(file, file.read_bytes().index(record), 0)
    one = shards.start(1, alone=True)
    assert shards.until(one.store.damaged, "the coordinator reads the record") == [0]
    assert run(shards, b"incr", KEY) == b":1\r\n"


def test_a_rebuild_that_lacked_space_is_tried_again_when_there_is_some(shards, monkeypatch):
    shards.crash(1)
    (shards.path / "1/worker-0/store" / FILE_MARK).touch()
    boot, disk = shards.boot(1, alone=False), SimpleNamespace(free=0)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: disk)
    with recovery.open_store(boot) as store:
        health = StoreHealth(lambda: boot, store, shards.start(2).metrics, began_marked=True)
        with closing(health.scrubber):
            health.check_disk_errors()
            disk.free = 1 << 30
            with pytest.raises(OSError, match="the next start copies"):
                health.check_disk_errors()
