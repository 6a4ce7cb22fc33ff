/* cluster_gathering.c: see cluster_gathering.h. */
#include "groups/txn/cluster_gathering.h"

#define TICK_US_MIN 50000 /* a shorter time says too little about rates */

static bool is_crowded(const cluster_gathering *g) { return g->begun - g->ended >= CLUSTER_GATHERING_MEMBERS_MIN; }

void cluster_gathering_tick(cluster_gathering *g, uint64_t now_us, uint64_t busy_us)
{
    if (now_us < g->last_tick.at_us + TICK_US_MIN)
        return;
    const uint64_t passed_us = now_us - g->last_tick.at_us;
    const uint64_t per_s = (g->ended - g->last_tick.ended) * 1000000 / passed_us;
    const bool is_busy = 4 * (busy_us - g->last_tick.busy_us) >= 3 * passed_us;
    const bool has_gathered = g->ticks_left && g->last_tick.was_crowded && is_crowded(g);
    if (!g->ticks_left)
        g->separate_per_s = per_s;
    if (has_gathered && !is_busy && 8 * per_s < 7 * g->separate_per_s) {
        g->ticks_left = 0;
        g->paused_ticks = CLUSTER_GATHERING_PAUSE_TICKS;
    } else if (g->paused_ticks) {
        g->paused_ticks--;
    } else if (is_busy) {
        g->ticks_left = CLUSTER_GATHERING_TICKS;
    } else if (g->ticks_left) {
        g->ticks_left--;
    }
    g->last_tick.at_us = now_us;
    g->last_tick.busy_us = busy_us;
    g->last_tick.ended = g->ended;
    g->last_tick.was_crowded = is_crowded(g);
}

void cluster_gathering_note_slow_batch(cluster_gathering *g, uint64_t now_ms, uint64_t took_ms)
{
    g->paused_until_ms = now_ms + CLUSTER_GATHERING_SLOW_PAUSES * took_ms;
}

bool cluster_gathering_is_on(const cluster_gathering *g, uint64_t now_ms)
{
    return g->ticks_left && is_crowded(g) && now_ms >= g->paused_until_ms;
}
