"""Followers whose stores are slow, or full because their checkpoints make no progress."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from nodedb_node.config import MIB
from nodedb_node.multiraft import retention, start
from tests.workers.shards import Shard, Shards, vshard_of

KEYS = [key for key in (b"k%d" % i for i in range(200)) if vshard_of(key) < 512]  # of group 0


@pytest.fixture
def three(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shards]:
    monkeypatch.setattr(start, "GROUP_WINDOW_BYTES_MAX", MIB)
    with closing(Shards(tmp_path)) as shards:
        shards.start(2)
        shards.start(3)
        shards.add_voters(0, 2, 3)
        yield shards


def stop_checkpoints(shard: Shard) -> None:
    shard.checkpoints = False
    shard.store.room(MIB)


def write(shards: Shards, count: int) -> list[int]:
    """Appends 1 MiB to so many keys, each in an entry of its own. Returns the tokens of the replies."""
    tokens = []
    for key in KEYS[:count]:
        tokens.append(shards[1].ask(b"append", key, bytes(MIB)))
        shards.step()
    return tokens


def catch_up(shards: Shards, follower: Shard) -> None:
    follower.checkpoints = True
    shards.until(lambda: follower.engine.applied(0) == shards[1].engine.applied(0), "the follower catches up")
    assert all(follower.store.hash(vshard) == shards[1].store.hash(vshard) for vshard in range(512))


@pytest.mark.parametrize("restarts", [False, True])
def test_a_full_follower_falls_behind(three: Shards, restarts: bool) -> None:
    if restarts:  # it then reads the entries from its log files
        three[3].checkpoints = False
        three.replies(three[1], write(three, 6))
        three.crash(3)
        three.start(3)
    stop_checkpoints(three[3])
    three.replies(three[1], write(three, 12))
    assert 0 < three[3].store.read_stats().dirty_bytes < 3 * MIB
    assert three[3].log.last(0)[0] < three[1].log.last(0)[0] - 5
    catch_up(three, three[3])


def test_a_follower_with_a_cold_cache_catches_up_in_short_turns(three: Shards, monkeypatch: pytest.MonkeyPatch) -> None:
    three[3].checkpoints = False
    for _ in range(100):
        three.replies(three[1], [three[1].ask(b"incr", KEYS[0])])
    three.crash(3)
    follower, turns_us = three.start(3), []
    replay = follower.engine.replay

    def replay_slowly(records, n: int, *more):
        turns_us.append(10_000 * n)
        three.now_us += turns_us[-1]
        return replay(records, n, *more)

    monkeypatch.setattr(follower.engine, "replay", replay_slowly)
    catch_up(three, follower)
    assert sum(turns_us) >= 1_000_000 and max(turns_us) < 100_000


def test_a_full_majority_slows_the_writers(three: Shards) -> None:
    stop_checkpoints(three[2])
    stop_checkpoints(three[3])
    tokens = write(three, 12)
    for _ in range(200):
        three.step()
    assert len(three[1].answers) < 7 and three[1].leads(0)
    three[2].checkpoints = True
    assert three.replies(three[1], tokens) == [b":%d\r\n" % MIB] * 12
    catch_up(three, three[3])


def test_a_snapshot_replaces_the_postponed_entries(three: Shards, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "MEMBERS_BYTES_MAX", 0)
    stop_checkpoints(three[3])
    three.add_voters(1, 2, 3)
    other = next(key for key in (b"k%d" % i for i in range(200)) if key not in KEYS)
    three.replies(three[1], [three[1].ask(b"set", other, bytes(2 * MIB))])  # keeps the store full after the snapshot
    three.until(three[3].engine.is_store_full, "a full store")
    three.replies(three[1], write(three, 24))
    three[1].checkpointer.requested = True
    three.until(lambda: three[3].engine.applied(0) == three[1].engine.applied(0), "a snapshot")
    for _ in range(50):  # the group becomes steady, so that its next entry takes the fast path
        three.step()
    three.replies(three[1], write(three, 1))
    for _ in range(10):
        three.step()
    catch_up(three, three[3])
