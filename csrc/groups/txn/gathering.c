/* gathering.c: see gathering.h. */
#include "groups/txn/gathering.h"

static uint32_t wait_limit_us(const gathering_totals *before, const gathering_totals *now)
{
    const uint64_t sync_us = (now->append_us - before->append_us) / (now->appends - before->appends);
    const bool is_contended = 3 * (now->run_queue_us - before->run_queue_us) > now->cpu_us - before->cpu_us;
    return is_contended || sync_us / 2 > GATHERING_US_MAX ? GATHERING_US_MAX : (uint32_t)(sync_us / 2);
}

void gathering_tick(gathering *g, const gathering_totals *now)
{
    const uint32_t before_us = g->limit_us;
    if (now->appends > g->totals.appends)
        g->limit_us = wait_limit_us(&g->totals, now);
    g->totals = *now;
    g->suspended_ticks -= g->suspended_ticks > 0;
    if (g->limit_us > 2 * before_us) /* the shorter waits say nothing about these */
        g->suspended_ticks = g->waits = g->expected = g->missed = 0;
}

bool gathering_begin(gathering *g, uint64_t now_us, uint32_t answered)
{
    if (g->until_us || !g->limit_us || g->suspended_ticks)
        return false;
    g->until_us = now_us + g->limit_us;
    g->missing = answered;
    g->expected += answered;
    return true;
}

static void count_finished_wait(gathering *g)
{
    g->missed += g->missing;
    if (++g->waits < GATHERING_SAMPLE)
        return;
    if (3 * g->missed > g->expected) /* a wait of half a sync misses two thirds of random arrivals */
        g->suspended_ticks = GATHERING_SUSPENDED_TICKS;
    g->waits = g->expected = g->missed = 0;
}

bool gathering_try_end(gathering *g, uint64_t now_us)
{
    if (!g->until_us || (g->missing && now_us < g->until_us))
        return false;
    count_finished_wait(g);
    g->until_us = g->missing = 0;
    return true;
}
