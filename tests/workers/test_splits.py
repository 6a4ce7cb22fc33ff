"""Splits on the real log and store: crashes around a checkpoint, snapshots across a split, and waiting commands."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import pytest

from nodedb_node.multiraft.replica import NOT_STARTED
from nodedb_node.raft.messages import ConfigChange
from tests.workers.shards import NODES, Shard, Shards, vshard_of

KEYS = [key for key in (b"k%d" % i for i in range(120)) if vshard_of(key) < 512]  # of group 0
CHILD, FIRST = 2, 256


@pytest.fixture
def shards(tmp_path: Path) -> Iterator[Shards]:
    with closing(Shards(tmp_path)) as made:
        yield made


@pytest.fixture
def three(shards: Shards) -> Shards:
    shards.start(2)
    shards.start(3)
    shards.add_voters(0, 2, 3)
    shards.add_voters(1, 2, 3)
    return shards


def increment(shards: Shards, at: Shard, to: int) -> None:
    """An entry that is applied twice, or not at all, shows in the next count."""
    assert shards.replies(at, [at.ask(b"incr", key) for key in KEYS]) == [b":%d\r\n" % to] * len(KEYS)


def wait_equal(shards: Shards, group: int, *numbers: int) -> None:
    def state(shard: Shard) -> object:
        rows = shard.children.engine.stored_vshards(group)
        return shard.engine.applied(group), rows, [shard.store.hash(vshard) for vshard in rows]

    shards.until(lambda: all(state(shards[n]) == state(shards.leader(group)) for n in numbers), f"group {group} equal")


def test_a_lone_child_is_made_again_from_the_log(shards: Shards) -> None:
    one = shards[1]
    one.checkpoints = False
    increment(shards, one, 1)
    shards.split(0, CHILD, FIRST)
    one.turns.propose()
    tokens = [one.ask(b"incr", key) for key in KEYS]  # they gather while the split is written
    assert shards.replies(one, tokens) == [b":2\r\n"] * len(KEYS)
    shards.split(CHILD, 3, 400)
    increment(shards, one, 3)
    assert not one.children.settled
    for count in (4, 5):  # the second start finds a checkpoint
        shards.crash(1)
        one = shards.start(1, alone=True)
        assert one.children.table.own == {CHILD: FIRST, 3: 400}
        increment(shards, one, count)
        shards.until(lambda one=one: one.children.settled, "a checkpoint")


def test_a_command_about_a_whole_group_names_its_range(three: Shards) -> None:
    increment(three, three[2], 1)
    three.split(0, CHILD, FIRST)
    for shard in (three[1], three[2]):
        shard.flush = shard.ask(b"nd.flush", vshard=512 << 16)
    for shard in (three[1], three[2]):
        assert three.replies(shard, [shard.flush]) == [b"-SPLIT 256\r\n"]
    increment(three, three[2], 2)


def test_pipelines_keep_their_order_across_a_split(three: Shards) -> None:
    follower = three[2]
    three.split(0, CHILD, FIRST)
    tokens = []
    for _ in range(4):
        tokens += [follower.ask(b"incr", key) for key in KEYS]
        three.step()
    assert three.replies(follower, tokens) == [b":%d\r\n" % count for count in (1, 2, 3, 4) for _ in KEYS]
    assert three.leader(CHILD) is three[1]


def test_splits_and_changes_of_members_exclude_each_other(three: Shards) -> None:
    log, fourth = three.leader(0).log, (NODES[3].member(0),)
    assert log.change(0, ConfigChange(add_learners=fourth)) is None
    three[1].finish_appends()
    assert not log.split(CHILD, FIRST)
    three.split(0, CHILD, FIRST)
    assert "splitting" in str(log.change(0, ConfigChange(remove=fourth)))


def test_the_child_needs_no_election_timeout(three: Shards) -> None:
    """The others get the request for their votes before they hear that the split is committed."""
    three[1].log._multi.announce_commit = lambda group: None
    three.tells_splits = False
    three.split(0, CHILD, FIRST)
    three.until(lambda: CHILD in three[1].log.groups, "the leader applies the split")
    three.step()
    key = next(key for key in KEYS if vshard_of(key) < FIRST)
    three.replies(three[1], [three[1].ask(b"incr", key)])
    three.until(lambda: CHILD in three[2].log.groups, "a member applies the split")
    three.step()
    assert three[1].leads(CHILD)


def test_the_leader_reads_nothing_while_its_split_is_undecided(three: Shards) -> None:
    increment(three, three[1], 1)
    three.split(0, CHILD, FIRST)
    read = three[1].ask(b"get", next(key for key in KEYS if vshard_of(key) >= FIRST))
    for _ in range(3):
        three[1].tick()  # its messages stay in the mail
    assert read not in three[1].answers
    assert three.replies(three[1], [read]) == [b"$1\r\n1\r\n"]


def test_a_command_that_waits_for_a_lock_holds_up_no_other_after_a_split(three: Shards) -> None:
    follower, (locked, other) = three[2], [key for key in KEYS if vshard_of(key) < FIRST][:2]
    increment(three, follower, 1)
    lock = three[1].ask(b"nd.claim", (1).to_bytes(8, "little") * 2, b"1", b"", b"", vshard=vshard_of(locked))
    assert three.replies(three[1], [lock])[0].startswith(b"h")
    waiting = follower.ask(b"incr", locked)
    three.step()
    with patch.object(three[1], "take_remote", wraps=three[1].take_remote) as received:
        three.split(0, CHILD, FIRST)
        three.until(lambda: CHILD in follower.log.groups, "the follower knows of the split")
        assert three.replies(follower, [follower.ask(b"incr", other)]) == [b":2\r\n"]
        assert waiting not in follower.answers
        # A node of 0.9.0 sends nothing more until it has the command back.
        three.until(lambda: any(locked in call.args[2] for call in received.mock_calls), "the command is sent again")


def outsider(three: Shards) -> Shard:
    """A node without replicas, which knows the leader of group 0 but not that the group has split."""
    three.tells_splits = False
    new = three.start(4)
    increment(three, new, 1)
    three.split(0, CHILD, FIRST)
    three.leader(CHILD)
    return new


def test_a_member_that_has_not_heard_of_a_split_flushes_nothing(three: Shards) -> None:
    new = outsider(three)
    flush = new.ask(b"nd.flush", vshard=512 << 16)
    three.step()
    three.tells_splits = True
    assert three.replies(new, [flush]) == [b"-SPLIT 256\r\n"]


def test_commands_around_a_senders_split_run_once_each(three: Shards) -> None:
    new, key = outsider(three), next(key for key in KEYS if vshard_of(key) < FIRST)
    first = new.ask(b"incr", key)
    new.tick()
    new.log.on_reported_splits([(CHILD, FIRST)])
    assert sorted(three.replies(new, [first, new.ask(b"incr", key)])) == [b":2\r\n", b":3\r\n"]


def test_all_members_crash_before_a_checkpoint_has_the_split(three: Shards) -> None:
    for shard in three.running.values():
        shard.checkpoints = False
    increment(three, three[1], 1)
    three.split(0, CHILD, FIRST)
    increment(three, three[1], 2)
    three.split(CHILD, 3, 400)
    increment(three, three[1], 3)
    three.crash(1, 2, 3)
    for number in (2, 3):
        assert three.start(number).children.table.own == {CHILD: FIRST, 3: 400}
    increment(three, three[3], 4)
    three.start(1)
    for group in (0, CHILD, 3):
        wait_equal(three, group, 1, 2, 3)


def test_a_member_passes_a_split_by_a_snapshot(three: Shards) -> None:
    increment(three, three[1], 1)
    wait_equal(three, 0, 3)
    three.crash(3)
    three.split(0, CHILD, FIRST)
    increment(three, three[1], 2)
    three.until(lambda: three[1].children.settled, "a checkpoint")
    leader = three[1].log
    leader._multi.compacted({0: (three[1].store.group(0).applied_index, 0)})
    increment(three, three[1], 3)
    behind = three.start(3)
    increment(three, behind, 4)
    for group in (0, CHILD):
        wait_equal(three, group, 2, 3)
    assert behind.log.raft(0).log.mark_index, "it took a snapshot"
    three.crash(3)
    increment(three, three.start(3), 5)


@pytest.mark.parametrize("told", [True, False], ids=["told-first", "log-first"])
def test_a_later_member_of_the_parent_gets_no_child(three: Shards, told: bool) -> None:
    increment(three, three[1], 1)
    three.split(0, CHILD, FIRST)
    increment(three, three[1], 2)
    three.tells_splits = told
    new = three.start(4)
    three.add_voters(0, 4)
    wait_equal(three, 0, 4)
    three.until(lambda: not new.log.replicas.in_states(*NOT_STARTED), "the child has an empty replica")
    assert not new.children.engine.has_rows(CHILD)
    increment(three, new, 3)
    three.add_voters(CHILD, 4)
    wait_equal(three, CHILD, 4)


def test_a_member_that_lost_its_disk_gets_both_groups_back(three: Shards) -> None:
    increment(three, three[1], 1)
    three.split(0, CHILD, FIRST)
    increment(three, three[1], 2)
    three.crash(1)
    shutil.rmtree(three.path / "1")
    three.start(1)
    increment(three, three[2], 3)
    for group in (0, CHILD):
        wait_equal(three, group, 1, 2, 3)
