/* coordinator.c: see coordinator.h. The code that concerns a single transaction is in participants.c. */
#include "groups/coordinator/coordinator.h"

#include "clients/progress.h"
#include "commands/cmd_staging.h"
#include "engine/disturb.h"
#include "engine/entry.h"
#include "groups/coordinator/batches.h"
#include "groups/coordinator/bundles.h"
#include "groups/coordinator/fan_out.h"
#include "groups/coordinator/group_requests.h"
#include "groups/coordinator/intake.h"
#include "groups/log/batch.h"
#include "groups/queues/forward.h"
#include "groups/queues/lock_table.h"
#include "groups/queues/questions.h"
#include "groups/rows/run.h"
#include "groups/scripts/distributed.h"
#include "groups/scripts/optimistic.h"
#include "groups/scripts/reconnaissance.h"
#include "groups/txn/commit_receipts.h"
#include "groups/txn/commit_record.h"
#include "groups/txn/coordinator_state.h"
#include "groups/txn/lock_times.h"
#include "groups/txn/locks.h"
#include "groups/txn/participants.h"
#include "groups/txn/reads.h"
#include "groups/txn/stalled_writes.h"
#include "groups/txn/transfer.h"
#include "groups/txn/txn_progress.h"
#include "groups/upcalls.h"
#include "groups/vshard/follower_read.h"

#define ROUNDS_MAX 16 /* most passes over the pending protocol steps in one call of coordinator_advance */
#define PREFETCH_DISTANCE 4
#define MEMBER_CHUNKS_KEPT 31 /* enough for a full batch, and within one huge page */

void coordinator_init(nd_engine *e)
{
    nd_slab_init(&e->coordinator->members);
    e->coordinator->members.kept_max = MEMBER_CHUNKS_KEPT;
    e->coordinator->stage_bytes = STAGING_CHUNK_BYTES;
    e->coordinator->due = e->groups[0].mine;
    if (e->groups[0].mine)
        e->coordinator->sequencer = nd_sequencer_new();
}

static void forget_txn(nd_engine *e, dist_txn *s)
{
    optimistic_free(s);
    distributed_free(e, s->scripts);
    s->scripts = NULL;
    txn_batch *members = s->batch;
    s->batch = NULL;
    dist_txn_forget(e, s);
    txn_batch_free(e, members);
}

void coordinator_free(nd_engine *e)
{
    coordinator *all = e->coordinator;
    for (uint32_t i = 0; i < all->cap; i++)
        if (all->v[i])
            forget_txn(e, all->v[i]);
    dist_txns_free(e);
    commit_receipts_forget(e);
    free(all->timed.v);
    free(all->results.p);
    free(all->shares.p);
    bundles_free(e);
    free(all->due_scripts.v);
    txn_batches_free(e);
    transfers_free(e);
#ifdef __SANITIZE_ADDRESS__
    ND_ASSERT(all->members.bytes_used == 0); /* the leak checker does not look into a slab */
#endif
    nd_slab_destroy(&all->members);
    key_cache_free(&all->key_cache);
    workspace_free(&all->workspace);
    if (all->sequencer)
        nd_sequencer_free(all->sequencer);
}

/* ---- the coordinator ---- */

/* Starts coordinating by logging a new coordinator epoch (nd.epoch). on_new_epoch_reply then resumes the previous coordinator's
 * unfinished transactions. */
static void start_coordinating(nd_engine *e)
{
    const nd_cmdrow *row = e->coordinator->epoch_row;
    if (e->coordinator->begins || nd_sequencer_leads(e->coordinator->sequencer) || !is_coordinator(e))
        return;
    e->coordinator->begins = true;
    participants_send_request(e, NULL, ASK_EPOCH, e->coordinator->leader_generation, row, ND_COORDINATOR_VSHARD,
                              (nd_arg[]){command_name_arg(row)}, 1);
}

/* Stops coordinating. The next coordinator completes the transactions whose commit record is in the log. Transactions
 * without a submitted commit record are forwarded to it as new requests. */
static void stop_coordinating(nd_engine *e)
{
    ND_ASSERT(e->coordinator->sequencer);
    coordinator *all = e->coordinator;
    list ordered = {0};
    for (uint32_t i = 0; i < all->cap; i++)
        if (all->v[i] && dist_txn_is_sequenced(all->v[i]))
            list_push(&ordered, all->v[i]->id);
    nd_sequencer_resign(all->sequencer);
    all->begins = all->looked = all->stale = false;
    all->leader_generation = (all->leader_generation + 1) & PART_MASK;
    for (uint32_t i = 0; i < ordered.n; i++) {
        dist_txn *s = dist_txn_find(e, ordered.v[i]);
        if (s->batch) {
            txn_batch_on_coordinator_resign(e, s);
        } else if (!s->answered && dist_txn_may_commit(s)) {
            dist_txn_fail(e, s, e->texts[ND_TEXT_UNKNOWN]);
        } else if (!s->answered && deadline_is_overdue(e, &s->to)) {
            dist_txn_fail(e, s, e->texts[ND_TEXT_DEPOSED]);
        } else if (!s->answered) {
            dist_txn_mark_answered(e, s);
            forward_to_coordinator(e, &s->ask, s->writes, &s->to);
        }
        forget_txn(e, s);
    }
    free(ordered.v);
    dist_txns_free_spares(e);
    key_cache_free(&all->key_cache); /* the next coordinator's script writes would not invalidate this cache */
    all->due = true;
}

/* Stops coordinating if it `resigns`, and forwards the queued transactions unless this worker is the coordinator. */
static void hand_over(nd_engine *e, bool resigns)
{
    if (resigns)
        stop_coordinating(e);
    if (!is_coordinator(e) && (resigns || e->coordinator->queue.first))
        txn_batches_forward(e);
}

void coordinator_on_leader_change(nd_engine *e)
{
    const group *g = &e->groups[0];
    coordinator *all = e->coordinator;
    if (!all->sequencer || !g->shared)
        return;
    const bool led = all->begins || nd_sequencer_leads(all->sequencer) || nd_sequencer_txn_count(all->sequencer);
    const bool resigns = led && (!g->leads || (all->term && all->term != g->term));
    hand_over(e, resigns);
    if (resigns)
        all->term = 0;
    if (g->leads && g->lease_us && all->term != g->term) { /* a new term, or group 0 has just become replicated */
        all->term = g->term;
        all->looked = false;
        all->due = true;
    }
}

/* Limits a batch's locks to the keys of its slices, as at its first coordinator. Commands on other keys then pass, even
 * if it must wait long for some participant. */
static void lock_only_keys_of_slices(nd_engine *e, dist_txn *s)
{
    command c;
    s->by_key = true;
    for (participant *p = s->parts; p < s->parts + s->n; p++)
        for (size_t at = 0; next_command(e, &(txn_request){.commands = p->slice}, &at, &c);)
            requested_keys_add_command(&p->keys, c.row, c.argv, c.argc);
}

/* Resumes a transaction from its stored commit record. Some participants may have applied their part already. */
static void resume_committed_txn(nd_engine *e, const nd_tx *tx)
{
    ND_ASSERT(nd_sequencer_leads(e->coordinator->sequencer));
    uint64_t len;
    uint16_t vshards[ND_VSHARDS];
    int failed;
    uint8_t *all = nd_read_commit_record(e->store, tx, &len, &failed);
    if (failed) {
        e->fatal = failed;
        return;
    }
    dist_txn *s = dist_txn_begin(e, &(txn_request){0}, true, &(dest){.conn = CONN_CALL});
    dist_txn_mark_answered(e, s);
    s->phase = PHASE_LOCKING;
    s->tx = *tx;
    commit_receipts_inherit(e, s);
    const uint32_t flags = commit_record_adopt(s, all, len);
    s->lacks_time = flags & RECORD_LACKS_TIME;
    for (uint32_t i = 0; i < s->n; i++)
        vshards[i] = s->parts[i].vshard;
    if (s->lacks_time) {
        lock_times_retain_for_txn(e, s);
        lock_only_keys_of_slices(e, s);
    }
    s->is_conditional = s->voids_new_locks = flags & RECORD_CONDITIONAL;
    if (s->is_conditional) {
        MARK("conditional-record-is-inherited");
        s->phase = PHASE_LOGGING; /* its record may be logged again, with the inherited list of members */
        nd_sequencer_add_recovered_conditional(e->coordinator->sequencer, s->id, *tx, vshards, s->n);
    } else {
        nd_sequencer_add_recovered(e->coordinator->sequencer, s->id, *tx, vshards, s->n, flags & RECORD_EARLY);
    }
}

/* As nd_list_commit_records, but it fails unless all records can be read. */
static int list_readable_commit_records(nd_engine *e, uint64_t *epoch, nd_tx **out)
{
    uint64_t len;
    int failed = 0;
    const int found = nd_list_commit_records(e->store, epoch, out);
    for (int i = 0; i < found && !failed; i++)
        free(nd_read_commit_record(e->store, &(*out)[i], &len, &failed));
    if (found < 0 || failed)
        free(*out);
    return failed ? failed : found;
}

static void on_new_epoch_reply(nd_engine *e, uint32_t leader_generation, const uint8_t *answer, size_t n)
{
    uint64_t epoch;
    nd_tx *kept = NULL;
    if (leader_generation != e->coordinator->leader_generation)
        return; /* this worker has stopped coordinating since it sent the request */
    e->coordinator->begins = false;
    if (n == 0 || answer[0] != ':')
        return; /* the log refused the epoch entry; coordinator_tick will retry */
    int found = list_readable_commit_records(e, &epoch, &kept);
    store_failed(e, found);
    if (found < 0)
        return; /* without its commit records, no transaction can be decided */
    nd_sequencer_lead(e->coordinator->sequencer, epoch);
    e->coordinator->queue.moved_ms = dist_txn_now(e);
    for (int i = 0; i < found && !e->fatal; i++)
        resume_committed_txn(e, &kept[i]);
    free(kept);
    e->coordinator->due = true;
}

static void decide_outcome(nd_engine *e, dist_txn *s)
{
    ND_ASSERT(s->phase != PHASE_APPLYING);
    ND_ASSERT((s->kind == KIND_SCRIPTS) == (s->scripts != NULL));
    if (e->groups[0].shared && !holds_leader_lease(&e->groups[0]))
        return; /* without a lease, a new leader may have released the locks; retry or forward later */
    if (s->kind == KIND_SCRIPTS && s->conflict == CONFLICT_NONE) {
        distributed_run_script_batch(e, s);
        return;
    }
    if (dist_txn_batches_commands(s)) {
        txn_batch_decide_commits(e, s);
    } else if (s->conflict == CONFLICT_WATCH) {
        e->reply.len = 0;
        e->reply.resp = s->to.resp;
        nd_reply_nil_array(&e->reply);
        deliver_reply(e, &s->to, e->reply.buf, e->reply.len);
        dist_txn_mark_answered(e, s);
    } else if (s->kind == KIND_ELEMENT_MOVE) {
        dist_txn_plan_element_move(e, s);
    } else if (!s->writes) {
        participants_merge_replies(e, s);
    }
    nd_sequencer_commit_or_abort(e->coordinator->sequencer, s->id, !s->answered);
}

static void write_commit_record(nd_engine *e, dist_txn *s, const nd_arg *tx)
{
    ND_ASSERT(s->writes && s->n > 0);
    ND_ASSERT(s->phase == PHASE_LOCKING || s->phase == PHASE_LOGGING);
    const nd_cmdrow *row = e->coordinator->commit_row;
    if (s->phase == PHASE_LOCKING) /* otherwise the request is only repeated */
        commit_receipts_list_members(e, s);
    s->phase = PHASE_LOGGING;
    const nd_arg argv[4] = {command_name_arg(row), *tx, bytes_view(&s->record), bytes_view(&s->receipts)};
    participants_send_request(e, s, ND_DUE_COMMIT, 0, row, ND_COORDINATOR_VSHARD, argv, argv[3].len ? 4 : 3);
}

static void delete_commit_record(nd_engine *e, dist_txn *s, const nd_arg *tx)
{
    const nd_cmdrow *row = e->coordinator->settled_row;
    const nd_arg argv[3] = {command_name_arg(row), *tx, commit_receipts_of_settlement(s)};
    participants_send_request(e, s, ND_DUE_SETTLE, 0, row, ND_COORDINATOR_VSHARD, argv, argv[2].len ? 3 : 2);
}

static uint8_t flags_of_lock_request(const dist_txn *s, const participant *p)
{
    if (s->voids_new_locks)
        return TERMS_VOID;
    if (!s->is_conditional)
        return s->batch ? TERMS_EACH_WATCH : 0;
    return p->watches.len ? TERMS_CONDITIONAL : 0;
}

static void request_lock_of_vshard(nd_engine *e, dist_txn *s, uint32_t part)
{
    participant *p = &s->parts[part];
    uint8_t terms[TERMS_BYTES_MAX + 1];
    nd_tx unfinished[ND_UNFINISHED_MAX];
    const uint32_t n = lock_times_list_retained(e, p->vshard, unfinished);
    if (!s->by_key)
        requested_keys_add_all(&p->keys, true);
    const uint8_t flags = flags_of_lock_request(s, p);
    const uint32_t len = s->by_key || flags || n ? lock_terms_encode(&p->keys, flags, unfinished, n, terms) : 0;
    terms[len] = 's';
    bundles_add_lock(e, s, part, &(nd_arg){terms, len + s->needs_space});
}

static void request_lock(nd_engine *e, dist_txn *s, const nd_due_step *step, bool is_carried)
{
    ND_ASSERT(step->part < s->n);
    ND_ASSERT(s->phase != PHASE_APPLYING);
    participant *p = &s->parts[step->part];
    p->asked_ms = p->asked_ms ? p->asked_ms : dist_txn_now(e);
    if (!is_carried && !group_request_add_locks(e, s, step, flags_of_lock_request(s, p)))
        request_lock_of_vshard(e, s, step->part);
}

static void begin_applying(nd_engine *e, dist_txn *s)
{
    s->phase = PHASE_APPLYING;
    s->time_ms = participants_latest_lock_time(s);
    e->coordinator->due = true;
    if (s->lacks_time && s->batch)
        lock_times_retain_for_txn(e, s);
}

static void run_sequencer_step(void *ctx, const nd_due_step *step)
{
    nd_engine *e = ctx;
    dist_txn *s = dist_txn_find(e, step->id);
    ND_ASSERT(s && dist_txn_is_sequenced(s));
    const nd_arg tx = {(const uint8_t *)&step->tx, ND_TX_BYTES};
    if (nd_tx_cmp(&s->tx, &step->tx) != 0) { /* a new transaction number means a new attempt */
        ND_ASSERT(s->phase != PHASE_APPLYING);
        s->failed_attempts += s->tx.count != 0;
        s->phase = PHASE_LOCKING;
        s->conflict = CONFLICT_NONE;
    }
    s->tx = step->tx;
    const bool is_carried = group_request_carries(s, step);
    e->m->orders_steps += step->what != ND_DUE_JUDGE && !is_carried;
    if (step->what == ND_DUE_COMMIT && !s->record.len)
        commit_record_from_participants(s);
    txn_progress_begin_step(e, s, step);
    switch (step->what) {
    case ND_DUE_LOCK:
        request_lock(e, s, step, is_carried);
        break;
    case ND_DUE_JUDGE:
        decide_outcome(e, s);
        break;
    case ND_DUE_COMMIT:
        write_commit_record(e, s, &tx);
        break;
    case ND_DUE_SLICE:
    case ND_DUE_FREE:
        if (step->what == ND_DUE_SLICE && s->phase != PHASE_APPLYING)
            begin_applying(e, s);
        if (!is_carried && !group_request_add_slices(e, s, step))
            bundles_add_slice(e, s, step);
        break;
    case ND_DUE_RESULT:
        commit_receipts_add_results(e, s);
        if (!s->answered)
            (dist_txn_runs_on_coordinator(s) ? dist_txn_reply_applied
             : s->batch                      ? txn_batch_finish
                                             : participants_merge_replies)(e, s);
        break;
    case ND_DUE_SETTLE:
        delete_commit_record(e, s, &tx);
        break;
    case ND_DUE_REFUSE:
        if (!s->answered) /* an inherited transaction has no client */
            dist_txn_fail(e, s, s->error[0] ? s->error : e->texts[ND_TEXT_TRYAGAIN]);
        break;
    case ND_DUE_FORGET:
        forget_txn(e, s);
        break;
    }
}

static bool is_lock_granted(enum lock_reply status)
{
    return status == LOCK_HELD || status == LOCK_FENCED || status == LOCK_WATCH_CHANGED;
}

/* Records a participant's reply to a lock request (nd.claim). Returns whether the lock was granted (ND_DONE or
 * ND_VOID), refused (ND_REFUSED) or must be requested again (ND_LATER). */
static enum nd_answer on_lock_reply(dist_txn *s, participant *p, const uint8_t *reply, size_t n)
{
    const enum lock_reply status = reply[0];
    if (!is_lock_granted(status) && status != LOCK_OVER)
        return ND_LATER;
    if (status == LOCK_WATCH_CHANGED)
        s->conflict = CONFLICT_WATCH;
    s->fenced |= status == LOCK_FENCED;
    ND_ASSERT(n >= LOCK_REPLY_BYTES);
    p->now_ms = (int64_t)get64(reply + 1);
    p->version = get64(reply + 9);
    participant_results(p, reply + LOCK_REPLY_BYTES, n - LOCK_REPLY_BYTES);
    if (status == LOCK_WATCH_CHANGED && s->is_conditional)
        return ND_VOID;
    return status == LOCK_OVER ? ND_REFUSED : ND_DONE;
}

/* Records a participant's reply to the request to apply its commands (nd.slice). If an earlier request already applied
 * them, their results may be lost. */
static void on_slice_reply(participant *p, const uint8_t *reply, size_t n)
{
    if (reply[0] == LOCK_APPLIED) {
        participant_results(p, reply + 1, n - 1);
        p->applied = true;
    } else {
        p->lost = !p->applied;
    }
}

static void on_step_reply(nd_engine *e, dist_txn *s, uint32_t what, uint32_t number, const uint8_t *answer, size_t n)
{
    participant *p = &s->parts[number];
    if (number + PREFETCH_DISTANCE < s->n) { /* a bundle's answers come in order */
        __builtin_prefetch(&p[PREFETCH_DISTANCE]);
        __builtin_prefetch(&p[PREFETCH_DISTANCE].results);
        __builtin_prefetch(p[1].results.p);
    }
    enum nd_answer became = n == 0 || answer[0] == '-' ? ND_LATER : ND_DONE;
    const nd_due_step step = {.what = what, .id = s->id, .part = number, .tx = s->tx};
    if (became == ND_DONE && what == ND_DUE_COMMIT && answer[1] == '0') {
        e->coordinator->stale = e->coordinator->due = true;
        return;
    }
    if (became == ND_DONE && (what != ND_DUE_LOCK || is_lock_granted(answer[0]))) /* even too late for this attempt */
        txn_progress_step_succeeded(e, s, &step);
    if (!nd_sequencer_awaits_step(e->coordinator->sequencer, &step))
        return; /* a duplicate reply to a protocol step that has finished */
    if (became == ND_LATER && what == ND_DUE_LOCK && n && !result_is_retryable(answer, n)) {
        const uint8_t *end = memchr(answer, '\r', n);
        snprintf(s->error, sizeof s->error, "%.*s", end ? (int)(end - answer - 1) : 0, answer + 1);
        p->asked_ms = 0;
        if (nd_sequencer_try_abort_txn(e->coordinator->sequencer, s->id) && !s->answered) {
            deliver_reply(e, &s->to, answer, n);
            dist_txn_mark_answered(e, s);
        }
        e->coordinator->due = true;
        return;
    }
    if (became == ND_DONE && what == ND_DUE_LOCK)
        became = on_lock_reply(s, p, answer, n);
    else if (became == ND_DONE && what == ND_DUE_SLICE)
        on_slice_reply(p, answer, n);
    if (became == ND_VOID && s->batch)
        txn_batch_on_void_lock(e, s->batch);
    if (became != ND_LATER && (what == ND_DUE_LOCK || what == ND_DUE_FREE))
        p->asked_ms = 0;
    nd_sequencer_report_step_result(e->coordinator->sequencer, &step, became, dist_txn_now(e));
    e->coordinator->due = true;
}

/* Gives each participant of a group request its own reply, or else their common error. Those that the leader has left out
 * are asked alone. */
static void on_group_step_reply(nd_engine *e, dist_txn *s, const dest *to, const uint8_t *p, size_t n)
{
    const uint32_t what = call_kind(to), first = call_participant_index(to) & ~PART_GROUP_STEP;
    if (n == 0 || p[0] != GROUP_STEP_REPLY) {
        for (uint32_t i = first; group_request_find_participant(s, to, &i); i++)
            on_step_reply(e, s, what, i, p, n);
        return;
    }
    nd_arg rest = {p + 1, (uint32_t)n - 1}, reply;
    for (uint32_t i = first, vshard; next_vshard_reply(&rest, &vshard, &reply);) {
        while (i < s->n && s->parts[i].vshard != vshard)
            i++;
        if (i == s->n)
            break;
        if (s->parts[i].group_request == call_participant_index(to) && s->parts[i].last_step == what)
            s->parts[i].group_request = 0;
        on_step_reply(e, s, what, i, reply.ptr, reply.len);
    }
    for (uint32_t i = first; group_request_find_participant(s, to, &i); i++)
        nd_sequencer_resend_step(e->coordinator->sequencer, &(nd_due_step){what, s->id, i, s->tx});
    e->coordinator->due = true;
}

static void on_progress_notice(nd_engine *e, dist_txn *s, const dest *to, uint8_t notice)
{
    if (!is_reply_to_group_request(to)) {
        txn_progress_take_notice(e, s, to, notice);
        return;
    }
    dest each = *to;
    for (uint32_t i = call_participant_index(to) & ~PART_GROUP_STEP; group_request_find_participant(s, to, &i); i++) {
        each.seq = call_seq(call_attempt(to), call_kind(to), i);
        txn_progress_take_notice(e, s, &each, notice);
    }
}

/* Fails the steps of a bundle that could not be sent, so that they are soon repeated. */
static void on_bundle_refused(nd_engine *e, dist_txn *s, const dest *to, const uint8_t *error, size_t n)
{
    for (uint32_t i = 0; i < s->n; i++)
        if (nd_routing_table_lookup(e->page, s->parts[i].vshard).here == bundle_worker(to) + 1)
            on_step_reply(e, s, bundle_step_kind(to), i, error, n);
}

/* ---- replies ---- */

/* Takes a participant's reply to a request that does not go through the sequencer. */
static void on_unsequenced_reply(nd_engine *e, dist_txn *s, uint32_t what, participant *from, const uint8_t *p,
                                 size_t n)
{
    if (!from->awaited)
        return;
    ND_ASSERT(s->left > 0);
    s->left--;
    from->awaited = false;
    if (what == ASK_EACH) {
        on_independent_reply(e, s, from, p, n);
    } else if (n && p[0] == '-') {
        deliver_reply(e, &s->to, p, n);
        forget_txn(e, s);
    } else if (what == ASK_MARKS) {
        on_watch_versions(e, s, from, p, n);
    } else {
        on_optimistic_read(e, s, what, from, p, n);
    }
}

static void on_reply_of_current_attempt(nd_engine *e, dist_txn *s, const dest *to, const uint8_t *p, size_t n)
{
    const uint32_t what = call_kind(to), number = call_participant_index(to);
    switch (what) {
    case ASK_PAGES:
        if (n && p[0] != '-')
            s->heard_ms = dist_txn_now(e);
        distributed_on_pages_reply(e, s, &s->parts[number], &(nd_arg){p, (uint32_t)n});
        break;
    case ASK_COORDINATOR:
        ND_ASSERT(!dist_txn_is_sequenced(s));
        deliver_reply(e, &s->to, p, n);
        forget_txn(e, s);
        break;
    case ASK_OPTIMISTIC_READ:
    case ASK_CHECK:
    case ASK_MARKS:
    case ASK_EACH:
        ND_ASSERT(!dist_txn_is_sequenced(s));
        on_unsequenced_reply(e, s, what, &s->parts[number], p, n);
        break;
    default: /* a step of the sequencer */
        if (dist_txn_is_sequenced(s) && is_reply_to_group_request(to))
            on_group_step_reply(e, s, to, p, n);
        else if (dist_txn_is_sequenced(s) && number < s->n)
            on_step_reply(e, s, what, number, p, n);
    }
}

void coordinator_on_reply(nd_engine *e, const dest *to, const uint8_t *p, size_t n)
{
    const uint32_t what = call_kind(to), number = call_participant_index(to);
    dist_txn *s = dist_txn_find(e, to->conn & ~CONN_CALL);
    if (what != ASK_TRANSFER && is_progress_notice(p, n)) {
        if (s)
            on_progress_notice(e, s, to, p[0]);
        return;
    }
    switch (what) {
    case ASK_TRANSFER:
        transfers_on_reply(e, to, p, n);
        break;
    case ASK_OUTCOME:
        if (number) /* a query has its vShard + 1 there, and an unwanted reply has 0 */
            txn_progress_take_reply(e, number - 1, p, n);
        break;
    case ASK_EPOCH:
        on_new_epoch_reply(e, number, p, n);
        break;
    case ASK_CLOSED:
        follower_read_on_reply(e, to, p, n);
        break;
    case ASK_RECONNAISSANCE:
        reconnaissance_on_reply(s && s->scripts ? s->scripts->reconnaissance : NULL, to, p, n);
        break;
    case ASK_SCRIPT_READ:
        if (s && s->optimistic)
            optimistic_on_reply(s->optimistic, to, p, n);
        break;
    case ASK_BATCH:
        txn_batch_ended(e, s, p, n);
        break;
    case ASK_BUNDLE:
        if (s && call_attempt(to) == (s->tx.count & 0xFFFF))
            on_bundle_refused(e, s, to, p, n);
        break;
    default: /* the transaction may be gone, or the reply may belong to an earlier attempt */
        if (s && call_attempt(to) == ((dist_txn_is_sequenced(s) ? (uint32_t)s->tx.count : s->tries) & 0xFFFF))
            on_reply_of_current_attempt(e, s, to, p, n);
    }
}

void coordinator_peer_died(nd_engine *e, uint32_t worker)
{
    uint32_t first = ND_VSHARD_NONE, last = 0;
    for (uint32_t v = 0; v < ND_VSHARDS; v++)
        if (nd_routing_table_lookup(e->page, v).here == worker + 1) {
            first = first == ND_VSHARD_NONE ? v : first;
            last = v;
        }
    if (e->coordinator->sequencer && first != ND_VSHARD_NONE)
        nd_sequencer_resend_requests(e->coordinator->sequencer, first, last);
    e->coordinator->due = e->coordinator->sequencer != NULL;
    for (uint32_t i = 0; i < e->coordinator->cap; i++) {
        dist_txn *s = e->coordinator->v[i];
        bool asked = s && optimistic_awaits_vshards(s->optimistic, first, last);
        for (uint32_t k = 0; s && !dist_txn_is_sequenced(s) && k < s->n; k++)
            asked |= s->parts[k].awaited && s->parts[k].vshard >= first && s->parts[k].vshard <= last;
        asked |= s && !dist_txn_is_sequenced(s) && s->tries == OPTIMISTIC_TRIES &&
                 worker == nd_routing_table_lookup(e->page, ND_COORDINATOR_VSHARD).here - 1u;
        if (asked) {
            dist_txn_fail(e, s, e->texts[s->writes ? ND_TEXT_UNKNOWN : ND_TEXT_TRYAGAIN]);
            forget_txn(e, s);
        }
    }
}

/* ---- requests from workers ---- */

/* Handles a participant's query about a lock that was never released. If the transaction is still under way, it will
 * release the lock itself. Otherwise it never committed, so this function releases the lock, by sending the participant
 * an empty list of commands to apply (nd.slice). */
static void handle_outcome_query(nd_engine *e, const nd_arg *argv)
{
    nd_tx tx;
    if (!e->coordinator->sequencer || !nd_tx_decode(&argv[1], &tx) || argv[2].len != 2)
        return;
    const uint32_t vshard = get16(argv[2].ptr);
    const nd_cmdrow *slice = e->slice_row;
    start_coordinating(e);
    e->coordinator->due = true;
    if (nd_sequencer_is_abandoned(e->coordinator->sequencer, tx, vshard))
        coordinator_send_without_reply(
            e, slice, vshard,
            (nd_arg[]){command_name_arg(slice), {(const uint8_t *)&tx, ND_TX_BYTES}, {(const uint8_t *)"", 0}}, 3);
}

bool coordinator_handle_request(nd_engine *e, const vshard_request *req)
{
    const coordinator *all = e->coordinator;
    if (req->row == all->commit_row || req->row == all->settled_row || req->row == all->epoch_row) {
        if (!is_coordinator(e))
            deliver_error(e, req->to, e->texts[ND_TEXT_DEPOSED]);
        else
            submit_write(e, req, NULL);
    } else if (req->row == all->bundle_row) {
        bundles_submit_steps(e, req);
    } else if (req->row == e->outcome_row) {
        /* Always reply, because the participant waits for a reply before it asks another leader. */
        txn_progress_answer_query(e, &req->argv[1], req->to);
        handle_outcome_query(e, req->argv);
    } else if (req->row == e->pages_row) {
        lending_serve_request(e, req->vshard, req->argv, req->to);
    } else if (req->row == e->spread_row) {
        const txn_request asked = txn_decode_request(req->argv, req->argc);
        if (req->argv[1].ptr[4] & READ_FAILED)
            coordinator_submit_with_locks(e, &asked, false, req->to);
        else
            coordinator_submit(e, &asked, req->argv[1].ptr[4] & REQUEST_WRITES, req->to);
    } else {
        return false;
    }
    return true;
}

/* ---- pausing transactions for SQL snapshots ---- */

int nd_engine_position(nd_engine *e, nd_position *position)
{
    const group *g = &e->groups[0];
    if (!e->rings || e->fatal || !is_coordinator(e) || e->coordinator->stale || (g->shared && !holds_leader_lease(g)))
        return -1;
    *position = (nd_position){e->life, g->term, e->coordinator->leader_generation,
                              nd_sequencer_attempt_count(e->coordinator->sequencer)};
    return 1;
}

/* Whether the store has commit records of unfinished transactions that this worker has not resumed yet, because it has
 * not begun its epoch as coordinator. */
static bool inherits_commit_records(nd_engine *e)
{
    uint64_t epoch;
    nd_tx *kept = NULL;
    const int n = nd_sequencer_leads(e->coordinator->sequencer) ? 0 : nd_list_commit_records(e->store, &epoch, &kept);
    free(kept);
    store_failed(e, n);
    if (n > 0)
        start_coordinating(e);
    return n != 0;
}

int nd_engine_pause_transactions(nd_engine *e, uint64_t token, uint32_t duration_ms, nd_position *position)
{
    if (nd_engine_position(e, position) < 0)
        return -1;
    const uint64_t now_ms = dist_txn_now(e);
    return nd_sequencer_pause(e->coordinator->sequencer, token, now_ms, now_ms + duration_ms) &&
           !inherits_commit_records(e);
}

int nd_engine_resume_transactions(nd_engine *e, uint64_t token, nd_position *position)
{
    const int state = nd_engine_position(e, position);
    if (!e->coordinator->sequencer)
        return state;
    txn_progress_catch_up(e);
    nd_sequencer_resume(e->coordinator->sequencer, token);
    e->coordinator->due |= nd_sequencer_txn_count(e->coordinator->sequencer) != 0;
    coordinator_advance(e);
    return state;
}

/* ---- pending work and timeouts ---- */

/* Whether the store has unfinished commit records from before a restart or leader change. Checks only once. */
static bool commit_records_remain(nd_engine *e)
{
    uint64_t epoch;
    nd_tx *kept = NULL;
    int n = e->coordinator->looked ? 0 : nd_list_commit_records(e->store, &epoch, &kept);
    e->coordinator->looked = true;
    free(kept);
    store_failed(e, n);
    return n > 0;
}

void coordinator_advance(nd_engine *e)
{
    coordinator *all = e->coordinator;
    if (!e->rings || e->fatal)
        return;
    questions_answer(e);
    stalled_writes_update(e);
    locks_resume_waiting(e);
    optimistic_advance(e);
    if (gathering_try_end(&all->queue.gathering, e->now_us)) {
        nd_sequencer_delay_slices(all->sequencer, false);
        all->due = true;
    }
    if (!all->sequencer || !all->due)
        return;
    hand_over(e, all->stale);
    if (!is_coordinator(e)) {
        transfers_run(e);
        all->due = false;
        return;
    }
    if (all->queue.first || nd_sequencer_txn_count(all->sequencer) || commit_records_remain(e))
        start_coordinating(e);
    txn_progress_catch_up(e);
    for (uint32_t i = 0; i < ROUNDS_MAX && !e->fatal; i++) {
        txn_batches_start(e);
        all->due = false;
        transfers_run(e);
        const bool has_more = nd_sequencer_run(all->sequencer, dist_txn_now(e), run_sequencer_step, e);
        bundles_send(e);
        if (!has_more && !all->due)
            return;
    }
    all->due = true;
}

void coordinator_tick(nd_engine *e)
{
    if (!e->rings)
        return;
    e->coordinator->due |= e->coordinator->sequencer && nd_sequencer_txn_count(e->coordinator->sequencer);
    e->coordinator->due |= e->coordinator->transfers != NULL || e->coordinator->queue.first != NULL;
    e->coordinator->queue.ticked = true;
    const nd_metrics *m = e->m;
    gathering_tick(&e->coordinator->queue.gathering,
                   &(gathering_totals){m->wal_sync_us.count, m->wal_sync_us.sum, m->loop_cpu_us, m->loop_run_queue_us});
    cluster_gathering_tick(&e->coordinator->queue.cluster_gathering, e->now_us, m->loop_cpu_us + m->loop_run_queue_us);
    txn_progress_report(e);
    locks_tick(e);
    for (uint32_t i = 0; i < e->coordinator->cap && e->coordinator->n; i++) {
        dist_txn *s = e->coordinator->v[i];
        if (s && s->optimistic && dist_txn_now(e) > dist_txn_deadline(e, s->began_ms) &&
            optimistic_awaits_vshards(s->optimistic, 0, ND_VSHARDS)) {
            dist_txn_fail(e, s, e->texts[ND_TEXT_TRYAGAIN]); /* the client's own timeout would say UNKNOWN */
            forget_txn(e, s);
            continue;
        }
        if (s && !dist_txn_is_sequenced(s) && dist_txn_now(e) > s->began_ms + e->waits.timeouts.forget_ms)
            forget_txn(e, s); /* the client got its timeout error long ago */
    }
}
