"""Rules of receipts (csrc/groups/queues/questions.h), each left out once."""

from tests.sim.mutation import Mutation

FAILOVER, RESETS = ("failover",), ("resets",)
FORWARD, QUESTIONS = "csrc/groups/queues/forward.c", "csrc/groups/queues/questions.c"
COMMITS, LOCKS = "csrc/groups/txn/commit_receipts.c", "csrc/groups/txn/locks.c"
SCENARIO = "tests/sim/test_histories.py::test_"

RECEIPT_MUTATIONS: dict[str, Mutation] = {
    "followers-keep-no-receipts": Mutation(
        "only the leader that has logged a write remembers it",
        FAILOVER,
        (("csrc/groups/apply.c", "const uint8_t resp = trailer", "const uint8_t resp = false && trailer"),),
    ),
    "logged-in-any-term": Mutation(
        "a write that has waited is logged in a later term than it names",
        (),
        ((QUESTIONS, " || (uint32_t)e->groups[number].term != to->term)", ")"),),
        f"{SCENARIO}a_write_is_logged_only_in_its_term",
    ),
    "questions-close-nothing": Mutation(
        "a write that has waited is logged after the question about it",
        RESETS,
        ((QUESTIONS, "        close_tags(e, &about);\n", "        ;\n"),),
    ),
    "answered-before-the-commit": Mutation(
        "a leader answers while the write is in a batch that it has not applied",
        RESETS,
        ((QUESTIONS, "!group_has_batch_up_to(g, q->barrier) && ", ""),),
    ),
    "answered-before-the-first-entry": Mutation(
        "a new leader answers before it has applied the entries of earlier terms",
        (),
        (
            (QUESTIONS, " && holds_leader_lease(g)", ""),
            (FORWARD, "else if (g->away.first", "else if (!questions_handle_request(e, &req))\nif (g->away.first"),
        ),
        f"{SCENARIO}a_new_leader_answers_after_its_first_commit",
    ),
    "answered-before-the-transaction-ends": Mutation(
        "a coordinator answers about a transaction that it has yet to complete",
        FAILOVER,
        ((QUESTIONS, "if (q->vshard == ND_COORDINATOR_VSHARD && ", "if (false && "),),
    ),
    "revoked-records-have-receipts": Mutation(
        "the members of a revoked commit record count as applied",
        FAILOVER,
        ((COMMITS, "may_have_list && s->phase != PHASE_APPLYING ?", "false ?"),),
    ),
    "closed-members-commit": Mutation(
        "the coordinator begins a transaction after the question about it",
        RESETS,
        (("csrc/groups/coordinator/batches.c", "!may_log_request(e, &m->to) || ", ""),),
    ),
    "repeated-slices-have-no-results": Mutation(
        "a participant forgets the results of a slice",
        FAILOVER,
        ((LOCKS, "return search.found.form == RECEIPT_REPLY ?", "return false ?"),),
    ),
}
