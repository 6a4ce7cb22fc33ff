"""Faults in the order of one connection's commands, which the streaming clients must find (pipeline_clients.py)."""

from tests.sim.mutation import Mutation

PIPELINE = "csrc/turn/pipeline.c"
RUNS = "csrc/turn/pipeline_runs.c"
SLOTS = "csrc/turn/pipeline_slots.c"
EXECUTE = "csrc/groups/txn/execute.c"
BLOCKING = "csrc/waiting/blocking.c"
WAIT_QUEUE = "csrc/waiting/wait_queue.c"
ALL = ("order-handovers", "order-outages", "order-deadlines")

ORDER_MUTATIONS: dict[str, Mutation] = {
    "no-rule": Mutation(
        "a connection sends a command while an earlier one on its slot is in flight, and nothing asserts otherwise",
        ALL,
        (
            (PIPELINE, "if (!q && !waits_for_more_input(e, c, plain))", "if (!q || !q->first)"),
            (SLOTS, "    if (q)\n        mark_busy(p, q, s, seq);", "if (q && q->first) mark_busy(p, q, s, seq);"),
            (SLOTS, "find_or_add_queue(e, c->pipeline, key_slot, to.seq)", "&(slot_queue){0}"),
        ),
    ),
    "writes-overtake-other-slots": Mutation(
        "a pipeline keeps its order only within a slot, although its client has not chosen that",
        ("contention", "overload"),
        (("csrc/clients/conn.c", "c->slot_order = e->cfg.slot_order;", "c->slot_order = true;"),),
    ),
    "commands-pass-the-ordered-queue": Mutation(
        "a command does not wait behind an ordered one on its slot",
        ALL,
        (
            (PIPELINE, "return c->pipeline->first || seq_before(", "return seq_before("),
            (SLOTS, "ND_ASSERT(!p->first || !seq_before(p->first->seq, seq));", ""),
            (PIPELINE, "if (!q && !waits_for_more_input", "if ((!q || !q->is_busy) && !waits_for_more_input"),
        ),
    ),
    "run-repeats-a-read-before-a-write": Mutation(
        "a run leaves a read unanswered although a write follows it",
        ALL,
        ((EXECUTE, "has_ended = n >= unrepeatable;", "has_ended = true; unrepeatable = 0;"),),
    ),
    "run-is-repeated-after-unknown": Mutation(
        "the commands of a run whose outcome is not known are sent again",
        ("order-deadlines",),
        ((RUNS, "runs_again = reply_is_refusal(&error) &&", "runs_again = true ||"),),
    ),
    "held-batch-is-forgotten": Mutation(
        "a held batch starts only when more input or a reply arrives",
        ALL,
        (("csrc/turn/pipeline_batches.c", "conn_resume(e, c);", "(void)c;"),),
    ),
    "ring-restarts-a-deadline": Mutation(
        "a write that has waited in a ring or at its worker beyond its deadline still goes to its leader",
        ("order-deadlines",),
        (("csrc/peers/peer.c", "is_clients_write = !is_step &&", "is_clients_write = false && !is_step &&"),),
    ),
    "oldest-command-stays-parked": Mutation(
        "a command that has waited for its slot is parked behind the replies that wait for it",
        ("order-handovers",),
        (("csrc/peers/peer.c", "from->has_oldest = true;", ";"),),
    ),
    "pop-overlooks-an-unanswered-key": Mutation(
        "a blocking pop times out although the worker of one of its keys has yet to answer",
        (),
        ((BLOCKING, "pops && (w->asked || has_ready_key(w))", "pops && !w->asked && has_ready_key(w)"),),
        "tests/sim/test_histories.py",
    ),
    "stream-is-read-twice": Mutation(
        "XREAD reads a stream again that is woken twice, and so leaves another out",
        (),
        ((BLOCKING, "w->unseen ? !w->was_read[i - w->first] : w->state", "w->state"),),
        "tests/sim/test_histories.py",
    ),
    "no-leader-means-empty": Mutation(
        "a blocking pop times out on a list whose group had no leader",
        (),
        ((BLOCKING, "pops && has_no_leader && !w->is_recheck", "false"),),
        "tests/sim/test_histories.py",
    ),
    "stale-leader-says-empty": Mutation(
        "a blocking pop times out on a list whose push a leader without a lease has not applied",
        (),
        ((WAIT_QUEUE, "*all_try |= g && nd_clock_us() >= g->lease_us;", ""),),
        "tests/sim/test_histories.py",
    ),
    "locked-list-seems-empty": Mutation(
        "a blocking pop times out on a list whose push is committed, but still under a lock",
        (),
        ((WAIT_QUEUE, "e->blocking->is_locked(e, l->vshard)", "false"),),
        "tests/sim/test_histories.py",
    ),
}
