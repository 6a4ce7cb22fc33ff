/* backpressure.c: see backpressure.h. */
#include "clients/backpressure.h"

#include "clients/progress.h"
#include "clients/window.h"

bool peer_has_room(nd_engine *e, uint32_t worker, size_t more)
{
    uint64_t outstanding = e->backpressure[worker].outstanding;
    return outstanding == 0 || outstanding + more <= e->cfg.forward_bytes_max;
}

static uint32_t queue_for(const nd_engine *e, uint32_t worker)
{
    return worker == e->cfg.self ? WAIT_BACKLOG : WAIT_WORKER + worker;
}

void peer_pause_client(nd_engine *e, uint32_t worker, conn *c)
{
    wait_begin(&e->waits, &c->wait, queue_for(e, worker));
    if (worker == e->cfg.self)
        e->waits.backlog.gather_max = e->cfg.gather_bytes_max / 2;
}

void peer_resume_clients(nd_engine *e, uint32_t worker) { conn_resume_queue(e, queue_for(e, worker)); }

void peer_account_reply(nd_engine *e, slot *s)
{
    if (s->forwarded == 0)
        return;
    backpressure *r = &e->backpressure[s->peer - 1];
    ND_ASSERT(r->outstanding >= s->forwarded);
    r->outstanding -= s->forwarded;
    s->forwarded = 0;
    if (e->waits.queues[WAIT_WORKER + s->peer - 1].n && r->outstanding <= e->cfg.forward_bytes_max / 2)
        peer_resume_clients(e, s->peer - 1u);
}

void log_resume_writers(nd_engine *e)
{
    const uint64_t max = e->cfg.gather_bytes_max;
    const bool rows_full = nd_store_is_full(e->store) != 0;
    if (!e->waits.backlog.store_full)
        e->waits.backlog.drained_ms = progress_now_ms(e);
    e->waits.backlog.store_full = rows_full;
    e->waits.backlog.store_overflows =
        rows_full && e->refuse < 0 && (e->waits.backlog.store_overflows || nd_store_overflows(e->store));
    if (e->waits.backlog.gather_max == max || e->gathered_bytes > max / 2 || e->waits.backlog.store_full)
        return;
    e->waits.backlog.gather_max = max;
    e->waits.backlog.late = false;
    e->waits.backlog.rounds++;
    peer_resume_clients(e, e->cfg.self);
}

void backlog_begin_tick(nd_engine *e)
{
    const uint64_t writes = nd_store_write_count(e->store);
    if (writes != e->waits.backlog.store_writes && nd_store_is_full(e->store))
        e->waits.backlog.drained_ms = progress_now_ms(e);
    e->waits.backlog.store_writes = writes;
    e->waits.backlog.has_overdue = false;
}

void backlog_end_tick(nd_engine *e)
{
    e->waits.backlog.late = (e->gathered_bytes > e->waits.backlog.gather_max && e->waits.backlog.has_overdue) ||
                            (e->waits.backlog.store_full &&
                             progress_now_ms(e) >= e->waits.backlog.drained_ms + e->waits.timeouts.command_ms);
    if (!e->waits.backlog.late)
        return;
    e->waits.backlog.gather_max = e->cfg.gather_bytes_max / 2; /* until log_resume_writers finds room */
    peer_resume_clients(e, e->cfg.self);                       /* the held writes resume, and are refused */
}

void backpressure_free(nd_engine *e)
{
    for (uint32_t w = 0; w < e->cfg.workers; w++) {
        backpressure *r = &e->backpressure[w];
        free(r->taken.p);
        free(r->reopened.v);
        free(r->spent.v);
        for (uint32_t i = 0; i < r->origins_cap; i++)
            window_drop_parked(&r->origins[i]);
        free(r->origins);
    }
}
