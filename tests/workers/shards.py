"""Workers of several nodes in one process: the real engine, log, store and snapshots, with a clock, lanes and
checkpoints that the test drives."""

import os
import select
import time
from collections import deque
from pathlib import Path
from typing import Any

from nodedb_node._native import lib
from nodedb_node.clocks.hlc import HybridLogicalClock
from nodedb_node.config import MIB, Config, WalSection
from nodedb_node.host.boot import BootParams, NodePorts
from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.multiraft import wire
from nodedb_node.native import engine as native
from nodedb_node.native import page, shm
from nodedb_node.native.engine import Engine, EngineConfig
from nodedb_node.native.ringset import NativeRingSet
from nodedb_node.old_data.member_lists import with_places
from nodedb_node.raft.messages import LEADER, ConfigChange
from nodedb_node.routing.table import single_node_routes, vshard_of_slot
from tests.sim.engines import table
from tools.support.wire import slot
from workers.shard import recovery
from workers.shard.turn import TurnRunner

GROUPS = 2
STEP_US = 20_000
NODES = tuple(Node(number, f"{number:040x}", "", 0, 0, 0, 0) for number in (1, 2, 3, 4))
CLUSTER = with_places(Cluster("0" * 32, GROUPS, 1, NODES))


def vshard_of(key: bytes) -> int:
    return vshard_of_slot(slot(key))


class Shard:
    """A node's worker from one start to its crash. It also implements the log's lanes and the turns' hooks."""

    awaits_commits = False

    def __init__(self, shards: Shards, number: int, alone: bool) -> None:
        self.shards, self.number, self.member = shards, number, NODES[number - 1].member(0)
        self.checkpoints = self.snapshots = self.connected = True
        self.answers: dict[int, bytes] = {}
        boot = shards.boot(number, alone)
        self.life = boot.life
        self.descriptors = [shm.create(2, lib.ND_RING_BYTES_MIN), *(os.eventfd(0, os.EFD_NONBLOCK) for _ in range(2))]
        self.shm = shm.SharedMemory(self.descriptors[0])
        page.publish_routing_table(self.shm, single_node_routes(GROUPS, 1))
        self.rings, self.page = (
            NativeRingSet(self.shm, 1, self.descriptors[1:], 1 << 24),
            page.RoutingTableReader(self.shm),
        )
        self.store = recovery.open_or_rebuild_store(boot)
        sizes = dict.fromkeys(("output_bytes_max", "query_bytes_max", "forward_bytes_max", "gather_bytes_max"), 1 << 26)
        config = EngineConfig(0, 1, GROUPS, boot.life, 64, 60_000, **sizes, moved=False)
        self.engine = Engine(config, self.store, table(), self.shm.metrics(1))
        for kind, text in native.error_reply_texts(60_000).items():
            self.engine.set_error_text(kind, text)
        self.engine.attach_rings(self.rings.handle, self.page.handle)
        self.engine.set_member_number(self.member)
        self.log = recovery.open_log(boot, self.store, self.engine, shards.now, None)
        self.log.follow(CLUSTER)
        self.log.connect(self)
        self.children = self.log.children
        self.turns = TurnRunner(
            self.engine, self.log, HybridLogicalClock(), self, shards.now, shards.wall_ms, lambda: 1
        )
        self.checkpointer = recovery.build_checkpointer(boot, self.store, self.log, self.engine)

    def close(self) -> None:
        """Stops like a crash, without a shutdown mark or a checkpoint."""
        self.log.close(mark=False)
        for part in (self.engine, self.rings, self.page, self.store):
            part.close()
        self.shm.unmap()
        for descriptor in self.descriptors:
            os.close(descriptor)

    def finish_appends(self) -> None:
        while self.log.busy:
            select.select([self.log.fd], [], [], 30)
            self.turns.on_log()

    def finish_checkpoint(self) -> None:
        while self.checkpointer.running:
            select.select([self.store.checkpoint_fd()], [], [], 30)
            self.checkpointer.on_thread_wakeup(self.shards.now())

    def tick(self) -> None:
        self.log.tick()
        self.turns.on_deadlines(False)
        if self.snapshots:
            self.log.do_snapshots()
        while self.store.writer is not None and self.store.writer.running:  # virtual time does not wait for a thread
            time.sleep(0.001)
        self.turns.on_members()
        self.turns.on_clients()
        self.finish_appends()
        if self.checkpoints and self.checkpointer.maybe_begin(self.shards.now()):
            self.finish_checkpoint()
        while self.store.housekeep(1000):
            pass
        splits, led = sorted(self.children.known.items()), self.log.led_replicated_groups()
        for other in self.shards.running.values():
            if self.shards.tells_splits:
                self._post(other.member, lambda to: to.log.on_reported_splits(splits))
            self._post(other.member, lambda to: to.log.on_leader_report(self.member, led))

    def ask(self, *argv: bytes, vshard: int | None = None) -> int:
        """Submits a command, and returns the token under which its reply will appear in `answers`."""
        self.shards.tokens += 1
        at = vshard_of(argv[1]) if vshard is None else vshard
        self.engine.call(self.shards.tokens, 0, at, list(argv), 2, self.shards.now())
        return self.shards.tokens

    def leads(self, group: int) -> bool:
        return (
            group in self.log.groups and self.log.raft(group).role is LEADER and self.log.raft(group).committed_in_term
        )

    # ---- lanes ----

    def _post(self, member: int, take: Any) -> None:
        if member != self.member and self.connected:
            self.shards.mail.append((member, take))

    def send(self, member: int, kind: Any, body: bytes) -> None:
        self._post(member, lambda to, body=bytes(body): to.log.step(self.member, wire.decode_messages(body)))

    def send_bundle(self, member: int, kind: Any, body: bytes) -> None:
        self._post(member, lambda to, body=bytes(body): to.log.take(self.member, body))

    def send_snapshot(self, member: int, messages: Any) -> None:
        self._post(member, lambda to: to.log.step_bulk(self.member, messages))

    def forward(self) -> None:
        for member, kind, body in self.engine.pending_remote_messages():
            self._post(member, lambda to, row=(kind, body): to.take_remote(self.member, *row))

    def take_remote(self, member: int, kind: int, body: bytes) -> None:
        found = self.engine.take_remote(member, kind, body, self.shards.now(), self.turns.read_timestamp())
        assert found >= 0
        self.turns.on_remote(found > 0)

    # ---- hooks ----

    def run_commands(self) -> None:
        while answer := self.engine.next_call_reply():
            self.answers[answer[0]] = answer[1]

    def log_events(self) -> None:
        assert self.engine.next_event() is None

    def schedule_turn(self) -> None:
        """Does nothing, because every tick runs a turn."""

    def on_committed(self) -> None:
        """Does nothing, because every tick checks whether a checkpoint is due."""


class Shards:
    """A cluster of in-process workers. Node 1 begins alone with both groups."""

    shard_type = Shard
    config = Config(wal=WalSection(segment_bytes=20 * MIB, floor_bytes=MIB))
    wall_ahead_ms = 0

    def __init__(self, path: Path, alone: bool = True) -> None:
        self.path, self.now_us, self.lives, self.tokens = path, 1 << 40, 0, 0
        self.mail: deque[tuple[int, Any]] = deque()
        self.running: dict[int, Shard] = {}
        self.tells_splits = True
        self.start(1, alone)

    def __getitem__(self, number: int) -> Shard:
        return self.running[number]

    def now(self) -> int:
        self.now_us += 1
        lib.nd_clock_set(self.now_us)
        return self.now_us

    def wall_ms(self) -> int:
        return self.now() // 1000 + self.wall_ahead_ms

    def boot(self, number: int, alone: bool) -> BootParams:
        self.lives += 1
        directory = str(self.path / str(number))
        return BootParams(
            role="worker", process=1, generation=self.lives, workers=1, supervisor_pid=0, started_us=0,
            node_id=NODES[number - 1].node_id, cluster_id=CLUSTER.cluster_id, node_generation=1, groups=GROUPS,
            data_dir=directory, layout_dir=directory, ports=NodePorts("", 0, [], "", 0), pins=[[]] * 3, spares=[[]] * 3,
            memory_nodes=[-1, -1], shm_fd=-1, bell_fds=[], status_fd=-1, cluster=None if alone else CLUSTER,
            config=self.config,
        )  # fmt: skip

    def start(self, number: int, alone: bool = False) -> Shard:
        new = self.shard_type(self, number, alone)
        for other in self.running.values():
            for one, peer in ((new, other), (other, new)):
                one.log.lane_up(peer.member, peer.life)
                one.engine.remote_up(peer.member, True)
        self.running[number] = new
        return new

    def crash(self, *numbers: int) -> None:
        for number in numbers:
            gone = self.running.pop(number)
            gone.close()
            self.mail = deque(row for row in self.mail if row[0] != gone.member)
            for other in self.running.values():
                other.log.lane_down(gone.member)
                other.engine.remote_up(gone.member, False)

    def close(self) -> None:
        self.crash(*self.running)
        lib.nd_clock_set(0)

    def step(self) -> None:
        self.now_us += STEP_US
        for shard in self.running.values():
            shard.tick()
        while self.mail:
            member, take = self.mail.popleft()
            for shard in self.running.values():
                if shard.member == member and shard.connected:
                    take(shard)
                    shard.turns.on_members()
                    shard.finish_appends()

    def until(self, condition: Any, what: str) -> Any:
        for _ in range(3_000):
            if found := condition():
                return found
            self.step()
        raise AssertionError(f"never: {what}")

    def leader(self, group: int) -> Shard:
        return self.until(lambda: next((one for one in self.running.values() if one.leads(group)), None), "a leader")

    def replies(self, shard: Shard, tokens: list[int]) -> list[bytes]:
        self.until(lambda: all(token in shard.answers for token in tokens), "replies")
        return [shard.answers.pop(token) for token in tokens]

    def add_voters(self, group: int, *numbers: int) -> None:
        members = tuple(NODES[number - 1].member(0) for number in numbers)
        for change in (ConfigChange(add_learners=members), ConfigChange(promote=members)):
            self.until(lambda change=change: self.leader(group).log.change(group, change) is None, "a change begins")
        self.until(lambda: not self.leader(group).log.raft(group).configs[-1][1].outgoing, "the change ends")
        self.step()

    def split(self, parent: int, child: int, first: int) -> None:
        """Proposes a split, without waiting for it to commit."""
        self.until(lambda: self.leader(parent).log.split(child, first), "a split begins")
