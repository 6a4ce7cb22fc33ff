/* admission.c: see admission.h. */
#include "clients/admission.h"

#define QUEUE_MS 30        /* the time that admitted work should spend in queues */
#define HALVING_LAG_MS 100 /* a CPU lag of this much halves the minimum */
#define SMALL_BYTES 4096   /* a connection without work in flight never waits with a command up to this size */

static bool fits_share(const admission *a, const conn *c, size_t cost)
{
    const uint32_t present = a->active + a->waiting.n + 1;
    const uint64_t share = a->limit / (present > a->contenders ? present : a->contenders);
    return c->admitted + cost <= share || (!c->admitted && cost <= SMALL_BYTES);
}

/* Many small commands could keep the limit reached for ever, so a turn also comes when that much has completed. */
static bool is_turn_overdue(const admission *a) { return a->completed - a->completed_at_turn >= a->limit; }

/* A connection whose turn brought it nothing, because earlier ones took the room, stays ahead of those. */
static void enqueue(nd_engine *e, conn *c)
{
    admission *a = &e->admission;
    if (!c->ticket)
        c->ticket = ++a->tickets;
    c->has_turn = false;
    list_push(&a->waiting, c->idx);
    uint32_t *queue = a->waiting.v, at = a->waiting.n - 1;
    for (; at > 0 && e->conns[queue[at - 1]] && e->conns[queue[at - 1]]->ticket > c->ticket; at--)
        queue[at] = queue[at - 1];
    queue[at] = c->idx;
}

bool admission_request(nd_engine *e, conn *c, size_t size)
{
    admission *a = &e->admission;
    const size_t cost = c->uncharged + size;
    if (fits_share(a, c, cost))
        return true;
    if (c->has_turn && (a->bytes < a->limit || is_turn_overdue(a)))
        return true;
    if (!a->waiting.n && !c->ticket)
        a->completed_at_turn = a->completed;
    c->unadmitted = cost;
    enqueue(e, c);
    return false;
}

void admission_charge(nd_engine *e, conn *c)
{
    admission *a = &e->admission;
    slot *s = conn_slot_at(c, c->tail - 1);
    if (s->state == SLOT_READY)
        return;
    s->cost = (uint32_t)c->uncharged + (e->shared_n && !s->write ? c->reply_bytes : 0);
    s->is_alone = s->write && !a->bytes && s->cost <= SMALL_BYTES;
    a->active += !c->admitted;
    a->bytes += s->cost;
    c->admitted += s->cost;
    c->ticket = 0;
    if (c->has_turn)
        a->completed_at_turn = a->completed;
}

void admission_release(nd_engine *e, conn *c, slot *s)
{
    admission *a = &e->admission;
    if ((s->state != SLOT_PENDING && s->state != SLOT_QUEUED) || !s->cost)
        return;
    a->bytes -= s->cost;
    c->admitted -= s->cost;
    a->active -= !c->admitted;
    a->eased = true;
    s->cost = 0;
}

void admission_complete(nd_engine *e, conn *c, slot *s, size_t reply_bytes)
{
    admission *a = &e->admission;
    if (s->is_alone) { /* the estimate rises slowly, since the write may have waited for other workers' clients */
        const uint32_t took_ms = (uint32_t)(e->now_us / 1000) - s->start_ms, most_ms = a->latency_ms * 5 / 4 + 1;
        a->latency_ms = took_ms < most_ms ? took_ms : most_ms;
    }
    if (!s->write)
        c->reply_bytes = (uint32_t)((7ull * c->reply_bytes + reply_bytes) / 8);
    a->completed += s->cost;
    c->has_turn &= c->resuming;
    admission_release(e, c, s);
}

void admission_resume_waiting(nd_engine *e)
{
    admission *a = &e->admission;
    uint64_t room = a->bytes < a->limit ? a->limit - a->bytes : is_turn_overdue(a);
    if (__builtin_expect(!a->waiting.n, 1) || !(room || a->eased))
        return;
    uint32_t kept = 0;
    a->contenders = a->active + a->waiting.n;
    for (uint32_t i = 0; i < a->waiting.n; i++) {
        conn *c = e->conns[a->waiting.v[i]];
        if (!c || !c->unadmitted)
            continue;
        if (!room && !fits_share(a, c, c->unadmitted)) {
            a->waiting.v[kept++] = c->idx;
            continue;
        }
        c->has_turn = room != 0;
        room -= c->unadmitted < room ? c->unadmitted : room;
        c->unadmitted = 0;
        conn_resume(e, c);
    }
    a->waiting.n = kept;
    a->eased = false;
}

void admission_lift_limit(nd_engine *e) { e->admission.lifted_until_us = e->now_us + e->cfg.deadline_ms * 1000ull; }

void admission_update_limit(nd_engine *e)
{
    admission *a = &e->admission;
    const uint64_t passed_ms = (e->now_us - a->tick_us) / 1000, most = e->cfg.gather_bytes_max / 2;
    if (passed_ms >= QUEUE_MS) {
        const uint64_t sample = (a->completed - a->completed_at_tick) * (QUEUE_MS + a->latency_ms) / passed_ms;
        a->measured = (a->measured + (sample < most ? sample : most)) / 2;
        a->completed_at_tick = a->completed;
        a->tick_us = e->now_us;
    }
    const bool applies = e->cfg.admit_bytes_min && (e->now_us >= a->lifted_until_us || e->cpu_lag_ms);
    uint64_t least = e->cfg.admit_bytes_min * HALVING_LAG_MS / (HALVING_LAG_MS + e->cpu_lag_ms);
    if (e->shared_n) /* the same replicas also get what the other nodes admit */
        least /= 2;
    a->limit = applies ? least + a->measured : UINT64_MAX;
}
