"""The worker's turn: the work between a readable descriptor and the event loop's next wait.

- Input from clients or rings: poll → propose → flush.
- An append is durable: reap → commit → propose → flush.
- Messages from group members: commit → propose → flush.

Normally one call to C does all of this (csrc/turn/wake.h). This module runs the other turns, and finishes what C
leaves.

Invariant: at most one append is in flight, and writes that arrive meanwhile are batched for the next one. Nothing is
applied before the log reports it committed. The work here is per turn, never per command. The module uses no socket or
file: the loop supplies the time, and the engine and the log do the I/O.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

from nodedb_node.clocks.hlc import HybridLogicalClock
from nodedb_node.errors import Kind, NodeError
from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.native import engine as native
from nodedb_node.native import wake
from nodedb_node.native.engine import Engine
from nodedb_node.native.wake import NativeEventLoop, UnhandledMessage

AFTER = native.PYTHON | native.CALLS | native.REMOTE | native.EVENTS | native.MORE


class CommitLog(Protocol):
    """The worker's log, which turns sealed batches into entries and reports when they are committed."""

    @property
    def busy(self) -> bool:
        """Whether an append is in flight."""

    @property
    def alone(self) -> bool:
        """Whether this worker's groups have no other members. A proposal is then one append, accepted as a whole."""

    def propose(self, records: Any, n: int, reserve: bool) -> bool:
        """Assigns each record its term and index, and writes them. Returns False, writing nothing, below the free-space
        floor. A record left with index 0 was refused by its group, and its term selects the error text."""

    def commits(self) -> tuple[Any, int]:
        """Like `reap`, for entries that members' messages committed. It also writes the entries that members sent. Call
        it until it returns none."""

    def applied(self) -> None:
        """Reports that the engine has applied the last result of `reap` or `commits`, so reads may depend on it."""

    def send(self) -> None:
        """Sends the groups' pending messages, including new entries, which the engine must already know of."""

    @property
    def shared(self) -> bool:
        """Whether any group has members on other nodes."""

    @property
    def behind(self) -> bool:
        """Whether committed entries must still be read from disk. If so, call `commits` again soon."""

    def stop(self, group: GroupId, index: int) -> None:
        """Halts the local replica, because this committed entry cannot be applied."""

    def take_halted(self) -> list[tuple[GroupId, str]]:
        """Returns the groups that have halted since the last call, with the reasons."""

    def reap(self) -> tuple[Any, int]:
        """Returns the newly committed entries as (nd_commit array, length), where the length may be 0. Raises OSError
        if the disk failed."""

    @property
    def lent(self) -> bool:
        """Whether the C fast path is driving the log. All other methods take control back first."""

    @property
    def wake(self) -> NativeEventLoop | None:
        """The C fast path that can drive this log."""

    def lend(self) -> None:
        """Hands the log to the C fast path, unless Python has pending work that C does not know of."""

    def take_log_from_fast_path(self) -> None:
        """Takes the log back from the C fast path."""

    def handle_fast_path_leftovers(self, left: Sequence[UnhandledMessage]) -> None:
        """Processes the messages that the C fast path did not handle."""

    def halt_stopped_groups(self, stopped_at: Callable[[int], int]) -> None:
        """Halts the groups that met an entry that cannot be applied. `stopped_at(group)` is its index, or 0."""


class PeerTransport(Protocol):
    """The lanes to other processes, which C can read and write directly (transport.quic.Endpoint)."""

    table: Any

    def hand_over_polling(self) -> int:
        """Returns the descriptor that becomes readable when the lanes need a turn. The caller polls it from now on."""

    def turn(self, read: bool = True, told: tuple[Any, int] | None = None) -> None:
        """Runs one turn of the lanes. told: events that C has read but not handled."""


class TurnHooks(Protocol):
    """Callbacks for the work that a turn hands to other components."""

    def run_commands(self) -> None:
        """Handles pending commands that are implemented in Python, and replies to Python's calls."""

    def log_events(self) -> None:
        """Logs the events that the engine has recorded."""

    def forward(self) -> None:
        """Sends pending commands and replies to workers of other nodes."""

    def schedule_turn(self) -> None:
        """Schedules another turn, because work remains."""

    def on_no_space(self) -> None:
        """Called when the log has refused a write for lack of disk space."""

    def on_committed(self) -> None:
        """Called after entries have been applied."""

    @property
    def awaits_commits(self) -> bool:
        """Whether `on_committed` must be called after every apply, even in the frequent turns that C runs."""


class TurnRunner:
    """Runs one worker's turns."""

    def __init__(
        self,
        engine: Engine,
        log: CommitLog,
        hlc: HybridLogicalClock,
        hooks: TurnHooks,
        now_us: Callable[[], int],
        wall_ms: Callable[[], int],
        draw_seed: Callable[[], int],
    ) -> None:
        self._engine = engine
        self._log = log
        self._hlc = hlc
        self._hooks = hooks
        self._now_us = now_us
        self._wall_ms = wall_ms
        self._draw_seed = draw_seed
        self._named = False  # the latest entries carried an explicit time for expiry
        self._idle_work: list[Callable[[], None]] = []
        self._lanes: PeerTransport | None = None
        self._wake: NativeEventLoop | None = None  # set once C may do turns

    def when_idle(self, work: Callable[[], None]) -> None:
        """Runs `work` when no append is in flight: now, or between two appends."""
        self._log.take_log_from_fast_path()  # the C fast path does not know of the queued work
        self._idle_work.append(work)
        if not self._log.busy:
            self.on_members()

    # ---- turns in C ----

    def hand_to_c(self, watched: Mapping[int, int], time: Any, left: Callable[[int, int], None]) -> NativeEventLoop:
        """Lets C do turns from now on, and returns what the event loop must run.

        watched: {wake.BELL, …: descriptor}. time: an nd_time *. left: calls finish_wakeup, and must not raise.
        """
        self._wake = run = self._log.wake
        assert run is not None, "a worker's log is on a real disk"
        run.set_callback(time, left)
        for what, fd in watched.items():
            run.watch(fd, what)
        return run

    def share_lanes_with_c(self, lanes: PeerTransport) -> None:
        """Lets C read and send the lanes from now on, if their implementation allows it."""
        if self._wake is not None and lanes.table.endpoint:
            self._lanes = lanes
            self._wake.attach_carrier(lanes.table)
            self._wake.watch(lanes.hand_over_polling(), wake.LANES)

    def finish_wakeup(self, what: int, bits: int) -> None:
        """Finishes a wake-up that C handled only in part, or not at all. what: a bit for each ready source (lanes,
        disk, clients, rings)."""
        if not wake.raise_if_errno(bits) & wake.UNDONE:
            self._finish_c_turn(bits)
        elif self._log.lent:
            self._run_in_c(what)
        else:
            self._run_in_python(what)

    def _run_in_python(self, what: int) -> None:
        if what & wake.LANES:
            assert self._lanes is not None
            self._lanes.turn()
        if what & wake.DISK:
            self.on_log()
        if what & (wake.CLIENTS | wake.BELL):
            self._run_turn(what & wake.BELL)

    def set_member_lane(self, member: NodeNumber, line: Any) -> None:
        """Gives C the member's `nd_lane *`, or None if the member has no lane."""
        if self._lanes is not None and self._wake is not None:
            self._wake.lane(member, line)

    def set_messages_queued(self, waits: bool) -> None:
        """Tells C whether Python has queued messages for other nodes, which must be sent before C's own."""
        if self._wake is not None:
            self._wake.set_messages_pending(waits)

    def enable_fast_path(self) -> None:
        """Lets C run the turns until it meets a case that needs Python."""
        if self._wake is None:
            return
        self._wake.notify_on_commit(self._hooks.awaits_commits)
        if not (self._idle_work or self._named):
            self._log.lend()

    def _run_in_c(self, what: int) -> None:
        """Runs one turn in C, then handles the remaining work in Python."""
        assert self._wake is not None
        self._finish_c_turn(self._wake.run(what, self._now_us(), self._wall_ms()))

    def _finish_c_turn(self, bits: int) -> None:
        if bits & wake.BACK:
            self._log.take_log_from_fast_path()
        if bits & native.STOPPED:
            self._log.halt_stopped_groups(self._engine.stopped_at)
        if bits & wake.CHECKPOINT or (bits & wake.COMMITTED and self._hooks.awaits_commits):
            self._hooks.on_committed()
        if bits & (wake.BACK | wake.TOLD):
            self._continue_in_python(bits)
        if bits & AFTER:
            self.run_hooks(bits)

    def _continue_in_python(self, bits: int) -> None:
        assert self._wake is not None
        if bits & wake.LEFT:
            self._log.handle_fast_path_leftovers(self._wake.unhandled_messages())
        if bits & wake.BACK:
            self.on_members()
        if bits & wake.TOLD:
            assert self._lanes is not None
            self._lanes.turn(told=self._wake.events())
        if bits & wake.BACK:
            self.flush(self._now_us())  # a script that wrote nothing has replied while its batch was sealed
        self.enable_fast_path()

    # ---- turns in Python ----

    def on_clients(self) -> None:
        self._run_turn(0)

    def on_bell(self) -> None:
        self._run_turn(wake.BELL)

    def on_remote(self, propose: bool) -> None:
        """Runs a turn after the engine has received commands or replies from other nodes. propose: some are writes."""
        if self._log.lent:
            self._run_in_c(0)
            return
        now_us = self._now_us()
        if propose and not self._log.busy:
            self._propose_batches(now_us)
        self.flush(now_us)

    def on_log(self) -> None:
        """Runs a turn when the log's descriptor is readable, since an append may have completed."""
        if self._log.lent:
            self._run_in_c(wake.DISK)
        else:
            self._apply_committed_entries(*self._log.reap())
            self.enable_fast_path()

    def on_members(self) -> None:
        """Runs a turn after messages from group members, or after a Raft deadline."""
        self._apply_committed_entries(None, 0)

    def _apply_committed_entries(self, commits: Any, n: int) -> None:
        now_us, applied = self._now_us(), n > 0
        while True:
            bits = native.PROPOSE
            if n:
                bits = self._engine.commit(commits, n, now_us)
                self._log.applied()
            if bits & native.STOPPED:
                self._halt_stopped_groups(commits, n)
            self.reject_halted_group_commands()  # no append is in flight at this point, even on a busy disk
            if self._idle_work and not self._log.busy:
                works, self._idle_work = self._idle_work, []
                for work in works:
                    work()
            if bits & native.PROPOSE and not self._log.busy:
                self._propose_batches(now_us)  # the disk works while replies are written
            if not self._log.shared:
                break
            commits, n = self._log.commits()
            if n == 0:
                self._send_raft_messages()
                break
            applied = True
        if applied:
            self._hooks.on_committed()
            self.flush(now_us)
        if self._log.behind:
            self._hooks.schedule_turn()

    def _send_raft_messages(self) -> None:
        """Sends pending Raft messages. The engine may learn of new leaders meanwhile, and resume waiting commands."""
        self._log.send()
        if self._engine.forwarding_resumed():
            self._hooks.schedule_turn()

    def _halt_stopped_groups(self, commits: Any, n: int) -> None:
        for group in {commits[i].group for i in range(n)}:
            if index := self._engine.stopped_at(group):
                self._log.stop(group, index)

    def on_deadlines(self, late: bool) -> None:
        """Times out overdue commands, after processing completed work.

        late: the process was stalled. An append may have finished and peers may have replied meanwhile, and the
        commands that this decides must not fail with UNKNOWN.
        """
        if late and self._lanes is not None and self._wake is not None:
            self._wake.turn()
        elif self._log.busy:
            self.on_log()
        if late and self._lanes is None:
            self.on_bell()
        self.run_hooks(self._engine.check_timeouts(self._now_us()))

    def flush(self, now_us: int) -> None:
        """Sends pending output to connections and peers."""
        self.run_hooks(self._engine.flush(now_us))
        if self._wake is not None:
            self._wake.notify_on_commit(
                self._hooks.awaits_commits
            )  # a command in Python may have created the first index

    def propose(self) -> None:
        """Proposes the open batches. If an append is in flight, its completion proposes them instead."""
        if not self._log.busy:
            self._propose_batches(self._now_us())

    def reject_halted_group_commands(self) -> None:
        """Makes halted groups reject commands with the reason. Does nothing while an append, which may hold their
        batches, is in flight."""
        if self._log.busy:
            return
        for group, why in self._log.take_halted():
            self._engine.halt(group, NodeError(Kind.HALTED, group=group, why=why).text())

    def run_hooks(self, bits: int) -> None:
        """Calls the hooks for the work that a flush or a deadline sweep reported in `bits`."""
        if bits & (native.PYTHON | native.CALLS):
            self._hooks.run_commands()
        if bits & native.REMOTE:
            self._hooks.forward()
        if bits & native.EVENTS:
            self._hooks.log_events()
        if bits & native.MORE:
            self._hooks.schedule_turn()

    def read_timestamp(self) -> int:
        """Returns the timestamp for this turn's reads: at least that of the last write, unless the clock went back."""
        if self._wake is not None:
            self._hlc.follow(self._engine.newest_timestamp())  # C may have written newer entries
        wall_ms = self._wall_ms()
        return wall_ms << 16 if self._timestamps_run_ahead(wall_ms) else max(wall_ms << 16, self._hlc.last)

    def _timestamps_run_ahead(self, wall_ms: int) -> bool:
        """Whether entry timestamps are too far ahead of the clock, so that expiry must use the clock instead."""
        return self._hlc.is_ahead_of_wall(wall_ms)

    def _run_turn(self, rung: int) -> None:
        if self._log.lent:
            self._run_in_c(wake.CLIENTS | rung)
            return
        now_us = self._now_us()
        bits = self._engine.poll(now_us, self.read_timestamp(), rung)
        if bits & native.PROPOSE and not self._log.busy:
            self._propose_batches(now_us)
        self.flush(now_us)
        if self._log.behind:
            self.on_members()
        self.enable_fast_path()

    def _propose_batches(self, now_us: int) -> None:
        if self._log.shared or self._wake is not None:
            self._hlc.follow(self._engine.newest_timestamp())  # includes entries from another leader or from C
        wall_ms = self._wall_ms()
        stamp = self._hlc.now(wall_ms)
        named, self._named = self._named, self._timestamps_run_ahead(wall_ms)
        if named or self._named:
            self._engine.set_expiry_time(wall_ms if self._named else 0)
        n = self._engine.seal(stamp, self._draw_seed(), now_us, self._log.alone)
        if n == 0:
            return
        # Deletes and expiries may use the reserved disk space, because they free space.
        reserve = not self._engine.sealed_needs_space()
        if self._log.propose(self._engine.records, n, reserve):
            if self._engine.report_proposed(n):
                self._hooks.schedule_turn()  # to send the refusals
            if self._log.shared:
                self._send_raft_messages()
        else:
            self._engine.refuse_sealed(native.TEXT_NOSPACE)
            self._hooks.on_no_space()
            self._hooks.schedule_turn()  # to send the refusals, and for what did not fit into this append
