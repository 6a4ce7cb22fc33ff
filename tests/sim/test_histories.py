"""Scripted histories of a simulated cluster, for rules that the random runs reach seldom or never."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any

import pytest
from msgspec.structs import replace

from nodedb_node.raft.quorum import INFINITY
from nodedb_node.routing.table import vshard_of_slot
from tests.sim.cluster import Cluster
from tests.sim.engines import TICK_US
from tests.sim.programs import names
from tests.sim.sessions import Link
from tests.sim.spec import ClusterShape, Spec, TransactionShape
from tests.sim.world import World
from tools.support.wire import Reply, encode, slot

SPEC = Spec(cluster=ClusterShape(checkpoint_entries=1 << 30), transactions=TransactionShape(deadline_ms=60_000))
GROUP = 1
STEP_US = 100_000  # enough for any message to arrive, and too short for an election


class Scene:
    """Three nodes, and a client at `sender`, which is a follower in GROUP."""

    def __init__(self, cluster: Cluster, keys: Sequence[str] = ()) -> None:
        self.cluster = cluster
        cluster.vshards = sorted({0, *(vshard_of_slot(slot(key.encode())) for key in keys)})
        cluster.start()
        self.leader = self.until(lambda: cluster.leader(GROUP))
        self.sender, self.third = (host for host in cluster.hosts(GROUP) if host is not self.leader)
        self.link = Link(self.sender.address)
        self.step()

    def close(self) -> None:
        self.link.close()

    def step(self, for_us: int = STEP_US) -> None:
        world = self.cluster.world
        world.run(INFINITY, world.now_us + for_us)

    def until(self, condition: Callable[[], Any]) -> Any:
        for _ in range(100_000):
            if found := condition():
                return found
            self.step(1)
        raise AssertionError("the condition was never met")

    def send(self, *words: str | int) -> None:
        self.link.socket.sendall(encode(*words))
        self.sender.call()
        self.step()

    def take(self, count: int) -> list[Reply] | None:
        self.link.fill()
        return self.link.take(count)

    def replies(self, count: int) -> list[Reply]:
        return self.until(lambda: self.take(count))

    def hand_over(self, to: Any, group: int = GROUP) -> None:
        leader = self.cluster.leader(group)
        assert leader.machine.core(group).transfer(leader.now(), to.node) is None
        leader.stir()
        self.until(lambda: self.cluster.leader(group) is to)
        self.step()


@pytest.fixture
def scene() -> Iterator[Scene]:
    with closing(Cluster(World(1), SPEC)) as cluster, closing(Scene(cluster)) as made:
        yield made


def test_a_write_is_logged_only_in_its_term(scene: Scene) -> None:
    """A script waits at a leader that loses its group and regains it. Only the leader in between was asked about it.
    It waits so long only behind scripts that use up each turn's time."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scene.leader.turns, "_propose_batches", lambda now_us: None)
        scene.send("EVAL", "return redis.call('incr', KEYS[1])", 1, "n")
        scene.hand_over(scene.third)
        assert scene.replies(1) == [1]
        scene.hand_over(scene.leader)
        assert scene.leader.unanswered() == 1
    scene.until(lambda: not scene.leader.unanswered())
    scene.send("GET", "n")
    assert scene.replies(1) == [b"1"]


def test_a_write_in_doubt_holds_back_its_clients_next_one(scene: Scene) -> None:
    """The first write is lost with its stream, and the second comes before the answer about it. If the second ran, the
    first would have to be refused. The random clients accept refusals."""
    network = scene.cluster.network
    links = network.out_of(scene.sender.node)
    network.block(links)
    scene.send("APPEND", "list", "a")
    assert scene.cluster.streams[0].reset(scene.sender.node, scene.leader.node)
    scene.step()
    scene.send("APPEND", "list", "b")
    assert not scene.take(1)
    network.unblock(links)
    assert scene.replies(2) == [1, 2]
    scene.send("GET", "list")
    assert scene.replies(1) == [b"ab"]


def test_a_new_leader_answers_after_its_first_commit(scene: Scene) -> None:
    """The new leader has the write in its log, uncommitted. The question comes before the sender's acknowledgement."""
    network = scene.cluster.network
    network.hold([(scene.third.node, scene.leader.node), (scene.leader.node, scene.sender.node)])
    scene.send("INCR", "n")
    assert scene.third.logs[GROUP].last > scene.sender.logs[GROUP].last
    scene.leader.die()
    scene.until(lambda: scene.cluster.leader(GROUP) is scene.third)
    network.hold(network.into(scene.third.node))  # only Raft's messages
    scene.step(3 * STEP_US)
    network.release(network.into(scene.third.node))
    assert scene.replies(1) == [1]
    scene.send("GET", "n")
    assert scene.replies(1) == [b"1"]


def test_a_transaction_that_only_reads_waits_for_the_lease(scene: Scene) -> None:
    """It reaches a leader whose lease has run out, and which has not stepped down yet."""
    network, leader = scene.cluster.network, scene.leader
    scene.send("SET", "n", 1)
    scene.send("MULTI")
    scene.send("GET", "n")
    assert scene.replies(3) == [b"OK", b"OK", b"QUEUED"]
    network.hold(network.into(leader.node))  # only Raft's messages
    scene.until(lambda: not leader.machine.core(GROUP).lease_valid(leader.now()))
    scene.send("EXEC")
    assert not scene.take(1)
    network.release(network.into(leader.node))
    assert scene.replies(1) == [[b"1"]]


def test_a_new_leader_does_not_tell_a_blocking_pop_that_its_list_is_empty(scene: Scene) -> None:
    """The push is confirmed, but the new leader has not applied it yet."""
    network = scene.cluster.network
    network.hold([(scene.leader.node, scene.sender.node)])
    scene.link.socket.sendall(encode("RPUSH", "jobs", "a"))
    scene.sender.call()
    scene.until(lambda: scene.third.logs[GROUP].last > scene.sender.logs[GROUP].last)
    network.hold([(scene.leader.node, scene.third.node)])
    assert scene.replies(1) == [1]
    scene.leader.die()
    scene.until(lambda: scene.cluster.leader(GROUP) is scene.third)
    network.hold(network.into(scene.third.node))  # only Raft's messages
    scene.step()  # the sender learns of the new leader
    scene.send("BLPOP", "jobs", "0.01")
    scene.step(3 * STEP_US)
    network.release(network.into(scene.third.node))
    assert scene.replies(1) == [[b"jobs", b"a"]]


def test_a_blocking_pop_that_reaches_no_leader_gets_an_error(scene: Scene) -> None:
    scene.send("RPUSH", "jobs", "a")
    assert scene.replies(1) == [1]
    scene.leader.die()
    scene.third.die()
    scene.step(30 * STEP_US)
    scene.send("BLPOP", "jobs", "0.01")
    assert str(scene.replies(1)[0]).startswith("DEADLINE")


def test_a_blocking_pop_that_has_found_no_leader_does_not_answer_nil(scene: Scene) -> None:
    """The other follower could relay the first attempt, but no election ends."""
    network = scene.cluster.network
    scene.send("RPUSH", "jobs", "a")
    assert scene.replies(1) == [1]
    scene.leader.die()
    network.hold(network.into(scene.third.node))  # only Raft's messages
    scene.step(30 * STEP_US)
    scene.send("BLPOP", "jobs", 65)  # longer than the deadline of its first attempt
    scene.third.die()
    scene.step(130_000_000)
    assert str(scene.replies(1)[0]).startswith("DEADLINE")


def test_a_blocking_pop_waits_for_the_transaction_that_has_locked_its_list() -> None:
    """Its client may already have seen the transaction's write in the other group."""
    spec = replace(SPEC, cluster=replace(SPEC.cluster, groups=2))
    flag, jobs = names("key", 2, 2)
    with closing(Cluster(World(1), spec)) as cluster, closing(Scene(cluster, [jobs])) as scene:
        leader = scene.until(lambda: cluster.leader(GROUP + 1))
        with closing(Link(scene.sender.address)) as producer:
            producer.send(("MULTI",), ("SET", flag, 1), ("RPUSH", jobs, "a"), ("EXEC",))
            scene.sender.call()
            scene.until(leader.stores[GROUP + 1].locked)
            cluster.network.hold(cluster.network.into(leader.node))  # only Raft's messages
            scene.send("BLPOP", jobs, "0.01")
            scene.step(2 * STEP_US)
            cluster.network.release(cluster.network.into(leader.node))
            assert scene.replies(1) == [[jobs.encode(), b"a"]]


def test_a_script_locks_what_it_reads_in_another_group_of_the_same_leader() -> None:
    """Otherwise that key could be written, and the script's own key be read unchanged, before the script commits."""
    spec = replace(SPEC, cluster=replace(SPEC.cluster, groups=2))
    read, written = names("key", 2, 2)
    with closing(Cluster(World(1), spec)) as cluster, closing(Scene(cluster, [read, written])) as scene:
        if (leader := scene.until(lambda: cluster.leader(GROUP + 1))) is not scene.leader:
            scene.hand_over(leader)
        scene.step(10 * STEP_US)
        with closing(Link(leader.address)) as client:
            client.send(("EVAL", "return redis.call('set', ARGV[1], redis.call('exists', KEYS[1]))", 1, read, written))
            leader.call()
            scene.until(leader.stores[GROUP].locked)


@contextmanager
def scene_with_two_workers(*keys: str) -> Iterator[Scene]:
    """Each worker has one group."""
    spec = replace(SPEC, cluster=replace(SPEC.cluster, groups=2, workers=2))
    with closing(Cluster(World(1), spec)) as cluster, closing(Scene(cluster, keys)) as scene:
        scene.until(lambda: cluster.leader(GROUP + 1))
        yield scene


def restart_second_worker_during_attempt(scene: Scene, *command: str | int) -> None:
    """The command's attempt in GROUP waits for a lease, and ends while the sender's other worker is dead."""
    network, leader = scene.cluster.network, scene.leader
    network.hold(network.into(leader.node))  # only Raft's messages
    scene.until(lambda: not leader.machine.core(GROUP).lease_valid(leader.now()))
    scene.send(*command)
    second_worker = scene.cluster.process(scene.sender.node, 1)
    second_worker.die()
    scene.step()
    network.release(network.into(leader.node))
    scene.step(10 * STEP_US)
    second_worker.start()


def test_a_blocking_pop_waits_for_the_restarted_worker_of_another_key() -> None:
    empty, jobs = names("key", 2, 2)
    with scene_with_two_workers(empty, jobs) as scene:
        scene.send("RPUSH", jobs, "a")
        assert scene.replies(1) == [1]
        restart_second_worker_during_attempt(scene, "BLPOP", empty, jobs, "0.01")
        assert scene.replies(1) == [[jobs.encode(), b"a"]]


def test_a_stream_is_read_once_although_its_worker_restarts() -> None:
    slow, restarted, last = names("key", 3, 2)
    streams = (restarted, slow, last)
    with scene_with_two_workers(*streams) as scene:
        for stream in streams:
            scene.send("XADD", stream, "1-1", "name", "value")
        assert scene.replies(3) == [b"1-1"] * 3
        restart_second_worker_during_attempt(scene, "XREAD", "BLOCK", 0, "STREAMS", *streams, 0, 0, 0)
        assert [stream.decode() for stream, _ in scene.replies(1)[0]] == list(streams)


@contextmanager
def scene_with_deadline(deadline_ms: int, *keys: str) -> Iterator[Scene]:
    """Two groups. `leader` is the coordinator, and `third` leads the other group."""
    spec = Spec(cluster=replace(SPEC.cluster, groups=2), transactions=TransactionShape(deadline_ms=deadline_ms))
    with closing(Cluster(World(1), spec)) as cluster, closing(Scene(cluster, keys)) as scene:
        if scene.until(lambda: cluster.leader(GROUP + 1)) is not scene.third:
            scene.hand_over(scene.third, GROUP + 1)
        scene.step(10 * STEP_US)
        yield scene


def test_a_transaction_keeps_its_deadline_when_its_own_node_stops_coordinating() -> None:
    """It has waited behind another. With a new deadline, it would still look for a coordinator after its UNKNOWN."""
    first, second, other = names("key", 3, 2)
    with scene_with_deadline(4000, first, second, other) as scene:
        network, leader = scene.cluster.network, scene.leader
        links = network.across({leader.node})
        network.block(links)
        with closing(Link(leader.address)) as earlier, closing(Link(leader.address)) as client:
            for link, key in ((earlier, other), (client, second)):
                link.send(("MSET", first, 1, key, 1))
                leader.call()
                scene.step()
            scene.until(lambda: client.fill() or client.pending)
        network.unblock(links)
        scene.step(80 * STEP_US)
        scene.send("GET", second)
        assert scene.replies(1) == [None]


def step_exactly(scene: Scene, for_us: int) -> None:
    scene.cluster.world.after(for_us, lambda: None)
    scene.step(for_us)


def step_to_before_tick(scene: Scene, before_us: int) -> None:
    step_exactly(scene, TICK_US + (-before_us - int(scene.cluster.world.now_us)) % TICK_US)


def test_a_stalled_write_keeps_its_key_when_the_log_moves_at_the_last_moment() -> None:
    """An earlier entry commits just as the sender gives up, so the notice of that progress comes too late."""
    (key,) = names("key", 1, 2)
    with scene_with_deadline(400, key) as scene, closing(Link(scene.leader.address)) as reader:
        network, leader = scene.cluster.network, scene.leader
        network.hold(network.into(leader.node))  # only Raft's messages
        with closing(Link(leader.address)) as earlier:
            earlier.send(("SET", key, "old"))
            leader.call()
            scene.step(STEP_US // 10)
        network.hold(network.out_of(leader.node))
        step_to_before_tick(scene, 65_000)
        scene.link.send(("SET", key, "new"))
        scene.sender.call()
        scene.step(340_000)
        network.release(network.into(leader.node))
        assert str(scene.replies(1)[0]).startswith("UNKNOWN")
        scene.step(STEP_US // 2)
        reader.send(("GET", key))
        leader.call()
        scene.step(STEP_US // 10)
        network.release(network.out_of(leader.node))
        assert scene.until(lambda: reader.fill() or reader.take(1)) == [b"new"]


def test_a_stalled_coordinator_drops_a_write_whose_sender_has_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """The write waited behind another, which has made progress meanwhile."""
    monkeypatch.setattr("tests.sim.streams.PATIENCE_US", (2_000_000, 2_500_000))
    first, second, _, other = names("key", 4, 2)
    with scene_with_deadline(400, first, second, other) as scene:
        network, leader = scene.cluster.network, scene.leader
        with closing(Link(scene.third.address)) as reader, closing(Link(leader.address)) as earlier:
            leader.call()
            scene.send("MSET", first, "old", second, "old")
            assert scene.replies(1) == [b"OK"]
            step_to_before_tick(scene, 62_000)
            network.hold(network.into(scene.third.node))  # only Raft's messages
            earlier.send(("MSET", first, "old", other, "old"))
            leader.call()
            step_exactly(scene, 5000)
            scene.link.send(("MSET", first, "new", second, "new"))
            scene.sender.call()
            step_exactly(scene, 10_000)
            leader.pause(10 * STEP_US)
            network.release(network.into(scene.third.node))
            assert str(scene.replies(1)[0]).startswith("UNKNOWN")
            for _ in range(2):
                reader.send(("GET", second))
                scene.third.call()
                assert scene.until(lambda: reader.fill() or reader.take(1)) == [b"old"]
                leader.resume()
                scene.step(5 * STEP_US)
