/* slow_locks.c: see slow_locks.h. */
#include "groups/txn/slow_locks.h"

#include "clients/progress.h"
#include "groups/txn/batches.h"
#include "groups/txn/locks.h"

static const uint8_t SLOW_REPLY[] = {'+', 's'}; /* the reply for any other transaction is the first byte alone */

static bool is_making_progress(const nd_engine *e, const nd_tx *tx)
{
    for (uint32_t i = 0; i < e->coordinator->cap; i++) {
        const dist_txn *s = e->coordinator->v[i];
        if (s && s->batch && nd_tx_cmp(&s->tx, tx) == 0)
            return txn_batch_is_slow(e, s);
    }
    return false;
}

void slow_locks_answer_query(nd_engine *e, const nd_arg *number, const dest *to)
{
    nd_tx tx;
    deliver_reply(e, to, SLOW_REPLY, nd_tx_decode(number, &tx) && is_making_progress(e, &tx) ? sizeof SLOW_REPLY : 1);
}

static void restart_deadline(nd_engine *e, deferred_cmd *k, uint8_t notice)
{
    k->has_grace = notice == PROGRESS_SLOW;
    k->start_ms = (uint32_t)progress_start_ms(e, notice);
    progress_send(e, &k->to, notice);
}

void slow_locks_start_grace(nd_engine *e, deferred_cmd *k)
{
    /* Near the deadline, the notice might arrive after the client has had its error. */
    const bool too_late = timeout_has_elapsed(k->start_ms, (uint32_t)dist_txn_now(e), e->cfg.deadline_ms * 3 / 4);
    if (k->row != e->lock_row && !too_late && !k->has_grace)
        restart_deadline(e, k, PROGRESS_SLOW);
}

void slow_locks_end_grace(nd_engine *e, deferred_cmd *k)
{
    if (k->has_grace)
        restart_deadline(e, k, PROGRESS_MADE);
}

void slow_locks_take_reply(nd_engine *e, uint32_t vshard, const uint8_t *reply, size_t n)
{
    vshard_lock *v = &e->locks->v[vshard];
    if (result_is_retryable(reply, n)) /* a coordinator that is computing a result answers no queries */
        return;
    v->slow = v->state == STATE_LOCKED && n == sizeof SLOW_REPLY && memcmp(reply, SLOW_REPLY, n) == 0;
    for (deferred_cmd *k = v->first; k; k = k->next)
        (v->slow ? slow_locks_start_grace : slow_locks_end_grace)(e, k);
}
