/* batch_progress.c: reports the progress of the log to the commands in its batches (batch.h, clients/progress.h). */
#include "clients/progress.h"
#include "engine/remotes.h"
#include "groups/batch.h"
#include "groups/txn_hooks.h"

uint64_t batches_moved_ms(const nd_engine *e, const group *g)
{
    return g->flying ? remotes_moved_ms(e, g->first, g->moved_ms) : e->waits.backlog.sealed_ms;
}

static void renew_batches(nd_engine *e, batch *b, uint64_t moved_ms)
{
    for (; b; b = b->next) {
        if (!progress_restart_wait(e, &b->start_ms, moved_ms))
            continue;
        txns_send_progress(e, b->txns);
        for (uint32_t i = 0; i < b->n_ops; i++)
            progress_send(e, &b->ops[i].to, PROGRESS_MADE);
    }
}

void batches_report_progress(nd_engine *e)
{
    for (const group *g = e->groups; g < e->groups + e->groups_n; g++) {
        const uint64_t moved_ms = batches_moved_ms(e, g);
        renew_batches(e, g->flying, moved_ms);
        renew_batches(e, g->sealed, moved_ms);
        renew_batches(e, g->open, moved_ms);
    }
}

bool postpone_step_for_checkpoint(nd_engine *e, const dest *to)
{
    if (!e->waits.backlog.store_overflows)
        return false;
    if (!e->waits.backlog.late)
        progress_send(e, to, PROGRESS_MADE);
    deliver_error(e, to, e->texts[ND_TEXT_TRYAGAIN]);
    return true;
}
