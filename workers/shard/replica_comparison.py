"""Compares a worker's replicas with those on other nodes all the time, and has one that differs refilled. Does I/O.

Invariant: a replica counts as damaged only if a majority agrees on other rows, and only once its own rows are saved in
the directory `differing`. Only an operator deletes that file. Until then it keeps the alert raised, and keeps a later
replica of the group from being refilled in turn, so a difference that returns causes no loop. An empty file
beside it keeps a replica diverged across a restart.
"""

from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from nodedb_node import log
from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.membership.cluster import node_of
from nodedb_node.multiraft.comparison import Difference, Outcome, ReplicaHashes, all_agree, judge, judge_again
from nodedb_node.multiraft.log import RaftLog
from nodedb_node.multiraft.replica import REPORTS_HASH, Event, State
from nodedb_node.multiraft.snapshot.work import SaveReplicaRows
from nodedb_node.native.engine import Engine
from nodedb_node.native.splits import SplitEngine
from nodedb_node.native.store import Store
from workers.shard.replica_records import ReplicaRecord, ReplicaRecords

DIRECTORY = "differing"
COMPARE_US = 3_000_000
RETRY_US = 60_000_000  # after the rows could not be saved

Report = dict[GroupId, ReplicaHashes]
decode_report = msgspec.msgpack.Decoder(Report).decode


class ReplicaComparison:
    def __init__(self, raft_log: RaftLog, engine: Engine, store: Store, data_dir: str, metrics: Any) -> None:
        self.report: Report = {}  # for the other nodes
        self._log, self._replicas, self._engine, self._store = raft_log, raft_log.replicas, engine, store
        self._vshards = SplitEngine(engine.handle).stored_vshards
        self._directory, self._metrics = Path(data_dir, DIRECTORY), metrics
        self._peers: dict[NodeNumber, Report] = {}  # by lane
        self._records = ReplicaRecords(data_dir)
        self._replicas.on_install = self._on_install
        self._outvoted: set[GroupId] = set()
        self._compare_us = self._save_us = 0
        self._is_saving = False
        self._sync_marks()

    def report_for(self, lane: NodeNumber) -> Report:
        """Returns the hashes of the groups of which the lane's node is a member."""
        node, raft = node_of(lane), self._log.raft
        return {group: one for group, one in self.report.items() if node in map(node_of, raft(group).members)}

    def on_report(self, lane: NodeNumber, report: Report) -> None:
        self._peers[lane] = report

    def tick(self, now_us: int) -> None:
        if now_us < self._compare_us:
            return
        self._compare_us = now_us + COMPARE_US
        groups = filter(self._log.has_member_replica, self._replicas.in_states(*REPORTS_HASH))
        self.report = {group: self._own_hashes(group) for group in groups}
        for group in self.report:
            self._compare(group)
        self._sync_marks()
        saved = {path: path.name.split(".")[0] for path in self._directory.glob("*.snapshot")}
        diverged = self._replicas.in_states(State.DIVERGED)
        self._outvoted.intersection_update(diverged)
        for group in sorted(self._outvoted):
            if all(path == self._path(group) for path, name in saved.items() if name == f"group-{group}"):
                self._save_rows(group, now_us)
        healed = [group for group in self._log.groups if f"group-{group}" in saved.values()] if saved else []
        starting = self._replicas.in_states(State.EMPTY, State.INCOMPLETE)
        disputed = [group for group in (*self.report, *starting) if self._record(group).difference]
        self._metrics.replicas_differing = len({*diverged, *disputed, *healed})

    def _record(self, group: GroupId) -> ReplicaRecord:
        return self._records.get(group, self._log.raft(group).replica)

    def _on_install(self, group: GroupId, index: int) -> None:
        self._records.put(group, ReplicaRecord(self._log.raft(group).replica, index))

    def _own_hashes(self, group: GroupId) -> ReplicaHashes:
        replica, installed_at = self._log.raft(group).replica, self._record(group).installed_at
        return ReplicaHashes(replica, len(self._vshards(group)), self._engine.state_hashes(group), installed_at)

    def _compare(self, group: GroupId) -> None:
        raft = self._log.raft(group)
        configuration, ids = raft.configs[-1][1], {node_of(member): one for member, one in raft.members.items()}
        reports = {
            node_of(lane): report[group]
            for lane, report in self._peers.items()
            if group in report and report[group].replica == ids.get(node_of(lane))
        }
        voters = {node_of(member.node) for member in (*configuration.voters, *configuration.outgoing)}
        own, known = node_of(raft.node), self._record(group).difference
        reports[own] = self.report[group]
        outcome, index = judge_again(own, reports, voters, known) if known else judge(own, reports, voters)
        difference = known if len(ids) > 1 else None  # after `recover`, nobody is left to differ from
        if outcome is Outcome.AGREES:
            difference = None
            if self._replicas.state(group) is State.DIVERGED:
                with suppress(OSError):
                    self._mark(group).unlink()
                self._replicas.handle(group, Event.AGREE)
        elif outcome is not Outcome.UNKNOWN and not known:
            difference = Difference(index, {node: one.installed_at for node, one in reports.items()})
        installed_at = reports[own].installed_at
        if installed_at and all_agree(own, reports, voters):
            installed_at = 0
        self._records.put(group, ReplicaRecord(raft.replica, installed_at, difference))
        if outcome is Outcome.OUTVOTED and group not in self._outvoted:
            log.error("replicas differ, and this one is outvoted and stops serving", group=group, index=index)
            self._outvoted.add(group)
            self._replicas.handle(group, Event.DIFFER)
        elif outcome is Outcome.DISPUTED and not known:
            log.error("replicas differ, and no majority is known to agree", group=group, index=index)

    def _sync_marks(self) -> None:
        """Marks the diverged replicas, and makes the marked ones diverged. A sole voter has nobody to agree with."""
        with suppress(OSError):  # the next comparison tries again
            marks = {*self._directory.glob("*.diverged")}
            for group in self._log.groups if marks else ():
                for path in (path for path in marks if path.name.startswith(f"group-{group}.")):
                    if path == self._mark(group) and len(self._log.raft(group).configs[-1][1].voters) > 1:
                        self._replicas.handle(group, Event.DIFFER)
                    else:
                        path.unlink()
            for path in {*map(self._mark, self._replicas.in_states(State.DIVERGED))} - marks:
                self._directory.mkdir(0o750, exist_ok=True)
                path.touch()

    def _mark(self, group: GroupId) -> Path:
        return self._path(group).with_suffix(".diverged")

    def _path(self, group: GroupId) -> Path:
        return self._directory / f"group-{group}.replica-{self._log.raft(group).replica}.snapshot"

    def _save_rows(self, group: GroupId, now_us: int) -> None:
        if not self._is_saving and now_us >= self._save_us:
            self._is_saving, path = True, str(self._path(group))
            ended = partial(self._on_saving_ended, group, path)
            self._replicas.enqueue([SaveReplicaRows(group, self._engine.applied(group)[0], path, ended)])

    def _on_saving_ended(self, group: GroupId, path: str, done: bool) -> None:
        self._is_saving = False
        if not done:
            self._save_us = self._compare_us + RETRY_US
            log.warning("a replica's rows cannot be saved, so it is not refilled yet", group=group, path=path)
        elif self._replicas.state(group) is State.DIVERGED:
            log.warning("a replica's rows are saved before it is refilled", group=group, path=path)
            self._store.mark_damaged(self._vshards(group).start)  # one mark stops the group, also after a restart
