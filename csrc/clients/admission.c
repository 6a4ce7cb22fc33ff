/* admission.c: see admission.h. */
#include "clients/admission.h"

#define QUEUE_MS 30         /* the time that admitted work should spend in queues */
#define WINDOW_MS 10000     /* writes must be slow for this long before that counts as latency */
#define BATCH_PART 2        /* waiting connections resume when this part of the limit has completed, */
#define BATCH_US_MAX 200000 /* or after this time, since some of the work in flight may be stuck */
#define HALVING_LAG_MS 100  /* a CPU lag of this much halves the minimum */
#define SMALL_BYTES 4096    /* a connection without work in flight never waits with a command up to this size */
#define RESERVE_BYTES 98304 /* nor with a larger one, while this reserve lasts */
#define MEDIUM_BYTES 16384  /* a command up to this size may use all of it */
#define RESERVE_PART 4      /* the reserve gains one byte for so many that complete */

static bool fits_share(const wait_state *w, const conn_waits *who, size_t cost)
{
    const admission *a = &w->admission;
    const uint32_t present = a->active + w->queues[WAIT_ADMISSION].n + 1;
    const uint64_t share = a->limit / (present > a->contenders ? present : a->contenders);
    return who->admitted + cost <= share || (!who->admitted && cost <= SMALL_BYTES);
}

static bool is_lone(const conn_waits *who) { return !who->admitted && !who->ticket; }

/* Larger commands leave a part of the reserve to the others. On a slow disk or link, even one may be too much. */
static uint64_t reserve_for(const admission *a, size_t cost)
{
    const uint64_t part = a->limit / RESERVE_PART, most = RESERVE_BYTES - 2 * MEDIUM_BYTES;
    return cost <= MEDIUM_BYTES ? RESERVE_BYTES : part < most ? part : most;
}

static uint64_t reserve_used(const admission *a)
{
    return a->reserve_full_at > a->completed ? (a->reserve_full_at - a->completed) / RESERVE_PART : 0;
}

/* Many small commands could keep the limit reached for ever, so a turn also comes when more has completed than is in
 * flight. With less, each large command that ends would let another in, and an excess would never drain. */
static bool is_turn_overdue(const admission *a) { return a->completed - a->completed_at_turn >= a->bytes + a->limit; }

bool admission_request(wait_state *w, conn_waits *who, size_t cost)
{
    admission *a = &w->admission;
    if (fits_share(w, who, cost) || (is_lone(who) && reserve_used(a) + cost <= reserve_for(a, cost)))
        return true;
    if (who->has_turn && (a->bytes < a->limit || is_turn_overdue(a)))
        return true;
    if (!w->queues[WAIT_ADMISSION].n && !who->ticket)
        a->completed_at_turn = a->completed;
    who->wanted = cost;
    who->has_turn = false;
    wait_begin(w, who, WAIT_ADMISSION);
    return false;
}

void admission_charge(nd_engine *e, conn *c)
{
    admission *a = &e->waits.admission;
    slot *s = conn_slot_at(c, c->tail - 1);
    if (s->state == SLOT_READY)
        return;
    s->cost = (uint32_t)c->uncharged + (e->shared_n && !s->write ? c->reply_bytes : 0);
    s->is_alone = s->write && !a->bytes && s->cost <= SMALL_BYTES;
    if (s->cost > SMALL_BYTES && s->write && is_lone(&c->wait) && admission_is_contended(e) &&
        !fits_share(&e->waits, &c->wait, s->cost))
        a->reserve_full_at = a->completed + RESERVE_PART * (reserve_used(a) + s->cost);
    wait_add_admitted(&e->waits, &c->wait, s->cost);
    if (c->wait.has_turn)
        a->completed_at_turn = a->completed;
}

void admission_release(nd_engine *e, conn *c, slot *s)
{
    if (!s->state || s->state == SLOT_READY || !s->cost)
        return;
    wait_remove_admitted(&e->waits, &c->wait, s->cost);
    s->cost = 0;
}

void admission_record_latency(admission *a, uint32_t now_ms, uint32_t took_ms, bool was_joined)
{
    /* A write that others have joined took as long as their batch. If it could raise the estimate, the batches and the
     * limit would enlarge each other. */
    if (!was_joined && now_ms - a->window_began_ms >= WINDOW_MS) {
        a->latency_ms = a->window_min_ms;
        a->window_min_ms = took_ms;
        a->window_began_ms = now_ms;
    }
    a->window_min_ms = took_ms < a->window_min_ms ? took_ms : a->window_min_ms;
    a->latency_ms = took_ms < a->latency_ms ? took_ms : a->latency_ms;
}

/* The fastest lone write went to the nearest leader, and under a steady load there is none. */
static uint32_t unqueued_ms(const admission *a)
{
    return a->latency_ms > a->distance_ms ? a->latency_ms : a->distance_ms;
}

void admission_complete(nd_engine *e, conn *c, slot *s, size_t reply_bytes)
{
    admission *a = &e->waits.admission;
    if (s->is_alone) {
        const uint32_t now_ms = (uint32_t)(e->now_us / 1000);
        admission_record_latency(a, now_ms, now_ms - s->start_ms, a->bytes > s->cost + SMALL_BYTES);
    }
    if (!s->write)
        c->reply_bytes = (uint32_t)((7ull * c->reply_bytes + reply_bytes) / 8);
    a->completed += s->cost;
    c->wait.has_turn &= c->resuming;
    admission_release(e, c, s);
}

bool admission_is_batch_due(const admission *a, uint64_t now_us)
{
    const uint64_t batch = a->limit / BATCH_PART;
    return a->bytes <= a->limit - batch || a->completed - a->completed_at_batch >= batch ||
           now_us - a->batch_us >= BATCH_US_MAX;
}

void admission_resume_waiting(nd_engine *e)
{
    admission *a = &e->waits.admission;
    drain_rate_update(&a->drain, e->now_us, a->bytes, a->completed, unqueued_ms(a));
    uint64_t room = a->bytes < a->limit ? a->limit - a->bytes : is_turn_overdue(a);
    const conn_queue *queue = &e->waits.queues[WAIT_ADMISSION];
    if (__builtin_expect(!queue->n, 1) || !(room || a->eased) || !admission_is_batch_due(a, e->now_us))
        return;
    a->completed_at_batch = a->completed;
    a->batch_us = e->now_us;
    a->contenders = a->active + queue->n;
    for (conn_waits *who = queue->first, *next; who; who = next) {
        next = who->next[WAIT_ADMISSION];
        if (!room && !fits_share(&e->waits, who, who->wanted))
            continue;
        who->has_turn = room != 0;
        room -= who->wanted < room ? who->wanted : room;
        conn_end_wait(e, who, WAIT_ADMISSION);
    }
    a->eased = false;
}

void admission_lift_limit(nd_engine *e)
{
    e->waits.admission.lifted_until_us = e->now_us + e->waits.timeouts.command_ms * 1000ull;
}

void admission_update_limit(nd_engine *e)
{
    admission *a = &e->waits.admission;
    const uint64_t passed_ms = (e->now_us - a->tick_us) / 1000, most = e->cfg.gather_bytes_max / 2;
    if (passed_ms >= QUEUE_MS) {
        const uint64_t sample = (a->completed - a->completed_at_tick) * (QUEUE_MS + unqueued_ms(a)) / passed_ms;
        a->measured = (a->measured + (sample < most ? sample : most)) / 2;
        a->completed_at_tick = a->completed;
        a->tick_us = e->now_us;
    }
    const bool applies = e->cfg.admit_bytes_min && (e->now_us >= a->lifted_until_us || e->waits.cpu_lag_ms);
    uint64_t least = e->cfg.admit_bytes_min * HALVING_LAG_MS / (HALVING_LAG_MS + e->waits.cpu_lag_ms);
    if (e->shared_n) /* the same replicas also get what the other nodes admit */
        least /= 2;
    if (a->drain.bytes && a->drain.bytes < least)
        least = a->drain.bytes;
    a->limit = applies ? least + a->measured : UINT64_MAX;
}
