"""The state of one replica, and the outputs that collect in it until the owner takes them.

Invariant: each field is changed by the module that its comment names. In addition, snapshot.py and Raft.settle move the
log and the commit index, and roles.py clears the leader's fields. Outputs are only appended to. A halted replica never
changes again. No rule of Raft is implemented here.
"""

from collections import deque
from collections.abc import Sequence

from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.marks import mark
from nodedb_node.raft import configuration as configurations
from nodedb_node.raft.log import Log
from nodedb_node.raft.messages import (
    CONFIG,
    FOLLOWER,
    KINDS,
    NOBODY,
    Append,
    Configuration,
    Contacts,
    Entry,
    Event,
    GroupConfig,
    Halted,
    HardState,
    LogIndex,
    Message,
    Micros,
    NotLeader,
    Record,
    ReplicaId,
    Restored,
    Rng,
    RoleChanged,
    SnapshotWanted,
    Term,
)
from nodedb_node.raft.progress import Progress
from nodedb_node.raft.quorum import INFINITY

NEVER: Micros = INFINITY

# One append's entries: (first index, last index of the log, previous term, last index, term runs, bytes).
type Batch = tuple[LogIndex, LogIndex, Term, LogIndex, tuple[tuple[LogIndex, Term], ...], int]
NO_BATCH: Batch = (0, 0, 0, 0, (), 0)


class State:
    """All fields of one replica, grouped by the module that changes them."""

    __slots__ = (
        "after",
        "applied",
        "batch",
        "bound",
        "changed",
        "commit",
        "commit_due",
        "committed_in_term",
        "config",
        "configs",
        "contacts",
        "delivered",
        "disk_allowance_us",
        "drops",
        "durable",
        "election_us",
        "events",
        "fence_us",
        "free",
        "group",
        "halted",
        "hurry_until_us",
        "leader",
        "lease_dropped",
        "log",
        "members",
        "node",
        "noop_index",
        "now_us",
        "number",
        "outgoing_peers",
        "outgoing_self",
        "peers",
        "pending",
        "promise_us",
        "quarantine",
        "quorum_us",
        "records",
        "releases",
        "removed",
        "replica",
        "request",
        "retry_us",
        "rng",
        "role",
        "saved",
        "send_list",
        "sends_due",
        "snapshots",
        "term",
        "transfer_sent",
        "transfer_to",
        "transfer_us",
        "uncommitted_config",
        "unsaved",
        "vote",
        "vote_number",
        "vote_replica",
        "voter_peers",
        "voter_self",
        "voters_since_us",
        "votes",
    )

    def __init__(self, config: GroupConfig, restored: Restored, contacts: Contacts, rng: Rng, now_us: Micros) -> None:
        self.config, self.contacts, self.rng = config, contacts, rng
        self.group: GroupId = config.group
        self.node: NodeNumber = config.node
        self.replica: ReplicaId = config.replica
        self.now_us = now_us
        self.halted = False
        self.drops = 0  # the number of messages that were dropped as stale or invalid
        self._init_outputs()
        fault = self._init_log(restored)
        self._init_roles(restored, now_us)
        if fault:
            self.halt(fault)

    def _init_outputs(self) -> None:
        self.number = 0  # the number of the latest Ready that the owner took
        self.saved = 0  # the number of the latest Ready that is durable
        self.vote_number = 0  # the number of the Ready that stores this candidate's vote for itself
        self.changed = False  # take_ready may have outputs
        self.records: list[Record] = []
        self.after: list[Message] = []
        self.free: list[Message] = []
        self.events: list[Event] = []
        self.snapshots: list[SnapshotWanted] = []

    def _init_log(self, restored: Restored) -> str:
        """Sets up the log. Returns the reason why the group must halt, or an empty string."""
        # The log, which following.py and proposals.py change.
        self.log = Log(restored.mark_index, restored.mark_term)
        self.log.append_entries(restored.entries)
        self.durable = self.log.last_index
        self.pending: deque[tuple[int, LogIndex]] = deque()  # (Ready number, its last index), until it is durable
        self.unsaved = False  # the log has entries that are in no Ready yet
        # Changed by commit.py.
        assert restored.mark_index <= restored.applied <= self.log.last_index, "the checkpoint is ahead of the log"
        self.commit = self.delivered = self.applied = restored.applied
        # membership.py: (index, configuration) pairs. The first is committed, and the last is in force.
        self.configs: list[tuple[LogIndex, Configuration]] = [(restored.config_index, restored.configuration)]
        assert restored.config_index <= restored.mark_index and not configurations.validation_error(
            restored.configuration
        )
        self.uncommitted_config: LogIndex = NEVER  # the index of the latest configuration, unless it is committed
        self.removed = False
        self.peers: dict[NodeNumber, Progress] = {}  # on a leader, all other members
        self.send_list: tuple[Progress, ...] = ()
        self.voter_peers: tuple[Progress, ...] = ()
        self.voter_self = False
        self.outgoing_peers: tuple[Progress, ...] = ()
        self.outgoing_self = False
        self.members: dict[NodeNumber, ReplicaId] = {}
        return restored.fault or self._restore_configurations(restored)

    def _restore_configurations(self, restored: Restored) -> str:
        for index, entry in enumerate(restored.entries, restored.mark_index + 1):
            if entry.kind not in KINDS:
                return f"entry {index} of the log has the unknown kind {entry.kind}: a newer version wrote it"
            if entry.kind == CONFIG:
                configuration = configurations.decode_entry(entry.data)
                if configuration is None:
                    return f"entry {index} of the log is no configuration this version can read"
                self.configs.append((index, configuration))
        return ""

    def _init_roles(self, restored: Restored, now_us: Micros) -> None:
        # Changed by roles.py and election.py.
        self.role = FOLLOWER
        self.term: Term = max(restored.term, self.log.last_term)
        own = restored.term == self.term
        self.vote, self.vote_replica = (restored.vote, restored.vote_replica) if own else (NOBODY, ReplicaId(0))
        self.leader = NOBODY
        self.votes: dict[NodeNumber, bool] = {}
        # The number of the latest campaign. It starts at random, so that responses to a previous process do not match.
        self.request = self.rng.randrange(1, 1 << 32)
        self.bound = restored.bound
        # No vote is granted before this time, because a lease may rely on a promise from before the restart.
        self.fence_us: Micros = now_us + self.config.fence_us if restored.promised else 0
        self.promise_us: Micros = 0
        self.hurry_until_us: Micros = 0  # a leader was just lost, so PreVote rounds follow each other quickly
        # Changed by quarantine.py.
        self.quarantine = self.rng.randrange(1, 1 << 32) if restored.quarantined else 0
        # Deadlines, which are NEVER while they do not apply.
        self.election_us: Micros = NEVER
        self.quorum_us: Micros = NEVER
        self.retry_us: Micros = NEVER
        self.transfer_us: Micros = NEVER
        self.disk_allowance_us: Micros = 0  # set by the owner: the further time that an election needs on slow disks
        # The rest is used only while leading.
        self.voters_since_us: Micros = 0  # when the voters last changed; earlier contact does not count
        self.noop_index: LogIndex = 0  # the first entry of this term
        self.committed_in_term = False
        self.sends_due = False  # replication.send_appends has work
        self.commit_due = False  # a match or the durable index rose, so commit.maybe_commit has work
        self.batch = NO_BATCH
        self.releases: dict[NodeNumber, LogIndex] = {}  # quarantine.py: by node, the index whose commit releases it
        # Changed by reads.py.
        self.lease_dropped = False
        # Changed by leadership.py.
        self.transfer_to = NOBODY
        self.transfer_sent = False

    # ---- outputs ----

    def emit(self, event: Event) -> None:
        self.events.append(event)
        self.changed = True

    def emit_role(self) -> None:
        self.emit(RoleChanged(self.role, self.term, self.leader, self.bound))

    def save_hard_state(self) -> None:
        """Records the current term and vote. Call it before producing anything that depends on them."""
        records = self.records
        if records and type(records[-1]) is HardState:
            records.pop()
        records.append(HardState(self.term, self.vote, self.vote_replica))
        self.changed = True

    def save_entries(self, entries: Sequence[Entry]) -> None:
        """Appends entries to the in-memory log, and records them for the disk."""
        assert entries
        records, log = self.records, self.log
        newest = records[-1] if records else None
        if type(newest) is Append:
            assert isinstance(newest.entries, list)
            newest.entries.extend(entries)
        else:
            records.append(Append(log.last_index + 1, list(entries)))
        for entry in entries:
            log.append(entry.term, entry.size_bytes)
        self.unsaved = self.changed = True

    def send_after(self, message: Message) -> None:
        """Queues a message that may be sent only once all records so far are durable."""
        self.after.append(message)
        self.changed = True

    def send_free(self, message: Message) -> None:
        """Queues a message that may be sent immediately."""
        self.free.append(message)
        self.changed = True

    def not_leader(self) -> NotLeader:
        return NotLeader(NOBODY if self.leader == self.node else self.leader)

    def drop(self, name: str) -> None:
        """Counts a stale, misaddressed or malformed message, which gets no response. `name` is its coverage mark."""
        self.drops += 1
        mark(name)

    def halt(self, why: str) -> None:
        """Stops this group, but not the worker. Pending records are still written, so that earlier promises are
        kept."""
        if self.halted:
            return
        mark("raft-halt")
        self.halted = True
        self.after, self.free = [], []
        self.emit(Halted(why, self.dump()))

    def dump(self) -> str:
        """Returns the state as one line of text, for the log message of a halted group."""
        log, configuration = self.log, self.configs[-1]
        peers = ", ".join(f"{p.node}/{p.replica}:{p.flow.name.lower()} {p.match}<{p.next}" for p in self.peers.values())
        return (
            f"group {self.group} node {self.node}/{self.replica} {self.role.name.lower()} term {self.term} "
            f"vote {self.vote} leader {self.leader} log {log.mark_index}/{log.mark_term}.."
            f"{log.last_index}/{log.last_term} "
            f"durable {self.durable} commit {self.commit} delivered {self.delivered} applied {self.applied} "
            f"quarantine {self.quarantine} configuration {configuration[0]}: {configuration[1]} peers {peers or 'none'}"
        )
