"""The cluster of one pair. Node 3 is disturbed. Node 1 fills it by snapshots, and node 2 from its whole log."""

import select
import shutil
import threading
from itertools import count
from pathlib import Path

from msgspec.structs import replace

from nodedb_node.config import MIB, Config, StoreSection, WalSection
from nodedb_node.raft.messages import ConfigChange
from tests.storage.pairs.points import DURABLE, Points
from tests.workers.shards import CLUSTER, NODES, Shard, Shards, vshard_of
from workers.redistribute import redistribute

BY_SNAPSHOT, BY_LOG, VICTIM = 1, 2, 3
MEMBER = NODES[VICTIM - 1].member(0)
GROUP, REST, CHILD = 1, 2, 3
VSHARDS = range(512, 515)
TAGS = [next(tag for n in count() if vshard_of(tag := b"{%d}" % n) == vshard) for vshard in VSHARDS]
EXPIRING, LIFE_MS = TAGS[0] + b"limit", 1_000_000  # at first the only key of its vShard


class WatchedShard(Shard):
    def __init__(self, world: World, number: int, alone: bool) -> None:
        super().__init__(world, number, alone)
        if number != VICTIM:
            self.log.compact({})
            self.log.compact = lambda applied: None
            return
        self.store.txn_bytes_max = 1  # an install commits each vShard by itself
        executor = self.log._executor
        step = executor.step

        def watched_step(now_us: int) -> bool:
            had_position = self.engine.applied(GROUP)[0]
            goes_on = self.snapshots and step(now_us)
            if had_position and not self.engine.applied(GROUP)[0]:
                assert not self.engine.reach(GROUP), "a deleted replica's vShards would skip its successor's entries"
            if self.store.writer is not None:
                self.store.writer._thread.join()
            if goes_on and executor._steps is not None:
                world.points.on_yield(executor._steps)
            return goes_on

        def watched_append(on_durable=self.log._on_append_durable):
            world.points.reach(DURABLE)
            return on_durable()

        executor.step, self.log._on_append_durable = watched_step, watched_append

    def finish_checkpoint(self) -> None:
        while self.checkpointer.running and (self.number != VICTIM or self.shards.released.is_set()):
            select.select([self.store.checkpoint_fd()], [], [], 0.002)
            self.checkpointer.on_thread_wakeup(self.shards.now())


class World(Shards):
    shard_type = WatchedShard
    config = Config(
        wal=WalSection(segment_bytes=MIB // 2, floor_bytes=MIB, backend="thread"),
        store=StoreSection(txn_rows_max=1, pause_us=0, fetch_threads=0),
    )

    def __init__(self, path: Path, target=None, on_stop=None, is_new: bool = False) -> None:
        self.directory, self.is_alone, self.rounds = path / str(VICTIM), False, 0
        self.released = threading.Event()  # cleared while the victim's checkpoint thread is held
        self.released.set()
        self.points = Points(self.directory, target, lambda: on_stop(self), self._is_checkpoint_running)
        self.moments = [{0} for _ in VSHARDS]  # the hashes that each vShard has had on an undisturbed replica
        self.counts: dict[bytes, int] = {}
        super().__init__(path, alone=is_new)
        self.start(BY_LOG)
        self.start(VICTIM)

    def _is_checkpoint_running(self) -> bool:
        return VICTIM in self.running and self[VICTIM].checkpointer.running

    def boot(self, number: int, alone: bool):
        boot = super().boot(number, alone)
        return replace(boot, cluster=replace(CLUSTER, nodes=(NODES[VICTIM - 1],))) if self.is_alone else boot

    @property
    def groups(self) -> list[int]:
        return [group for group in (GROUP, CHILD) if any(group in one.log.groups for one in self.running.values())]

    # ---- rows ----

    def hashes(self, shard: Shard) -> list[int]:
        return [shard.store.hash(vshard) for vshard in VSHARDS]

    def run(self, *commands: tuple[bytes, ...]) -> list[bytes]:
        at = self.leader(GROUP)
        replies = self.replies(at, [at.ask(*command) for command in commands])
        assert all(reply[:1] in (b"+", b":", b"$") for reply in replies), replies
        self.record_moment()
        return replies

    def record_moment(self) -> None:
        for seen, value in zip(self.moments, self.hashes(self.leader(GROUP)), strict=True):
            seen.add(value)

    def write(self, tags: list[bytes] = TAGS[1:]) -> None:
        """Writes what shows if it is applied twice, or not at all."""
        self.rounds += 1
        firsts = [(b"set", tag + b"%d" % (self.rounds // 2), b"%d" % self.rounds, b"nx") for tag in tags]
        for tag, reply in zip(tags, self.run(*((b"incr", tag) for tag in tags), *firsts), strict=False):
            before, self.counts[tag] = self.counts.get(tag), int(reply[1:])
            assert before in (None, self.counts[tag] - 1), "a write was lost or repeated"

    def empty_first_vshard(self) -> None:
        """Lets a counter expire. If its increment were applied again, it would return for ever."""
        assert self.run((b"incr", EXPIRING)) == [b":2\r\n"]
        self.wall_ahead_ms += 2 * LIFE_MS
        at = self.leader(GROUP)

        def is_swept() -> bool:
            at.engine.sweep_expired(at.turns.read_timestamp(), self.now(), 100, 10_000)
            at.turns.propose()
            return not at.store.hash(VSHARDS[0])

        self.until(is_swept, "expiry")

    def await_equal(self) -> None:
        def has_caught_up() -> bool:
            return all(
                one.engine.applied(group) == self.leader(group).log.last(group)
                for group in self.groups
                for one in self.running.values()
            )

        self.until(has_caught_up, "all replicas apply the whole log")
        assert len({tuple(self.hashes(one)) for one in self.running.values()}) == 1, "the replicas differ"

    def checkpoint(self, number: int) -> None:
        self[number].checkpointer.requested = True
        self.step()

    # ---- members ----

    def lead_from(self, number: int) -> None:
        def leads(group: int) -> bool:
            if (leader := self.leader(group)).number != number:
                leader.log.transfer(group, self[number].member)
            return self[number].engine.is_closed(group)

        for group in self.groups:
            self.until(lambda group=group: leads(group), f"node {number} leads")

    def compact_leader(self) -> None:
        self.lead_from(BY_SNAPSHOT)
        self.checkpoint(BY_SNAPSHOT)
        leader = self[BY_SNAPSHOT]
        leader.log._multi.compacted({group: (leader.store.group(group).applied_index, 0) for group in self.groups})

    def is_member(self) -> bool:
        return MEMBER in self.leader(GROUP).log.raft(GROUP).members

    def set_member(self, is_member: bool) -> None:
        if is_member != self.is_member():
            change = ConfigChange(add_learners=(MEMBER,)) if is_member else ConfigChange(remove=(MEMBER,))
            self.until(lambda: self.leader(GROUP).log.change(GROUP, change) is None, "a change of members")
            self.step()

    def has_tombstone(self) -> bool:
        return self[VICTIM].log._wal_index.group(GROUP).removed

    def await_deletion(self) -> None:
        self.until(lambda: self.has_tombstone() and not self[VICTIM].engine.reach(GROUP), "the rows are deleted")

    # ---- the victim's process and directory ----

    def resume(self) -> None:
        """Lets a held operation go on."""
        self.released.set()
        if VICTIM in self.running:
            self[VICTIM].snapshots = True
            self[VICTIM].finish_checkpoint()

    def stop_victim(self) -> None:
        if VICTIM in self.running:
            self.resume()
            self.crash(VICTIM)
        self.points.disk_full = False

    def start_victim(self) -> None:
        self.points.disk_full = False
        if VICTIM not in self.running:
            self.start(VICTIM)

    def replace_directory(self, by: Path) -> None:
        shutil.rmtree(self.directory)
        shutil.move(by, self.directory)

    def redistribute(self, workers: int = 1, to_workers: int = 1, **how) -> None:
        self.stop_victim()
        new = self.path / "new"
        boot = self.boot(VICTIM, False)
        redistribute(replace(boot, workers=workers, to_workers=to_workers, to_layout_dir=str(new), **how))
        self.replace_directory(new)

    def go_on_alone(self) -> None:
        """Starts the victim as the only node. It may have lost writes, but each vShard must be as it once was."""
        self.crash(*self.running)
        self.is_alone, self.counts = True, {}
        self.start_victim()
        for seen, value in zip(self.moments, self.hashes(self[VICTIM]), strict=True):
            assert value in seen, "a vShard has rows that it never had"


def build_template(path: Path) -> None:
    """Leaves three equal nodes on which GROUP has only VSHARDS."""
    world = World(path, is_new=True)
    for group in (0, GROUP):
        world.add_voters(group, BY_LOG, VICTIM)
    world.split(GROUP, REST, VSHARDS.stop)
    world.leader(REST)
    world.run((b"set", EXPIRING, b"1", b"px", b"%d" % LIFE_MS))
    world.write()
    world.await_equal()
    for number in world.running:
        world.checkpoint(number)
    world.close()
