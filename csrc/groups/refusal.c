/* refusal.c: see refusal.h. */
#include "groups/refusal.h"

#include "channels/tracking.h"
#include "engine/disturb.h"
#include "groups/local/txn.h"
#include "groups/log/batch.h"
#include "groups/log/log_tail.h"
#include "groups/queues/forward.h"
#include "waiting/blocking.h"

void batches_requeue_for_leader(nd_engine *e, batch *b)
{
    for (batch *next; b; b = next) {
        next = b->next;
        forward_requeue_batch(e, b, NOT_LEADER);
        batch_recycle(e, b);
    }
}

static void resubmit_command(nd_engine *e, batch *b, const op *o)
{
    group *g = vshard_group(e, o->vshard);
    const vshard_request req = batch_request_of(e, b, o);
    if (split_outdates_command(g, o->row, &o->to))
        split_refuse_outdated_command(e, g, &o->to);
    else
        submit_write(e, &req, find_client_origin(e, &o->to));
    release_pending_op(e, b, o);
}

void batches_resubmit(nd_engine *e, batch *b)
{
    for (batch *next; b; b = next) {
        next = b->next;
        for (uint32_t k = 0; k < b->n_ops; k++)
            resubmit_command(e, b, &b->ops[k]);
        batch_recycle(e, b);
    }
}

void refuse_batch(nd_engine *e, batch *b, const char *text)
{
    for (uint32_t k = 0; k < b->n_ops; k++) {
        const op *o = &b->ops[k];
        release_pending_op(e, b, o);
        deliver_error(e, &o->to, text);
    }
    txns_refuse_all_in_batch(e, b, text);
    batch_recycle(e, b);
}

void retry_overwritten_batches(nd_engine *e, group *g, uint64_t index, uint64_t term)
{
    batch *first = g->flying, *last = NULL;
    for (; g->flying && (g->flying->term < term || g->flying->index < index); g->flying = last->next)
        last = g->flying;
    if (!last)
        return;
    MARK("batch-overwritten");
    last->next = NULL;
    for (batch *b = first, *next; b; b = next) {
        next = b->next;
        forward_requeue_batch(e, b, LEADS_NO_MORE);
        txns_forward_to_new_leader(e, b);
        batch_recycle(e, b);
    }
    forward_dispatch_all(e);
}

void discard_entries_up_to(nd_engine *e, group *g, uint64_t index)
{
    while (g->flying && g->flying->index <= index) {
        batch *b = g->flying;
        g->flying = b->next;
        refuse_batch(e, b, e->texts[ND_TEXT_UNKNOWN]);
    }
    log_tail_discard_up_to(e, g, index);
}

void nd_engine_halt(nd_engine *e, uint32_t number, const char *text)
{
    ND_ASSERT(number < e->groups_n && e->recs_n == 0);
    group *g = &e->groups[number];
    if (g->halted)
        return;
    g->halted = strdup(text);
    ND_ASSERT(g->halted);
    e->halted_n++;
    while (g->flying) {
        batch *b = g->flying;
        g->flying = b->next;
        refuse_batch(e, b, e->texts[ND_TEXT_UNKNOWN]);
    }
    blocking_on_all_keys_changed(e); /* clients that are blocked on its keys get the error */
    tracking_on_missed_changes(e);
}
