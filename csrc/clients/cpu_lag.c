/* cpu_lag.c: see cpu_lag.h. A lag is published as the time at which it will have decayed, so it ends by itself. */
#include "clients/cpu_lag.h"

#define HARMLESS_WAIT_MS 200
#define DECAY 16 /* a lag falls by 1 ms in so many, so that the deadline shrinks more slowly than time passes */

void nd_engine_report_cpu_wait(nd_engine *e, uint64_t now_us, uint64_t waited_ms)
{
    if (waited_ms <= HARMLESS_WAIT_MS)
        return;
    const uint64_t lag_ms = waited_ms - HARMLESS_WAIT_MS, most_ms = e->cfg.deadline_ms / 2;
    const uint64_t ends_ms = now_us / 1000 + DECAY * (lag_ms < most_ms ? lag_ms : most_ms);
    if (ends_ms > e->m->cpu_lag_ends_ms)
        __atomic_store_n(&e->m->cpu_lag_ends_ms, ends_ms, __ATOMIC_RELAXED);
}

void cpu_lag_update(nd_engine *e)
{
    const uint64_t now_ms = e->now_us / 1000;
    uint64_t latest_ms = now_ms;
    for (uint32_t w = 0; w < e->cfg.workers && e->node; w++) {
        const uint64_t ends_ms = __atomic_load_n(&nd_shm_metrics(e->node, w + 1)->cpu_lag_ends_ms, __ATOMIC_RELAXED);
        latest_ms = ends_ms > latest_ms ? ends_ms : latest_ms;
    }
    e->waits.cpu_lag_ms = (uint32_t)((latest_ms - now_ms) / DECAY);
    e->waits.timeouts = nd_timeouts_derive(e->cfg.deadline_ms, e->waits.cpu_lag_ms);
}
