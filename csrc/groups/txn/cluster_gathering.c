/* cluster_gathering.c: see cluster_gathering.h. */
#include "groups/txn/cluster_gathering.h"

#define SAMPLE_US_MIN 50000 /* a shorter time says too little about rates */
#define TOLERATED_SHARE 32  /* a period may lack one part in so many of the rate */
#define SETTLED_SHARE 16    /* a rate has settled if it rises by at most one part in so many */
#define CREDIT_PERIODS 2    /* earlier gains excuse a stall of up to so many periods */
#define PAUSE_FACTOR 25     /* periods of pause for the loss of one period's transactions */

static bool is_crowded(const cluster_gathering *g) { return g->members >= CLUSTER_GATHERING_MEMBERS_MIN; }

static void count_time(cluster_gathering *g, uint64_t now_us)
{
    if (g->members && now_us > g->counted_us)
        g->period.us += now_us - g->counted_us;
    g->counted_us = now_us;
    g->period.was_crowded |= is_crowded(g);
}

void cluster_gathering_count_begin(cluster_gathering *g, uint64_t now_us)
{
    count_time(g, now_us);
    g->members++;
}

void cluster_gathering_count_end(cluster_gathering *g, uint64_t now_us)
{
    ND_ASSERT(g->members > 0);
    count_time(g, now_us);
    g->members--;
    g->period.ended++;
}

static void end_separate_period(cluster_gathering *g, int64_t per_s)
{
    /* The rate rises for a while when clients arrive, and when those of common batches drift apart again. */
    const int64_t before = g->separate_per_s;
    const bool has_settled = per_s && per_s <= before + before / SETTLED_SHARE;
    g->separate_per_s = per_s;
    g->deficit_per_s = 0;
    if (g->paused_periods) {
        g->paused_periods--;
    } else if (g->busy_ticks_left && has_settled) {
        g->separate_per_s = per_s > before ? per_s : before;
        g->periods_left = CLUSTER_GATHERING_PERIODS;
    }
}

static void stop_gathering(cluster_gathering *g)
{
    g->periods_left = 0;
    if (g->deficit_per_s > 0)
        g->paused_periods = (uint32_t)(PAUSE_FACTOR * g->deficit_per_s / g->separate_per_s);
    g->separate_per_s = 0;
}

static void end_gathered_period(cluster_gathering *g, int64_t per_s)
{
    const int64_t separate = g->separate_per_s;
    g->deficit_per_s += separate - separate / TOLERATED_SHARE - per_s;
    if (g->deficit_per_s < -CREDIT_PERIODS * separate)
        g->deficit_per_s = -CREDIT_PERIODS * separate;
    if (--g->periods_left == 0 || 2 * g->deficit_per_s > separate)
        stop_gathering(g);
}

static void track_busy_time(cluster_gathering *g, uint64_t now_us, uint64_t busy_us)
{
    if (now_us < g->last_tick.at_us + SAMPLE_US_MIN)
        return;
    if (4 * (busy_us - g->last_tick.busy_us) >= 3 * (now_us - g->last_tick.at_us))
        g->busy_ticks_left = CLUSTER_GATHERING_TICKS;
    else if (g->busy_ticks_left)
        g->busy_ticks_left--;
    g->last_tick.at_us = now_us;
    g->last_tick.busy_us = busy_us;
}

void cluster_gathering_tick(cluster_gathering *g, uint64_t now_us, uint64_t busy_us)
{
    track_busy_time(g, now_us, busy_us);
    count_time(g, now_us);
    if (g->period.us >= SAMPLE_US_MIN) {
        const int64_t per_s = (int64_t)(g->period.ended * 1000000 / g->period.us);
        if (g->period.was_crowded)
            (g->periods_left ? end_gathered_period : end_separate_period)(g, per_s);
        g->period.us = g->period.ended = 0;
        g->period.was_crowded = false;
    }
    if (g->periods_left && !g->busy_ticks_left)
        stop_gathering(g);
}

void cluster_gathering_note_slow_batch(cluster_gathering *g, uint64_t now_ms, uint64_t took_ms)
{
    g->paused_until_ms = now_ms + CLUSTER_GATHERING_SLOW_PAUSES * took_ms;
}

bool cluster_gathering_is_on(const cluster_gathering *g, uint64_t now_ms)
{
    return g->periods_left && is_crowded(g) && now_ms >= g->paused_until_ms;
}
