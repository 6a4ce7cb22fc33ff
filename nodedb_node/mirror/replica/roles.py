"""Changes a cluster's role between source and mirror, and keeps its follower running on the leader of group 0.

Invariant: each change first notes its phase in the shared document, and every later step can be repeated. So the next
leader completes what this one began. In a switch the source is fenced before the mirror opens, and the mirror opens
only after it has applied the source's last write. tests/mirror/test_switch.py checks this. Does I/O: tasks and the
clock.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Callable
from contextlib import closing

from nodedb_node import log
from nodedb_node.clocks.system import wall_ms
from nodedb_node.families import tables_place_keys_alike
from nodedb_node.membership.mirrors import (
    MirrorPhase,
    MirrorStatus,
    SourceCredentials,
    SwitchoverPoint,
    UpstreamCluster,
)
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror import secure, tokens, transitions, wire
from nodedb_node.mirror.downstream import MirrorServer
from nodedb_node.mirror.peers import LocalClusterClient, SourceClusterClient, greet_source
from nodedb_node.mirror.replica.fence import FencedWriter, SavedProgress
from nodedb_node.mirror.replica.follower import ADVICE, SourceFollower
from nodedb_node.mirror.replica.localcopy import remove_local_copies
from nodedb_node.mirror.replica.verifying import MirrorVerifier, check_rows_on_all_nodes
from nodedb_node.mirror.stream.merge import GroupLogCursor, MergeBookmark
from nodedb_node.mirror.stream.receiver import LogsDiverged, ReplicationStream
from nodedb_node.mirror.stream.records import DATA_DOCUMENTS
from nodedb_node.mirror.stream.source import LogServer
from nodedb_node.native.store import FENCE_LOADING, FENCE_OPEN
from nodedb_node.partition import VSHARDS
from nodedb_node.rpc import orders

RETRY_S = 0.2
RETRY_S_MAX = 8.0  # longest retry delay; retries are costly, as each runs a transaction on all vShards
GREET_S = 0.1
POLL_S = 0.02
WAIT_S_MAX = 5.0  # longest duration of one `mirror wait` request
VERIFY_S = 20.0  # longest duration of one `mirror verify` request
ANSWER_S = 3.0  # how long a promotion waits to see whether the other cluster still answers
SWITCH_LAG_MS = 1000
NOBODY = 1  # in place of a mirror's id: no mirror takes over
NOT_A_MIRROR = "this cluster is not a mirror"
NO_COPY = "the mirror has no complete copy yet, so its rows are of no use: see mirror status"
COPY_AGAIN = "restore a later one, or run nodedb-node mirror follow with --discard"
SOURCE_ANSWERS = (
    "nothing was changed, because the source still answers: both clusters would take writes, and this one would lack "
    "the source's latest ones. nodedb-node mirror switch at the source loses nothing; "
    "add --force for a rehearsal, or if the source is beyond repair"
)
SWITCH_GOES_ON = (
    "nothing was changed, because the mirror answers, and takes over or has done so: both clusters would take writes. "
    "Let the switch complete (see nodedb-node mirror status), or add --force"
)


class CannotFollowYet(Refused):
    """The mirror has taken over, but the old source cannot follow it yet."""


class RoleManager:
    """Carries out promotions, switches and `mirror follow`, and runs the follower."""

    def __init__(self, source: LogServer, downstream: MirrorServer) -> None:
        self._source, self._node, self._downstream = source, source.node, downstream
        self._task: asyncio.Task[None] | None = None
        self._follower: SourceFollower | None = None
        self._task_key: object = None  # identifies the source configuration that the task was started for
        self._failure: Refused | None = None  # the task's last error
        self._pause_s = RETRY_S
        self._fencing = asyncio.Lock()  # a promotion must not overtake the closing of the fence
        # The current disk check's id, and each node's result.
        self._audited: tuple[str, dict[str, orders.AuditReply]] = "", {}
        self._run = secrets.token_hex(8)

    def status(self) -> MirrorStatus:
        upstream = self._node.state.upstream
        if upstream is None:
            return self._downstream.status()
        if upstream.phase is MirrorPhase.FOLLOWING and self._follower is not None:
            return self._follower.status()
        waiting = "diverged" if isinstance(self._failure, LogsDiverged) else "disconnected"
        problem = str(self._failure or f"it is {upstream.phase}")
        return MirrorStatus(
            role="mirror", state=waiting, problem=problem, handed_over=isinstance(self._failure, CannotFollowYet)
        )

    def start_or_stop_task(self, leads: bool, may_go_on: bool) -> None:
        """Starts or stops the background task. It starts only if `leads`, and continues only while `may_go_on`."""
        upstream = self._node.state.upstream
        key = _settings_that_restart_task(upstream) if may_go_on else None
        if self._task is not None and key != self._task_key:
            self._stop_task()
            remove_local_copies(self._node.boot)
        if upstream and leads and not self._fencing.locked() and (self._task is None or self._task.done()):
            self._task, self._task_key = asyncio.create_task(self._run_phases()), key

    def _stop_task(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._task = self._follower = self._failure = None
        self._pause_s = RETRY_S

    async def _run_phases(self) -> None:
        began_s = time.monotonic()
        try:
            while (upstream := (await self._node.update_state()).upstream) is not None and _settings_that_restart_task(
                upstream
            ) == self._task_key:
                await self._run_phase(upstream)
                self._failure = None
        except Refused as error:
            if str(self._failure) != str(error):
                log.warning("the mirror cannot go on; will retry", why=error)
            self._record_failure(error)
        except Exception as error:  # noqa: BLE001 - it is shown, and the next run may go well
            log.exception("the mirror cannot go on; will retry", error=error)
            self._record_failure(Refused(repr(error)))
        was_well = time.monotonic() > began_s + RETRY_S_MAX or (self._follower and self._follower.synced_s > began_s)
        self._pause_s = RETRY_S if was_well else min(RETRY_S_MAX, 2 * self._pause_s)
        await asyncio.sleep(self._pause_s)

    def _record_failure(self, error: Refused) -> None:
        self._failure = error
        if self._follower is not None:
            self._follower.failure = str(error)

    async def _run_phase(self, upstream: UpstreamCluster) -> None:
        match upstream.phase:
            case MirrorPhase.FOLLOWING if upstream.admitted not in ("", self._node.owner):
                await self._promote_restored_backup(upstream)
            case MirrorPhase.CLOSING:
                await self._refuse_writes(upstream, NOBODY)
                await self._node.update_state(
                    lambda state: transitions.begin_following_source(state, upstream, upstream.history)
                )
            case MirrorPhase.SWITCHING:
                await self._hand_over_source_role(upstream)
            case MirrorPhase.PROMOTING:
                await self._allow_writes(upstream, (await self._acquire_fence(upstream))[0])
            case MirrorPhase.FOLLOWING:
                if self._follower is None:
                    self._follower = SourceFollower(self._node, upstream, self._build_report)
                follower, (fence, saved) = self._follower, await self._acquire_fence(upstream)
                if saved is None:
                    raise Refused("this cluster takes writes: run nodedb-node mirror promote, or mirror follow again")
                await follower.run(fence, saved)
                await self._take_over_source_role(upstream)

    async def _promote_restored_backup(self, upstream: UpstreamCluster) -> None:
        """Promotes a restored backup of a mirror, because every restored backup is an independent cluster."""
        fence, saved = await self._acquire_fence(upstream)
        if await _lacks_complete_copy(fence, saved):
            raise Refused(f"this is a restored backup of a mirror that had no complete copy: {COPY_AGAIN}")
        await self._node.update_state(lambda state: transitions.begin_promotion(state, upstream, secrets.token_hex(8)))
        log.info("this is a restored backup of a mirror, which follows no source")

    async def _refuse_writes(self, upstream: UpstreamCluster, successor: int) -> None:
        async with self._fencing:
            if await (fence := FencedWriter(self._node)).state() == FENCE_OPEN:
                transitions.check_role_unchanged(await self._node.update_state(), upstream)
                await fence.close(successor)

    async def _acquire_fence(self, upstream: UpstreamCluster) -> tuple[FencedWriter, SavedProgress | None]:
        """Becomes the mirror's only writer, and then checks that the role is unchanged. A paused node with an outdated
        role thus either fails here, or is shut out by the next writer."""
        fence = FencedWriter(self._node)
        saved = await fence.acquire_fence()
        transitions.check_role_unchanged(await self._node.update_state(), upstream)
        return fence, saved

    def _build_report(self, status: MirrorStatus) -> wire.MirrorReport:
        node, upstream, identity = self._node, self._node.state.upstream, self._node.state.identity
        back = None
        if upstream is not None and identity is not None:
            back = SourceCredentials(upstream.access.id, upstream.back_secret, secure.identity_fingerprint(identity))
        return wire.MirrorReport(
            node.owner, status.state or "", status.lag_ms, back, node.addresses(), status.transport
        )

    # ---- promotion ----

    async def check_promotion(self) -> None:
        """Raises Refused if the other cluster answers and would take writes too. Clusters that have diverged pass."""
        upstream, status = (await self._node.update_state()).upstream, self.status()
        if (
            upstream is None
            or upstream.phase not in (MirrorPhase.FOLLOWING, MirrorPhase.SWITCHING)
            or status.state == "diverged"
        ):
            return
        fence = FencedWriter(self._node)
        if await _lacks_complete_copy(fence, await fence.read_progress()):
            raise Refused(NO_COPY)
        try:
            async with asyncio.timeout(ANSWER_S):
                welcome = await greet_source(upstream, self._node.owner)
        except Refused, TimeoutError:
            return
        if upstream.phase is MirrorPhase.SWITCHING:
            raise Refused(SWITCH_GOES_ON)
        if welcome.history == upstream.history and not welcome.is_mirror:
            raise Refused(SOURCE_ANSWERS)

    async def promote(self) -> orders.PromoteMirrorReply:
        async with self._fencing:
            upstream = (await self._node.update_state()).upstream
            fence, known_ms = FencedWriter(self._node), self.status().moment_ms
            if upstream is None and await fence.state() == FENCE_OPEN:
                raise Refused(f"{NOT_A_MIRROR}: it takes writes already")
            self._stop_task()
            saved = await fence.acquire_fence() or SavedProgress()
            is_ready = saved.mark is not None and saved.mark.ready and upstream and saved.epoch == upstream.epoch
            if await fence.state() == FENCE_LOADING and not is_ready:
                raise Refused(NO_COPY)
            if upstream and is_ready and saved.mark and saved.mark.ended_for == upstream.access.id:
                await self._take_over_source_role(
                    upstream
                )  # the mirror has every write, so the old source can follow it
            else:
                await self._node.update_state(
                    lambda state: transitions.begin_promotion(state, upstream, secrets.token_hex(8))
                )
            await self._allow_writes(upstream, fence)
        undid_switch = upstream is not None and upstream.phase is MirrorPhase.SWITCHING
        return orders.PromoteMirrorReply(max(known_ms, saved.moment_ms) if is_ready else 0, undid_switch)

    async def _allow_writes(self, upstream: UpstreamCluster | None, taken: FencedWriter) -> None:
        if await taken.state() != FENCE_OPEN:
            await taken.set(b"open")
        await self._node.update_state(lambda state: transitions.finish_promotion(state, upstream))
        log.info("this cluster is a source now, and takes writes")

    # ---- the switch ----

    async def switch_roles(self, name: str) -> orders.RoleSwitch:
        """Starts to swap roles with the named mirror, if its lag is below a second."""
        state = await self._node.update_state()
        mirror = transitions.choose_switch_target(state, self._node.owner, name)
        heard = self._downstream.recent_report(mirror)
        is_near = heard and heard.state == "following" and heard.lag_ms is not None and heard.lag_ms < SWITCH_LAG_MS
        if heard is None or heard.back is None or not heard.addresses or not is_near:
            return orders.RoleSwitch(mirror.name, begun=False)
        upstream = UpstreamCluster(
            epoch=secrets.token_hex(8),
            phase=MirrorPhase.SWITCHING,
            access=heard.back,
            back_secret=secrets.token_bytes(secure.SECRET_BYTES),
            owner=heard.owner,
            addresses=heard.addresses,
        )
        try:
            welcome = await greet_source(upstream, self._node.owner)
        except Refused as error:
            raise Refused(f"nothing was changed, because this cluster could not follow the mirror: {error}") from error
        if welcome.level != self._node.view.level:
            raise Refused("nothing was changed: both clusters need the same version, with their upgrades finished")
        await self._node.update_state(lambda now: transitions.begin_role_switch(now, mirror, upstream))
        self.start_or_stop_task(True, True)
        return orders.RoleSwitch(mirror.name, begun=True)

    async def _hand_over_source_role(self, upstream: UpstreamCluster) -> None:
        """Runs the source's side of a switch: refuses writes, waits for the mirror's promotion, and follows it."""
        await self._refuse_writes(upstream, upstream.access.id)
        while (welcome := await greet_source(upstream, self._node.owner)).is_mirror:
            self._failure = None
            await asyncio.sleep(GREET_S)
        handover = welcome.handover
        if handover is None or handover.of_history != self._node.history:
            raise LogsDiverged(f"the mirror was promoted without the last writes: {ADVICE}")
        groups = {group: GroupLogCursor(*at) for group, at in handover.groups.items()}
        mark = MergeBookmark(groups, versions=handover.versions, ready=True, fenced=set(range(VSHARDS)))
        try:
            fence, _ = await self._acquire_fence(upstream)
            await fence.apply([], SavedProgress(upstream.epoch, mark, wall_ms(), wall_ms()))
        except Refused as error:
            raise CannotFollowYet(str(error)) from error
        await self._node.update_state(
            lambda state: transitions.begin_following_source(state, upstream, welcome.history)
        )
        log.info("this cluster has handed over, and is a mirror now")

    async def _take_over_source_role(self, upstream: UpstreamCluster) -> None:
        """Runs the mirror's side of a switch: records the log positions from which the old source will follow."""
        async with ReplicationStream(LocalClusterClient(self._source), self._node.history) as stream:
            closed = await stream.fetch_leader_positions()
        groups = {group: (at.first, at.stop, at.index) for group, at in closed.items()}
        versions = {number: (await self._node.read_cluster_metadata(number))[0] for number in DATA_DOCUMENTS}
        handover, history = SwitchoverPoint(upstream.history, groups, versions), secrets.token_hex(8)
        await self._node.update_state(
            lambda now: transitions.begin_promotion(now, upstream, history, handover, self._node.owner)
        )

    # ---- other orders ----

    async def follow(self, order: orders.FollowSource) -> None:
        upstream = UpstreamCluster(
            epoch=secrets.token_hex(8),
            phase=MirrorPhase.CLOSING,
            access=tokens.parse(order.token),
            back_secret=secrets.token_bytes(secure.SECRET_BYTES),
            seed=(order.host, order.port),
        )
        welcome = await greet_source(upstream, self._node.owner)
        upstream = transitions.accept_source_greeting(upstream, welcome, self._node.owner, self._node.view.level)
        if not tables_place_keys_alike(welcome.families, self._node.boot.families):
            raise Refused("the source has other key families: start the mirror with --mirror on an empty directory")
        await self._node.update_state(lambda state: transitions.begin_becoming_mirror(state, upstream, order.discard))
        await FencedWriter(self._node).close(NOBODY)

    async def wait(self, order: orders.WaitForMirror) -> orders.MirrorWaitResult:
        """Waits a while for the mirror to have all writes from before the command's first request. If another process
        handled that request, the wait starts from now."""
        if (await self._node.update_state()).upstream is None:
            raise Refused(f"{NOT_A_MIRROR}: run this at the mirror")
        since_s = order.since_s if order.run == self._run else time.monotonic()
        seconds = min(order.seconds, WAIT_S_MAX)
        done = await _wait_until(lambda: bool(self._follower and self._follower.synced_s > since_s), seconds)
        return orders.MirrorWaitResult(done, self._run, since_s, self.status())

    async def verify(self, order: orders.VerifyMirror) -> orders.VerifyMirrorReply:
        """Compares as many vShards with the source as possible within VERIFY_S."""
        if (await self._node.update_state()).upstream is None:
            raise Refused(f"{NOT_A_MIRROR}: run this at the mirror")
        follower = self._follower
        if follower is None or self.status().state != "following":
            return orders.VerifyMirrorReply([], [], self.status())
        if follower.verification is not None:
            return orders.VerifyMirrorReply([], [], self.status(), "another comparison is running")
        with closing(MirrorVerifier(LocalClusterClient(self._source), order.vshards)) as running:
            follower.verification = running
            try:
                await _wait_until(lambda: running.is_done, VERIFY_S)
            finally:
                follower.verification = None
        found = running.comparison
        equal, different = (list(found.equal), list(found.different)) if found else ([], [])
        return orders.VerifyMirrorReply(equal, different, self.status(), running.problem)

    async def check_stored_rows(self, token: str) -> orders.AuditReply:
        """Returns how far the nodes of both clusters are with reading their stored rows."""
        upstream = (await self._node.update_state()).upstream
        if upstream is None:
            raise Refused(f"{NOT_A_MIRROR}: run this at the mirror")
        if token != self._audited[0]:
            self._audited = token, {}
        with (
            closing(LocalClusterClient(self._source)) as own,
            closing(SourceClusterClient(upstream, lambda: upstream.addresses)) as source,
        ):
            return await check_rows_on_all_nodes({"the mirror": own, "the source": source}, *self._audited)


async def _lacks_complete_copy(fence: FencedWriter, saved: SavedProgress | None) -> bool:
    return await fence.state() == FENCE_LOADING and not (saved and saved.mark and saved.mark.ready)


def _settings_that_restart_task(upstream: UpstreamCluster | None) -> object:
    """Returns the source settings whose change requires a restart of the background task."""
    return None if upstream is None else (upstream.epoch, upstream.access, upstream.seed)


async def _wait_until(condition: Callable[[], bool], seconds: float) -> bool:
    end_s = time.monotonic() + seconds
    while not condition() and time.monotonic() < end_s:
        await asyncio.sleep(POLL_S)
    return condition()
