"""Rules of transactions over several groups (csrc/sequencer/sequencer.h), each left out once."""

from tests.sim.mutation import Mutation

SPECS = ("transactions",)
ORDER, LOCKS, PAGES = "csrc/sequencer/sequencer.c", "csrc/groups/txn/locks.c", "csrc/commands/cmd_txn_records.c"
BATCHES, CONDITIONS = "csrc/groups/coordinator/batches.c", "csrc/groups/txn/batch_conditions.c"
KEYS, PARTS = "csrc/groups/rows/key_sets.c", "csrc/groups/txn/participants.c"
SCRIPTS, TABLE = "csrc/groups/scripts/distributed.c", "csrc/groups/queues/lock_table.c"
PIPELINE, BUNDLES = "csrc/turn/pipeline.c", "csrc/groups/coordinator/bundles.c"
SHARES, RECORD = "csrc/groups/txn/shares.c", "csrc/groups/txn/commit_record.c"
CONTENTION, NEIGHBOURS = ("contention",), ("neighbours",)
WATCHES, GROUP_STEPS = ("watches",), ("order-group-steps",)
CONDITIONAL = "csrc/groups/txn/conditional_locks.c"
SPREAD, TXN = "csrc/groups/coordinator/coordinator.c", "csrc/groups/local/txn.c"
HAS_WATCHES = """static bool has_watches(const dist_txn *s)
{
    size_t len = 0;
    for (const batch_member *m = s->batch ? s->batch->first : NULL; m; m = m->next)
        len += m->ask.watches.len;
    return len;
}
"""

TXN_MUTATIONS: dict[str, Mutation] = {
    "slices-before-all-is-held": Mutation(
        "slices leave when the order is in the log, though some vShards are not locked",
        SPECS,
        ((ORDER, "if (all && t->logged)", "if (t->logged)"),),
    ),
    "refused-after-the-order": Mutation(
        "a client is refused whose transaction the log still orders",
        SPECS,
        ((ORDER, "    if (t->logged)\n        emit_txn_step_if_due(r, t, ND_DUE_SETTLE);", "    t->logged = false;"),),
    ),
    "settled-before-all-slices": Mutation(
        "the order is deleted when its slices have left, not when they are applied",
        SPECS,
        (
            (
                ORDER,
                "send_to_participants(r, t, ND_DUE_SLICE))\n        report_result(r, t);",
                "send_to_participants(r, t, ND_DUE_SLICE))\n        report_result(r, t);\n"
                "    if (t->stage == SLICES)\n        emit_step(r, t, ND_DUE_SETTLE, 0);",
            ),
        ),
    ),
    "outcome-told-without-a-look": Mutation(
        "locks are given back though their transaction is under way",
        SPECS,
        ((ORDER, "if (nd_tx_cmp(&t->tx, &tx) != 0 || t->stage == WAITS)", "if (t->stage != ENDS)"),),
    ),
    "steps-wait-for-the-backlog": Mutation(
        "lock requests wait for room in a backlog that their own transactions fill",
        ("overload",),
        ((LOCKS, "postpone_step_for_checkpoint(e, req->to))", "e->gathered_bytes > e->waits.backlog.gather_max)"),),
    ),
    "nobody-asks": Mutation(
        "nobody asks about a lock that stays open",
        SPECS,
        ((LOCKS, "coordinator_query_outcome(e, v, held.open ? &held.last : &c->tx);", "(void)held;"),),
    ),
    "writes-pass-locks": Mutation(
        "a write does not wait for an open lock",
        SPECS,
        (
            (
                TABLE,
                "return row == e->state_row ||",
                "return (row->flags & (ND_CMD_WRITE | ND_CMD_TXN)) == ND_CMD_WRITE || row == e->state_row ||",
            ),
        ),
    ),
    "reads-pass-locks": Mutation(
        "a read does not wait for an open lock",
        SPECS,
        (
            (
                TABLE,
                "return row == e->state_row ||",
                "return row->flags & ND_CMD_READ || row == e->state_row ||",
            ),
        ),
    ),
    "lock-comes-back": Mutation(
        "a lock takes effect again after its end",
        SPECS,
        (
            (
                PAGES,
                "if (found >= 0 && !held.open && nd_tx_cmp(&held.last, &tx) < 0)",
                "if (found >= 0 && !held.open)",
            ),
        ),
    ),
    "slice-applied-again": Mutation(
        "a slice that comes twice is applied twice",
        SPECS,
        ((PAGES, "if (found <= 0 || !p.lock.open || nd_tx_cmp(", "if (found <= 0 || nd_tx_cmp("),),
    ),
    "watched-keys-not-judged": Mutation(
        "watched keys may change before all is locked",
        SPECS,
        ((CONDITIONS, "changed |= (int64_t)get64(p->results.p + p->at) <= now_ms;", ""),),
    ),
    "void-locks-commit": Mutation(
        "a conditional commit record counts although a lock is void",
        WATCHES,
        ((ORDER, "} else if (t->has_void_lock) {", "} else if (false) {"),),
    ),
    "successor-takes-valid-locks": Mutation(
        "a new coordinator completes a conditional commit record whose watches nobody has checked",
        WATCHES,
        ((SPREAD, "        return TERMS_VOID;", "        return 0;"),),
    ),
    "void-locks-are-not-stored": Mutation(
        "only the first coordinator learns that a watched key has changed",
        WATCHES,
        ((SPREAD, "return p->watches.len ? TERMS_CONDITIONAL : 0;", "return 0;"),),
    ),
    "conditional-locks-ignore-pending-writes": Mutation(
        "a lock is stored as valid behind a write to its watched key, and is trusted as a successor trusts it",
        WATCHES,
        (
            (CONDITIONAL, " || !has_applied_all_writes(e, req->vshard)", ""),
            (LOCKS, "(of_batch || watches", "(of_batch || lock_request_flags(&argv[2]) & TERMS_CONDITIONAL || watches"),
        ),
    ),
    "successor-ignores-conditions": Mutation(
        "a new coordinator completes a conditional commit record although it finds a void lock",
        WATCHES,
        ((RECORD, "s->is_conditional ? RECORD_CONDITIONAL : 0", "0"),),
    ),
    "successor-takes-late-locks": Mutation(
        "a new coordinator completes a record without watches, although commands have passed its missing locks",
        ("unknowns",),
        (
            (RECORD, "s->is_conditional ? RECORD_CONDITIONAL : 0", "has_watches(s) && s->is_conditional ? 4 : 0"),
            (RECORD, "static uint16_t record_flags(", HAS_WATCHES + "static uint16_t record_flags("),
        ),
    ),
    "conditional-members-overtake": Mutation(
        "a batch gets a conditional commit record although a member watches what an earlier one writes",
        WATCHES,
        ((CONDITIONS, " || batch_member_watches_any(m, &written))", ")"),),
    ),
    "seen-once": Mutation(
        "keys of several groups are read one after the other, and nobody looks whether they have changed meanwhile",
        SPECS,
        (("csrc/groups/txn/reads.c", "s->conflict = CONFLICT_READ;", ";"),),
    ),
    "transaction-read-without-a-lease": Mutation(
        "a transaction that only reads answers an error in the place of values when its lease is over",
        (),
        (
            (TXN, "if (vshard == ND_VSHARD_NONE) {", "if (vshard == ND_VSHARD_NONE || e) {"),
            (TXN, "e->txns->leased = true;", ""),
        ),
        "tests/sim/test_histories.py::test_a_transaction_that_only_reads_waits_for_the_lease",
    ),
    "later-one-locks-first": Mutation(
        "a transaction locks what an earlier one is still to lock, whose order is in the log",
        SPECS,
        ((ORDER, "shared |= (busy[i] | r->holds[i]) & t->vshards[i];", "shared |= 0 & busy[i];"),),
    ),
    "order-forgotten-by-the-next-leader": Mutation(
        "a new leader of the orders does not go on with what is ordered",
        SPECS,
        ((SPREAD, "for (int i = 0; i < found && !e->fatal; i++)", "for (int i = 0; i < 0; i++)"),),
    ),
    "locks-unknown-to-the-next-leader": Mutation(
        "a group's new leader does not look for open locks",
        SPECS,
        ((TABLE, "        load_group_locks(e, g);\n        *term = g->term;", "        *term = g->term;"),),
    ),
    "watches-ignore-earlier-members": Mutation(
        "a member of a batch commits though an earlier member writes its watched key",
        CONTENTION,
        ((CONDITIONS, "return overtaken ? DEFERRED : COMMITS;", "return COMMITS;"),),
    ),
    "moves-take-the-same-element": Mutation(
        "all moves of a batch get the first element of their list",
        CONTENTION,
        ((CONDITIONS, "taken += x->writes && pop_from_same_end(&x->member->move, &m->move);", ""),),
    ),
    "slices-have-their-own-times": Mutation(
        "each slice of a transaction judges expiry by the time of its own lock",
        CONTENTION,
        ((BUNDLES, "!locks && head->lacks_time && argv[3].len", "false"),),
    ),
    "group-slices-have-their-own-times": Mutation(
        "the slices of a group step judge expiry by the times of their own locks",
        GROUP_STEPS,
        ((BUNDLES, "(const uint8_t *)&head->time_ms, head->lacks", "(const uint8_t *)&e->now_us, head->lacks"),),
    ),
    "group-locks-cover-no-keys": Mutation(
        "commands pass the locks of a group step",
        GROUP_STEPS,
        ((LOCKS, "    lock_keys_add_bits(k, &lock->keys);\n", ""),),
    ),
    "group-locks-ignore-splits": Mutation(
        "a group step locks vShards that a split has given to another group",
        GROUP_STEPS,
        ((LOCKS, "if (vshard > g->last) {", "if (false) {"),),
    ),
    "group-slices-ignore-splits": Mutation(
        "a group step has slices for vShards that a split has given to another group",
        GROUP_STEPS,
        ((LOCKS, "slice.vshard <= g->last && ", ""),),
    ),
    "group-steps-ignore-the-level": Mutation(
        "a leader logs a group step before it knows that the upgrade is finished",
        GROUP_STEPS,
        ((LOCKS, "e->level >= ND_LEVEL_GROUP_STEPS && ", ""),),
    ),
    "successor-finds-one-vshard": Mutation(
        "a new coordinator takes the participants that share a header for one",
        GROUP_STEPS,
        ((RECORD, "if (!(get16(record + at + 2) & RECORD_SPANS))", "if (true)"),),
    ),
    "shares-omit-written-keys": Mutation(
        "a share does not say that it writes its keys",
        CONTENTION,
        ((SHARES, "c->row->flags & ND_CMD_WRITE ? SHARE_KEY_WRITTEN : 0", "0"),),
    ),
    "shares-omit-read-keys": Mutation(
        "the keys that a share only reads are not locked",
        CONTENTION,
        ((SHARES, "else\n            requested_keys_add", "else if (key & SHARE_KEY_WRITTEN) requested_keys_add"),),
    ),
    "members-change-places": Mutation(
        "the members of a batch are in reverse order in every second slice",
        CONTENTION,
        (
            (
                RECORD,
                "        s->record.len += at->size;\n",
                "        s->record.len += at->size;\n        at->commands += i % 2 ? at->size : 0;\n",
            ),
            (
                RECORD,
                "memcpy(at->commands, h->encoded.ptr, h->encoded.len);\n            at->commands += h->encoded.len;",
                "at->commands -= h->part % 2 ? h->encoded.len : 0;\n"
                "memcpy(at->commands, h->encoded.ptr, h->encoded.len);\n"
                "at->commands += h->part % 2 ? 0 : h->encoded.len;",
            ),
        ),
    ),
    "results-dealt-twice": Mutation(
        "a member gets the results of an earlier one that was answered before",
        CONTENTION,
        ((BATCHES, "        deal_results(e, s, m, NULL);\n", ""),),
    ),
    "bundles-mix-transactions": Mutation(
        "the steps of two transactions share a bundle",
        ("contention", "overload", "successors"),
        ((BUNDLES, " || nd_tx_cmp(&out->head.tx, &s->tx) != 0", ""),),
    ),
    "one-vshard-answers-for-its-bundle": Mutation(
        "the first lock of a bundle counts for all",
        SPECS,
        (
            (
                SPREAD,
                "on_step_reply(e, s, what, number, p, n);",
                "for (uint32_t i = 0; i < s->n; i++)\n"
                "    if (i == number || (what == ND_DUE_LOCK && logs_commit_early(s)))\n"
                "        on_step_reply(e, s, what, i, p, n);",
            ),
        ),
    ),
    "releases-carry-slices": Mutation(
        "the release of a lock applies the slice of a revoked commit record",
        SPECS,
        ((BUNDLES, "step->what == ND_DUE_SLICE ? p->slice : none", "p->slice.len ? p->slice : none"),),
    ),
    "lock-times-are-lost": Mutation(
        "a new coordinator gives a batch an earlier time, because its latest lock was replaced",
        ("successors",),
        ((PAGES, "p.n += one->now_ms != 0;", ""),),
    ),
    "locks-cover-no-keys": Mutation(
        "a read passes the lock of a transaction that writes its key",
        CONTENTION,
        ((LOCKS, "    lock_keys_add_terms(&v->keys, &req->argv[2]);\n", ""),),
    ),
    "writes-pass-readers": Mutation(
        "a write passes the lock of a transaction that only reads its key",
        CONTENTION,
        ((KEYS, "row->flags & ND_CMD_WRITE ? &k->used : &k->written", "&k->written"),),
    ),
    "watched-keys-not-locked": Mutation(
        "a write passes the lock of a transaction that watches its key",
        CONTENTION,
        ((PARTS, "requested_keys_add(&p->keys, &key, false);", ""),),
    ),
    "scripts-lock-no-keys": Mutation(
        "a write passes the lock of a script that uses its key",
        CONTENTION,
        ((SCRIPTS, "requested_keys_add(&p->keys, &c->name, true);", ""),),
    ),
    "locks-grow": Mutation(
        "a script adds a key to a lock that writes to this key have passed",
        NEIGHBOURS,
        (
            (SCRIPTS, "    if (more)\n", "    if (more && false)\n"),
            (SCRIPTS, "j->used_unknown_keys |= unpredicted;", ""),
            (SCRIPTS, "s->by_key = may_lock_by_key(e, s->batch);", "s->by_key = true;"),
        ),
    ),
    "reloaded-locks-cover-no-keys": Mutation(
        "commands pass a lock that a new leader has loaded",
        SPECS,
        ((TABLE, "lock_keys_add_all(&v->keys, true);", ""),),
    ),
    "local-scripts-pass-locks": Mutation(
        "a local script uses a locked key",
        CONTENTION,
        (("csrc/groups/scripts/on_rows.c", "if (is_vshard_locked(e, of_key) &&", "if (false &&"),),
    ),
    "next-lock-goes-first": Mutation(
        "a local transaction finds the next lock in its way whenever it has waited for one",
        CONTENTION,
        (
            (TABLE, "if (e->locks->sealing && ", "if (!e && "),
            (TXN, "#define LOCK_WAITS_MAX 3", "#define LOCK_WAITS_MAX 9999"),
        ),
    ),
    "commands-pass-transactions": Mutation(
        "a plain command starts before its connection's earlier transaction has ended",
        CONTENTION,
        ((PIPELINE, " || seq_before(c->head, c->pipeline->exclusive_end)", ""),),
    ),
    "transactions-start-together": Mutation(
        "a connection's transactions start in parallel",
        CONTENTION,
        (("csrc/turn/pipeline_merge.c", "if (step->n && (step->is_closed || !is_plain))", "if (false)"),),
    ),
    "pushes-overtake-writes": Mutation(
        "a push does not wait for its connection's earlier writes",
        CONTENTION,
        ((PIPELINE, "is_blocked = c->writing || pipeline_should_queue(c);", "is_blocked = false;"),),
    ),
    "copies-not-compared": Mutation(
        "a script runs on copies of values that have changed since",
        SPECS,
        ((SCRIPTS, "&& c->version != p->version)", "&& !c->version)"),),
    ),
}
