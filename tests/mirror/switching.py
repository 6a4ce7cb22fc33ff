"""Two clusters in memory, in which the real Roles, MirrorServer and transitions switch back and forth.

A cluster is its shared document, one fence, and one log. Every call of a mirror process takes effect after a random
delay, also if the process is killed meanwhile. The merge is replaced by reading that log.
"""

import asyncio
import random
from contextlib import nullcontext
from types import SimpleNamespace

import msgspec
from msgspec.structs import replace

from nodedb_node.membership import levels
from nodedb_node.membership.mirrors import (
    MirroringState,
    MirrorPhase,
    MirrorStatus,
    RegisteredMirror,
    SourceCredentials,
    UpstreamCluster,
)
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror import secure, tokens, wire
from nodedb_node.mirror.downstream import MirrorServer
from nodedb_node.mirror.replica import roles
from nodedb_node.mirror.replica.fence import SUPERSEDED, SavedProgress
from nodedb_node.mirror.stream.merge import GroupLogCursor, MergeBookmark
from nodedb_node.mirror.stream.receiver import LogsDiverged
from nodedb_node.native.store import FENCE_LOADING, FENCE_OPEN
from nodedb_node.partition import VSHARDS

FENCE_CLOSED = FENCE_OPEN + 1
assert FENCE_CLOSED != FENCE_LOADING
IDENTITY = secure.new_tls_identity()
MIRROR_ID = 77


class Cluster:
    """A cluster's durable state. The log has clients' writes, and the negated successor of each closed fence."""

    def __init__(self, name, rng):
        self.name, self.rng = name, rng
        self.state, self.fence, self.token, self.saved = MirroringState(IDENTITY), FENCE_OPEN, None, None
        self.log, self.rows = [], []
        self.other = None
        self.leader = Process(self)

    @property
    def history(self):
        return f"{self.name}-{self.state.history}"

    @property
    def phase(self):
        return self.state.upstream and self.state.upstream.phase

    @property
    def is_source(self):
        return self.phase is None and self.fence == FENCE_OPEN


def source_and_mirror(seed):
    rng, secret = random.Random(seed), b"secret"
    source, mirror = Cluster("a", rng), Cluster("b", rng)
    source.other, mirror.other = mirror, source
    source.state = replace(
        source.state, mirrors=(RegisteredMirror(MIRROR_ID, tokens.hash_secret(secret), "a", owner="b"),)
    )
    access = SourceCredentials(MIRROR_ID, secret, b"")
    upstream = UpstreamCluster(
        epoch="first", phase=MirrorPhase.FOLLOWING, access=access, back_secret=b"back", owner="a"
    )
    mirror.state = replace(mirror.state, upstream=replace(upstream, history=source.history))
    mirror.fence, mirror.saved = (
        FENCE_CLOSED,
        SavedProgress("first", MergeBookmark({0: GroupLogCursor(0, VSHARDS, 0)}, ready=True)),
    )
    return source, mirror


class Process:
    """One mirror process. It also stands for its Node and its Source."""

    def __init__(self, cluster):
        self.cluster, self.node, self.owner = cluster, self, cluster.name
        self.boot, self.view = SimpleNamespace(node_id="n", folders=(), families=()), wire.ClusterView()
        self.awake, self.is_dead = asyncio.Event(), False
        self.awake.set()
        self.downstream = MirrorServer(self)
        self.roles = roles.RoleManager(self, self.downstream)

    state = property(lambda self: self.cluster.state)
    history = property(lambda self: self.cluster.history)

    def addresses(self):
        return {"n": (self.owner, 1)}

    async def delay(self):
        while self.cluster.rng.random() < 0.3:
            await asyncio.sleep(0)
        await self.awake.wait()

    async def call(self, effect):
        async def land():
            await self.delay()
            return effect()

        if self.is_dead:
            raise asyncio.CancelledError
        landing = asyncio.create_task(land())
        landing.add_done_callback(lambda task: task.cancelled() or task.exception())
        result = await asyncio.shield(landing)
        await self.delay()
        return result

    async def update_state(self, decide=lambda state: state):
        while True:
            before = await self.call(lambda: self.cluster.state)
            wanted = decide(before)

            def swap(before=before, wanted=wanted):
                self.cluster.state = wanted if self.cluster.state is before else self.cluster.state
                return self.cluster.state is wanted

            if wanted == before or await self.call(swap):
                return wanted

    async def read_cluster_metadata(self, _):
        return 0, b""

    async def fetch(self, _, asked):
        entries = {0: self.cluster.log[asked.after[0] :]}
        return wire.FetchLogReply(history=self.history, level=levels.OWN, positions=[], entries=entries, busy=False)


class Fence:
    """A model of apply_write_fence_change in csrc/groups/vshard/mirror.c."""

    def __init__(self, node):
        self._node, self._cluster = node, node.cluster

    async def state(self):
        return await self._node.call(lambda: self._cluster.fence)

    async def close(self, successor):
        def effect():
            if self._cluster.fence == FENCE_OPEN:
                self._cluster.fence, self._cluster.token = FENCE_CLOSED, successor
                self._cluster.log.append(-successor)

        await self._node.call(effect)

    async def acquire_fence(self):
        def effect():
            self._cluster.token = None if self._cluster.fence == FENCE_OPEN else self
            return self._cluster.token

        if await self._node.call(effect) is None:
            return None
        return await self._node.call(lambda: _copied(self._cluster.saved or SavedProgress()))

    def _check(self):
        if self._cluster.token is not self:
            raise Refused(SUPERSEDED)

    async def set(self, how):
        def effect():
            self._check()
            self._cluster.fence, self._cluster.token = FENCE_OPEN, None

        assert how == b"open"
        await self._node.call(effect)

    async def apply(self, writes, saved):
        def effect():
            self._check()
            self._cluster.rows += writes
            self._cluster.saved = saved

        saved = _copied(saved)
        await self._node.call(effect)


def _copied(saved):
    return msgspec.msgpack.decode(msgspec.msgpack.encode(saved), type=SavedProgress)


class Follower:
    """A stand-in that follows the other cluster's log. It cannot take a copy, because a switch never needs one."""

    def __init__(self, node, upstream, report):
        self._node, self._upstream, self._report = node, upstream, report
        self.synced_s, self.failure = 0.0, ""

    def status(self):
        return MirrorStatus(role="mirror", state="following", lag_ms=0)

    async def run(self, fence, saved):
        upstream, mark = self._upstream, saved.mark
        if saved.epoch != upstream.epoch:
            raise Refused("the mirror needs a copy")
        while not mark.ended_for:
            await self._node.delay()
            asked = wire.FetchLog({0: mark.groups[0].index}, report=self._report(self.status()))
            reply = await self._node.cluster.other.leader.downstream.fetch(_hello(upstream), asked, "")
            await asyncio.sleep(0)
            if reply.history != upstream.history:
                raise LogsDiverged("the source was promoted")
            if entries := reply.entries[0]:
                mark.groups[0].index += len(entries)
                mark.ended_for = max(0, -entries[-1])
                await fence.apply([entry for entry in entries if entry > 0], saved)


def _hello(upstream):
    return wire.Hello(upstream.access.id, upstream.access.secret)


def install(monkeypatch, clusters):
    """Replaces the I/O of the module `roles` with these models. The caller fills `clusters`, by name."""

    async def greet(upstream, owner):
        await clusters[owner].leader.delay()
        welcome = clusters[owner].other.leader.downstream.greet(_hello(upstream), wire.DescribeCluster(owner))
        await asyncio.sleep(0)
        return welcome

    def stream(node, _):
        def closed():
            return node.call(lambda: {0: GroupLogCursor(0, VSHARDS, len(node.cluster.log))})

        return nullcontext(SimpleNamespace(fetch_leader_positions=closed))

    parts = {
        "FencedWriter": Fence,
        "SourceFollower": Follower,
        "greet_source": greet,
        "ReplicationStream": stream,
        "LocalClusterClient": lambda node: node,
    }
    parts |= {"remove_local_copies": lambda _: None, "RETRY_S": 0, "GREET_S": 0}
    for name, part in parts.items():
        monkeypatch.setattr(roles, name, part)
