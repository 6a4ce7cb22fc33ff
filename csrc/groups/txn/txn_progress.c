/* txn_progress.c: see txn_progress.h. */
#include "groups/txn/txn_progress.h"

#include "clients/progress.h"
#include "groups/log/batch.h"
#include "groups/queues/lock_table.h"
#include "groups/requests/groupset.h"
#include "groups/txn/batch_members.h"
#include "groups/txn/coordinator_state.h"

#define LATE_TICK_MS 200
#define FAILED_ATTEMPTS_MAX 4  /* from then on, releasing locks for another attempt is no progress */
#define STEP_BYTES_PER_MS 2048 /* a request is not resent before it could have been written at this rate */

/* The second byte of the reply to a query. The reply for any other transaction is "+" alone. */
enum { HOLDER_IS_SLOW = 's', HOLDER_MOVES = 'm' };

/* ---- at the coordinator ---- */

/* Returns the earliest time at which the transaction last heard from a group that owes it an answer. */
static uint64_t slowest_group_heard_ms(const nd_engine *e, const dist_txn *s)
{
    const participant *owing = s->parts, *end = s->parts + s->n;
    while (owing < end && !owing->owed_ms)
        owing++;
    if (owing == end)
        return s->heard_ms;
    uint64_t by_group[ND_GROUPS_MAX] = {0}, slowest_ms = s->heard_ms;
    group_set checked = {0};
    for (const participant *p = s->parts; p < end; p++) {
        uint64_t *heard_ms = &by_group[group_number_of_vshard(e, p->vshard)];
        *heard_ms = p->heard_ms > *heard_ms ? p->heard_ms : *heard_ms;
    }
    for (const participant *p = owing; p < end; p++) {
        const uint32_t number = group_number_of_vshard(e, p->vshard);
        if (!p->owed_ms || group_set_contains(&checked, number))
            continue;
        group_set_add(&checked, number);
        /* Each attempt brings new answers, which must not hide for ever a lock that never comes. */
        const uint64_t heard_ms = s->failed_attempts < FAILED_ATTEMPTS_MAX ? by_group[number] : p->heard_ms;
        slowest_ms = heard_ms < slowest_ms ? heard_ms : slowest_ms;
    }
    return slowest_ms;
}

static void update_moved_time(nd_engine *e, dist_txn *s)
{
    const uint64_t moved_ms = slowest_group_heard_ms(e, s);
    if (moved_ms > s->moved_ms)
        s->moved_ms = moved_ms;
    if (s->heard_ms > e->coordinator->queue.moved_ms) /* `stuck` excepts those that need a silent group */
        e->coordinator->queue.moved_ms = s->heard_ms;
}

uint64_t nd_engine_transactions_moved_ms(const nd_engine *e) { return e->coordinator->queue.moved_ms; }

static bool is_participants_step(const nd_due_step *step)
{
    return step->what == ND_DUE_LOCK || step->what == ND_DUE_SLICE || step->what == ND_DUE_FREE;
}

static void renew_if_queue_moved(nd_engine *e, dist_txn *s, const vshard_bits *stuck);

void txn_progress_begin_step(nd_engine *e, dist_txn *s, const nd_due_step *step)
{
    if (step->what == ND_DUE_LOCK && !s->answered && !s->heard_ms && !s->parts[0].owed_ms) /* it leaves the queue */
        renew_if_queue_moved(e, s, &e->coordinator->queue.stuck);
    if (step->what == ND_DUE_JUDGE || step->what == ND_DUE_RESULT || (step->what == ND_DUE_SLICE && step->part == 0))
        update_moved_time(e, s); /* a round has ended */
    if (step->what == ND_DUE_JUDGE)
        s->failed_attempts = 0;
    if (is_participants_step(step) && !s->parts[step->part].owed_ms)
        s->parts[step->part].owed_ms = dist_txn_now(e);
    const size_t size = step->what == ND_DUE_SLICE    ? s->parts[step->part].slice.len
                        : step->what == ND_DUE_COMMIT ? s->record.len
                                                      : 0;
    if (size >= STEP_BYTES_PER_MS * ND_LATER_MS)
        nd_sequencer_delay_resend(e->coordinator->sequencer, step, dist_txn_now(e) + size / STEP_BYTES_PER_MS);
}

void txn_progress_step_succeeded(const nd_engine *e, dist_txn *s, const nd_due_step *step)
{
    s->heard_ms = dist_txn_now(e);
    const bool is_futile = s->failed_attempts >= FAILED_ATTEMPTS_MAX ||
                           bit_is_set(e->coordinator->queue.stuck.bits, s->parts[step->part].vshard);
    if (!is_participants_step(step) || (step->what == ND_DUE_FREE && is_futile && !s->answered))
        return;
    s->parts[step->part].heard_ms = s->heard_ms;
    s->parts[step->part].owed_ms = 0;
}

void txn_progress_take_notice(nd_engine *e, dist_txn *s, const dest *to, uint8_t notice)
{
    const uint32_t what = call_kind(to), part = call_participant_index(to);
    if (!dist_txn_is_sequenced(s) && what >= ASK_OPTIMISTIC_READ && what <= ASK_COORDINATOR) {
        s->began_ms = progress_start_ms(e, notice);
        progress_send(e, &s->to, notice);
    }
    if (!dist_txn_is_sequenced(s) || (what >= ASK_OPTIMISTIC_READ && what != ASK_PAGES) || part >= s->n)
        return;
    participant *p = &s->parts[part];
    s->heard_ms = dist_txn_now(e);
    if (what != ND_DUE_COMMIT && what != ND_DUE_SETTLE) {
        p->heard_ms = s->heard_ms;
        p->owed_ms = p->owed_ms ? s->heard_ms : 0;
        p->asked_ms = p->asked_ms ? s->heard_ms : 0;
    }
    if (what != ASK_PAGES && call_attempt(to) == (s->tx.count & 0xFFFF))
        nd_sequencer_delay_resend(e->coordinator->sequencer, &(nd_due_step){what, s->id, part, s->tx}, s->heard_ms);
}

bool txn_progress_renew(nd_engine *e, const dest *to, uint64_t *began_ms, uint64_t moved_ms)
{
    if (!progress_restart_wait(e, &(uint32_t){(uint32_t)*began_ms}, moved_ms))
        return false;
    *began_ms = dist_txn_now(e);
    progress_send(e, to, PROGRESS_MADE);
    return true;
}

/* Whether the transaction may still lack locks, although one of its clients may have got UNKNOWN. */
static bool is_too_late_for_locks(const nd_engine *e, const dist_txn *s)
{
    if (s->phase == PHASE_APPLYING)
        return false;
    for (const batch_member *m = s->batch ? s->batch->first : NULL; m; m = m->next)
        if (!m->answered && deadline_is_overdue(e, &m->to))
            return true;
    return deadline_is_overdue(e, &s->to);
}

static void renew_transaction(nd_engine *e, dist_txn *s, uint64_t moved_ms)
{
    const bool is_too_late = is_too_late_for_locks(e, s);
    if (!is_too_late && txn_progress_renew(e, &s->to, &s->began_ms, moved_ms))
        nd_sequencer_extend_deadline(e->coordinator->sequencer, s->id, s->began_ms, dist_txn_deadline(e, s->began_ms));
    for (batch_member *m = s->batch ? s->batch->first : NULL; m; m = m->next)
        if (!m->answered && !(is_too_late && deadline_is_overdue(e, &m->to)))
            txn_progress_renew(e, &m->to, &m->began_ms, moved_ms);
}

/* Adds the vShards of the transaction if it has stood still for half the deadline, and those of a group that has left
 * one of its requests unanswered for that long. */
static void add_stuck_vshards(const nd_engine *e, const dist_txn *s, vshard_bits *stuck)
{
    const uint64_t now_ms = dist_txn_now(e), patience_ms = e->waits.timeouts.silence_ms;
    const bool is_stuck = !s->answered && now_ms > s->began_ms + patience_ms &&
                          !nd_sequencer_is_waiting(e->coordinator->sequencer, s->id);
    const group *silent = NULL;
    for (const participant *p = s->parts; p < s->parts + s->n; p++) {
        if (is_stuck)
            bit_set(stuck->bits, p->vshard);
        if (!p->owed_ms || now_ms <= p->owed_ms + patience_ms || silent == vshard_group(e, p->vshard))
            continue;
        silent = vshard_group(e, p->vshard);
        for (uint32_t vshard = silent->first; vshard <= silent->last; vshard++)
            bit_set(stuck->bits, vshard);
    }
}

static void renew_running(nd_engine *e, vshard_bits *stuck)
{
    const coordinator *all = e->coordinator;
    for (uint32_t i = 0; i < all->cap; i++) {
        dist_txn *s = all->v[i];
        if (!s || !dist_txn_is_sequenced(s))
            continue;
        update_moved_time(e, s);
        if (!s->answered)
            renew_transaction(e, s, s->moved_ms);
        add_stuck_vshards(e, s, stuck);
    }
}

/* The wait for a pause counts as progress, because every pause expires. */
static uint64_t queue_moved_ms(const nd_engine *e)
{
    return nd_sequencer_has_pause(e->coordinator->sequencer) ? dist_txn_now(e) : e->coordinator->queue.moved_ms;
}

static void renew_if_queue_moved(nd_engine *e, dist_txn *s, const vshard_bits *stuck)
{
    for (uint32_t k = 0; k < s->n; k++)
        if (bit_is_set(stuck->bits, s->parts[k].vshard))
            return;
    renew_transaction(e, s, queue_moved_ms(e));
}

/* Renews the transactions that wait for earlier ones, in the sequencer or for a batch. */
static void renew_waiting(nd_engine *e, const vshard_bits *stuck)
{
    const coordinator *all = e->coordinator;
    for (uint32_t i = 0; i < all->cap; i++) {
        dist_txn *s = all->v[i];
        if (s && dist_txn_is_sequenced(s) && !s->answered && nd_sequencer_is_waiting(all->sequencer, s->id))
            renew_if_queue_moved(e, s, stuck);
    }
    for (batch_member *m = all->queue.first; m; m = m->next)
        if (!vshards_intersect(stuck, &m->vshards) && !deadline_is_overdue(e, &m->to))
            txn_progress_renew(e, &m->to, &m->began_ms, queue_moved_ms(e));
}

static void renew_transactions(nd_engine *e)
{
    vshard_bits stuck = {0};
    renew_running(e, &stuck);
    renew_waiting(e, &stuck);
    e->coordinator->queue.stuck = stuck;
    e->coordinator->queue.renewed_ms = dist_txn_now(e);
}

void txn_progress_catch_up(nd_engine *e)
{
    if (dist_txn_now(e) >= e->coordinator->queue.renewed_ms + LATE_TICK_MS)
        renew_transactions(e);
}

/* Whether the list has a batch that was opened by that time. */
static bool has_batch_from(const batch *b, uint64_t time_us)
{
    while (b && b->opened_us > time_us)
        b = b->next;
    return b != NULL;
}

/* While the entry that takes or releases the lock is on its way through the log, the lock's queue moves with the log. */
static uint64_t lock_moved_ms(const nd_engine *e, uint32_t vshard)
{
    const vshard_lock *v = &e->locks->v[vshard];
    const group *g = vshard_group(e, vshard);
    const bool is_logging = v->state != STATE_LOCKED &&
                            (has_batch_from(g->flying, v->changed_us) || has_batch_from(g->sealed, v->changed_us) ||
                             has_batch_from(g->open, v->changed_us));
    const uint64_t log_ms = is_logging ? batches_moved_ms(e, g) : 0;
    return log_ms > v->moved_ms ? log_ms : v->moved_ms;
}

void txn_progress_report(nd_engine *e)
{
    for (uint32_t vshard = e->vshard_first; vshard <= e->vshard_last && e->locked_n; vshard++) {
        const vshard_lock *v = &e->locks->v[vshard];
        for (deferred_cmd *k = v->first; k; k = k->next)
            if (!k->is_cancelled)
                deadline_renew(e, &k->req.to, lock_moved_ms(e, vshard));
    }
    renew_transactions(e);
}

static uint8_t holder_state(const nd_engine *e, const nd_tx *tx)
{
    for (uint32_t i = 0; i < e->coordinator->cap; i++) {
        const dist_txn *s = e->coordinator->v[i];
        if (!s || nd_tx_cmp(&s->tx, tx) != 0)
            continue;
        if (s->batch && txn_batch_is_slow(e, s))
            return HOLDER_IS_SLOW;
        return dist_txn_now(e) < s->moved_ms + 2 * ND_HOLD_MS ? HOLDER_MOVES : 0; /* since the previous query */
    }
    return 0;
}

void txn_progress_answer_query(nd_engine *e, const nd_arg *number, const dest *to)
{
    nd_tx tx;
    const uint8_t reply[2] = {'+', nd_tx_decode(number, &tx) ? holder_state(e, &tx) : 0};
    deliver_reply(e, to, reply, reply[1] ? 2 : 1);
}

/* ---- at a participant ---- */

void txn_progress_take_reply(nd_engine *e, uint32_t vshard, const uint8_t *reply, size_t n)
{
    vshard_lock *v = &e->locks->v[vshard];
    if (result_is_retryable(reply, n)) /* a coordinator that is computing a result answers no queries */
        return;
    const uint8_t state = n == 2 && reply[0] == '+' ? reply[1] : 0;
    v->slow = v->state == STATE_LOCKED && state == HOLDER_IS_SLOW;
    if (state)
        v->moved_ms = dist_txn_now(e);
    for (deferred_cmd *k = v->first; k; k = k->next)
        (v->slow ? txn_progress_start_grace : txn_progress_end_grace)(e, k);
}
