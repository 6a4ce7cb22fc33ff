"""Lets distributed transactions finish before a planned hand-over of group 0.

A coordinator that steps down cannot tell the outcome of a transaction whose commit record it has logged. So it first
pauses its sequencer: transactions under way finish, and later ones wait and are passed to the next leader. Does I/O:
timers of the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from nodedb_node.native.sequencer import SequencerEngine
from nodedb_node.native.timeouts import Timeouts

TOKEN = (1 << 64) - 1  # identifies this pause of the sequencer; SQL queries use lower tokens
POLL_S = 0.002
RESUME_S = 0.5  # a coordinator that steps down ends the pause sooner


class TransactionDrain:
    """Waits for running transactions while they make progress, so that a dead participant cannot block a hand-over."""

    def __init__(
        self,
        sequencer: SequencerEngine,
        loop: asyncio.AbstractEventLoop,
        idle: Callable[[Callable[[], None]], None],
        timeouts: Timeouts,
    ) -> None:
        """idle: runs a callback when no append is in flight."""
        self._sequencer, self._loop, self._idle = sequencer, loop, idle
        self._timeouts = timeouts
        self._hand_over: Callable[[], object] | None = None
        self._until = self._latest = 0.0
        self._moved_ms = self._drains = 0

    def run_when_drained(self, hand_over: Callable[[], object]) -> None:
        """Calls `hand_over` once no transaction is running, replacing any callback that still waits. `hand_over`
        returns None, or the reason why the transfer was refused."""
        waits, self._hand_over = self._hand_over is not None, hand_over
        if not waits:
            self._drains += 1
            self._until = self._loop.time() + self._timeouts.silence_ms / 1000
            self._latest = self._loop.time() + self._timeouts.drain_ms / 1000
            self._poll_drained()

    def _poll_drained(self) -> None:
        if (moved_ms := self._sequencer.moved_ms()) != self._moved_ms:
            self._moved_ms, self._until = (
                moved_ms,
                min(self._loop.time() + self._timeouts.silence_ms / 1000, self._latest),
            )
        pause_ms = self._timeouts.drain_ms + self._timeouts.command_ms
        if self._sequencer.pause(TOKEN, pause_ms) is None and self._loop.time() < self._until:
            self._loop.call_later(POLL_S, self._poll_drained)
            return
        hand_over, self._hand_over = self._hand_over, None
        assert hand_over is not None
        resume = partial(self._resume_sequencer, self._drains)

        def resume_later() -> None:
            self._loop.call_later(RESUME_S, resume)

        if hand_over() is not None:
            self._loop.call_soon(resume)
        self._idle(resume_later)  # forces a turn, in which the engine learns that it is no longer the leader

    def _resume_sequencer(self, drain: int) -> None:
        """Ends the pause, unless a later drain needs it. If this worker still leads, waiting transactions run here."""
        if drain == self._drains:
            self._sequencer.resume(TOKEN)
