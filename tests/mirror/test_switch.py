"""The switch, with a crash, a pause or a promotion at each of its steps on either side."""

import asyncio
import itertools
from contextlib import suppress

import pytest

from nodedb_node.membership.mirrors import MirroringState, MirrorPhase, RegisteredMirror
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror import transitions
from nodedb_node.mirror.replica import roles
from nodedb_node.native.store import FENCE_OPEN
from tests.mirror.switching import Process, install, source_and_mirror
from tests.seeds import run_seed

TICKS_MAX = 3000
SOURCE_STEPS = {
    (None, True),
    (MirrorPhase.SWITCHING, True),
    (MirrorPhase.SWITCHING, False),
    (MirrorPhase.FOLLOWING, False),
}
MIRROR_STEPS = {
    (MirrorPhase.FOLLOWING, False),
    (MirrorPhase.PROMOTING, False),
    (MirrorPhase.PROMOTING, True),
    (None, True),
}


class Run:
    """Clients write wherever they can, and the leaders look at their roles."""

    def __init__(self, seed, clusters):
        self.source, self.mirror = self.both = source_and_mirror(seed)
        clusters |= {cluster.name: cluster for cluster in self.both}
        self.rng, self.acknowledged, self.ticks = self.source.rng, [], 0
        self.may_both_write = False
        self._orders = []

    async def tick(self):
        writable = [cluster for cluster in self.both if cluster.fence == FENCE_OPEN]
        assert len(writable) < 2 or self.may_both_write, "both sides take writes"
        for cluster in writable:
            assert cluster.rows == self.acknowledged or self.may_both_write, "a write was lost or repeated"
            if self.rng.random() < 0.2:
                for written in (cluster.log, cluster.rows, self.acknowledged):
                    written.append(self.ticks + 1)
        for cluster in self.both:
            cluster.leader.roles.start_or_stop_task(True, True)
        self.ticks += 1
        assert self.ticks < TICKS_MAX, f"it does not end: {[(one.phase, one.fence) for one in self.both]}"
        await asyncio.sleep(0)

    async def until(self, condition):
        while not condition():
            await self.tick()

    async def ticks_pass(self, count):
        for _ in range(count):
            await self.tick()

    def begin_switch(self, source):
        """The operator asks again until the source has noted it."""

        async def ask():
            while source.is_source and source.history == history:
                asked = asyncio.create_task(source.leader.roles.switch_roles(""))
                self._orders.append(asked)
                await asyncio.wait([asked])
                with suppress(Refused, asyncio.CancelledError):
                    asked.result()

        history = source.history
        self._orders.append(asyncio.create_task(ask()))

    async def switched(self, old):
        await self.until(lambda: old.other.is_source and old.phase is MirrorPhase.FOLLOWING)
        count = len(self.acknowledged)
        await self.until(lambda: len(old.rows) > count)
        assert old.rows == self.acknowledged[: len(old.rows)], "a write was lost or repeated"

    async def promote(self, cluster):
        """Returns whether it was refused."""
        asked = asyncio.create_task(cluster.leader.roles.promote())
        await self.until(asked.done)
        with suppress(Refused):  # the switch was faster, or the phase that it noted is completed without it
            return not asked.result()
        return True


async def crash(run, cluster):
    old, cluster.leader = cluster.leader, Process(cluster)
    old.is_dead = True
    old.roles.start_or_stop_task(False, False)
    await run.switched(run.source)
    run.begin_switch(run.mirror)
    await run.switched(run.mirror)


async def pause(run, cluster):
    """Another node leads meanwhile, and the paused one goes on for a while before it learns that."""
    may_close = cluster is run.source and cluster.fence == FENCE_OPEN
    old, cluster.leader = cluster.leader, Process(cluster)
    old.awake.clear()
    run.begin_switch(run.source)
    await run.switched(run.source)
    if switches_first := not may_close and run.rng.random() < 0.5:  # a late close would need another promotion
        run.begin_switch(run.mirror)
        await run.switched(run.mirror)
    old.awake.set()
    await run.ticks_pass(60)
    old.roles.start_or_stop_task(False, False)
    await run.switched(run.mirror if switches_first else run.source)


async def promote(run, cluster):
    """The operator takes the other side for lost. It goes on though, so both sides may end up taking writes."""
    has_ended, had_taken_over = bool(run.mirror.saved.mark.ended_for), run.mirror.phase is not MirrorPhase.FOLLOWING
    run.may_both_write = not (cluster is run.mirror and (has_ended or had_taken_over))
    before = list(cluster.rows)
    is_refused = await run.promote(cluster)
    if not run.may_both_write:
        await run.switched(run.source)
    elif not is_refused:
        await run.ticks_pass(30)
        assert cluster.is_source
    assert cluster.rows[: len(before)] == before and len(set(cluster.rows)) == len(cluster.rows)


@pytest.mark.parametrize("side", ["source", "mirror"])
@pytest.mark.parametrize("fault", [crash, pause, promote])
def test_a_switch_ends_with_one_source_and_every_write(fault, side, monkeypatch):
    clusters, seen, seed, errors = {}, set(), run_seed(), []
    install(monkeypatch, clusters)
    monkeypatch.setattr(roles.log, "exception", lambda _, error: errors.append(error))

    async def history(ticks):
        run = Run(seed, clusters)
        cluster = getattr(run, side)
        run.begin_switch(run.source)
        await run.ticks_pass(ticks)
        seen.add((cluster.phase, cluster.fence == FENCE_OPEN))
        is_over = run.source.phase is MirrorPhase.FOLLOWING
        await fault(run, cluster)
        return is_over

    for ticks in itertools.count():
        if asyncio.run(history(ticks)):
            break
    assert seen == (SOURCE_STEPS if side == "source" else MIRROR_STEPS) and not errors


def test_a_mirror_that_follows_with_a_new_token_is_the_only_one_to_switch_to():
    state = MirroringState(
        mirrors=(RegisteredMirror(1, b"", "a", owner="b"), RegisteredMirror(2, b"", "a"), RegisteredMirror(3, b"", "a"))
    )
    state = transitions.bind_token_to_mirror(transitions.bind_token_to_mirror(state, 2, "b"), 2, "c")
    assert [one.id for one in state.mirrors] == [2, 3] and transitions.choose_switch_target(state, "a", "").owner == "b"
