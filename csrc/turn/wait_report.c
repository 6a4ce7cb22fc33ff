/* wait_report.c: see wait_report.h. */
#include "turn/wait_report.h"

#include "base/clock.h"
#include "clients/latency.h"
#include "groups/log/batch.h"
#include "groups/engines/cold_fetch.h"
#include "groups/engines/vector_sets.h"
#include "groups/txn/coordinator_state.h"

nd_queue_facts nd_engine_queue_facts(const nd_engine *e)
{
    nd_queue_facts facts = {.commits = e->waits.backlog.commits,
                            .commit_us = e->waits.backlog.commit_us,
                            .is_replicated = e->shared_n != 0,
                            .is_store_full = e->waits.backlog.store_full,
                            .has_locks = e->locked_n || e->coordinator->n,
                            .awaits_sidecar = e->vector_sets->first || e->colds->first};
    for (const group *g = e->groups; g < e->groups + e->groups_n; g++) {
        facts.awaits_leader |= g->shared && g->away.first;
        if (g->flying && g->flying->opened_us + facts.uncommitted_us < e->now_us)
            facts.uncommitted_us = e->now_us - g->flying->opened_us;
    }
    return facts;
}

void nd_engine_note_engine_wait(nd_engine *e, uint32_t idx, uint32_t gen)
{
    conn *c = conn_find(e, idx, gen);
    if (c)
        c->timing.known_reason = ND_WAIT_ENGINE + 1;
}

void nd_engine_note_voluntary_wait(nd_engine *e, uint32_t idx, uint32_t gen)
{
    conn *c = conn_find(e, idx, gen);
    if (c)
        c->timing.is_voluntary = true;
}

/* Returns what holds up the reads or writes of worker `peer` - 1, or of this one if `peer` is 0. */
static uint8_t reason_at(const nd_engine *e, uint32_t peer, bool writes)
{
    const nd_wait_figures *at = &(peer && e->node ? nd_shm_metrics(e->node, peer) : e->m)->waits;
    const uint64_t reason = __atomic_load_n(writes ? &at->write_reason : &at->read_reason, __ATOMIC_RELAXED);
    /* Worker 0 coordinates the holders of locks, which get no further while it lacks CPU time. */
    if (reason == ND_WAIT_LOCKS && e->node &&
        __atomic_load_n(&nd_shm_metrics(e->node, 1)->waits.is_saturated, __ATOMIC_RELAXED))
        return ND_WAIT_CPU;
    return (uint8_t)reason;
}

static uint8_t reason_of(const nd_engine *e, const conn *c)
{
    const conn_waits *who = &c->wait;
    if (waits_for(who, WAIT_MEMORY))
        return ND_WAIT_MEMORY;
    if (waits_for(who, WAIT_SUBSCRIBERS))
        return e->remotes_n && !e->m->waits.is_saturated ? ND_WAIT_REPLICAS : ND_WAIT_CPU;
    if (c->origin.fetch.waits)
        return ND_WAIT_DISK_READS;
    if (c->timing.known_reason)
        return c->timing.known_reason - 1;
    if (c->head != c->tail)
        return reason_at(e, conn_slot_at(c, c->head)->peer, c->writing != 0);
    if (waits_for(who, WAIT_WORKER))
        return reason_at(e, who->worker + 1u, c->writes);
    return reason_at(e, waits_for(who, WAIT_BACKLOG) ? 0 : c->timing.peer, who->kinds || c->timing.has_written);
}

void wait_report_on_close(nd_engine *e, conn *c)
{
    c->timing.reason = reason_of(e, c);
    latency_report_wait(e, c);
}

/* Returns the reason with the most time, if that exceeds least_us. */
static uint8_t main_reason(const uint64_t us[ND_WAIT_REASONS], uint64_t least_us, uint8_t otherwise)
{
    uint8_t most = 0;
    for (uint8_t reason = 1; reason < ND_WAIT_REASONS; reason++)
        most = us[reason] > us[most] ? reason : most;
    return us[most] > least_us ? most : otherwise;
}

void nd_engine_report_waits(nd_engine *e, uint64_t elapsed_us)
{
    const uint64_t now_us = nd_clock_us();
    uint64_t admitted_us[ND_WAIT_REASONS] = {0}, sidecars_us[ND_WAIT_REASONS] = {0}, waiting[ND_WAIT_REASONS] = {0};
    uint32_t end = 0;
    wait_check_invariants(&e->waits);
    for (uint32_t seen = 0; seen < e->conns_open; end++) {
        conn *c = e->conns[end];
        if (!c)
            continue;
        seen++;
        conn_timing *t = &c->timing;
        const bool is_waiting = latency_is_waiting(c) && !t->is_voluntary;
        t->is_voluntary |= c->full && c->watch_out;
        t->unreported_us += is_waiting && t->since_us && now_us > t->since_us ? now_us - t->since_us : 0;
        t->since_us = is_waiting ? now_us : 0;
        t->reason = reason_of(e, c);
        admitted_us[t->reason] += c->wait.admitted ? t->unreported_us : 0;
        sidecars_us[t->reason] += c->sidecar ? t->unreported_us : 0;
    }
    /* An engine that itself waits for the worker most of the time is not the cause. */
    const uint8_t behind_engine = main_reason(sidecars_us, elapsed_us * 3 / 4, ND_WAIT_ENGINE);
    for (uint32_t i = 0; i < end; i++) {
        conn *c = e->conns[i];
        if (!c)
            continue;
        conn_timing *t = &c->timing;
        if (waits_for(&c->wait, WAIT_ADMISSION) && c->head == c->tail)
            t->reason = main_reason(admitted_us, 0, t->reason);
        else if (t->reason == ND_WAIT_ENGINE)
            t->reason = behind_engine;
        waiting[t->reason] += t->since_us && !c->sidecar;
        latency_report_wait(e, c);
        t->known_reason = c->python || waits_for(&c->wait, WAIT_SIDECAR) ? t->known_reason : 0;
        t->has_written = false;
    }
    for (uint32_t reason = 0; reason < ND_WAIT_REASONS; reason++)
        e->m->waits.connections[reason] = waiting[reason];
    e->m->waits.engine_reason = behind_engine;
}
