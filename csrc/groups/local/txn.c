/* txn.c: see txn.h. */
#include "groups/local/txn.h"

#include <string.h>
#include <sys/random.h>

#include "base/clock.h"
#include "base/slot.h"
#include "clients/progress.h"
#include "engine/disturb.h"
#include "engine/entry.h"
#include "groups/log/batch.h"
#include "groups/log/trailer.h"
#include "groups/coordinator/fan_out.h"
#include "groups/coordinator/intake.h"
#include "groups/queues/deferred.h"
#include "groups/queues/forward.h"
#include "groups/queues/questions.h"
#include "groups/rows/run.h"
#include "groups/scripts/interpreter.h"
#include "groups/scripts/on_rows.h"
#include "groups/scripts/optimistic.h"
#include "groups/local/routing.h"
#include "groups/rows/watch.h"
#include "groups/engines/cold_fetch.h"
#include "groups/txn/run_limits.h"

#define APPEND_BYTES (2 * ND_BATCH_BYTES_MAX) /* size limit of a WAL append with several transactions */
#define SCRIPTS_NS 5000000                    /* time budget for running scripts while one WAL append is assembled */
#define LOCK_WAITS_MAX 3 /* a transaction that has waited for this many locks goes to the coordinator instead */

void txn_init(nd_engine *e)
{
    nd_reply_init(&e->txns->part);
    uint64_t first; /* WATCH versions start at random, so those of other workers or nodes never match */
    ND_ASSERT(getrandom(&first, sizeof first, 0) == sizeof first);
    watch_init(e->watched, first);
}

static void free_txn(txn *t)
{
    if (t->call)
        call_free(t->call);
    free(t->effects.p);
    free(t->answer.p);
    free(t);
}

static void txn_list_free(txn *t)
{
    while (t) {
        txn *next = t->next;
        free_txn(t);
        t = next;
    }
}

void txn_free(nd_engine *e)
{
    txn_list_free(e->txns->first);
    for (uint32_t i = 0; i < e->groups_n; i++)
        for (const batch *b = e->groups[i].flying; b; b = b->next)
            txn_list_free(b->txns);
    nd_reply_free(&e->txns->part);
    watch_free(e->watched);
}

/* ---- the queue of transactions that wait to be logged ---- */

static void reply_watch_failed(nd_engine *e, const dest *to)
{
    e->reply.len = 0;
    e->reply.resp = to->resp;
    nd_reply_nil_array(&e->reply);
    deliver_reply(e, to, e->reply.buf, e->reply.len);
}

static txn *txn_from_request(const nd_engine *e, const txn_request *ask, const dest *to)
{
    txn *t = malloc(sizeof *t + ask->commands.len + ask->watches.len);
    ND_ASSERT(t);
    *t = (txn){.to = *to, .ask = txn_request_copy(ask, (uint8_t *)(t + 1)), .waits = e->locks->resumed};
    return t;
}

/* Forwards a script to the leader of the vShard's group or, if t->locked is set, queues it until that is unlocked. */
static void forward_or_defer_script(nd_engine *e, const script_call *call, const txn *t, uint32_t vshard)
{
    uint8_t head[CALL_HEAD_BYTES];
    const nd_arg *argv;
    uint32_t argc = call_encode(e, call, head, &argv);
    if (t->locked != ND_VSHARD_NONE)
        locks_enqueue_txn(e, &(vshard_request){e->call_row, vshard, argc, argv, &t->to}, t->waits.n);
    else
        forward_enqueue(e, vshard_group(e, vshard), &(vshard_request){e->call_row, vshard, argc, argv, &t->to});
}

/* Queues the transaction until vShard t->locked is unlocked or, if none is set, forwards it to the leader of the
 * vShard's group, which may be this worker. A script will run again from its start. */
static void defer_or_forward(nd_engine *e, const txn *t, uint32_t vshard)
{
    if (t->call) {
        forward_or_defer_script(e, t->call, t, vshard);
        return;
    }
    uint8_t head[TXN_HEAD_BYTES];
    nd_arg argv[4];
    const nd_cmdrow *row = txn_encode_request(e, &t->ask, t->writes, head, argv);
    if (t->locked != ND_VSHARD_NONE && t->waits.n >= LOCK_WAITS_MAX && !t->ask.is_run)
        coordinator_submit(e, &t->ask, t->writes, &t->to);
    else if (t->locked != ND_VSHARD_NONE)
        locks_enqueue_txn(e, &(vshard_request){row, t->locked, 4, argv, &t->to}, t->waits.n);
    else
        forward_enqueue(e, vshard_group(e, vshard), &(vshard_request){row, vshard, 4, argv, &t->to});
}

static void enqueue_txn(nd_engine *e, txn *t)
{
    ND_ASSERT(!t->next && (t->writes || t->tried));
    txn **link = e->txns->first && !DISTURBS("transactions-reorder") ? &e->txns->last->next : &e->txns->first;
    t->next = *link;
    *link = t;
    e->txns->last = t->next ? e->txns->last : t;
    deadline_begin(e, &t->to);
    e->gathered_bytes += t->size;
    e->pending++;
}

void txns_report_progress(nd_engine *e)
{
    for (txn *t = e->txns->first; t; t = t->next) {
        uint64_t moved_ms = e->waits.backlog.sealed_ms;
        for (uint32_t i = 0; i < e->groups_n && e->shared_n; i++)
            if (group_set_contains(&t->groups, i) && batches_moved_ms(e, &e->groups[i]) < moved_ms)
                moved_ms = batches_moved_ms(e, &e->groups[i]);
        deadline_renew(e, &t->to, moved_ms);
    }
}

void txns_send_progress(nd_engine *e, const txn *first)
{
    for (const txn *t = first; t; t = t->next)
        progress_send(e, &t->to, PROGRESS_MADE);
}

/* Finds a replicated group of the transaction for which this worker has no valid lease. Returns the group's first
 * vShard, or ND_VSHARD_NONE. */
static uint32_t find_group_without_lease(const nd_engine *e, const txn *t)
{
    for (uint32_t i = 0; i < e->groups_n && e->shared_n; i++)
        if (group_set_contains(&t->groups, i) && e->groups[i].shared && !holds_leader_lease(&e->groups[i]))
            return e->groups[i].first;
    return ND_VSHARD_NONE;
}

/* Runs a read-only transaction, or forwards it to the next leader. The leases are checked only once, before anything
 * runs, because a PUBLISH cannot be undone. The rows do not change meanwhile, so all reads count as of that moment. */
static void run_read_only(nd_engine *e, const txn *t)
{
    ND_ASSERT(!t->writes && !t->tried);
    const uint32_t vshard = find_group_without_lease(e, t);
    if (vshard == ND_VSHARD_NONE) {
        e->txns->leased = true;
        txn_run_commands(e, &t->ask, &t->to);
        e->txns->leased = false;
        deliver_reply(e, &t->to, e->reply.buf, e->reply.len);
    } else if (txn_may_forward(&t->to)) {
        uint8_t head[TXN_HEAD_BYTES];
        nd_arg argv[4];
        const nd_cmdrow *row = txn_encode_request(e, &t->ask, false, head, argv);
        forward_to_new_leader(e, vshard_group(e, vshard), &(vshard_request){row, vshard, 4, argv, &t->to});
    } else {
        deliver_error(e, &t->to, e->texts[ND_TEXT_DEPOSED]);
    }
}

/* Returns true if a connection's run was returned for its length, or begins with commands that need no log. */
static bool answer_run_at_once(nd_engine *e, const txn *t)
{
    const uint32_t costly = ND_CMD_VALUE | ND_CMD_RETURNS | ND_CMD_ONCE | ND_CMD_TIMED;
    const bool may_be_costly = t->writes && (t->any_flags & costly);
    return ((may_be_costly || e->colds->used) && run_return_if_too_long(e, &t->ask, &t->to)) ||
           (t->writes && txn_answer_run_without_log(e, &t->ask, &t->to));
}

void txn_submit(nd_engine *e, const txn_request *ask, const dest *to)
{
    txn *t = txn_from_request(e, ask, to);
    const char *error = txn_find_groups_and_size(e, t);
    const bool starts = !error && t->away == ND_VSHARD_NONE && t->locked == ND_VSHARD_NONE;
    if (starts && ask->is_run && answer_run_at_once(e, t)) {
        free_txn(t);
        return;
    }
    if (!starts || !t->writes) {
        if (error)
            txn_refuse_or_distribute(e, t, error);
        else if (!starts)
            defer_or_forward(e, t, t->away);
        else if (watches_are_unchanged(e, ask, (int64_t)(e->stamp >> 16)))
            run_read_only(e, t);
        else
            reply_watch_failed(e, to);
        free_txn(t);
        return;
    }
    enqueue_txn(e, t);
}

void txn_submit_script(nd_engine *e, const script_call *call, const dest *to)
{
    txn *t = txn_from_request(e, &(txn_request){.commands = text_arg(""), .watches = text_arg("")}, to);
    const char *error = txn_find_script_leader(e, t, call);
    if (!error && t->away == ND_VSHARD_NONE && (call->flags & CALL_EXCLUSIVE) &&
        optimistic_is_expected(e, call->script))
        error = TXN_DISTRIBUTED;
    if (!error && t->away == ND_VSHARD_NONE && speculate_try_read_only_script(e, call, to) != SPECULATE_RAN) {
        t->call = call_copy(call);
        t->tried = true;
        t->size = logged_command_size(call->argv, call->argc) + call->lists.len;
        enqueue_txn(e, t);
        return;
    }
    if (error == TXN_DISTRIBUTED)
        coordinator_submit_script(e, call, NULL, to);
    else if (error)
        deliver_error(e, to, error);
    else if (t->away != ND_VSHARD_NONE)
        forward_or_defer_script(e, call, t, t->away);
    else
        deliver_reply(e, to, e->script->run.answer.buf, e->script->run.answer.len);
    free_txn(t);
}

/* Removes the transaction from the queue. `before` is its predecessor, or NULL if it is the first. */
static void dequeue_txn(nd_engine *e, txn *before, txn *t)
{
    ND_ASSERT((before ? before->next : e->txns->first) == t);
    deadline_renew(e, &t->to, progress_now_ms(e));
    e->gathered_bytes -= t->size; /* once it is logged, the log entry's size counts instead */
    *(before ? &before->next : &e->txns->first) = t->next;
    if (e->txns->last == t)
        e->txns->last = before;
    t->next = NULL;
}

/* Frees a dequeued transaction that has been answered or forwarded. */
static void finish_txn(nd_engine *e, txn *t)
{
    e->pending--;
    free_txn(t);
}

/* ---- logging ---- */

/* Returns the batch (one log entry) that collects the transaction writes of the vShard's group in this
 * WAL append, and creates the batch if needed. */
static batch *group_batch_of(nd_engine *e, txn_append *a, uint32_t vshard)
{
    group *g = vshard_group(e, vshard);
    if (!g->part) {
        g->part = batch_new(e, group_number_of_vshard(e, vshard));
        g->part->is_part = true;
        g->part->place = a->n;
        e->rec_batches[a->n++] = g->part;
    }
    return g->part;
}

/* Whether the transaction must wait because an earlier write, not yet applied, may change a watched key. */
static bool watched_key_has_pending_write(const nd_engine *e, const txn_append *a, const txn_request *ask)
{
    uint64_t mark;
    uint32_t vshard;
    int existed;
    for (size_t at = 0; at < ask->watches.len;) {
        const nd_arg key = next_watch(ask, &at, &mark, &vshard, &existed);
        if (write_set_has(&a->written, vshard, &key) || vshard_group(e, vshard)->flying)
            return true;
    }
    return false;
}

/* Has the replicas keep a receipt for another node's transaction, whose n commands end the batch. */
static void add_receipt(txn_append *a, batch *b, const txn *t, uint32_t n)
{
    const size_t before = b->trailer.len;
    const bool fits = a->bytes + t->effects.len + t->answer.len <= TXN_BYTES_MAX;
    if (t->tried)
        trailer_add_reply(&b->trailer, t->to.tag, b->commands,
                          &(nd_arg){t->answer.p, fits ? (uint32_t)t->answer.len : 0});
    else
        trailer_add_transaction(&b->trailer, t->to.tag, t->to.resp, b->commands - n, n);
    a->bytes += b->trailer.len - before;
}

/* Adds the commands that the log needs to their groups' batches, and returns their number. */
static uint32_t add_commands_to_batches(nd_engine *e, txn_append *a, const txn *t)
{
    command c;
    uint32_t n = 0;
    const txn_request what = txn_commands_to_log(t);
    if (what.is_run && ((t->all_flags & ND_CMD_WRITE) || t->to.tag)) {
        const uint32_t vshard = get16(what.commands.ptr + 2);
        batch *b = group_batch_of(e, a, vshard);
        write_set_add_vshard(&a->written, vshard);
        bytes_add(&b->entry, what.commands.ptr, what.commands.len);
        b->commands += what.n;
        return what.n;
    }
    for (command_cursor at = {0}; next_vshard_command(e, &what, &at, &c);) {
        if (!txn_logs_command(&t->to, &c))
            continue;
        if (c.row->flags & ND_CMD_WRITE)
            write_set_add(&a->written, c.row, c.vshard, c.argv, c.argc);
        batch_add(group_batch_of(e, a, c.vshard), c.row, c.vshard, c.argv, c.argc);
        n++;
    }
    return n;
}

/* Adds the transaction's writes to the WAL append, and attaches the transaction to the batch (one log entry) whose
 * commit will run it. `alone` means that no group is replicated. */
static void add_txn_to_wal_append(nd_engine *e, txn_append *a, txn *t, bool alone)
{
    const uint32_t n = add_commands_to_batches(e, a, t);
    if (t->to.tag && t->group == group_number_of_vshard(e, t->to.seq))
        add_receipt(a, group_batch_of(e, a, t->to.seq), t, n);
    ND_ASSERT(!t->to.tag || !n || t->group == group_number_of_vshard(e, t->to.seq));
    batch *b = alone ? e->rec_batches[0] : e->groups[t->group].part;
    *(b->txns ? &b->last_txn->next : &b->txns) = t;
    b->last_txn = t;
    b->needs_space |= t->needs_space;
}

/* ---- scripts ---- */

/* Whether the script must wait: a group that it needs has a write in flight, or an earlier transaction is waiting for
 * that group. */
static bool script_must_wait(const nd_engine *e, const txn *t)
{
    if (group_sets_overlap(&t->groups, &e->txns->held))
        return true;
    for (uint32_t i = 0; i < e->groups_n; i++)
        if (e->groups[i].flying && group_set_contains(&t->groups, i))
            return true;
    return false;
}

static void save_script_effects(nd_engine *e, txn *t, uint32_t depends_on)
{
    const script_run *x = &e->script->run;
    t->answer.len = t->effects.len = 0;
    bytes_add(&t->answer, x->answer.buf, x->answer.len);
    bytes_add(&t->effects, x->effects.p, x->effects.len);
    t->group = depends_on;
    t->needs_space = x->needs_space;
}

/* Queues a script behind the lock on vShard `locked`, or sends it to the coordinator if that is ND_VSHARD_NONE. `found`
 * is an undeclared key that the script needs, or NULL. */
static void queue_or_distribute_script(nd_engine *e, txn *t, uint32_t locked, const nd_arg *found)
{
    t->locked = locked;
    if (locked != ND_VSHARD_NONE)
        defer_or_forward(e, t, locked);
    else if (t->call)
        coordinator_submit_script(e, t->call, found, &t->to);
    else
        coordinator_submit(e, &t->ask, true, &t->to);
    finish_txn(e, t);
}

/* Runs a script speculatively, and adds its writes to the WAL append being assembled. Returns false if the script must
 * wait, and true if it has left the queue. */
static bool run_and_log_script(nd_engine *e, txn_append *a, txn *before, txn *t, const sealing *m)
{
    if (script_must_wait(e, t) || watched_key_has_pending_write(e, a, &t->ask))
        return false;
    if (!watches_are_unchanged(e, &t->ask, entry_time_next(e, m->stamp))) {
        dequeue_txn(e, before, t);
        reply_watch_failed(e, &t->to);
        finish_txn(e, t);
        return true;
    }
    e->locks->sealing = true;
    const rows_outcome outcome = speculate_run_script(e, a, t, m);
    const speculate_end how = outcome.end;
    e->locks->sealing = false;
    if (how == SPECULATE_WAITS || how == SPECULATE_FAILS) {
        group_set_add_all(&t->groups, &outcome.touched);
        if (outcome.vshard != ND_VSHARD_NONE)
            group_set_add(&t->groups, group_number_of_vshard(e, outcome.vshard));
        return false;
    }
    dequeue_txn(e, before, t);
    if (how == SPECULATE_APART) {
        const nd_arg missing = bytes_view(&e->script->run.missing);
        queue_or_distribute_script(e, t, ND_VSHARD_NONE, &missing);
        return true;
    }
    if (how == SPECULATE_LOCKED) {
        const bool waits_again =
            t->waits.n < LOCK_WAITS_MAX && !(t->call && history_of(e, t->call->script)->was_distributed);
        queue_or_distribute_script(e, t, waits_again ? outcome.vshard : ND_VSHARD_NONE, NULL);
        return true;
    }
    if (how == SPECULATE_LEAVES) {
        if (txn_may_forward(&t->to))
            defer_or_forward(e, t, outcome.vshard);
        else
            deliver_error(e, &t->to, e->texts[ND_TEXT_DEPOSED]);
        finish_txn(e, t);
        return true;
    }
    save_script_effects(e, t, outcome.depends_on);
    if (t->group == ND_GROUPS_MAX && t->effects.len && t->to.tag && vshard_group(e, t->to.seq)->lease_us)
        t->group = group_number_of_vshard(e, t->to.seq); /* it only publishes, and its receipt needs an entry */
    if (t->group != ND_GROUPS_MAX) {
        add_txn_to_wal_append(e, a, t, m->alone);
        a->bytes += t->effects.len;
    } else {
        txn_run_effects(e, t);
        finish_txn(e, t);
    }
    return true;
}

/* Whether the time budget allows another script in this WAL append; if not, other clients are served first. `began_ns`
 * is when the append's first script began, or 0. */
static bool has_script_time_left(nd_engine *e, uint64_t began_ns)
{
    bool has = began_ns == 0 || nd_clock_ns(CLOCK_MONOTONIC) - began_ns <= SCRIPTS_NS;
    e->txns->left |= !has;
    return has;
}

/* Checks a queued transaction again, as a group may have become unavailable or a vShard locked since its submission. */
static const char *recheck_queued_txn(nd_engine *e, txn *t)
{
    const size_t size = t->size;
    e->locks->sealing = true;
    const char *error = txn_find_groups_and_size(e, t);
    e->locks->sealing = false;
    t->size = size;
    return error;
}

/* Whether this worker no longer leads a group that the queued transaction is known to need. */
static bool needs_other_leader(const nd_engine *e, const txn *t)
{
    group_set needed = t->groups;
    if (t->call && t->call->keys_n)
        group_set_add(&needed, group_number_of_vshard(e, nd_vshard_of_key(&t->call->argv[0])));
    for (uint32_t i = 0; i < e->groups_n; i++)
        if (group_set_contains(&needed, i) && e->groups[i].shared && !e->groups[i].leads)
            return true;
    return false;
}

/* Transactions go first in an append. But a batch cannot drop a write that has timed out, so runs must follow it. */
static bool has_overdue_batch(const nd_engine *e, uint32_t number)
{
    const group *g = &e->groups[number];
    const batch *oldest = g->sealed ? g->sealed : g->open;
    return oldest &&
           timeout_has_elapsed(oldest->start_ms, (uint32_t)progress_now_ms(e), e->waits.timeouts.last_notice_ms);
}

/* Decides which groups keep their other writes out of the append, once its transactions are chosen. */
static void choose_blocked_groups(nd_engine *e, const txn_append *a, bool alone)
{
    group_set held = {0};
    for (uint32_t i = 0; i < e->groups_n && e->txns->first; i++) {
        const group *g = &e->groups[i];
        /* The waiting transactions lose nothing by writes that commit together with those that they wait for. */
        const bool goes_along = g->part || (alone && a->n && !g->flying);
        if (group_set_contains(&e->txns->held, i) && !goes_along && !has_overdue_batch(e, i))
            group_set_add(&held, i);
    }
    for (const txn *t = e->txns->first; t && e->locked_n; t = t->next)
        if (t->waits.n &&
            !has_overdue_batch(e, group_number_of_vshard(e, t->waits.vshard))) /* the next lock must not overtake it */
            group_set_add(&held, group_number_of_vshard(e, t->waits.vshard));
    e->txns->held = held;
}

/* Turns the append's batches into log records. */
static void build_batch_log_records(nd_engine *e, const txn_append *a, const sealing *m)
{
    for (uint32_t i = 0; i < a->n; i++) {
        batch *b = e->rec_batches[i];
        group *g = &e->groups[b->group];
        const uint64_t before = g->stamp;
        g->part = NULL;
        e->gathered_bytes += b->entry.len - ENTRY_HEADER;
        b->joined = m->alone && a->n > 1;
        b->beside = b->joined && i + 1 < a->n ? e->rec_batches[i + 1] : NULL;
        batch_build_log_record(e, i, m->stamp, m->seed + i);
        if (txns_block_group(e, b->group))
            locks_on_local_txn_entry(e, g, before);
    }
}

/* The error for a transaction that has waited too long or needs several leaders, or NULL. */
static const char *refusal_of_queued_txn(nd_engine *e, txn *t, bool alone)
{
    if (!alone && deadline_is_overdue(e, &t->to) && needs_other_leader(e, t))
        return e->texts[ND_TEXT_DEPOSED];
    if (t->wide && !alone)
        return TXN_DISTRIBUTED;
    if (deadline_is_overdue(e, &t->to))
        return e->texts[ND_TEXT_TRYAGAIN];
    return NULL;
}

uint32_t txns_add_to_log_append(nd_engine *e, uint64_t stamp, uint64_t seed, bool alone, size_t *total)
{
    txn_append a = {0};
    txn *before = NULL, *next;
    const sealing m = {stamp, seed, alone};
    uint64_t tried_ns = 0; /* when the first script began */
    e->txns->held = (group_set){0};
    for (txn *t = e->txns->first; t && !(a.n && a.bytes + t->size > APPEND_BYTES) && !e->fatal; t = next) {
        next = t->next;
        if (!may_log_request(e, &t->to)) {
            dequeue_txn(e, before, t);
            forward_reply_leadership_lost(e, &t->to);
            finish_txn(e, t);
            continue;
        }
        if (t->tried && !has_script_time_left(e, tried_ns))
            break;
        const char *error = refusal_of_queued_txn(e, t, alone);
        if (!error && t->ask.is_run && has_overdue_batch(e, t->group)) {
            before = t;
            continue;
        }
        if (t->tried && !error) {
            tried_ns = tried_ns ? tried_ns : nd_clock_ns(CLOCK_MONOTONIC);
            if (run_and_log_script(e, &a, before, t, &m)) {
                next = before ? before->next : e->txns->first;
                continue;
            }
            if (alone)
                break; /* the others share its append, and would wait too */
            group_set_add_all(&e->txns->held, &t->groups);
            before = t;
            continue;
        }
        if (!error && (e->halted_n || !alone || e->locked_n))
            error = recheck_queued_txn(e, t);
        bool away = !error && (t->away != ND_VSHARD_NONE || t->locked != ND_VSHARD_NONE);
        if (!error && !away &&
            (group_sets_overlap(&t->groups, &e->txns->held) || watched_key_has_pending_write(e, &a, &t->ask))) {
            group_set_add_all(&e->txns->held, &t->groups);
            before = t;
            continue;
        }
        dequeue_txn(e, before, t);
        if (error) {
            txn_refuse_or_distribute(e, t, error);
            finish_txn(e, t);
        } else if (away) {
            if (request_may_leave_queue(e, e->exec_row, &t->to))
                defer_or_forward(e, t, t->away);
            finish_txn(e, t);
        } else if (!watches_are_unchanged(e, &t->ask, entry_time_next(e, stamp))) {
            reply_watch_failed(e, &t->to);
            finish_txn(e, t);
        } else {
            add_txn_to_wal_append(e, &a, t, alone);
            group_set_add_all(&a.plain, &t->groups);
            a.bytes += t->size;
        }
    }
    if (tried_ns) {
        int rc = nd_store_rollback(e->store, 0);
        e->fatal = rc < 0 ? rc : e->fatal;
    }
    choose_blocked_groups(e, &a, alone);
    build_batch_log_records(e, &a, &m);
    *total += a.bytes;
    return a.n;
}

void txns_on_group_split(nd_engine *e, uint32_t parent, uint32_t child)
{
    for (txn *t = e->txns->first; t; t = t->next) {
        if (!group_set_contains(&t->groups, parent))
            continue;
        group_set_add(&t->groups, child);
        /* A script transaction with watched keys now counts as spanning groups: its groups are not computed again
         * (txn_find_groups_and_size), and the group that was split off may have another leader. */
        t->wide |= t->tried && t->ask.watches.len;
    }
}

/* ---- after the commit, or its failure ---- */

void txns_apply(nd_engine *e, batch *b)
{
    ND_ASSERT(b->is_part);
    if (!b->txns)
        return; /* transactions that span several entries of a WAL append are run with the first entry */
    for (batch *x = b; x; x = x->beside) {
        advance_read_stamp(e, x);
        e->groups[x->group].part = x;
        x->done = x->before;
    }
    const uint64_t stamp = e->stamp;
    e->stamp = (uint64_t)b->now_ms << 16; /* or a key could expire for a read, and still exist for the next write */
    while (b->txns && !e->fatal) {
        txn *t = b->txns;
        b->txns = t->next;
        if (t->tried)
            txn_run_effects(e, t);
        else
            txn_run(e, &t->ask, &t->to);
        finish_txn(e, t);
    }
    e->stamp = stamp;
    for (batch *x = b; x; x = x->beside)
        e->groups[x->group].part = NULL;
}

void txns_refuse_all_in_batch(nd_engine *e, batch *b, const char *text)
{
    while (b->txns) {
        txn *t = b->txns;
        b->txns = t->next;
        deliver_error(e, &t->to, text);
        finish_txn(e, t);
    }
}

void txns_forward_to_new_leader(nd_engine *e, batch *b)
{
    while (b->txns) {
        txn *t = b->txns;
        b->txns = t->next;
        if (txn_may_forward(&t->to) &&
            (t->to.src & SRC_REMOTE || !deadline_is_overdue(e, &t->to))) /* its sender decides */
            defer_or_forward(e, t, e->groups[b->group].first);
        else
            deliver_error(e, &t->to, e->texts[ND_TEXT_DEPOSED]);
        finish_txn(e, t);
    }
}

/* ---- requests from other workers, on any node ---- */

/* Starts watching the keys, and appends their current versions (watch.h) to `out`, encoded as txn_request.watches. */
static void watch_keys(nd_engine *e, const nd_arg *keys, uint32_t n, bytes *out)
{
    for (uint32_t i = 0; i < n; i++) {
        nd_row row;
        uint32_t vshard = nd_vshard_of_key(&keys[i]);
        int found = nd_store_get(e->store, vshard, &keys[i], (int64_t)(e->stamp >> 16), false, &row);
        store_failed(e, found);
        uint8_t *p = bytes_reserve(out, WATCH_HEADER + keys[i].len);
        put64(p, watch_current_version(e->watched, vshard, &keys[i]));
        put16(p + 8, (uint16_t)vshard);
        put16(p + 10, found == 1);
        put32(p + 12, keys[i].len);
        memcpy(p + WATCH_HEADER, keys[i].ptr, keys[i].len);
        out->len += WATCH_HEADER + keys[i].len;
    }
}

static void reply_with_versions(nd_engine *e, const vshard_request *req)
{
    bytes marks = {0};
    watch_keys(e, req->argv + 1, req->argc - 1, &marks);
    e->reply.len = 0;
    nd_reply_bulk(&e->reply, marks.p, marks.len);
    free(marks.p);
    deliver_reply(e, req->to, e->reply.buf, e->reply.len);
}

/* A WATCH runs at the leader of its keys. It waits as a read of them would: for a lock that may write them, because
 * other vShards may show that transaction already, and for a valid lease. */
static void handle_watch_request(nd_engine *e, const vshard_request *req)
{
    txn t = {.to = *req->to, .away = ND_VSHARD_NONE};
    vshard_request queued = *req;
    const char *error = NULL;
    bool is_locked = false, lacks_lease = false, spans_vshards = false;
    for (uint32_t i = 1; !error && (e->locked_n || e->shared_n) && i < req->argc; i++) {
        const uint32_t vshard = nd_vshard_of_key(&req->argv[i]);
        const group *g = replicated_group_of(e, vshard);
        if (e->shared_n)
            error = txn_find_leader(e, &t, &(command){req->row, vshard, 2, (nd_arg[]){req->argv[0], req->argv[i]}});
        spans_vshards |= i > 1 && vshard != queued.vshard;
        is_locked |= locks_block_watched_key(e, vshard, &req->argv[i]);
        lacks_lease |= g && !holds_leader_lease(g) && txn_may_forward(req->to);
        queued.vshard = vshard;
    }
    const bool is_away = t.away != ND_VSHARD_NONE;
    if (is_away)
        queued.vshard = t.away;
    else if (!error && spans_vshards && (is_locked || lacks_lease))
        error = TXN_DISTRIBUTED; /* each vShard waits by itself, as all may never be free at once */
    if (error == TXN_DISTRIBUTED)
        coordinator_run_watch_command(e, req->argv + 1, req->argc - 1, req->to);
    else if (error)
        deliver_error(e, req->to, error);
    else if (is_away || lacks_lease)
        forward_enqueue(e, vshard_group(e, queued.vshard), &queued);
    else if (is_locked)
        locks_enqueue(e, queued.vshard, &queued);
    else
        reply_with_versions(e, req);
}

static void handle_script_request(nd_engine *e, const nd_arg *argv, uint32_t argc, const dest *to)
{
    script_call call;
    const char *error = call_decode(e, argv, argc, &call);
    if (error) {
        deliver_error(e, to, error);
        return;
    }
    txn_submit_script(e, &call, to);
    call_release_references(&call);
}

void txn_handle_request(nd_engine *e, const vshard_request *req)
{
    if (req->row == e->call_row) {
        handle_script_request(e, req->argv, req->argc, req->to);
        return;
    }
    if (req->row == e->watch_row) {
        handle_watch_request(e, req);
        return;
    }
    const txn_request ask = txn_decode_request(req->argv, req->argc);
    txn_submit(e, &ask, req->to);
}

bool txns_are_queued(const nd_engine *e) { return e->txns->first != NULL; }

bool txns_block_group(const nd_engine *e, uint32_t group)
{
    return e->txns->first && group_set_contains(&e->txns->held, group);
}
