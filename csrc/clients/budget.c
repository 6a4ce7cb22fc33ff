/* budget.c: see budget.h. */
#include "clients/budget.h"

#include <string.h>

#define SPARES_BYTES_MAX 67108864 /* clients that hold more keep no empty buffers */

uint64_t nd_engine_client_memory(const nd_engine *e) { return e->waits.budget.bytes; }

void nd_engine_limit_client_memory(nd_engine *e, uint64_t bytes)
{
    e->waits.budget.eased |= bytes > e->cfg.clients_bytes_max;
    e->m->clients_limit_bytes = e->cfg.clients_bytes_max = bytes;
}

void nd_engine_share_connection_limit(nd_engine *e, nd_shm *node, uint32_t connections_max)
{
    e->node = node;
    e->node_connections_max = connections_max;
}

bool budget_admits_client(const nd_engine *e)
{
    if (!e->node)
        return true;
    uint64_t connections = 0;
    for (uint32_t worker = 0; worker < e->cfg.workers; worker++)
        connections += __atomic_load_n(&nd_shm_metrics(e->node, worker + 1)->connections, __ATOMIC_RELAXED);
    return connections < e->node_connections_max;
}

static void note_freed_memory(nd_engine *e, const conn *c)
{
    e->waits.budget.eased = true;
    if (e->waits.budget.exempt == &c->wait)
        e->waits.budget.exempt = NULL;
}

static void publish_room(nd_engine *e)
{
    const uint64_t max = e->cfg.clients_bytes_max ? e->cfg.clients_bytes_max : UINT64_MAX;
    const uint64_t room =
        e->waits.queues[WAIT_MEMORY].n || e->waits.budget.bytes > max ? 0 : max - e->waits.budget.bytes;
    __atomic_store_n(&e->m->client_room, room, __ATOMIC_RELAXED);
}

void budget_update_conn_memory(nd_engine *e, conn *c)
{
    const size_t weight = c->in.cap + c->out.cap + c->ready + c->reserved + c->pipeline_bytes;
    if (weight + BUDGET_LARGE <= c->weight && !c->scan.passing) /* a discarded command is no progress */
        e->waits.budget.moved_us = e->now_us;
    if (weight < c->weight)
        note_freed_memory(e, c);
    e->waits.budget.bytes += weight - c->weight;
    c->weight = weight;
    if (weight >= BUDGET_LARGE)
        publish_room(e);
}

void budget_release_conn(nd_engine *e, const conn *c)
{
    ND_ASSERT(c->weight <= e->waits.budget.bytes);
    e->waits.budget.bytes -= c->weight;
    note_freed_memory(e, c);
}

static bool fits_budget(const nd_engine *e, const conn *c, uint64_t more)
{
    const uint64_t max = e->cfg.clients_bytes_max, others = e->waits.budget.bytes - c->weight;
    return max == 0 || e->waits.budget.bytes + more <= max || others <= max / 4 || e->waits.budget.exempt == &c->wait;
}

bool budget_has_room_for_spares(const nd_engine *e)
{
    const uint64_t max = e->cfg.clients_bytes_max, used = e->waits.budget.bytes;
    return used <= SPARES_BYTES_MAX && (max == 0 || used <= max / 8) && !budget_has_waiting_clients(e);
}

static bool wait_timed_out(const nd_engine *e, const conn *c)
{
    const uint64_t since_us = c->starved_us > e->waits.budget.moved_us ? c->starved_us : e->waits.budget.moved_us;
    return c->starved_us && e->now_us - since_us >= e->waits.timeouts.command_ms * 1000ull;
}

int budget_request_memory(nd_engine *e, conn *c, size_t more, bool can_wait)
{
    if (__builtin_expect(more < BUDGET_LARGE || fits_budget(e, c, more), 1)) {
        c->starved_us = 0;
        return BUDGET_YES;
    }
    if (!can_wait || wait_timed_out(e, c)) {
        c->starved_us = 0;
        e->m->overload_refusals++;
        return BUDGET_NO;
    }
    if (!c->starved_us)
        c->starved_us = e->now_us;
    c->wants = more;
    e->waits.budget.eased = true; /* it may be the last that could have freed memory */
    wait_begin(&e->waits, &c->wait, WAIT_MEMORY);
    return BUDGET_WAIT;
}

void budget_discard_command(nd_engine *e, conn *c)
{
    size_t at = nd_resp_discard(&c->scan, e->texts[ND_TEXT_OVERLOAD]);
    int64_t more = nd_resp_scan(&c->scan, c->in.p + at, c->in.len - at);
    nd_resp_next(&c->scan);
    at += more > 0 ? (size_t)more : 0; /* the next scan reports a protocol error again */
    bytes rest = {0};
    if (c->in.len > at) {
        memcpy(bytes_reserve(&rest, c->in.len - at), c->in.p + at, c->in.len - at);
        rest.len = c->in.len - at;
    }
    free(c->in.p);
    c->in = rest;
    budget_update_conn_memory(e, c);
    conn_resume(e, c);
}

bool budget_has_waiting_clients(const nd_engine *e) { return e->waits.queues[WAIT_MEMORY].n > 0; }

/* Ends a deadlock among partly read commands: if waiting clients hold the memory, the largest of them may finish. */
static void choose_exempt_client(nd_engine *e)
{
    const conn *largest = NULL;
    uint64_t waiting = 0;
    for (conn_waits *who = e->waits.queues[WAIT_MEMORY].first; who; who = who->next[WAIT_MEMORY]) {
        const conn *c = waiting_conn(who);
        waiting += c->weight;
        largest = largest && largest->weight >= c->weight ? largest : c;
    }
    if (e->waits.budget.bytes <= waiting + e->cfg.clients_bytes_max / 4)
        e->waits.budget.exempt = largest ? &largest->wait : NULL;
}

void budget_resume_waiting(nd_engine *e)
{
    publish_room(e);
    if (__builtin_expect(!budget_has_waiting_clients(e), 1) || !e->waits.budget.eased)
        return;
    if (!e->waits.budget.exempt)
        choose_exempt_client(e);
    uint64_t granted = 0;
    for (conn_waits *who = e->waits.queues[WAIT_MEMORY].first, *next; who; who = next) {
        const conn *c = waiting_conn(who);
        next = who->next[WAIT_MEMORY];
        if (!fits_budget(e, c, granted + c->wants))
            continue;
        granted += c->wants;
        conn_end_wait(e, who, WAIT_MEMORY);
    }
    e->waits.budget.eased = false;
}

void budget_check_deadline(nd_engine *e, conn *c)
{
    const uint64_t deadline_us = e->waits.timeouts.command_ms * 1000ull;
    if (c->in.cap >= BUDGET_LARGE &&
        (c->wait.kinds & ~(1u << WAIT_MEMORY))) /* that wait ends by itself, and frees the buffer */
        e->waits.budget.moved_us = e->now_us;
    if (waits_for(&c->wait, WAIT_MEMORY) &&
        wait_timed_out(e, c)) { /* resume the connection, so that its command is refused */
        e->waits.budget.eased = true;
        conn_end_wait(e, &c->wait, WAIT_MEMORY);
    } else if (budget_has_waiting_clients(e) && !waits_for(&c->wait, WAIT_MEMORY) && !c->muted &&
               c->in.cap >= BUDGET_LARGE && nd_resp_is_array(&c->scan) && e->now_us - c->last_us >= deadline_us) {
        e->m->overload_refusals++;
        budget_discard_command(e, c);
    }
}
