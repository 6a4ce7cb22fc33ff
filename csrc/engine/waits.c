/* waits.c: see waits.h. */
#include "engine/waits.h"

static enum wait_for kind_of(uint32_t queue) { return queue < WAIT_WORKER ? queue : WAIT_WORKER; }

void wait_begin(wait_state *w, conn_waits *who, uint32_t queue)
{
    ND_ASSERT(queue < WAIT_WORKER + ND_WORKERS_MAX);
    const enum wait_for kind = kind_of(queue);
    if (waits_for(who, kind))
        wait_end(w, who, kind);
    conn_queue *q = &w->queues[queue];
    conn_waits *before = q->last;
    if (kind == WAIT_WORKER)
        who->worker = (uint8_t)(queue - WAIT_WORKER);
    if (kind == WAIT_ADMISSION) {
        who->ticket = who->ticket ? who->ticket : ++w->admission.tickets;
        while (before && before->ticket > who->ticket)
            before = before->previous[kind];
    }
    conn_waits *after = before ? before->next[kind] : q->first;
    who->previous[kind] = before;
    who->next[kind] = after;
    *(before ? &before->next[kind] : &q->first) = who;
    *(after ? &after->previous[kind] : &q->last) = who;
    who->kinds |= 1u << kind;
    q->n++;
}

void wait_end(wait_state *w, conn_waits *who, enum wait_for kind)
{
    conn_queue *q = &w->queues[kind + (kind == WAIT_WORKER ? who->worker : 0)];
    ND_ASSERT(waits_for(who, kind) && q->n);
    conn_waits *before = who->previous[kind], *after = who->next[kind];
    *(before ? &before->next[kind] : &q->first) = after;
    *(after ? &after->previous[kind] : &q->last) = before;
    who->kinds &= ~(1u << kind);
    q->n--;
}

void wait_end_all(wait_state *w, conn_waits *who)
{
    while (who->kinds)
        wait_end(w, who, __builtin_ctz(who->kinds));
}

void wait_check_invariants(const wait_state *w)
{
    ND_ASSERT(!w->admission.active == !w->admission.bytes);
    ND_ASSERT(w->admission.completed_at_turn <= w->admission.completed);
    ND_ASSERT(!w->backlog.store_overflows || w->backlog.store_full);
    for (uint32_t queue = 0; queue < WAIT_WORKER + ND_WORKERS_MAX; queue++) {
        const enum wait_for kind = kind_of(queue);
        const conn_waits *before = NULL;
        uint32_t n = 0;
        for (const conn_waits *who = w->queues[queue].first; who; before = who, who = who->next[kind], n++) {
            ND_ASSERT(waits_for(who, kind) && who->previous[kind] == before);
            ND_ASSERT(kind != WAIT_WORKER || who->worker == queue - WAIT_WORKER);
            ND_ASSERT(who->admitted <= w->admission.bytes);
        }
        ND_ASSERT(w->queues[queue].last == before && w->queues[queue].n == n);
    }
}
