"""Rules of splits (docs/internals/splits.md), each left out once."""

from tests.sim.mutation import Mutation

SPECS = ("splits",)
LOCKS, SPLIT, FORWARD = "csrc/groups/queues/lock_table.c", "csrc/groups/split.c", "csrc/groups/queues/forward.c"
CHILDREN, TABLE, START = (f"nodedb_node.multiraft.{name}" for name in ("children", "splits", "start"))
REPLICA = "csrc/groups/replica.c"
SCENARIO = "tests/workers/test_splits.py::test_"

SPLIT_MUTATIONS: dict[str, Mutation] = {
    "split-1-during-a-change": Mutation(
        "a split is proposed while the members change",
        (),
        ((CHILDREN, "raft.committed_in_term and steady and", "raft.committed_in_term and"),),
        f"{SCENARIO}splits_and_changes_of_members_exclude_each_other",
    ),
    "split-2-child-without-members": Mutation(
        "the child's first records lack the parent's members",
        SPECS,
        ((TABLE, "configuration=base.configuration)", "configuration=configurations.encode(Configuration()))"),),
    ),
    "split-3-start-without-the-parent": Mutation(
        "a start does not apply the parent up to the split",
        (),
        ((START, "                self._apply_parent(held, child, index)\n", ""),),
        f"{SCENARIO}all_members_crash_before_a_checkpoint_has_the_split",
    ),
    "split-4-checkpoint-without-the-list": Mutation(
        "a checkpoint stores the headers without the list of splits",
        (),
        ((TABLE, "[GroupCut(SPLITS_HEADER, 0, 0, encode(self.own))] if self.own else []", "[]"),),
        f"{SCENARIO}a_lone_child_is_made_again_from_the_log",
    ),
    "split-5-later-member-keeps-the-child": Mutation(
        "a replica that was added after the split keeps the child's rows from the parent's older entries",
        (),
        ((CHILDREN, "if not splits.is_member(split, indexed, parent.node):", "if False:"),),
        f"{SCENARIO}a_later_member_of_the_parent_gets_no_child",
    ),
    "split-6-snapshot-keeps-the-child": Mutation(
        "a replica that passes the split by a snapshot keeps the child's vShards",
        (),
        ((CHILDREN, "        for child in beyond:\n            self._move_vshards_to_child(GroupId(child))\n", ""),),
        f"{SCENARIO}a_member_passes_a_split_by_a_snapshot",
    ),
    "split-7-leader-goes-on": Mutation(
        "the leader runs commands between proposing and applying the split",
        (),
        (
            (SPLIT, "        g->lease_us = 0;\n", ""),
            (REPLICA, "*(g->splitting ? &g->paused_lease_us : &g->lease_us)", "g->paused_lease_us = g->lease_us"),
        ),
        f"{SCENARIO}the_leader_reads_nothing_while_its_split_is_undecided",
    ),
    "split-8-early-votes-dropped": Mutation(
        "a member drops the child's messages that come before it has applied the split",
        (),
        (("nodedb_node.multiraft.replicas", "self._deferred[group, type(message)] = member, message", "pass"),),
        f"{SCENARIO}the_child_needs_no_election_timeout",
    ),
    "split-9-size-not-checked": Mutation(
        "a leader runs a forwarded command that was planned for the group before its split",
        (),
        ((FORWARD, " && g->narrowed == get16(prefix + 6)", ""),),
        f"{SCENARIO}a_member_that_has_not_heard_of_a_split_flushes_nothing",
    ),
    "split-11-waiting-commands-kept": Mutation(
        "commands that wait for a lock are not given back",
        (),
        (
            (
                SPLIT,
                "        locks_forward_waiting(e, g); /* they are older than the commands that wait from now on */\n",
                "",
            ),
        ),
        f"{SCENARIO}a_command_that_waits_for_a_lock_holds_up_no_other_after_a_split",
    ),
    "child-without-locks": Mutation(
        "a child's leader does not read the open locks from the rows",
        SPECS,
        (
            (
                LOCKS,
                "        load_group_locks(e, g);\n        *term = g->term;",
                "        if (number < e->cfg.groups)\n            load_group_locks(e, g);\n        *term = g->term;",
            ),
        ),
    ),
}
