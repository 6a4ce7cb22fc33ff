/* drain_rate.c: see drain_rate.h. */
#include "engine/drain_rate.h"

#define PERIOD_US_MIN 100000
#define PERIOD_ROUNDS 2 /* a period lasts until the work in flight has been replaced so often */
#define CUT_MAX 4       /* one stall of a fast disk must not take all room */
#define GROWTH_MAX 2    /* a few quick replies say little about the rate under load */
#define FIXED_PERIODS 3 /* by then, others that share the queue have cut their work too */
#define FIXED_DECAY 64  /* periods over which an estimate that was too high fades */

static uint64_t smaller(uint64_t a, uint64_t b) { return a < b ? a : b; }
static uint64_t larger(uint64_t a, uint64_t b) { return a > b ? a : b; }

/* Returns the work that was in flight before the cuts, if they have not shortened the delay. Otherwise returns 0. */
static uint64_t find_fixed_delay(drain_rate *d, uint64_t in_flight, uint64_t delay_ms, bool is_slow)
{
    const uint64_t before = d->slow_bytes;
    const bool stays = is_slow && 3 * in_flight <= before && 4 * delay_ms >= 3 * d->slow_ms;
    d->stayed = stays ? d->stayed + 1 : 0;
    if (stays && d->stayed < FIXED_PERIODS)
        return 0;
    if (stays) {
        d->fixed_ms = smaller(delay_ms, d->slow_ms);
        d->slow_bytes = 0;
        return before;
    }
    if (!is_slow || in_flight > before || 4 * delay_ms < 3 * d->slow_ms || 3 * delay_ms > 4 * d->slow_ms) {
        d->slow_bytes = is_slow ? in_flight : 0;
        d->slow_ms = delay_ms;
    }
    return 0;
}

static void end_period(drain_rate *d, uint32_t latency_ms)
{
    const uint64_t in_flight = d->byte_us / d->busy_us, delay_ms = d->byte_us / d->drained / 1000;
    const bool has_grown = 2 * delay_ms > 3 * (DRAIN_MS + d->fixed_ms);
    d->fixed_ms = has_grown ? 0 : smaller(delay_ms, d->fixed_ms * (FIXED_DECAY - 1) / FIXED_DECAY);
    const uint64_t allowed_ms = DRAIN_MS + larger(d->fixed_ms, latency_ms);
    const uint64_t fitting = DRAIN_BYTES_MIN + d->drained * allowed_ms * 1000 / d->busy_us;
    const uint64_t restored = find_fixed_delay(d, in_flight, delay_ms, delay_ms > allowed_ms);
    if (delay_ms > allowed_ms && in_flight > DRAIN_BYTES_MIN)
        d->bytes = larger(larger(fitting, restored), in_flight / CUT_MAX);
    else if (d->bytes)
        d->bytes = larger(d->bytes, smaller(fitting, GROWTH_MAX * d->bytes));
    d->busy_us = d->byte_us = d->drained = 0;
}

void drain_rate_update(drain_rate *d, uint64_t now_us, uint64_t in_flight, uint64_t completed, uint32_t latency_ms)
{
    const uint64_t passed_us = d->in_flight && now_us > d->at_us ? now_us - d->at_us : 0;
    const uint64_t drained = completed - d->completed;
    d->busy_us += passed_us;
    d->byte_us += passed_us * d->in_flight;
    d->drained += drained;
    d->at_us = now_us;
    d->in_flight = in_flight;
    d->completed = completed;
    if (drained && d->busy_us >= PERIOD_US_MIN && d->drained >= PERIOD_ROUNDS * (d->byte_us / d->busy_us))
        end_period(d, latency_ms);
}
