"""All mutations that hunt.py puts into the product: classic bugs of Raft, and those of the neighbouring files."""

from tests.sim.mutation import Mutation
from tests.sim.ordermutations import ORDER_MUTATIONS
from tests.sim.receiptmutations import RECEIPT_MUTATIONS
from tests.sim.splitmutations import SPLIT_MUTATIONS
from tests.sim.txnmutations import TXN_MUTATIONS

RAFT = "nodedb_node.raft"
QUARANTINE = f"{RAFT}.quarantine"
ELECTION, FOLLOWING, REPLICATION = f"{RAFT}.election", f"{RAFT}.following", f"{RAFT}.replication"
COMMIT, READS, SNAPSHOT, STATE = f"{RAFT}.commit", f"{RAFT}.reads", f"{RAFT}.snapshot", f"{RAFT}.state"
ROLES, QUORUM, CORE = f"{RAFT}.roles", f"{RAFT}.quorum", f"{RAFT}.core"
MULTI = "nodedb_node.multiraft.core"

RAFT_MUTATIONS: dict[str, Mutation] = {
    "stale-vote": Mutation(
        "a vote granted in an earlier term elects in this one",
        ("stale", "network"),
        (
            (ELECTION, "if state.role != asked or message.request != state.request:", "if state.role != asked:"),
            (ELECTION, "if message.granted and not message.pre and message.term != state.term:", "if False:"),
        ),
    ),
    "lost-vote": Mutation(
        "a replica without its hard state votes again as soon as it has what its leader has committed",
        ("forget",),
        ((QUARANTINE, 'proposals.append_leader_entry(state, NOOP, 0, b"")', "0; release_caught_up_followers(state)"),),
    ),
    "stale-ack": Mutation(
        "an acknowledgement of an earlier term moves the commit index",
        ("stale", "network"),
        (
            (REPLICATION, "    if message.term != state.term:\n", "    if message.term > state.term:\n"),
            (REPLICATION, "not peer.request_floor < message.request <= peer.request or", ""),
        ),
    ),
    "ack-whole-log": Mutation(
        "an append is acknowledged up to the follower's last entry, not to its own",
        ("snapshots", "mixed"),
        (
            (
                FOLLOWING,
                "_send_response(state, message, True, agreed)",
                "_send_response(state, message, True, state.log.last_index)",
            ),
        ),
    ),
    "commit-whole-log": Mutation(
        "a follower commits up to its last entry, not to what the append vouched for",
        ("network", "mixed"),
        (
            (
                FOLLOWING,
                "index = message.commit if message.commit < agreed else agreed",
                "index = min(message.commit, state.log.last_index)",
            ),
        ),
    ),
    "deliver-twice": Mutation(
        "entries are delivered twice when commit advances twice",
        ("calm",),
        ((CORE, "committed = (self.delivered + 1, target)", "committed = (max(1, self.delivered), target)"),),
    ),
    "snapshot-without-state": Mutation(
        "a snapshot moves the log, and the state machine is given nothing",
        ("crashes", "network"),
        (
            (
                SNAPSHOT,
                "state.emit(SnapshotOffered(message))",
                "_install(state, message); send_response(state, message, True)",
            ),
        ),
    ),
    "append-below-snapshot": Mutation(
        "a delayed append from before a snapshot is taken on top of it",
        ("network", "crashes"),
        ((FOLLOWING, "skip = max(0, log.mark_index - message.prev_index)", "skip = 0 * log.mark_index"),),
    ),
    "delivery-behind-snapshot": Mutation(
        "delivery stays behind an installed snapshot",
        ("network", "crashes"),
        ((SNAPSHOT, "state.delivered = state.applied = index", "state.applied = index"),),
    ),
    "hint-at-self": Mutation(
        "a deposed leader names itself as the leader",
        ("network",),
        (
            (STATE, "NotLeader(NOBODY if self.leader == self.node else self.leader)", "NotLeader(self.leader)"),
            (
                ROLES,
                "state.role, state.leader = FOLLOWER, leader",
                "state.role, state.leader = FOLLOWER, leader or state.leader",
            ),
        ),
    ),
    "vote-before-disk": Mutation(
        "a vote is answered before it is durable",
        ("crashes",),
        ((ELECTION, "state.send_after(\n        VoteResponse(", "state.send_free(\n        VoteResponse("),),
    ),
    "vote-lost-at-restart": Mutation(
        "a restart forgets the vote of its term",
        ("crashes", "leases"),
        ((STATE, "own = restored.term == self.term", "own = False"),),
    ),
    "vote-lost-at-step-down": Mutation(
        "stepping down within a term forgets the vote",
        ("network", "mixed"),
        ((ROLES, "    if term > state.term:\n", "    if term >= state.term:\n"),),
    ),
    "vote-for-older-log": Mutation(
        "a candidate's log need not be as new as the voter's",
        ("network", "crashes"),
        (
            (
                ELECTION,
                "if state.quarantine or not state.log.is_up_to_date(message.last_index, message.last_term):",
                "if state.quarantine:",
            ),
        ),
    ),
    "vote-twice": Mutation(
        "a second candidate of a term gets the vote too",
        ("network", "mixed"),
        (
            (
                ELECTION,
                "return state.vote == message.sender and state.vote_replica == message.sender_replica",
                "return True",
            ),
        ),
    ),
    "half-is-a-quorum": Mutation(
        "half of the voters commit",
        ("membership", "mixed"),
        ((QUORUM, "return values[(len(values) - 1) >> 1]", "return values[len(values) >> 1]"),),
    ),
    "commit-of-old-term": Mutation(
        "a leader commits entries of earlier terms by counting (figure 8 of the paper)",
        ("crashes", "network"),
        (
            (COMMIT, "if index > state.commit and index >= state.noop_index:", "if index > state.commit:"),
            (COMMIT, 'assert state.log.term(index) == state.term, "commits by counting are of the own term"', ""),
            (CORE, "assert self.committed_in_term == (self.commit >= self.noop_index)", ""),
        ),
    ),
    "count-before-disk": Mutation(
        "a leader counts its own entries before they are durable",
        ("crashes", "disks"),
        (
            (
                COMMIT,
                "index = majority_value(_match_indexes(state.voter_peers, state.voter_self, state.durable))",
                "index = majority_value(_match_indexes(state.voter_peers, state.voter_self, state.log.last_index))",
            ),
        ),
    ),
    "ack-after-vote": Mutation(
        "a heartbeat that is read between a vote and its turn is acknowledged as if the vote had not been given",
        ("comeback", "leases"),
        ((MULTI, "if raft.term != self._terms[group] or raft.quarantine or raft.halted:", "if raft.quarantine:"),),
    ),
    "ack-before-disk": Mutation(
        "a follower acknowledges before its entries are durable",
        ("crashes",),
        ((FOLLOWING, "state.after.append(\n        AppendResponse(", "state.free.append(\n        AppendResponse("),),
    ),
    "conflict-kept": Mutation(
        "a conflicting suffix is not truncated",
        ("network", "mixed"),
        ((FOLLOWING, "_truncate(state, index + skip - 1, message)\n            break", "pass"),),
    ),
    "suffix-kept": Mutation(
        "a snapshot keeps the log behind it whatever its term there",
        (),
        ((SNAPSHOT, "keep = log.term(index) == term", "keep = log.mark_index < index <= log.last_index"),),
        "tests/raft/test_thesis.py::test_5_a_snapshot_discards_a_log_of_another_history",
    ),
    "two-changes-at-once": Mutation(
        "a second change of membership begins while one is open",
        (),
        ((f"{RAFT}.proposals", "if index > state.commit or configuration.outgoing:", "if configuration.outgoing:"),),
        "tests/raft/test_membership.py::test_one_change_at_a_time_and_only_after_a_commit_in_the_term",
    ),
    "new-majority-only": Mutation(
        "a joint configuration commits by the new voters alone",
        ("membership",),
        ((COMMIT, "if state.outgoing_peers or state.outgoing_self:", "if False:"),),
    ),
    "no-check-quorum": Mutation(
        "a leader that nobody answers does not notice",
        ("network", "stale"),
        ((MULTI, "self._rafts[group].lane_lost(now_us, self.names.member(group, peer))", "pass"),),
    ),
    "lease-without-contact": Mutation(
        "a leader reads under a lease that no majority gave",
        ("leases",),
        (
            (
                READS,
                "return contact_us + state.config.lease_us if state.voters_since_us <= contact_us else 0",
                "return now_us + state.config.lease_us if state.config.lease_us and contact_us >= 0 else 0",
            ),
        ),
    ),
    "lease-from-arrival": Mutation(
        "a lease counts from when an answer arrived, not from when it was asked for",
        ("leases", "stale"),
        (
            (
                f"{RAFT}.progress",
                "            if sent_us > self.lease.contact_us:\n                self.lease.contact_us = sent_us\n",
                "            self.lease.contact_us = now_us\n",
            ),
        ),
    ),
    "promises-not-kept": Mutation(
        "a follower votes for another while the promise holds that it gave its leader",
        ("leases",),
        (
            (
                ELECTION,
                "return max(state.fence_us, state.promise_us, state.contacts.promised_us())",
                "return state.fence_us",
            ),
            (ELECTION, "return heard_us > 0 and heard_us + state.config.election_min_us > now_us", "return False"),
        ),
    ),
    "lease-too-long": Mutation(
        "a lease lasts longer than the promise it rests on",
        ("leases",),
        ((READS, "return contact_us + state.config.lease_us if", "return contact_us + 4 * state.config.lease_us if"),),
    ),
    "no-boot-fence": Mutation(
        "a restarted voter forgets that it promised not to vote",
        ("leases",),
        ((STATE, "now_us + self.config.fence_us if restored.promised else 0", "0"),),
    ),
    "lost-lane-ends-lease": Mutation(
        "a lost connection counts as proof that its process has exited",
        ("leases",),
        ((MULTI, "        lane.lost = True\n", "        self.peer_reaped(now_us, lane.peer, lane.generation)\n"),),
    ),
    "successor-reaped": Mutation(
        "a late notice of a reaped process ends the promises to its successor",
        (),
        ((MULTI, "if lane is None or lane.generation != generation:", "if lane is None:"),),
        "tests/multiraft/test_failover.py",
    ),
    "reaped-in-other-term": Mutation(
        "a late notice of a reaped process ends the promise to a later leader",
        (),
        ((ELECTION, "if term == state.term and state.role is not LEADER and", "if state.role is not LEADER and"),),
        "tests/multiraft/test_failover.py",
    ),
    "lease-after-transfer": Mutation(
        "a leader believes its lease after it has sent TimeoutNow",
        ("leases",),
        ((f"{RAFT}.leadership", "state.lease_dropped = True", "pass"),),
    ),
    "applied-when-noted": Mutation(
        "entries count as applied when they are committed: a new leader answers reads from rows that lack them",
        ("leases", "calm"),
        (
            (
                "nodedb_node.multiraft.commits",
                "        self._noted += 1\n",
                "        self._noted += 1\n        self._multi.applied(GroupId(group), last)\n",
            ),
        ),
    ),
}


MUTATIONS = RAFT_MUTATIONS | TXN_MUTATIONS | SPLIT_MUTATIONS | RECEIPT_MUTATIONS | ORDER_MUTATIONS
